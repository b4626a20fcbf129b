//! Creates a cluster: validates the request, assigns random IDs to the cluster and its peers, and starts them if
//! all could be prepared.

use std::time::Duration;

use bytes::Bytes;

use crate::feature_level::FeatureLevel;
use crate::protocol::{CreateCluster, MAX_CONFIG_BYTES, NodeRefusal, RequestError, format_failures};
use crate::server::node::coordinator::members::check_peers;
use crate::server::node::coordinator::upgrade::FEATURE_LEVEL_TIMEOUT;
use crate::server::node::coordinator::{Coordinator, assign_incarnations, check_digest, random_cluster};
use crate::server::node::messages::event::{ClientEvent, CoordinatorEvent};
use crate::server::node::messages::wire::{BulkRequest, ClusterSpec};
use crate::types::{ClusterId, Digest, Incarnation, PeerId};

/// Interval at which a new cluster's feature level is polled.
const LEVEL_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// How long the creation of a service with a description waits for its feature level. Until then it refuses all calls.
const DESCRIBED_LEVEL_TIMEOUT: Duration = Duration::from_secs(20);

impl Coordinator {
    /// Creates a cluster whose first peer is on this node.
    pub(in crate::server::node) async fn create(
        &self,
        request: CreateCluster,
        component: Bytes,
    ) -> Result<ClusterId, RequestError> {
        let time_ms = self.events.ask(|reply| ClientEvent::Time { reply }).await?;
        let spec = self.cluster_spec(request, time_ms)?;
        check_digest(&component, spec.component)?;
        let failures = self.prepare_peers(&spec, component).await;
        if !failures.is_empty() {
            self.discard_peers(&spec).await;
            return Err(RequestError::NotCreated { failures });
        }

        self.start_cluster(&spec).await?;
        tracing::info!(cluster = %spec.cluster, component = %spec.component, "created a cluster");
        Ok(spec.cluster)
    }

    /// Starts the prepared peers of a new cluster. A failure discards none: while this node waits for a silent one, a
    /// majority can elect a leader and acknowledge writes.
    pub(super) async fn start_cluster(&self, spec: &ClusterSpec) -> Result<(), RequestError> {
        let Some(first) = spec.id() else { return Ok(()) };
        let failures = self.call_all_nodes(spec, &BulkRequest::Start(first), Bytes::new()).await;
        if !failures.is_empty() {
            let reason = NodeRefusal::PartlyCreated { failures: &format_failures(&failures) }.encode();
            return Err(RequestError::Invalid { reason });
        }
        self.start_serving(first, spec.component).await;
        Ok(())
    }

    /// Makes the first peer of a new cluster campaign, and waits until the cluster has reached its feature level. A
    /// leader raises the level only after it has heard from all members, so a node that failed right after creation
    /// would otherwise leave the cluster without the features of higher levels.
    async fn start_serving(&self, first: Incarnation, component: Digest) {
        // If the event loop has ended, the node is stopping and need not lead.
        let _ = self.events.send(CoordinatorEvent::Campaign { peers: vec![first] }).await;
        let has_level = async {
            while let Ok(false) =
                self.events.ask(|reply| CoordinatorEvent::ReachCommonLevel { peer: first, reply }).await
            {
                tokio::time::sleep(LEVEL_CHECK_INTERVAL).await;
            }
        };
        let is_described = matches!(self.interface(component).await, Ok(Some(interface)) if interface.rules.is_some());
        let timeout = if is_described { DESCRIBED_LEVEL_TIMEOUT } else { FEATURE_LEVEL_TIMEOUT };
        // Ignore a timeout: the cluster exists regardless, and a node that has just failed might come back.
        let _ = tokio::time::timeout(timeout, has_level).await;
    }

    /// Validates a request and builds the specification of the new cluster.
    fn cluster_spec(&self, request: CreateCluster, time_ms: u64) -> Result<ClusterSpec, RequestError> {
        let invalid = |reason: String| RequestError::Invalid { reason };
        self.check_new_peers(&request.peers)?;
        if request.config.len() > MAX_CONFIG_BYTES {
            return Err(invalid(format!("the config is larger than {MAX_CONFIG_BYTES} bytes")));
        }
        request.settings.check().map_err(|error| invalid(error.to_string()))?;
        request.access.check().map_err(|error| invalid(error.to_string()))?;
        // The list becomes the second log entry, at which point the cluster is still at the first feature level.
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
