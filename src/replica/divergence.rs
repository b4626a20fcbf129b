//! Tracks whether the local machine, or that of another replica, has diverged. `quarantine` acts on this state.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::protocol::BackendFault;
use crate::raft::Health;
use crate::replica::chains::Chains;
use crate::types::{Digest, HashChain, Incarnation, Index, Term};

/// The state of divergence in one replica.
#[derive(Default)]
pub(super) struct Divergence {
    pub(super) chains: Chains,
    /// A snapshot is replacing the machine, so reports of the old machine are ignored.
    pub(super) is_replacing: bool,
    /// The machines of the other replicas, as this leader knows them in `term`.
    pub(super) machines: BTreeMap<Incarnation, MachineProgress>,
    pub(super) term: Term,
    /// Set in quarantine: the entry at which this replica's state was found to differ, or which it cannot apply.
    pub(super) quarantine: Option<Index>,
    /// The latest quarantine that was not for a missing component, and when it began.
    pub(super) latest_quarantine: Option<(Index, u64)>,
    /// Set if the only reason for quarantine is that this component is missing. The state itself is correct.
    pub(super) missing_component: Option<Digest>,
    /// Set if the only reason for quarantine is the replica's memory: when it last had a leader. Its outcomes are correct.
    pub(super) led_at_ms: Option<u64>,
    /// The hand-over for which this replica has asked for a snapshot, since its node has no room for it.
    pub(super) unaffordable: Option<Index>,
    /// Whether the machine's reports are untrustworthy until a snapshot replaces its state.
    pub(super) is_suspect: bool,
    /// Whether the backend is known to change when it is restored from a snapshot.
    pub(super) are_snapshots_lossy: bool,
    /// The entry on which this replica's component crashed although other replicas could apply it.
    pub(super) unable_at: Option<(Index, BackendFault)>,
    /// The snapshots that this leader is sending to replace the states of other replicas.
    pub(super) receiving_snapshot: BTreeMap<Incarnation, Index>,
    /// The chain from before the restart, until it is confirmed: see `replay_check`.
    pub(super) record: Option<RecordedChain>,
    /// The entries that a service's log had when its machine started, and that no record of its own covers.
    pub(super) unchecked_replay: Range<Index>,
    /// The chains that a service's replicas have reported in `term` for entries that this leader has yet to apply.
    pub(super) chains_ahead: BTreeMap<Incarnation, (Index, HashChain)>,
}

/// The hash chain that a replay must have at an entry.
#[derive(Clone, Copy)]
pub(super) struct RecordedChain {
    pub(super) index: Index,
    pub(super) chain: HashChain,
    pub(super) is_contradicted: bool,
}

/// The machine of another replica, as the leader knows it.
#[derive(Default)]
pub(super) struct MachineProgress {
    /// The last entry that it has applied.
    pub(super) applied: Index,
    /// The last entry at which the chains were equal.
    pub(super) agrees: Index,
    /// The first entry at which they differed.
    pub(super) differs: Option<Index>,
    /// The last entry at which they differed, while `differs` is set.
    pub(super) last_difference: Index,
    /// Set while the replica is in quarantine: it needs a snapshot that is later than this entry.
    pub(super) needs_after: Option<Index>,
    /// Whether it has asked this leader to replace its state.
    pub(super) has_yielded: bool,
    /// The last snapshot that the replica received, and the time by which it should have installed it, in milliseconds.
    pub(super) received: Option<(Index, u64)>,
    pub(super) health: Health,
}

/// Whether a majority agrees with this leader, as far as it knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Majority {
    /// No replica differs, or a majority is known to agree with this leader.
    Agrees,
    /// No majority is known yet. A replica that might agree has applied the entries up to this one.
    Unknown(Index),
    /// No majority can agree with this leader from this entry on.
    Disagrees(Index),
}

impl Divergence {
    /// Records the hash chain at an applied entry.
    pub(super) fn applied(&mut self, index: Index, chain: HashChain) {
        if self.is_replacing {
            return;
        }

        self.chains.push(index, chain);
        if self.unchecked_replay.contains(&index) {
            self.chains.keep_replayed(index, chain);
        }

        while let Some((&from, &(_, reported))) = self.chains_ahead.iter().find(|(_, (at, _))| *at == index) {
            self.chains_ahead.remove(&from);
            self.compare(from, index, reported, true);
        }
    }

    /// Records that the machine was restored from a snapshot. If the replica is still in quarantine, this was not the
    /// leader's snapshot.
    pub(super) fn restored(&mut self, index: Index, chain: HashChain) {
        self.is_replacing = false;
        self.is_suspect = self.quarantine.is_some() && self.missing_component.is_none() && self.led_at_ms.is_none();
        self.record.take_if(|record| record.index <= index);
        self.chains.reset();
        self.chains.push(index, chain);
    }

    /// Whether the machine is being replaced by a snapshot and has not yet reported the restore.
    pub(super) fn is_replacing(&self) -> bool {
        self.is_replacing
    }

    /// Whether the machine's state is wrong, so that its reports must be ignored.
    pub(super) fn is_suspect(&self) -> bool {
        self.is_suspect
    }

    /// The fields `applied` and `mark` of a follower's [`Report`](super::Report).
    pub(super) fn reported_chains(&self, health: Health) -> [Option<(Index, HashChain)>; 2] {
        match (health, self.record) {
            (Health::Blocked, _) => [None, None],
            (_, Some(record)) => [None, Some((record.index, record.chain))],
            (Health::Degraded, None) => [None, self.chains.last()],
            (Health::Healthy, None) => [self.chains.last(), self.chains.last_mark()],
        }
    }

    /// Compares the chain of another replica at an entry with this leader's. `is_last` is set for the last entry that
    /// the replica has applied.
    pub(super) fn compare(&mut self, from: Incarnation, at: Index, chain: HashChain, is_last: bool) {
        let Some(own) = self.chains.at(at) else { return };
        let progress = self.machines.entry(from).or_default();
        if own == chain {
            progress.agrees = progress.agrees.max(at);
            // Equal chains mean that all earlier entries were equal too. If there was a difference before, the state
            // was replaced.
            progress.differs.take_if(|differs| is_last || at >= *differs);
        } else {
            progress.last_difference = at;
            if progress.differs.is_none_or(|differs| at < differs) {
                tracing::error!(peer = %from, entry = %at, "a replica's state differs from this leader's");
                progress.differs = Some(at);
            }
        }
    }
}
