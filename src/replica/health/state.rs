//! What a replica knows about its health, and the causes of poor health.

use crate::raft::Health;
use crate::replica::health::handover::Handover;
use crate::replica::health::lag::Lag;
use crate::types::{Index, Term};

/// What is wrong with a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskTrouble {
    /// Its syncs keep taking long.
    Slow,
    /// It has little or no free space.
    Full,
    /// It does not answer.
    Hung,
}

/// What is wrong with the disks of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskTroubles {
    /// The disk of the log.
    pub log: Option<DiskTrouble>,
    /// The disk of snapshots, and of the states of services.
    pub state: Option<DiskTrouble>,
}

/// Why a peer is not healthy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Impairment {
    /// It has no machine yet.
    Starting,
    /// Entries wait for a checkpoint that the disk does not take.
    Checkpoint(DiskTrouble),
    /// Each entry must be on this disk before it is applied.
    LogDisk(DiskTrouble),
    /// Entries can be applied without this disk for a while.
    StateDisk(DiskTrouble),
    /// Its machine lacks entries that other replicas have applied, since its start or for seconds.
    Behind,
    /// It follows, and its node is stopping.
    Stopping,
}

impl Impairment {
    pub(super) fn health(self) -> Health {
        match self {
            Self::Starting | Self::Stopping | Self::Checkpoint(_) | Self::LogDisk(DiskTrouble::Hung) => Health::Blocked,
            Self::LogDisk(_) | Self::StateDisk(_) | Self::Behind => Health::Degraded,
        }
    }
}

pub(in crate::replica) struct HealthState {
    pub(super) is_starting: bool,
    pub(super) is_stopping: bool,
    pub(super) disks: DiskTroubles,
    pub(super) lag: Lag,
    /// The last entry that the latest leader is known to have applied, with that leader's term.
    pub(super) leader_applied: Option<(Term, Index)>,
    pub(super) handover: Handover,
}

impl HealthState {
    pub(in crate::replica) fn new(election_ticks: u32) -> Self {
        Self {
            is_starting: false,
            is_stopping: false,
            disks: DiskTroubles::default(),
            lag: Lag::new(election_ticks),
            leader_applied: None,
            handover: Handover::new(election_ticks),
        }
    }

    /// Keeps the highest index of a term. On a slow link heartbeats overtake appends, whose old index would hide the lag.
    pub(in crate::replica) fn note_leader_applied(&mut self, term: Term, applied: Index) {
        self.leader_applied = self.leader_applied.max(Some((term, applied)));
    }
}
