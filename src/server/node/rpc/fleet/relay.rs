//! Relays the streams of a client that cannot reach another node of the fleet.

use std::sync::Arc;
use std::time::Duration;

use crate::server::fleet::Fleet;
use crate::server::node::rpc::Listener;
use crate::server::node::rpc::quota::Quota;
use crate::transport::{FrameError, FrameReader, FrameWriter, Role};
use crate::types::NodeAddr;

/// How long relayed streams delay a shutdown. The relay cannot see whether they have open requests.
const RELAY_DRAIN: Duration = Duration::from_secs(1);

impl Listener {
    /// Tells a client for how long this node can relay to another. Finishing the stream at once refuses.
    pub(in crate::server::node::rpc) async fn offer_relay(
        &self,
        to: &NodeAddr,
        mut writer: FrameWriter,
    ) -> Result<(), FrameError> {
        let Some(fleet) = &self.coordinator.fleet else { return Ok(()) };
        // A client that knows this node under another name is sent to its advertised address too.
        let mut upstream = None;
        if *to != self.coordinator.node {
            match fleet.upstream(to).await {
                Some(found) if found.answers().await => upstream = Some(found),
                _ => return Ok(()),
            }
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

    pub(in crate::server::node::rpc) async fn relay(
        &self,
        fleet: &Fleet,
        (identity, quota): (&Role, &Arc<Quota>),
        to: &NodeAddr,
        (reader, mut writer): (FrameReader, FrameWriter),
    ) -> Result<(), FrameError> {
        let Some(_permit) = quota.permit() else {
            writer.reset(crate::server::fleet::relay::RELAY_FAILED);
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
            relayed = fleet.relay((identity, quota.bytes()), to, (reader, writer)) => relayed,
            never = delay_shutdown => never,
        }
    }
}
