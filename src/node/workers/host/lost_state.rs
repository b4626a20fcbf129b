//! Services whose state is missing or damaged on this node, while the log before it is gone.
//!
//! Nothing here can make the machine again. So its jobs wait, and the replica gets a snapshot from the leader, which replaces
//! the state. The damage may be found when the machine is made, or by a command. If it is found on another thread, the host
//! gets [`MachineJob::CheckDamage`].

use crate::machine::Runner;
use crate::node::workers::host::MachineHost;
use crate::node::workers::job::{MachineEvent, MachineJob};

impl MachineHost {
    /// There is no machine any more, for this reason.
    pub(super) fn fail(&mut self, reason: String) -> MachineEvent {
        self.drop_machine();
        match self.source.lost_state() {
            Some(loss) => self.lose_state(loss),
            None => MachineEvent::Stopped(reason),
        }
    }

    /// Drops the machine if anybody has met damage in its database. Called before each job.
    pub(super) fn notice_damage(&mut self) -> Option<MachineEvent> {
        let loss = self.source.checkpoint.as_ref()?.damage()?.to_owned();
        if self.source.snapshot.is_none() {
            self.close_database();
        }
        if self.source.checkpoint.is_some() {
            return Some(self.lose_state(loss));
        }
        // The log is complete, so the next job builds the machine from it, with a new database.
        tracing::warn!(peer = %self.source.incarnation, "{loss}; the state is rebuilt from the log");
        self.runner.iter_mut().for_each(Runner::unload);
        None
    }

    /// The same for a machine that is unloaded, whose database is closed.
    pub(super) fn check_damage(&mut self) -> Option<MachineEvent> {
        if self.runner.is_none() || self.source.snapshot.is_none() || self.source.checkpoint.is_some() {
            return None;
        }
        let loss = self.source.store.snapshots().damage(self.source.incarnation)?;
        Some(self.lose_state(loss))
    }

    pub(super) fn lose_state(&mut self, loss: String) -> MachineEvent {
        self.drop_machine();
        // A commit that is under way must not become the snapshot.
        self.restore_count += 1;
        self.source.checkpoint = None;
        self.state_mark.replace();
        self.live_queries.state_replaced();
        self.waiting.push_first(MachineJob::Start(self.source.snapshot.clone()));
        MachineEvent::StateLost(loss)
    }

    fn drop_machine(&mut self) {
        self.end_canary("the peer's machine has stopped");
        self.runner = None;
    }
}
