//! The roles of a peer and the state of each (thesis section 3.3).

use std::collections::{BTreeMap, BTreeSet};

use crate::raft::inflights::Inflights;
use crate::raft::progress::Progress;
use crate::raft::quorum_latency::QuorumLatency;
use crate::raft::read_queues::{ForwardedReads, ReadRounds};
use crate::raft::{ReadId, RoleName};
use crate::types::{Incarnation, Index};

/// The current role, with its state.
///
/// A message, a report of the driver or a public method can meet any role, so its handler tests the role. Code that
/// such a handler calls afterwards asserts it.
#[derive(Clone, Debug)]
pub(super) enum Role {
    Follower(Follower),
    /// Asks whether an election would succeed (thesis section 9.6).
    PreCandidate(Candidacy),
    Candidate(Candidacy),
    Leader(Leader),
}

/// Follows a leader, or waits for one.
#[derive(Clone, Debug, Default)]
pub(super) struct Follower {
    pub(super) leader: Option<Incarnation>,
    /// The previous leader, if it has resigned or its process has exited.
    pub(super) ended_leader: Option<Incarnation>,
    /// Ticks since the last message from the leader, the last granted vote, or the start of this role.
    pub(super) silent_ticks: u32,
    /// The random election timeout. With a leader, `leader_timeout` decides instead.
    pub(super) timeout_ticks: u32,
    /// Whether the leader was quiescent and might be down, so that `silent_ticks` is an estimate: see `quiesce`.
    pub(super) is_leader_suspect: bool,
    /// Whether this follower ignores ticks: see `quiesce`.
    pub(super) is_quiescent: bool,
    /// Reads that were forwarded to the leader.
    pub(super) reads: ForwardedReads,
    /// The commit index when this follower last subscribed at its leader: see `subscription`.
    pub(super) subscribed_at: Option<Index>,
    pub(super) has_subscribed_in_tick: bool,
}

/// Collects votes or pre-votes.
#[derive(Clone, Debug, Default)]
pub(super) struct Candidacy {
    pub(super) granted: BTreeSet<Incarnation>,
    pub(super) refused: BTreeSet<Incarnation>,
    pub(super) elapsed_ticks: u32,
    /// A new election starts after this time.
    pub(super) timeout_ticks: u32,
    /// How much longer a candidate waits for the disks of its voters before that time begins: see `slow_disks`.
    pub(super) voter_wait_ticks: u32,
    /// Whether this peer has just lost its leader: see `candidate::PRE_VOTE_REPEATS`.
    pub(super) has_lost_leader: bool,
    /// Set for a pre-candidate whose election in this term has timed out undecided: the votes that it got.
    pub(super) open_election: Option<BTreeSet<Incarnation>>,
}

impl Candidacy {
    /// Records a voter's answer. A grant outweighs a refusal, which might answer an earlier request for the same term.
    pub(super) fn record_vote(&mut self, voter: Incarnation, granted: bool) {
        if granted {
            self.refused.remove(&voter);
            self.granted.insert(voter);
        } else if !self.granted.contains(&voter) {
            self.refused.insert(voter);
        }
    }

    pub(super) fn vote(&self, voter: Incarnation) -> Option<bool> {
        (self.granted.contains(&voter) || self.refused.contains(&voter)).then(|| self.granted.contains(&voter))
    }
}

/// Leads its term.
#[derive(Clone, Debug)]
pub(super) struct Leader {
    /// The replication state of the other members.
    pub(super) progress: BTreeMap<Incarnation, Progress>,
    pub(super) reads: ReadRounds,
    /// This leader's uncommitted proposals.
    pub(super) uncommitted: Inflights,
    /// The first entry of its term. Once it is committed, the leader knows the commit index.
    pub(super) term_start: Index,
    pub(super) heartbeat_ticks: u32,
    /// Ticks since the election, or since the end of the last quiescence.
    pub(super) active_ticks: u32,
    pub(super) quorum_latency: QuorumLatency,
    pub(super) transfer: Option<Transfer>,
    pub(super) quiescence: Quiescence,
    /// Set when a change might require appends, heartbeats or read replies: see `Raft::flush`.
    pub(super) flush: bool,
    /// Messages to some followers are deferred: see `quorum_first`.
    pub(super) has_deferred: bool,
}

/// A transfer in progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct Transfer {
    pub(super) to: Incarnation,
    pub(super) elapsed_ticks: u32,
    /// Whether the successor was asked to campaign since the last heartbeat.
    pub(super) asked: bool,
}

/// The progress of a leader towards quiescence.
#[derive(Clone, Debug, Default)]
pub(super) struct Quiescence {
    /// Ticks since the leader's last work.
    pub(super) idle_ticks: u32,
    /// The first round in which the leader asked its followers to quiesce.
    pub(super) asked_round: Option<u64>,
    /// The followers that have quiesced since.
    pub(super) agreed: BTreeSet<Incarnation>,
    pub(super) is_quiescent: bool,
}

impl Role {
    pub(super) fn name(&self) -> RoleName {
        match self {
            Self::Follower(_) => RoleName::Follower,
            Self::PreCandidate(_) => RoleName::PreCandidate,
            Self::Candidate(_) => RoleName::Candidate,
            Self::Leader(_) => RoleName::Leader,
        }
    }

    /// The state of a leader, for code that only a leader runs.
    #[track_caller]
    pub(super) fn expect_leader(&self) -> &Leader {
        let Self::Leader(leader) = self else { panic!("only a leader does this") };
        leader
    }

    #[track_caller]
    pub(super) fn expect_leader_mut(&mut self) -> &mut Leader {
        let Self::Leader(leader) = self else { panic!("only a leader does this") };
        leader
    }

    /// The state of a follower, for code that only a follower runs.
    #[track_caller]
    pub(super) fn expect_follower(&self) -> &Follower {
        let Self::Follower(follower) = self else { panic!("only a follower does this") };
        follower
    }

    #[track_caller]
    pub(super) fn expect_follower_mut(&mut self) -> &mut Follower {
        let Self::Follower(follower) = self else { panic!("only a follower does this") };
        follower
    }

    /// The state of a candidate or a pre-candidate, for code that only they run.
    #[track_caller]
    pub(super) fn expect_candidacy_mut(&mut self) -> &mut Candidacy {
        let (Self::PreCandidate(candidacy) | Self::Candidate(candidacy)) = self else {
            panic!("only a candidate does this")
        };
        candidacy
    }

    /// This peer's own reads, which are lost when the role ends.
    pub(super) fn own_reads(&self) -> Vec<ReadId> {
        match self {
            Self::Follower(follower) => follower.reads.ids().collect(),
            Self::PreCandidate(_) | Self::Candidate(_) => Vec::new(),
            Self::Leader(leader) => leader.reads.own().collect(),
        }
    }
}
