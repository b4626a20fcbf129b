//! A peer's part in an erasure.

use crate::protocol::erasure::TrimProgress;
use crate::protocol::{LogScope, RequestError};
use crate::replica::TrimObstacle;
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::messages::event::ErasureEvent;
use crate::server::node::messages::plan::TrimPlan;
use crate::server::node::peer::HostedPeer;
use crate::server::node::peer::lifecycle::Need;
use crate::server::workers::job::MachineJob;
use crate::types::Index;

impl EventLoop {
    pub(super) fn handle_erasure_event(&mut self, event: ErasureEvent) {
        match event {
            ErasureEvent::Inspect { peer, inspection } => {
                if let Some(incarnation) = self.incarnation_named(&peer) {
                    self.parts.workers.give(incarnation, MachineJob::Inspect(inspection));
                }
            }
            ErasureEvent::Trim { peer, client, index, reply } => {
                let _ = reply.send(self.trim_log(&peer, client.as_deref(), index));
            }
        }
    }

    fn trim_log(&mut self, name: &str, client: Option<&str>, index: Index) -> Result<TrimPlan, RequestError> {
        // The peer's own access list decides, so that a peer that is joining or lagging can answer too.
        let meter = self.meter_of(name, client)?.meter;
        for scope in [LogScope::Replicated, LogScope::Local] {
            meter.log(scope).drop_before(index);
        }

        let (incarnation, peer) = self.peer_named(name)?;
        let unfinished = trim(peer, index).err();
        self.touched.insert(incarnation);
        Ok(TrimPlan { incarnation, store: self.parts.store.clone(), unfinished })
    }
}

fn trim(peer: &mut HostedPeer, index: Index) -> Result<(), TrimProgress> {
    if let Some(reason) = peer.machine_state().refusal(Need::Snapshot) {
        // A follower without room for the erasure's hand-over gets a snapshot instead.
        let raft = peer.replica.raft();
        let is_follower = raft.leader().is_some() && !raft.is_leader();
        let may_recover = is_follower && peer.is_running() && peer.machine_state().obstacles().lacks_memory.is_some();
        let text = format!("it does not run: {reason}");
        return Err(if may_recover { TrimProgress::Pending(text) } else { TrimProgress::Failed(text) });
    }

    peer.release_log_of_trial();
    peer.replica.hold_log_after(peer.log_holds.earliest());
    peer.replica.trim_log_before(index).map_err(|obstacle| match (obstacle, &peer.snapshot_failure) {
        (TrimObstacle::SnapshotFailed, Some(reason)) => TrimProgress::Failed(format!("{obstacle}: {reason}")),
        (TrimObstacle::LossySnapshots, _) => TrimProgress::Failed(obstacle.to_string()),
        _ => TrimProgress::Pending(obstacle.to_string()),
    })
}
