//! Starts backups: makes the peer retain the log entries that the backup needs.
//! `node::backup` writes the backup. Reads of a service's data begin alike, but need only a view.

use std::sync::Arc;

use tokio::sync::oneshot;

use crate::machine::MachineView;
use crate::protocol::RequestError;
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::messages::plan::BackupPlan;
use crate::server::workers::job::MachineJob;

impl EventLoop {
    /// Asks a peer's machine for a view.
    pub(super) fn send_view(&mut self, name: &str, reply: oneshot::Sender<Option<MachineView>>) {
        if let Ok((incarnation, _)) = self.peer_named(name) {
            self.parts.workers.give(incarnation, MachineJob::View(reply));
        }
    }

    /// Places a hold on the peer's log, and asks its machine for the state.
    pub(super) fn begin_backup(&mut self, name: &str) -> Result<BackupPlan, RequestError> {
        let store = self.parts.store.clone();
        let (incarnation, peer) = self.peer_named(name)?;
        let (reply, state) = oneshot::channel();
        let log_hold = Arc::new(());
        // The machine's snapshot is this one or a later one.
        peer.log_holds.add(&log_hold, peer.replica.raft().snapshot_index());
        let plan = BackupPlan {
            incarnation,
            peer: peer.record.peer.clone(),
            members: peer.membership().peers,
            genesis: peer.record.genesis.clone(),
            store,
            state,
            log_hold,
            component_hold: peer.used_components.hold(),
        };
        self.parts.workers.give(incarnation, MachineJob::Backup(reply));
        Ok(plan)
    }
}
