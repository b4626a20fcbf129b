//! Sends the component that a cluster runs to an administrator.

use bytes::Bytes;

use crate::codec;
use crate::protocol::extension::ComponentPart;
use crate::protocol::{MAX_REQUEST_TIMEOUT_MS, Reply, RequestError};
use crate::server::node::messages::event::{ClientEvent, HostRead};
use crate::server::node::rpc::Listener;
use crate::server::node::rpc::limits::invalid;
use crate::transport::Role;
use crate::util::task;

/// Maximum size of a part, in bytes. For each part, the whole file is read and verified.
const MAX_PART_BYTES: usize = 4 << 20;

impl Listener {
    /// Answers with a part of the component, if the client may administer the cluster.
    pub(in crate::server::node::rpc) async fn component_part(
        &self,
        identity: &Role,
        peer: String,
        offset: u64,
        timeout_ms: u64,
    ) -> Result<Reply, RequestError> {
        // After the barrier, the peer has applied every acknowledged upgrade.
        let timeout_ms = timeout_ms.min(MAX_REQUEST_TIMEOUT_MS);
        let authorized = self.events.read(peer.clone(), identity.client(), HostRead::Barrier, timeout_ms);
        if let Reply::Failed(error) = authorized.await? {
            return Err(error);
        }
        let component = self.events.ask(|reply| ClientEvent::Component { peer, client: None, reply }).await??;

        let slot = self.data_slot()?;
        let read = self.coordinator.component_reader(component);
        let reading = task::spawn_blocking(move || {
            let _slot = slot;
            let bytes = read().map_err(|error| invalid(format!("the node cannot read the component: {error}")))?;
            let rest = usize::try_from(offset).ok().and_then(|offset| bytes.get(offset..)).unwrap_or_default();
            let data = bytes.slice_ref(&rest[..rest.len().min(MAX_PART_BYTES)]);
            let part = ComponentPart { component, size_bytes: bytes.len() as u64, data };
            Ok(Reply::Answered { reply: Ok(Bytes::from(codec::encode(&part))) })
        });
        reading.await.map_err(|_| RequestError::Stopping)?
    }
}
