//! The steps of a graceful shutdown, so that no client loses a request.
//!
//! The node first transfers its leaderships to other nodes, unless those are stopping too. A leader begins no further
//! call to an endpoint, and waits briefly for the responses that are under way.
//!
//! The node then drains its connections (`messages::drain`): it tells
//! clients to use other nodes, and completes their open requests. It stops once no request has been open for a moment
//! and its archives have the last writes, or after a timeout.

use std::collections::{BTreeMap, BTreeSet};

use crate::types::Incarnation;

/// Time limit for a shutdown, in milliseconds. Leaders without a majority step down within this time.
const SHUTDOWN_TIMEOUT_MS: u64 = 5_000;

/// How long the node must be idle before it stops, in milliseconds. This allows for requests that clients sent before
/// they learned of the shutdown, and for the last replies to be delivered.
const IDLE_MS: u64 = 100;

/// How long a transfer waits for the leader's upload to its archive, in milliseconds. The successor might be
/// stopping too.
const UPLOAD_BEFORE_TRANSFER_MS: u64 = 1_000;

/// How long leaders wait for the responses of endpoints and for their commit, in milliseconds. The next leader sends
/// the remaining requests again. This wait does not count against the other limits.
const RESPONSES_TIMEOUT_MS: u64 = 3_000;

/// A graceful shutdown in progress.
pub(in crate::server::node) struct Shutdown {
    began_ms: u64,
    /// When the node last waited for an endpoint, or else when it began.
    waited_until_ms: u64,
    /// For each local leader, the voters to which it has tried to transfer leadership.
    tried: BTreeMap<Incarnation, BTreeSet<Incarnation>>,
    stage: Stage,
}

/// The stages follow each other in this order.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Transferring,
    /// Clients were told to use other nodes. A peer that wins an election meanwhile transfers its leadership too.
    Draining {
        idle_since_ms: Option<u64>,
    },
    /// Only the last uploads to archives remain.
    Flushing,
}

/// The work that a stopping node still has.
#[derive(Default)]
pub(in crate::server::node) struct OpenWork {
    pub(in crate::server::node) leaders: Vec<OpenLeadership>,
    pub(in crate::server::node) has_requests: bool,
    pub(in crate::server::node) has_clients: bool,
    /// Whether any peer is uploading its last writes to an archive.
    pub(in crate::server::node) is_flushing: bool,
    /// Whether any leader has sent something to an endpoint, and has not committed the outcome.
    pub(in crate::server::node) is_sending: bool,
}

/// A local leader for which a voter on another node can take over.
pub(in crate::server::node) struct OpenLeadership {
    pub(in crate::server::node) leader: Incarnation,
    pub(in crate::server::node) is_transferring: bool,
    pub(in crate::server::node) is_flushing: bool,
    pub(in crate::server::node) is_sending: bool,
}

/// What a stopping node does next.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::server::node) enum ShutdownAction {
    Wait,
    /// Transfer the leadership of each key to its value, and wait.
    Transfer(BTreeMap<Incarnation, Incarnation>),
    /// Tell clients to use other nodes, and advance again. Requests that are counted after that are the last.
    Drain,
    /// Begin the last uploads, and advance again.
    FlushArchives,
    Stop,
    /// Stop although requests might be open.
    Abort,
}

impl Shutdown {
    pub(in crate::server::node) fn new(now_ms: u64) -> Self {
        Self { began_ms: now_ms, waited_until_ms: now_ms, tried: BTreeMap::new(), stage: Stage::Transferring }
    }

    /// Returns the next action. `candidates` lists the possible successors of a leader, best first.
    pub(in crate::server::node) fn advance(
        &mut self,
        now_ms: u64,
        work: &OpenWork,
        candidates: impl Fn(Incarnation) -> Vec<Incarnation>,
    ) -> ShutdownAction {
        let is_sending = work.is_sending && self.may_await_responses(now_ms);
        if is_sending {
            self.waited_until_ms = now_ms;
        }

        let is_late = now_ms >= self.waited_until_ms + SHUTDOWN_TIMEOUT_MS;
        match self.stage {
            Stage::Flushing if work.is_flushing && !is_late => ShutdownAction::Wait,
            Stage::Flushing => ShutdownAction::Stop,
            _ if is_late => ShutdownAction::Abort,
            _ if !work.leaders.is_empty() => self.transfer(now_ms, &work.leaders, candidates),
            Stage::Transferring if is_sending => ShutdownAction::Wait,
            Stage::Transferring => {
                self.stage = Stage::Draining { idle_since_ms: None };
                ShutdownAction::Drain
            }
            Stage::Draining { idle_since_ms } => self.drain(now_ms, idle_since_ms.unwrap_or(now_ms), work),
        }
    }

    fn may_await_responses(&self, now_ms: u64) -> bool {
        now_ms < self.began_ms + RESPONSES_TIMEOUT_MS
    }

    fn transfer(
        &mut self,
        now_ms: u64,
        leaders: &[OpenLeadership],
        candidates: impl Fn(Incarnation) -> Vec<Incarnation>,
    ) -> ShutdownAction {
        if let Stage::Draining { idle_since_ms } = &mut self.stage {
            *idle_since_ms = None;
        }
        let may_upload = now_ms < self.waited_until_ms + UPLOAD_BEFORE_TRANSFER_MS;
        let mut transfers = BTreeMap::new();
        for open in leaders {
            let is_sending = open.is_sending && self.may_await_responses(now_ms);
            let is_busy = open.is_transferring || is_sending || may_upload && open.is_flushing;
            if !is_busy && let Some(to) = self.next_candidate(open.leader, candidates(open.leader)) {
                transfers.insert(open.leader, to);
            }
        }
        if transfers.is_empty() { ShutdownAction::Wait } else { ShutdownAction::Transfer(transfers) }
    }

    /// Picks the best candidate that has not been tried yet. Starts over once all have been tried.
    fn next_candidate(&mut self, leader: Incarnation, candidates: Vec<Incarnation>) -> Option<Incarnation> {
        let tried = self.tried.entry(leader).or_default();
        if candidates.iter().all(|candidate| tried.contains(candidate)) {
            tried.clear();
        }
        let to = candidates.into_iter().find(|candidate| !tried.contains(candidate))?;
        tried.insert(to);
        Some(to)
    }

    fn drain(&mut self, now_ms: u64, idle_since_ms: u64, work: &OpenWork) -> ShutdownAction {
        assert!(work.leaders.is_empty(), "a leader keeps its clients");
        if work.has_requests {
            self.stage = Stage::Draining { idle_since_ms: None };
            ShutdownAction::Wait
        } else if work.has_clients && now_ms < idle_since_ms + IDLE_MS {
            self.stage = Stage::Draining { idle_since_ms: Some(idle_since_ms) };
            ShutdownAction::Wait
        } else {
            self.stage = Stage::Flushing;
            ShutdownAction::FlushArchives
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ShutdownAction::{Abort, Drain, FlushArchives, Stop, Wait};
    use super::*;

    const LEADER: Incarnation = Incarnation(1);
    const BEGAN_MS: u64 = 70_000;

    /// Advances `after_ms` into the shutdown. The leader's candidates are 2 and 3.
    fn advance(shutdown: &mut Shutdown, after_ms: u64, work: &OpenWork) -> ShutdownAction {
        shutdown.advance(BEGAN_MS + after_ms, work, |_| vec![Incarnation(2), Incarnation(3)])
    }

    fn transfer_to(successor: u64) -> ShutdownAction {
        ShutdownAction::Transfer([(LEADER, Incarnation(successor))].into())
    }

    fn leading() -> OpenWork {
        let leaders =
            vec![OpenLeadership { leader: LEADER, is_transferring: false, is_flushing: false, is_sending: false }];
        OpenWork { leaders, ..OpenWork::default() }
    }

    #[test]
    fn an_idle_node_drains_and_flushes_before_it_stops_at_once() {
        let mut shutdown = Shutdown::new(BEGAN_MS);
        assert_eq!([0, 0, 0].map(|at| advance(&mut shutdown, at, &OpenWork::default())), [Drain, FlushArchives, Stop]);
    }

    #[test]
    fn a_leader_tries_its_candidates_in_turn_and_keeps_its_clients_meanwhile() {
        let mut shutdown = Shutdown::new(BEGAN_MS);
        let mut transferring = leading();
        transferring.leaders[0].is_transferring = true;
        for successor in [2, 3, 2] {
            assert_eq!(advance(&mut shutdown, 0, &leading()), transfer_to(successor));
            assert_eq!(advance(&mut shutdown, 0, &transferring), Wait);
        }
        assert_eq!(shutdown.advance(BEGAN_MS, &leading(), |_| Vec::new()), Wait);
        assert_eq!(advance(&mut shutdown, 0, &OpenWork::default()), Drain);
    }

    #[test]
    fn a_response_under_way_delays_the_next_step_for_a_bounded_time_that_the_others_do_not_lose() {
        let mut with_successor = OpenWork { is_sending: true, ..leading() };
        with_successor.leaders[0].is_sending = true;
        let alone = OpenWork { is_sending: true, has_requests: true, ..OpenWork::default() };
        for (work, next) in [(with_successor, transfer_to(2)), (alone, Drain)] {
            let mut shutdown = Shutdown::new(BEGAN_MS);
            assert_eq!(advance(&mut shutdown, RESPONSES_TIMEOUT_MS - 1, &work), Wait);
            assert_eq!(advance(&mut shutdown, RESPONSES_TIMEOUT_MS, &work), next);
            assert_ne!(advance(&mut shutdown, SHUTDOWN_TIMEOUT_MS, &work), Abort);
            assert_eq!(advance(&mut shutdown, RESPONSES_TIMEOUT_MS + SHUTDOWN_TIMEOUT_MS, &work), Abort);
        }

        let another_sends = OpenWork { is_sending: true, ..leading() };
        assert_eq!(advance(&mut Shutdown::new(BEGAN_MS), 0, &another_sends), transfer_to(2));
    }

    #[test]
    fn an_upload_delays_a_transfer_for_a_bounded_time() {
        let mut shutdown = Shutdown::new(BEGAN_MS);
        let mut uploading = leading();
        uploading.leaders[0].is_flushing = true;
        assert_eq!(advance(&mut shutdown, UPLOAD_BEFORE_TRANSFER_MS - 1, &uploading), Wait);
        assert_eq!(advance(&mut shutdown, UPLOAD_BEFORE_TRANSFER_MS, &uploading), transfer_to(2));
    }

    #[test]
    fn a_request_or_a_new_leader_restarts_the_idle_time_of_connected_clients() {
        let connected = OpenWork { has_clients: true, ..OpenWork::default() };
        let requesting = OpenWork { has_requests: true, ..OpenWork::default() };
        for (interruption, action) in [(requesting, Wait), (leading(), transfer_to(2))] {
            let mut shutdown = Shutdown::new(BEGAN_MS);
            assert_eq!([0, 0].map(|at| advance(&mut shutdown, at, &connected)), [Drain, Wait]);
            assert_eq!(advance(&mut shutdown, IDLE_MS, &interruption), action);
            let times = [IDLE_MS, 2 * IDLE_MS - 1, 2 * IDLE_MS];
            assert_eq!(times.map(|at| advance(&mut shutdown, at, &connected)), [Wait, Wait, FlushArchives]);
        }
    }

    #[test]
    fn the_timeout_ends_every_stage() {
        let last = [SHUTDOWN_TIMEOUT_MS - 1, SHUTDOWN_TIMEOUT_MS];
        let mut shutdown = Shutdown::new(BEGAN_MS);
        assert_eq!(last.map(|at| advance(&mut shutdown, at, &leading())), [transfer_to(2), Abort]);

        let requesting = OpenWork { has_requests: true, ..OpenWork::default() };
        let mut shutdown = Shutdown::new(BEGAN_MS);
        assert_eq!(advance(&mut shutdown, 0, &requesting), Drain);
        assert_eq!(last.map(|at| advance(&mut shutdown, at, &requesting)), [Wait, Abort]);

        let flushing = OpenWork { is_flushing: true, ..OpenWork::default() };
        let mut shutdown = Shutdown::new(BEGAN_MS);
        assert_eq!([0, 0].map(|at| advance(&mut shutdown, at, &flushing)), [Drain, FlushArchives]);
        assert_eq!(last.map(|at| advance(&mut shutdown, at, &flushing)), [Wait, Stop]);
    }
}
