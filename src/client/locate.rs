//! Asks a node where clusters are.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::client::exchange::Exchange;
use crate::client::{CallError, Client};
use crate::protocol::extension::{ExtensionReply, ExtensionRequest, Wire, WireReply, WireRequest};
use crate::protocol::location::{Location, Survey, SurveyAnswer};
use crate::protocol::{Reply, RequestError};
use crate::transport::FrameError;
use crate::types::{NodeAddr, PeerId};

/// How long a node may take to answer, once it is connected.
const TIMEOUT: Duration = Duration::from_secs(3);

/// How often a node of an earlier version is asked for its status instead.
const STATUS_INTERVAL: Duration = Duration::from_secs(5);

impl Client {
    /// Returns what a peer's node knows about its cluster.
    pub(crate) async fn locate(&self, peer: &PeerId) -> Result<Option<Location>, CallError> {
        self.locate_after(peer, None, Duration::ZERO).await
    }

    /// Like [`locate`](Self::locate), but the node may wait for up to `wait` while `known` is still true.
    pub(super) async fn locate_after(
        &self,
        peer: &PeerId,
        known: Option<Location>,
        wait: Duration,
    ) -> Result<Option<Location>, CallError> {
        let name = peer.name().to_owned();
        let wait_ms = wait.as_millis().try_into().unwrap_or(u64::MAX);
        let request = ExtensionRequest::Locate { peer: name.clone(), known: known.map(Box::new), wait_ms };
        match self.call_extension(peer.node(), request, wait + TIMEOUT).await? {
            Some(ExtensionReply::Location(location)) => Ok(location),
            Some(_) => Err(CallError::Mismatched { node: peer.node().clone() }),
            None => {
                // The status of a node with many clusters is expensive, so it must not be polled often.
                tokio::time::sleep(wait.min(STATUS_INTERVAL)).await;
                let survey = Survey { names: [name].into(), ..Survey::default() };
                Ok(self.survey_by_status(peer.node(), &survey).await?.locations.pop())
            }
        }
    }

    /// Returns what a node knows about the selected clusters.
    #[cfg(feature = "server")]
    pub(super) async fn survey_node(&self, node: &NodeAddr, survey: &Survey) -> Result<SurveyAnswer, CallError> {
        match self.call_extension(node, ExtensionRequest::Survey(survey.clone()), TIMEOUT).await? {
            Some(ExtensionReply::Survey(answer)) => Ok(answer),
            Some(_) => Err(CallError::Mismatched { node: node.clone() }),
            None => self.survey_by_status(node, survey).await,
        }
    }

    async fn survey_by_status(&self, node: &NodeAddr, survey: &Survey) -> Result<SurveyAnswer, CallError> {
        let status = self.status(node).await?;
        Ok(survey.answer(status.node, status.peers.into_iter().map(Location::from), BTreeSet::new()))
    }

    /// Returns `None` if the node's version lacks the request.
    async fn call_extension(
        &self,
        node: &NodeAddr,
        request: ExtensionRequest,
        timeout: Duration,
    ) -> Result<Option<ExtensionReply>, CallError> {
        let connection = self.node_connection(node, timeout).await?;
        let received = connection.connection.received_datagrams();
        let exchanging = async {
            let mut exchange = Exchange::on(connection.clone(), &WireRequest::Extension(request).encode()).await?;
            exchange.writer.finish();
            exchange.frame().await?.ok_or_else(|| exchange.lost(FrameError::Finished))
        };
        let Ok(frame) = tokio::time::timeout(timeout, exchanging).await else {
            if connection.connection.received_datagrams() == received {
                connection.drain.suspend(received);
            }
            return Err(CallError::Timeout { node: node.clone(), after: timeout });
        };

        match WireReply::decode(&frame?).map_err(|source| CallError::Malformed { node: node.clone(), source })? {
            Wire::Extension(reply) => Ok(Some(reply)),
            Wire::Public(Reply::Failed(RequestError::Invalid { .. })) => Ok(None),
            Wire::Public(Reply::Failed(error)) => Err(CallError::Absent(error)),
            Wire::Public(_) => Err(CallError::Mismatched { node: node.clone() }),
        }
    }
}
