//! Serves administrators' requests about the archive of a cluster.

use crate::protocol::archive::{ArchiveAnswer, ArchiveRequest};
use crate::protocol::{Reply, RequestError};
use crate::server::node::messages::event::{ArchiveEvent, CoordinatorEvent, HostRead};
use crate::server::node::rpc::Listener;
use crate::transport::Role;

/// How long the peer may take to apply the writes that were acknowledged before the request.
const BARRIER_TIMEOUT_MS: u64 = 10_000;

impl Listener {
    /// A base can take hours, so this waits for as long as the client does.
    pub(in crate::server::node::rpc) async fn archive(
        &self,
        identity: &Role,
        peer: String,
        request: ArchiveRequest,
    ) -> Result<ArchiveAnswer, RequestError> {
        let authorized = self.events.read(peer.clone(), identity.client(), HostRead::Barrier, BARRIER_TIMEOUT_MS);
        if let Reply::Failed(error) = authorized.await? {
            return Err(error);
        }
        self.events
            .ask(|reply| CoordinatorEvent::Archive(Box::new(ArchiveEvent::Request { peer, request, reply })))
            .await?
    }
}
