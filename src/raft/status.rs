//! The state of a peer, for operators and tests.

use crate::raft::inflights::Inflights;
use crate::raft::progress::ProgressState;
use crate::raft::role::Role;
use crate::raft::{Raft, RoleName};
use crate::types::{Incarnation, Index, LogPosition, Term};

/// The state of a peer at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The peer.
    pub id: Incarnation,
    /// Its role.
    pub role: RoleName,
    /// Its term.
    pub term: Term,
    /// The leader of the term, if known.
    pub leader: Option<Incarnation>,
    /// The last entry known to be committed.
    pub commit: Index,
    /// The last entry that the machine has applied.
    pub applied: Index,
    /// The first index of the log, even if the log is empty.
    pub first: Index,
    /// The last entry in the log.
    pub last: LogPosition,
    /// The last entry that is durable here.
    pub stable: Index,
    /// The latest snapshot, or zero.
    pub snapshot: LogPosition,
    /// The followers, as known to a leader; empty on others.
    pub followers: Vec<FollowerStatus>,
    /// Whether it is quiesced: see [`Raft::is_quiescent`].
    pub is_quiescent: bool,
    /// The number of received messages that no correct peer sends. If it is not 0, see the node's log.
    pub refused: u64,
}

/// A follower, as known to its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerStatus {
    /// The follower.
    pub id: Incarnation,
    /// The last entry known to be durable there.
    pub matched: Index,
    /// The next entry to send.
    pub next: Index,
    /// How entries are sent to it.
    pub state: FollowerState,
    /// The number of appends with entries in flight to it.
    pub inflight_messages: usize,
    /// The size of the entries in flight, in bytes.
    pub inflight_bytes: usize,
    /// Whether its files were rolled back or are gone: a new peer has to replace it.
    pub is_rolled_back: bool,
}

/// How a leader sends entries to a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FollowerState {
    /// Searches for the last entry that both logs share.
    Probe,
    /// Pipelines appends.
    Replicate,
    /// Waits until the follower has received a snapshot.
    Snapshot,
}

impl Raft {
    /// The peer's state for operators and tests.
    #[must_use]
    pub fn status(&self) -> Status {
        Status::of(self)
    }
}

impl Status {
    fn of(raft: &Raft) -> Self {
        Self {
            id: raft.id,
            role: raft.role.name(),
            term: raft.term(),
            leader: raft.leader(),
            commit: raft.log.commit(),
            applied: raft.apply_cursor.applied(),
            first: raft.log.base().index.next(),
            last: raft.log.last_position(),
            stable: raft.log.stable(),
            snapshot: raft.log.snapshot().map_or(LogPosition::ZERO, |meta| meta.position),
            followers: followers(&raft.role),
            is_quiescent: raft.is_quiescent(),
            refused: raft.refused(),
        }
    }
}

fn followers(role: &Role) -> Vec<FollowerStatus> {
    let Role::Leader(leader) = role else { return Vec::new() };
    let status = |(id, progress): (&Incarnation, &crate::raft::progress::Progress)| FollowerStatus {
        id: *id,
        matched: progress.matched,
        next: progress.next,
        state: match progress.state {
            ProgressState::Probe { .. } => FollowerState::Probe,
            ProgressState::Replicate(_) => FollowerState::Replicate,
            ProgressState::Snapshot(_) => FollowerState::Snapshot,
        },
        inflight_messages: progress.inflights().map_or(0, Inflights::count),
        inflight_bytes: progress.inflights().map_or(0, Inflights::bytes),
        is_rolled_back: progress.is_rolled_back,
    };
    leader.progress.iter().map(status).collect()
}
