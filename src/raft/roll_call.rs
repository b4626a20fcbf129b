//! The roll call: after a restart, a peer hears every reachable voter before it helps to elect a log.
//!
//! Its files might be an older copy, which only the leader of that time would notice (see `rollback`). Together with a
//! voter that was away, it could then outvote the only peer that has the latest entries. So until it has heard a
//! leader, it neither grants nor wins a pre-vote for a log that might be behind another voter's.
//!
//! Pre-votes are all that it needs for that: a request names the sender's last entry, and an answer compares the
//! sender's log with this peer's. Both waits are bounded, and begin once another voter is heard.

use std::collections::BTreeMap;

use crate::raft::role::Role;
use crate::raft::{Envelope, Message, Raft};
use crate::types::{Incarnation, LogPosition, Term};

/// A voter with a later log has this many election timeouts to campaign. It holds back while its machine starts.
const LATER_LOG_TIMEOUTS: u32 = 8;

/// What a restarted peer has heard from the other voters. Each map has at most one entry for each of them.
#[derive(Clone, Debug, Default)]
pub(super) struct RollCall {
    logs: BTreeMap<Incarnation, VoterLog>,
    /// The requests that this peer grants once nothing speaks against their logs.
    deferred: BTreeMap<Incarnation, (Term, LogPosition)>,
    /// Ticks since the first voter was heard.
    waited_ticks: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum VoterLog {
    EndsBy(LogPosition),
    /// The voter has refused this peer, and has not campaigned yet.
    Later,
}

impl Raft {
    /// Makes this peer hear the other voters before it takes part in an election. The driver calls it for the peers that
    /// it finds on its disk. A dead voter delays that election by one and a half election timeouts.
    pub fn begin_roll_call(&mut self) {
        self.roll_call = Some(Box::default());
    }

    /// Whether another voter might have a later log than one that ends at `last`, and is still waited for.
    pub(super) fn awaits_later_log(&self, last: LogPosition) -> bool {
        let Some(roll_call) = &self.roll_call else { return false };
        self.other_voters().any(|voter| match roll_call.logs.get(&voter) {
            None => roll_call.waited_ticks < self.silent_voter_ticks(),
            Some(VoterLog::Later) => true,
            Some(VoterLog::EndsBy(end)) => *end > last,
        })
    }

    /// Records a voter's request for a pre-vote. The first one gets a request in return: the voter might hold a roll call
    /// too, and the answer might be deferred.
    pub(super) fn note_candidate(&mut self, voter: Incarnation, last: LogPosition) {
        let Some(roll_call) = self.roll_call_for(voter) else { return };
        let is_first = roll_call.logs.insert(voter, VoterLog::EndsBy(last)).is_none();
        if is_first && !matches!(self.role, Role::Candidate(_)) {
            self.ask_for_log(voter);
        }
    }

    /// Records a voter's answer to this peer's request for a pre-vote.
    pub(super) fn note_pre_vote(&mut self, voter: Incarnation, granted: bool) {
        let own = self.log.last_position();
        if let Some(roll_call) = self.roll_call_for(voter) {
            let log = roll_call.logs.entry(voter).or_insert(VoterLog::Later);
            if granted && *log == VoterLog::Later {
                *log = VoterLog::EndsBy(own);
            }
        }
    }

    /// Keeps a request for later. A follower does not campaign meanwhile, since the two would split the vote.
    pub(super) fn defer_pre_vote(&mut self, voter: Incarnation, term: Term, last: LogPosition) {
        let Some(roll_call) = self.roll_call_for(voter) else { return };
        roll_call.deferred.insert(voter, (term, last));
        if let Role::Follower(follower) = &mut self.role {
            follower.silent_ticks = 0;
        }
    }

    pub(super) fn tick_roll_call(&mut self) {
        let Some(roll_call) = self.roll_call.as_mut().filter(|roll_call| !roll_call.logs.is_empty()) else { return };
        if roll_call.waited_ticks >= self.config.election_ticks.saturating_mul(LATER_LOG_TIMEOUTS) {
            self.roll_call = None;
            return;
        }

        let is_due = roll_call.waited_ticks.is_multiple_of(self.config.heartbeat_ticks);
        roll_call.waited_ticks += 1;
        for voter in self.other_voters() {
            if is_due && self.is_log_wanted(voter) {
                self.ask_for_log(voter);
            }
        }
        self.continue_election();
    }

    /// Ends the pre-vote, and answers the requests, that have only waited for the roll call. In that order, two
    /// candidates do not both win.
    pub(super) fn continue_election(&mut self) {
        let Some(roll_call) = &mut self.roll_call else { return };
        let deferred = std::mem::take(&mut roll_call.deferred);
        if matches!(self.role, Role::PreCandidate(_)) {
            self.count_votes();
        }
        for (voter, (term, last)) in deferred {
            self.answer_pre_vote(voter, term, last);
        }
    }

    fn is_log_wanted(&self, voter: Incarnation) -> bool {
        self.roll_call.as_ref().is_some_and(|roll_call| match roll_call.logs.get(&voter) {
            None => roll_call.waited_ticks <= self.silent_voter_ticks(),
            // The voter might have refused only because its term is later.
            Some(log) => *log == VoterLog::Later,
        })
    }

    /// Sends a request for a pre-vote. A follower uses the answer only for the roll call.
    fn ask_for_log(&mut self, to: Incarnation) {
        let message = Message::PreVote { last: self.log.last_position() };
        self.out.messages.push(Envelope { from: self.id, to, term: self.term().next(), message });
    }

    fn roll_call_for(&mut self, peer: Incarnation) -> Option<&mut RollCall> {
        self.roll_call.as_deref_mut().filter(|_| self.log.configuration().is_voter(peer))
    }

    fn silent_voter_ticks(&self) -> u32 {
        self.config.election_ticks + self.config.election_ticks / 2
    }
}
