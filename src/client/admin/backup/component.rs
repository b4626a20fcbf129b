//! Downloads the component that a cluster runs.

use std::time::Duration;

use bytes::{Bytes, BytesMut};

use crate::client::connection::timeout::node_timeout_ms;
use crate::client::{CallError, ClusterAdmin, MembershipError};
use crate::codec;
use crate::protocol::extension::{ComponentPart, ExtensionRequest};
use crate::protocol::{MAX_COMPONENT_BYTES, Reply, RequestError};
use crate::types::{Digest, PeerId};

impl ClusterAdmin {
    /// Returns the component that the cluster runs, which is a backend or a service, and verifies its digest. Keep it
    /// before an [upgrade](Self::upgrade), to be able to go back. `timeout` applies to each request, and a request gets up
    /// to 4 MiB. Needs an admin certificate, or admin access to the cluster.
    ///
    /// # Errors
    /// [`MembershipError`], also if the cluster is upgraded during the download. It is always safe to try again.
    pub async fn component(&self, timeout: Duration) -> Result<Bytes, MembershipError> {
        let leader = self.serving_leader(timeout).await?;
        let ComponentPart { component, size_bytes, data } = self.component_part(&leader, 0, timeout).await?;

        let mut bytes = BytesMut::from(data);
        while (bytes.len() as u64) < size_bytes.min(MAX_COMPONENT_BYTES) {
            let part = self.component_part(&leader, bytes.len() as u64, timeout).await?;
            if part.component != component {
                return Err(failed("the cluster was upgraded during the download: try again".to_owned()));
            }
            if part.data.is_empty() {
                break;
            }
            bytes.extend_from_slice(&part.data);
        }

        if Digest::of(&bytes) != component {
            return Err(failed(format!("what {leader} has sent is not the component {component}: try again")));
        }
        Ok(bytes.freeze())
    }

    async fn component_part(
        &self,
        peer: &PeerId,
        offset: u64,
        timeout: Duration,
    ) -> Result<ComponentPart, MembershipError> {
        // On a slow link, a part takes longer than the short attempts of other reads.
        let timeout_ms = node_timeout_ms(timeout);
        let request = ExtensionRequest::Component { peer: peer.name().to_owned(), offset, timeout_ms }.into();
        match self.client.call_wire(peer.node(), &request, &Bytes::new(), timeout).await {
            Ok(Reply::Answered { reply: Ok(part) }) if let Ok(part) = codec::decode(&part) => Ok(part),
            Ok(Reply::Failed(error)) => Err(MembershipError::Failed(error).explained("cannot send its component")),
            Ok(_) => Err(MembershipError::Call(CallError::Mismatched { node: peer.node().clone() })),
            Err(error) => Err(MembershipError::Call(error)),
        }
    }
}

fn failed(reason: String) -> MembershipError {
    MembershipError::Failed(RequestError::Invalid { reason })
}
