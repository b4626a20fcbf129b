//! Relays the streams of a client that cannot reach another node: one of the fleet, or one that shares a
//! cluster with this node. That node checks the client's access, as if the client had connected there.

mod copy;

use std::sync::Arc;
use std::time::Duration;

use crate::client::upstream::Upstream;
use crate::server::node::messages::event::ClientEvent;
use crate::server::node::rpc::Listener;
use crate::server::node::rpc::quota::Quota;
use crate::transport::{FrameError, FrameReader, FrameWriter, Role};
use crate::types::NodeAddr;

/// How long relayed streams delay a shutdown. The relay cannot see whether they have open requests.
const RELAY_DRAIN: Duration = Duration::from_secs(1);

impl Listener {
    /// Tells a client for how long this node can relay to another. Finishing the stream at once refuses.
    pub(super) async fn offer_relay(
        &self,
        (identity, quota): (&Role, &Arc<Quota>),
        to: &NodeAddr,
        mut writer: FrameWriter,
    ) -> Result<(), FrameError> {
        // A client that knows this node under another name is sent to its advertised address too.
        let mut upstream = None;
        if *to != self.coordinator.node {
            let Some(_permit) = quota.permit() else { return Ok(()) };
            let Some(found) = self.upstream(to).await else { return Ok(()) };
            let answers = if self.is_in_fleet(to) { found.answers().await } else { found.serves(identity).await };
            if !answers {
                return Ok(());
            }
            upstream = Some(found);
        }
        writer.write(&[]).await?;

        let unavailable = async {
            let Some(upstream) = &upstream else { return std::future::pending().await };
            upstream.unavailable().await;
            upstream
        };
        tokio::select! {
            upstream = unavailable => {
                writer.finish();
                upstream.close_if_lost().await;
            }
            () = self.drain.closing() => {}
            () = writer.abandoned() => {}
        }
        Ok(())
    }

    pub(super) async fn relay(
        &self,
        (identity, quota): (&Role, &Arc<Quota>),
        to: &NodeAddr,
        (reader, mut writer): (FrameReader, FrameWriter),
    ) -> Result<(), FrameError> {
        let Some(_permit) = quota.permit() else {
            writer.reset(copy::RELAY_FAILED);
            return Ok(());
        };
        let delay_shutdown = async {
            let drain_guard = self.drain.request();
            self.drain.closing().await;
            tokio::time::sleep(RELAY_DRAIN).await;
            drop(drain_guard);
            std::future::pending().await
        };
        tokio::select! {
            relayed = copy::both_ways((identity, quota.bytes()), self.upstream(to), (reader, writer)) => relayed,
            never = delay_shutdown => never,
        }
    }

    /// Connects to a node, if this one relays to it.
    async fn upstream(&self, to: &NodeAddr) -> Option<Upstream> {
        let shares_cluster = |reply| ClientEvent::SharesCluster { node: to.clone(), reply };
        if !self.is_in_fleet(to) && self.events.ask(shares_cluster).await != Ok(true) {
            return None;
        }
        self.relay_client.upstream(to).await
    }

    fn is_in_fleet(&self, node: &NodeAddr) -> bool {
        self.coordinator.fleet.as_ref().is_some_and(|fleet| fleet.contains(node))
    }
}
