//! Idle clusters: their replicas become quiescent (`raft::quiesce`), and their machines can be unloaded.

use crate::feature_level::FeatureLevel;
use crate::replica::Replica;
use crate::types::Incarnation;

impl Replica {
    /// Whether this replica needs no ticks: no request is waiting for it, and its Raft peer is quiescent.
    #[must_use]
    pub fn is_quiescent(&self) -> bool {
        let is_waited_for = !self.writes.is_empty() || self.has_reads() || self.present.is_followed();
        self.raft.is_quiescent() && !is_waited_for && !self.snapshots.will_retry() && !self.has_effects()
    }

    /// Whether any client waits for a read.
    #[must_use]
    pub fn has_reads(&self) -> bool {
        self.reads.len() > 0
    }

    /// Wakes the peers of the cluster, because a request is about to arrive.
    pub fn wake(&mut self) {
        self.raft.wake();
    }

    /// Notifies a quiescent replica that its leader's node might be down.
    pub fn suspect_leader(&mut self) {
        self.raft.suspect_leader();
    }

    /// Keeps a leader awake while it has pending work. Raft itself checks the log; this function checks sessions, which
    /// expire by the clock, the machine's next deadline, and the machines of all peers.
    pub(super) fn prevent_quiescence(&mut self) {
        if self.raft.is_leader() && !self.is_idle() {
            self.raft.wake();
        }
    }

    fn is_idle(&self) -> bool {
        if self.is_deadline_near()
            || self.awaits_present_time()
            || self.is_checking_memory()
            || self.has_ends_to_retry()
        {
            return false;
        }
        let is_waited_for = !self.writes.is_empty() || self.has_reads() || !self.streams.is_empty();
        let others = self.raft.configuration().members().into_iter().filter(|member| *member != self.raft.id());
        // Peers below this level do not understand the quiescence messages.
        let can_quiesce = self.feature_level() >= FeatureLevel::SLEEP;
        can_quiesce
            && !is_waited_for
            && self.is_machine_idle()
            && others.into_iter().all(|other| self.has_same_state(other))
    }

    fn is_machine_idle(&self) -> bool {
        let has_applied_all = self.applied == self.raft.last_index() && self.apply_queue.is_idle();
        let is_sound = self.apply_control.has_no_retry()
            && self.apply_control.has_no_failed_entry()
            && self.quarantine().is_none();
        has_applied_all && is_sound && !self.snapshots.is_wanted()
    }

    /// Whether another replica has reported that its machine has the same state as this leader's.
    fn has_same_state(&self, other: Incarnation) -> bool {
        let machine = self.machine_of(other);
        machine.is_some_and(|machine| machine.differs.is_none() && machine.agrees == self.applied)
    }

    /// Frees the cached entries that are durable. They are read from the disk if they are needed again.
    pub fn forget_cached_log(&mut self) {
        self.raft.forget_cached();
    }

    /// Whether the machine of a quiescent replica may be dropped, to be restored when it is needed. If restoring would
    /// take long, this requests a snapshot first: the driver asks again once that is written.
    pub fn may_unload_machine(&mut self) -> bool {
        if !self.is_quiescent() || !self.is_machine_idle() || self.snapshots.is_writing() {
            return false;
        }
        let (position, _) = self.apply_queue.position();
        if self.snapshots.is_near(position.index, self.apply_queue.log_bytes()) {
            self.raft.forget_cached();
            return true;
        }
        self.snapshots.want();
        false
    }
}
