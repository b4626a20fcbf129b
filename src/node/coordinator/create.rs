//! Creates a cluster: checks the client's request, gives the cluster and its peers random IDs, and creates all peers or
//! none.

use std::time::Duration;

use bytes::Bytes;

use crate::feature_level::FeatureLevel;
use crate::node::coordinator::members::check_peers;
use crate::node::coordinator::upgrade::FEATURE_LEVEL_TIMEOUT;
use crate::node::coordinator::{Coordinator, assign_incarnations, check_digest, random_cluster};
use crate::node::messages::event::Event;
use crate::node::messages::wire::ClusterSpec;
use crate::protocol::{CreateCluster, MAX_CONFIG_BYTES, RequestError};
use crate::types::{ClusterId, Incarnation, PeerId};

/// How often a new cluster is asked for its feature level.
const LEVEL_CHECK_INTERVAL: Duration = Duration::from_millis(10);

impl Coordinator {
    /// Creates a cluster whose first peer is on this node.
    pub(in crate::node) async fn create(
        &self,
        request: CreateCluster,
        component: Bytes,
    ) -> Result<ClusterId, RequestError> {
        let time_ms = self.ask(|reply| Event::Time { reply }).await.map_err(|_| RequestError::Stopping)?;
        let spec = self.cluster_spec(request, time_ms)?;
        check_digest(&component, spec.component)?;
        let failures = self.create_peers(&spec, component).await;
        if failures.is_empty() {
            if let Some(incarnation) = spec.id() {
                self.begin_to_serve(incarnation).await;
            }
            tracing::info!(cluster = %spec.cluster, component = %spec.component, "created a cluster");
            return Ok(spec.cluster);
        }
        self.discard_peers(&spec).await;
        Err(RequestError::NotCreated { failures })
    }

    /// Has the first peer of a new cluster lead, and waits until the cluster's feature level is known. Otherwise the
    /// cluster could not serve what needs a higher level if one of its nodes failed at once: a leader raises the level
    /// only after it has heard from all members.
    pub(super) async fn begin_to_serve(&self, first: Incarnation) {
        // If the event loop has ended, the node is stopping and need not lead.
        let _ = self.events.send(Event::Campaign { peers: vec![first] }).await;
        let has_level = async {
            while let Ok(false) = self.ask(|reply| Event::ReachCommonLevel { peer: first, reply }).await {
                tokio::time::sleep(LEVEL_CHECK_INTERVAL).await;
            }
        };
        // The cluster exists all the same, and a node that has just failed may return.
        let _ = tokio::time::timeout(FEATURE_LEVEL_TIMEOUT, has_level).await;
    }

    /// Checks a request, and describes the cluster that it asks for.
    fn cluster_spec(&self, request: CreateCluster, time_ms: u64) -> Result<ClusterSpec, RequestError> {
        let invalid = |reason: String| RequestError::Invalid { reason };
        self.check_new_peers(&request.peers)?;
        if request.config.len() > MAX_CONFIG_BYTES {
            return Err(invalid(format!("the config is larger than {MAX_CONFIG_BYTES} bytes")));
        }
        request.settings.check().map_err(|error| invalid(error.to_string()))?;
        request.access.check().map_err(|error| invalid(error.to_string()))?;
        // The list is the second entry of the log, where the cluster still has the first level.
        if request.access.level() > FeatureLevel::FIRST {
            let reason = "the first access list of a cluster cannot name a client as ISSUER#SUBJECT: create the cluster, and \
                          set the list then";
            return Err(invalid(reason.to_owned()));
        }
        Ok(ClusterSpec {
            cluster: random_cluster()?,
            peers: assign_incarnations(request.peers)?,
            component: request.component,
            config: request.config,
            settings: request.settings,
            access: request.access,
            time_ms,
            introduction: None,
            base: None,
        })
    }

    /// Checks the peers of a new cluster.
    pub(super) fn check_new_peers(&self, peers: &[PeerId]) -> Result<(), RequestError> {
        match peers.first() {
            Some(first) if *first.node() != self.node => Err(RequestError::Invalid {
                reason: format!("the first peer, {first}, does not live on this node, {}", self.node),
            }),
            _ => check_peers(peers),
        }
    }
}
