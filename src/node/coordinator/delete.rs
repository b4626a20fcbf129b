//! Deletes a cluster.
//!
//! The leader's node first checks that the nodes of all peers respond, and only then asks them to delete their peers.
//! Otherwise a node that is down could come back to a cluster that the others have forgotten. A forced deletion skips
//! this check. A peer that survives it has no majority and does no harm.

use bytes::Bytes;

use crate::node::coordinator::Coordinator;
use crate::node::messages::event::Event;
use crate::node::messages::wire::BulkRequest;
use crate::protocol::RequestError;

impl Coordinator {
    /// Deletes the cluster of a peer on this node.
    pub(in crate::node) async fn delete(&self, peer: String, is_forced: bool) -> Result<(), RequestError> {
        let planned = self.ask(|reply| Event::PlanDeletion { peer, is_forced, reply }).await;
        let spec = planned.map_err(|_| RequestError::Stopping)??;
        if !is_forced {
            // Discarding an empty list changes nothing, but shows that the node responds.
            let failures = self.call_all_nodes(&spec, &BulkRequest::Discard(Vec::new()), Bytes::new()).await;
            if !failures.is_empty() {
                return Err(RequestError::NotDeleted { failures });
            }
        }
        let failures = self.discard_peers(&spec).await;
        if failures.is_empty() {
            tracing::info!(cluster = %spec.cluster, "deleted a cluster");
            Ok(())
        } else {
            Err(RequestError::PartlyDeleted { failures })
        }
    }
}
