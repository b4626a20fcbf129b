//! Asks this node and others where clusters are.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::client::survey::{Findings, Reach};
use crate::protocol::RequestError;
use crate::protocol::location::{Location, Survey};
use crate::server::node::coordinator::Coordinator;
use crate::server::node::messages::event::ClientEvent;
use crate::types::{ClusterId, NodeAddr, PeerId};

/// How long each node may take to connect and answer.
const NODE_TIMEOUT: Duration = Duration::from_secs(5);

impl Coordinator {
    /// Asks this node, `nodes`, and those that they name.
    pub(in crate::server::node) async fn survey(
        &self,
        survey: Survey,
        nodes: BTreeSet<NodeAddr>,
        reach: Reach,
    ) -> Result<Findings, RequestError> {
        let own = self.events.ask(|reply| ClientEvent::Survey { survey: Box::new(survey.clone()), reply }).await?;
        Ok(self.client.survey(survey, Some(own), nodes, reach, NODE_TIMEOUT).await)
    }

    pub(super) async fn survey_cluster(&self, cluster: ClusterId, reach: Reach) -> Result<Findings, RequestError> {
        self.survey(Survey { clusters: [cluster].into(), ..Survey::default() }, BTreeSet::new(), reach).await
    }

    /// Returns `None` if the peer's node knows nothing of it, or does not answer.
    pub(super) async fn locate(&self, peer: &PeerId) -> Option<Location> {
        if *peer.node() == self.node {
            self.locate_here(peer.name()).await.ok()?
        } else {
            self.client.locate(peer).await.ok()?
        }
    }

    /// Returns the view of a peer that this node has.
    pub(in crate::server::node) async fn hosted(&self, name: &str) -> Result<Location, RequestError> {
        let location = self.locate_here(name).await?.filter(|location| location.incarnation().is_some());
        location.ok_or_else(|| RequestError::NoSuchPeer { name: name.to_owned(), node: self.node.clone() })
    }

    async fn locate_here(&self, name: &str) -> Result<Option<Location>, RequestError> {
        Ok(self.events.ask(|reply| ClientEvent::Locate { peer: name.to_owned(), reply }).await?.0)
    }
}
