//! Serves the requests for the interface of a service, the signatures of its functions, and the claims that it uses.

use std::time::Duration;

use crate::access::Rules;
use crate::interface::MAX_FUNCTION_NAME_BYTES;
use crate::protocol::{MAX_REQUEST_TIMEOUT_MS, Reply, RequestError};
use crate::server::node::messages::event::{ClientEvent, HostRead};
use crate::server::node::rpc::Listener;
use crate::server::node::rpc::limits::invalid;
use crate::transport::Role;
use crate::types::Digest;

/// How long a request for the interface waits for the peer to catch up, in milliseconds.
const INTERFACE_BARRIER_TIMEOUT_MS: u64 = 1_000;

impl Listener {
    /// The signatures that a function of a peer's service has had.
    pub(super) async fn signatures(
        &self,
        identity: &Role,
        peer: String,
        function: String,
        timeout_ms: u64,
    ) -> Result<Reply, RequestError> {
        if function.len() > MAX_FUNCTION_NAME_BYTES {
            return Err(invalid(format!("the name of a function may have {MAX_FUNCTION_NAME_BYTES} bytes")));
        }
        let (client, timeout_ms) = (identity.client(), timeout_ms.min(MAX_REQUEST_TIMEOUT_MS));
        self.events.read(peer, client, HostRead::Signatures(function), timeout_ms).await
    }

    /// The rules of a component, with the claims that it uses.
    pub(in crate::server::node) async fn rules(&self, component: Digest) -> Result<Rules, RequestError> {
        let interface = self.coordinator.interface(component).await.map_err(unreadable)?;
        Ok(interface.and_then(|interface| interface.rules.clone()).unwrap_or_default())
    }

    /// The functions of a peer's service.
    pub(super) async fn interface(&self, identity: &Role, peer: String) -> Result<Reply, RequestError> {
        let client = identity.client();
        // A follower may not have applied an upgrade that the client knows of. Without a leader, its last interface is
        // better than none, so a failure is ignored. The timer covers a peer that has no machine to answer with.
        let timeout_ms = INTERFACE_BARRIER_TIMEOUT_MS;
        let barrier = self.events.read(peer.clone(), None, HostRead::Barrier, timeout_ms);
        drop(tokio::time::timeout(Duration::from_millis(timeout_ms), barrier).await);
        let component = self.events.ask(|reply| ClientEvent::Component { peer, client, reply }).await??;
        match self.coordinator.interface(component).await {
            Ok(Some(interface)) => match serde_json::to_string(&*interface) {
                Ok(json) => Ok(Reply::Interface(json)),
                Err(error) => Err(invalid(format!("the interface cannot be written as JSON: {error}"))),
            },
            Ok(None) => Err(invalid(
                "the cluster runs a backend that exports `zraft:backend` and has no functions to call or to follow: \
                 send it one message with `zraft write` or `zraft query`, or use a client"
                    .to_owned(),
            )),
            Err(error) => Err(unreadable(error)),
        }
    }
}

/// The error for a component that this node cannot read. Another peer might have it.
fn unreadable(error: String) -> RequestError {
    RequestError::PeerStopped { reason: format!("its component cannot be read: {error}") }
}
