//! Tracks the peers that have yet to catch up with their clusters.
//!
//! A follower cannot see how far it is behind, because its leader only tells it of commits that it has. So each peer
//! proves once that it has caught up, by completing a linearizable read as a voter.

use std::collections::BTreeMap;

use tokio::sync::oneshot::{self, error::TryRecvError};

use crate::protocol::Reply;
use crate::types::Incarnation;

/// The peers on their way to being ready. A peer that has caught up costs nothing here.
#[derive(Default)]
pub(crate) struct Readiness {
    /// The peers that have not caught up, each with the one read that will prove it.
    catching_up: BTreeMap<Incarnation, Option<oneshot::Receiver<Reply>>>,
}

/// The state of a peer that has not caught up.
#[derive(Clone, Copy)]
pub(crate) struct LaggingPeer {
    pub(crate) votes: bool,
    pub(crate) is_starting: bool,
    /// Whether it votes, has a leader, applies entries, and owns its name.
    pub(crate) can_read: bool,
}

/// What the node must do for a peer.
pub(crate) enum ReadinessAction {
    /// Read the peer's access list, and send the result to `reply`.
    Read { peer: Incarnation, reply: oneshot::Sender<Reply> },
    /// Record that the peer has caught up. This happens once.
    CaughtUp(Incarnation),
}

impl Readiness {
    pub(crate) fn peer_hosted(&mut self, peer: Incarnation) {
        self.catching_up.insert(peer, None);
    }

    /// Looks at the results of reads, and begins new ones. `state_of` returns `None` for a peer that was removed.
    pub(crate) fn tick(&mut self, state_of: impl Fn(Incarnation) -> Option<LaggingPeer>) -> Vec<ReadinessAction> {
        let mut actions = Vec::new();
        for (peer, mut read) in std::mem::take(&mut self.catching_up) {
            let Some(LaggingPeer { votes, is_starting, can_read }) = state_of(peer) else { continue };
            match read.as_mut().map(oneshot::Receiver::try_recv) {
                Some(Ok(Reply::Access(_))) if votes => {
                    actions.push(ReadinessAction::CaughtUp(peer));
                    continue;
                }
                Some(Err(TryRecvError::Empty)) => {}
                // A read that waits for a starting machine would have a second one built for queries.
                _ if can_read && !is_starting => {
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
    const VOTER: LaggingPeer = LaggingPeer { votes: true, is_starting: false, can_read: true };
    const LEARNER: LaggingPeer = LaggingPeer { votes: false, is_starting: false, can_read: false };

    fn hosting() -> Readiness {
        let mut readiness = Readiness::default();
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
        let mut readiness = hosting();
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
        let mut readiness = hosting();
        assert!(waits(&mut readiness, LaggingPeer { is_starting: true, ..VOTER }));
        assert!(waits(&mut readiness, LaggingPeer { can_read: false, ..VOTER }));
        drop(next_read(&mut readiness));
    }

    #[test]
    fn a_read_proves_nothing_if_the_peer_no_longer_votes() {
        let mut readiness = hosting();
        succeed(next_read(&mut readiness));
        assert!(waits(&mut readiness, LEARNER));
        drop(next_read(&mut readiness));
    }

    #[test]
    fn a_removed_peer_is_forgotten() {
        let mut readiness = hosting();
        let read = next_read(&mut readiness);
        assert!(readiness.tick(|_| None).is_empty() && read.is_closed());
        assert!(waits(&mut readiness, VOTER));
    }
}
