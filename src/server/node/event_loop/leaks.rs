//! Runs the trials and proposes the hand-overs that [`memory::leaks`](crate::server::memory::leaks) asks for.

use std::sync::Arc;

use tokio::sync::oneshot::{self, error::TryRecvError};

use crate::server::memory::leaks::LeakWatch;
use crate::server::node::event_loop::state::EventLoop;
use crate::server::telemetry::recent::Severity;
use crate::server::workers::backend::trial::order::Purpose;
use crate::trial::Trial;
use crate::types::Incarnation;
use crate::util::task;

impl EventLoop {
    /// Looks at a leader's memory. Runs whenever its machine has applied entries, since a leak can be fast.
    pub(super) fn watch_leaks(&mut self, incarnation: Incarnation) {
        let now_ms = self.now_of(incarnation).monotonic_ms;
        let Some(peer) = self.peers.get_mut(&incarnation).filter(|peer| peer.is_exact) else { return };
        if !peer.replica.raft().is_leader() {
            return;
        }

        let memory = peer.memory();
        peer.leaks.applied(peer.replica.machine().0);
        if peer.leaks.is_due(memory, now_ms) {
            self.try_to_shrink(incarnation);
        }
        if let Some(peer) = self.peers.get_mut(&incarnation) {
            peer.replica.hold_writes(peer.leaks.holds_writes(memory));
        }
    }

    /// Begins the trial of a hand-over, unless the peer follows or this node already runs one.
    pub(super) fn try_to_shrink(&mut self, incarnation: Incarnation) {
        let Some(peer) = self.peers.get_mut(&incarnation) else { return };
        if !peer.replica.raft().is_leader() || !peer.leaks.is_watching() {
            return;
        }
        let Ok(slot) = Arc::clone(&self.leak_trial_slot).try_acquire_owned() else { return };

        let (reply, result) = oneshot::channel();
        peer.leaks.begin(result);
        self.shrinking.insert(incarnation);
        let order = self.parts.coordinator.order_trial(Purpose::HandOver, reply, slot);
        let name = peer.record.peer.name().to_owned();
        task::spawn(self.parts.coordinator.clone().begin_trial(name, order));
    }

    pub(super) fn tick_leaks(&mut self) {
        for incarnation in std::mem::take(&mut self.shrinking) {
            if self.continue_to_shrink(incarnation) {
                self.shrinking.insert(incarnation);
            }
        }
    }

    /// Acts on the result of a trial. Returns whether the peer still waits for that, or for its hand-over.
    fn continue_to_shrink(&mut self, incarnation: Incarnation) -> bool {
        let now = self.now_of(incarnation);
        let Some(peer) = self.peers.get_mut(&incarnation) else { return false };
        let result = match peer.leaks.trial().map(oneshot::Receiver::try_recv) {
            _ if !peer.replica.raft().is_leader() => None,
            None => return !peer.leaks.is_watching(),
            Some(Err(TryRecvError::Empty)) => return true,
            Some(Err(TryRecvError::Closed) | Ok(None)) => None,
            Some(Ok(Some(result))) => Some(Trial::without_losses(result).map(|trial| trial.memory_bytes)),
        };

        peer.replica.hold_writes(false);
        self.touched.insert(incarnation);
        let Some(result) = result else {
            peer.leaks = LeakWatch::default();
            return false;
        };

        let used_bytes = peer.memory().used_bytes;
        if peer.leaks.tried(result, used_bytes, now.monotonic_ms)
            && let Some(entry) = peer.replica.propose_hand_over(now)
        {
            let text =
                format!("its backend has {} MiB, much more than its state needs, and is handed over", used_bytes >> 20);
            tracing::info!(peer = %peer.record.peer, %entry, "{text}");
            self.parts.recent.add(Severity::Info, Some(peer.record.peer.name()), text);
            peer.leaks.proposed(entry);
            return true;
        }
        if let Some(reason) = peer.leaks.obstacle() {
            tracing::warn!(peer = %peer.record.peer, reason, "the backend cannot be handed over to free memory");
        }
        false
    }
}
