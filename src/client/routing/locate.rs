//! Asks a node where clusters are.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::task::JoinSet;

use crate::client::boxed::{BoxFuture, SyncFuture};
use crate::client::connection::exchange::Exchange;
use crate::client::routing::polled_status::STATUS_INTERVAL;
use crate::client::{CallError, Client};
use crate::protocol::extension::{ExtensionReply, ExtensionRequest, Wire, WireReply, WireRequest};
use crate::protocol::location::{Location, Survey, SurveyAnswer};
use crate::protocol::{Reply, RequestError};
use crate::raft::Raft;
use crate::transport::FrameError;
use crate::types::{NodeAddr, PeerId, Term};

/// How long a node may take to answer, once it is connected.
const TIMEOUT: Duration = Duration::from_secs(3);

impl Location {
    /// Whether two views of a cluster might come from separate forced recoveries. Those have similar terms, so only a
    /// common member rules it out.
    pub(crate) fn may_be_other_recovery(&self, other: &Self) -> bool {
        let is_disjoint = match (&self.incarnations, &other.incarnations) {
            (Some(own), Some(others)) => own.is_disjoint(others),
            _ => self.members.is_disjoint(&other.members),
        };
        is_disjoint && Raft::is_recovered_between(Term(0), self.term)
    }
}

impl Client {
    /// Returns what a peer's node knows about its cluster.
    pub(crate) async fn locate(&self, peer: &PeerId) -> Result<Option<Location>, CallError> {
        self.locate_after(peer, None, Duration::ZERO).await
    }

    /// Asks the nodes of all these peers at once. Returns the locations that they know, in the same order.
    pub(in crate::client) async fn locate_all(&self, peers: Vec<PeerId>) -> Vec<(PeerId, Location)> {
        let mut calls = JoinSet::new();
        for (position, peer) in peers.into_iter().enumerate() {
            let client = self.without_directory();
            calls.spawn(async move { Some((position, client.locate(&peer).await.ok()??, peer)) });
        }

        let mut located = BTreeMap::new();
        while let Some(answer) = calls.join_next().await {
            if let Ok(Some((position, location, peer))) = answer {
                located.insert(position, (peer, location));
            }
        }
        located.into_values().collect()
    }

    /// Like [`locate`](Self::locate), but the node may wait for up to `wait` while `known` is still true. A caller that
    /// passes no `wait` must have paused for [`STATUS_INTERVAL`], or the answer can be older than `known`.
    #[inline(never)]
    pub(in crate::client) fn locate_after<'a>(
        &'a self,
        peer: &'a PeerId,
        known: Option<Location>,
        wait: Duration,
    ) -> BoxFuture<'a, Result<Option<Location>, CallError>> {
        Box::pin(async move {
            let name = peer.name().to_owned();
            let wait_ms = wait.as_millis().try_into().unwrap_or(u64::MAX);
            let is_poll = known.is_some();
            let request = ExtensionRequest::Locate { peer: name.clone(), known: known.map(Box::new), wait_ms };
            match self.call_extension(peer.node(), request, wait + TIMEOUT).await? {
                Some(ExtensionReply::Location(location)) => Ok(location),
                Some(_) => Err(CallError::Mismatched { node: peer.node().clone() }),
                None if is_poll => {
                    tokio::time::sleep(wait.min(STATUS_INTERVAL)).await;
                    let shared = self.node_connection(peer.node(), TIMEOUT).await?.polled_status.current();
                    let status = shared.get_or_try_init(|| self.status(peer.node())).await?;
                    Ok(status.peers.iter().rfind(|status| status.peer.name() == name).cloned().map(Location::from))
                }
                None => {
                    let survey = Survey { names: [name].into(), ..Survey::default() };
                    Ok(self.survey_by_status(peer.node(), &survey).await?.locations.pop())
                }
            }
        })
    }

    /// Returns what a node knows about the selected clusters.
    #[cfg(feature = "server")]
    pub(in crate::client) async fn survey_node(
        &self,
        node: &NodeAddr,
        survey: &Survey,
    ) -> Result<SurveyAnswer, CallError> {
        match self.call_reconnecting(node, ExtensionRequest::Survey(survey.clone()), TIMEOUT).await? {
            Some(ExtensionReply::Survey(answer)) => Ok(answer),
            Some(_) => Err(CallError::Mismatched { node: node.clone() }),
            None => self.survey_by_status(node, survey).await,
        }
    }

    async fn survey_by_status(&self, node: &NodeAddr, survey: &Survey) -> Result<SurveyAnswer, CallError> {
        let status = self.status(node).await?;
        let locations: Vec<_> = status.peers.into_iter().map(Location::from).collect();
        // Such a node does not report its connections, and might have only peers without a leader.
        let known_nodes = locations.iter().flat_map(Location::nodes).cloned().collect();
        Ok(survey.answer(status.node, locations.into_iter(), known_nodes))
    }

    /// Like [`call_extension`](Self::call_extension), for an idempotent request to a node that may have restarted. An
    /// idle connection shows that only when it is used, so the request is then sent once more, on a new one.
    pub(crate) async fn call_reconnecting(
        &self,
        node: &NodeAddr,
        request: ExtensionRequest,
        timeout: Duration,
    ) -> Result<Option<ExtensionReply>, CallError> {
        match self.call_extension(node, request.clone(), timeout).await {
            Err(CallError::Lost { .. }) => self.call_extension(node, request, timeout).await,
            answer => answer,
        }
    }

    /// Returns `None` if the node's version lacks the request.
    #[inline(never)]
    pub(in crate::client) fn call_extension<'a>(
        &'a self,
        node: &'a NodeAddr,
        request: ExtensionRequest,
        timeout: Duration,
    ) -> SyncFuture<'a, Result<Option<ExtensionReply>, CallError>> {
        Box::pin(async move {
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

            // The next call must not get this connection before its tasks have noticed.
            if connection.connection.is_closed() {
                connection.drain.start();
            }

            match WireReply::decode(&frame?).map_err(|source| CallError::Malformed { node: node.clone(), source })? {
                Wire::Extension(reply) => Ok(Some(reply)),
                Wire::Public(Reply::Failed(RequestError::Invalid { .. })) => Ok(None),
                Wire::Public(Reply::Failed(error)) => Err(CallError::Absent(error)),
                Wire::Public(_) => Err(CallError::Mismatched { node: node.clone() }),
            }
        })
    }
}
