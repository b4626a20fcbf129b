//! Checks a service's replay after a restart against a hash chain that its node has recorded.
//!
//! Another engine can give the same entries other outcomes. Replicas that restart on it together agree with each other,
//! so only their records show the difference.
//!
//! - Until the replay has confirmed the record, the replica takes no snapshot, so its files still lead to the right state
//!   on the former engine. Clients see nothing of the replay, because every read needs the recorded entry or a later one.
//! - Until then it also reports the record to its leader, in place of its machine's chains. So records outvote a leader
//!   whose own is too old to show the difference.
//! - A replay that contradicts the record puts the replica into quarantine. It then needs a snapshot after the recorded
//!   entry, which a leader with another chain there sends only if a majority agrees with it.

use crate::machine::Applied;
use crate::replica::Replica;
use crate::replica::divergence::RecordedChain;
use crate::types::{HashChain, Index};

impl Replica {
    /// Has the replay checked against the hash chain that the machine had at an entry of this log before the restart.
    pub fn check_replay(&mut self, index: Index, chain: HashChain) {
        assert!(index <= self.raft.last_index(), "only durable entries were applied");
        if index > self.raft.snapshot_index() {
            self.divergence.record = Some(RecordedChain { index, chain, is_contradicted: false });
        }
    }

    /// The recorded entry, until the replay has confirmed its chain or the leader's snapshot has replaced the state.
    #[must_use]
    pub fn unconfirmed_record(&self) -> Option<Index> {
        self.divergence.record.map(|record| record.index)
    }

    /// Whether this replica is in quarantine because its replay has contradicted the record.
    #[must_use]
    pub fn contradicts_record(&self) -> bool {
        self.divergence.record.is_some_and(|record| record.is_contradicted)
    }

    /// Compares a batch with the record. Returns whether its outcomes may be reported.
    pub(super) fn check_against_record(&mut self, batch: &[Applied]) -> bool {
        let Some(record) = self.divergence.record.filter(|_| !self.divergence.is_replacing()) else { return true };
        let Some(replayed) = batch.iter().find(|applied| applied.position.index == record.index) else { return true };
        if replayed.chain != record.chain {
            self.record_contradicted();
            return false;
        }

        self.divergence.record = None;
        true
    }

    pub(super) fn record_contradicted(&mut self) {
        let record = self.divergence.record.as_mut().expect("only an unconfirmed record is contradicted");
        record.is_contradicted = true;
        let at = record.index;
        self.quarantine_wrong_state(at);
    }
}
