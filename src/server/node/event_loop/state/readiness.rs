//! Tracks the peers that have yet to start their machines, or to catch up with their clusters.
//!
//! A follower cannot see how far it is behind, because its leader only tells it of commits that it has. So each peer
//! proves once that it has caught up, by completing a linearizable read as a voter.

use std::collections::BTreeMap;
use std::time::Instant;

use tokio::sync::oneshot::{self, error::TryRecvError};

use crate::protocol::Reply;
use crate::server::telemetry::startup_progress::StartupProgress;
use crate::types::Incarnation;

/// The peers on their way to being ready. A peer that has caught up costs nothing here.
pub(in crate::server::node) struct Readiness {
    startup: StartupProgress,
    /// The peers that have not caught up, each with the one read that will prove it.
    catching_up: BTreeMap<Incarnation, Option<oneshot::Receiver<Reply>>>,
}

/// The state of a peer that has not caught up.
#[derive(Clone, Copy)]
pub(in crate::server::node) struct LaggingPeer {
    pub(in crate::server::node) votes: bool,
    /// Whether it votes, has a leader, applies entries, and owns its name.
    pub(in crate::server::node) can_read: bool,
}

/// What the node must do for a peer.
pub(in crate::server::node) enum ReadinessAction {
    /// Read the peer's access list, and send the result to `reply`.
    Read { peer: Incarnation, reply: oneshot::Sender<Reply> },
    /// Record that the peer has caught up. This happens once.
    CaughtUp(Incarnation),
}

impl Readiness {
    /// `restored` are the peers that the node has found in its store.
    pub(in crate::server::node) fn new(restored: impl IntoIterator<Item = Incarnation>, now: Instant) -> Self {
        Self { startup: StartupProgress::new(restored, now), catching_up: BTreeMap::new() }
    }

    pub(in crate::server::node) fn peer_hosted(&mut self, peer: Incarnation) {
        self.catching_up.insert(peer, None);
    }

    /// Records that a peer's machine has started, or never will.
    pub(in crate::server::node) fn startup_ended(&mut self, peer: Incarnation, now: Instant) {
        self.startup.done(peer, now);
    }

    /// Whether the machine of a restored peer is still starting.
    pub(in crate::server::node) fn is_starting(&self, peer: Incarnation) -> bool {
        self.startup.is_waiting(peer)
    }

    /// How many such machines there are.
    pub(in crate::server::node) fn starting_count(&self) -> u64 {
        self.startup.waiting()
    }

    /// Looks at the results of reads, and begins new ones. `state_of` returns `None` for a peer that was removed.
    pub(in crate::server::node) fn tick(
        &mut self,
        state_of: impl Fn(Incarnation) -> Option<LaggingPeer>,
    ) -> Vec<ReadinessAction> {
        let mut actions = Vec::new();
        for (peer, mut read) in std::mem::take(&mut self.catching_up) {
            let Some(LaggingPeer { votes, can_read }) = state_of(peer) else { continue };
            match read.as_mut().map(oneshot::Receiver::try_recv) {
                Some(Ok(Reply::Access(_))) if votes => {
                    actions.push(ReadinessAction::CaughtUp(peer));
                    continue;
                }
                Some(Err(TryRecvError::Empty)) => {}
                // A read that waits for a starting machine would have a second one built for queries.
                _ if can_read && !self.is_starting(peer) => {
                    let (reply, result) = oneshot::channel();
                    actions.push(ReadinessAction::Read { peer, reply });
                    read = Some(result);
                }
                _ => read = None,
            }
            self.catching_up.insert(peer, read);
        }
        actions
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::RequestError;

    const PEER: Incarnation = Incarnation(1);
    const VOTER: LaggingPeer = LaggingPeer { votes: true, can_read: true };
    const LEARNER: LaggingPeer = LaggingPeer { votes: false, can_read: false };

    fn hosting(restored: Option<Incarnation>) -> Readiness {
        let mut readiness = Readiness::new(restored, Instant::now());
        readiness.peer_hosted(PEER);
        readiness
    }

    fn waits(readiness: &mut Readiness, state: LaggingPeer) -> bool {
        readiness.tick(|_| Some(state)).is_empty()
    }

    fn next_read(readiness: &mut Readiness) -> oneshot::Sender<Reply> {
        let Some(ReadinessAction::Read { peer: PEER, reply }) = readiness.tick(|_| Some(VOTER)).pop() else {
            panic!("no read begins")
        };
        reply
    }

    fn succeed(read: oneshot::Sender<Reply>) {
        assert!(read.send(Reply::Access(Default::default())).is_ok());
    }

    #[test]
    fn one_read_at_a_time_runs_until_one_succeeds() {
        let mut readiness = hosting(None);
        let failing = next_read(&mut readiness);
        assert!(waits(&mut readiness, VOTER));
        assert!(failing.send(Reply::Failed(RequestError::NoLeader)).is_ok());
        drop(next_read(&mut readiness));
        succeed(next_read(&mut readiness));

        assert!(matches!(readiness.tick(|_| Some(VOTER))[..], [ReadinessAction::CaughtUp(PEER)]));
        assert!(readiness.tick(|_| unreachable!("a peer that has caught up is not looked at")).is_empty());
    }

    #[test]
    fn a_peer_reads_only_once_it_has_a_machine_and_a_leader() {
        let mut readiness = hosting(Some(PEER));
        assert!(waits(&mut readiness, VOTER) && readiness.starting_count() == 1);
        readiness.startup_ended(PEER, Instant::now());
        assert!(waits(&mut readiness, LaggingPeer { can_read: false, ..VOTER }));
        drop(next_read(&mut readiness));
    }

    #[test]
    fn a_read_proves_nothing_if_the_peer_no_longer_votes() {
        let mut readiness = hosting(None);
        succeed(next_read(&mut readiness));
        assert!(waits(&mut readiness, LEARNER));
        drop(next_read(&mut readiness));
    }

    #[test]
    fn a_removed_peer_is_forgotten() {
        let mut readiness = hosting(None);
        let read = next_read(&mut readiness);
        assert!(readiness.tick(|_| None).is_empty() && read.is_closed());
        assert!(waits(&mut readiness, VOTER));
    }
}
