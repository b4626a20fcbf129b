//! What a replica remembers for `memory_check`, and how a leader judges the hashes.

use std::collections::BTreeMap;

use crate::raft::Configuration;
use crate::replica::{Fingerprint, HashReport, MemoryVerdict};
use crate::types::{Incarnation, Index, Term};

/// The state of memory checks in one replica.
#[derive(Default)]
pub(super) struct MemoryChecks {
    pub(super) is_exact: bool,
    /// The entry of the latest check.
    pub(super) marked: Index,
    pub(super) is_hash_scheduled: bool,
    /// The machine's hash at that entry, until its verdict.
    pub(super) own: Option<Fingerprint>,
    /// Whether the leader waits for that hash.
    pub(super) is_report_wanted: bool,
    /// The check that this replica has begun as a leader. Boxed, because it is rare.
    pub(super) check: Option<Box<Check>>,
    /// The earliest time of a leader's next check, by [`Now::monotonic_ms`](super::Now::monotonic_ms).
    pub(super) next_ms: u64,
    /// Whether memories probably differ, so that a leader checks them even if the cluster is idle.
    pub(super) is_urgent: bool,
    pub(super) difference: Option<MemoryDifference>,
    /// The entry of the last check, if that has found the memory equal to those of other replicas.
    pub(super) equal_at: Option<Index>,
    /// The snapshot that replaces this replica's memory must be later than this entry. Earlier ones of the leader might
    /// not be exact, or lead to another memory.
    pub(super) wrong_at: Index,
    /// When a majority has last had this replica's memory replaced.
    pub(super) replaced_ms: Option<u64>,
}

/// A leader's check.
pub(super) struct Check {
    pub(super) term: Term,
    /// When the phase ends at the latest.
    pub(super) until_ms: u64,
    pub(super) phase: Phase,
}

pub(super) enum Phase {
    Collecting(BTreeMap<Incarnation, HashReport>),
    Announcing(BTreeMap<Incarnation, MemoryVerdict>),
}

/// A replica's memory differed from that of others, and was not replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryDifference {
    /// The entry at which the memories were compared.
    pub at: Index,
    /// Whether a majority has one and the same other memory.
    pub is_outvoted: bool,
}

impl MemoryChecks {
    /// Begins a check at an entry.
    pub(super) fn mark(&mut self, at: Index) {
        self.marked = at;
        self.is_hash_scheduled = false;
        self.own = None;
    }

    /// The entry at which the machine has yet to be hashed. Followers stop their batch there.
    pub(super) fn unhashed_mark(&self) -> Option<Index> {
        (self.is_exact && !self.is_hash_scheduled && self.marked > Index::ZERO).then_some(self.marked)
    }

    /// Forgets what is known about the memory, because a snapshot replaces it.
    pub(super) fn install(&mut self) {
        self.own = None;
        self.difference = None;
        self.equal_at = None;
    }
}

/// Returns a verdict for each replica about which the reports say anything. They include that of the `leader`. At most one
/// replica is told to give up its state, and only if `may_replace`.
pub(super) fn judge(
    reports: &BTreeMap<Incarnation, HashReport>,
    leader: Incarnation,
    configuration: &Configuration,
    may_replace: bool,
) -> BTreeMap<Incarnation, MemoryVerdict> {
    // Hashes say nothing until all replicas descend from one instance. That is the leader's, unless a majority has another.
    let ancestor_of = |id: Incarnation| Some(reports.get(&id)?.fingerprint.ancestor);
    let is_stranger = |id: &Incarnation| ancestor_of(*id) != ancestor_of(leader);
    let strangers = || reports.keys().copied().filter(is_stranger);
    let is_outvoted = strangers().any(|id| configuration.has_quorum(|voter| ancestor_of(voter) == ancestor_of(id)));
    if let Some(stranger) = if is_outvoted { Some(leader) } else { strangers().next() } {
        return may_replace.then_some((stranger, MemoryVerdict::Adopt)).into_iter().collect();
    }

    let hashes: BTreeMap<_, _> =
        reports.iter().filter_map(|(id, report)| Some((*id, report.fingerprint.hash?))).collect();
    if hashes.len() < 2 {
        return BTreeMap::new();
    }

    let are_equal = hashes.values().min() == hashes.values().max();
    let majority = hashes.values().find(|hash| configuration.has_quorum(|voter| hashes.get(&voter) == Some(hash)));
    let verdict_on = |hash| {
        if are_equal || Some(hash) == majority {
            MemoryVerdict::Equal
        } else {
            MemoryVerdict::Differs { is_outvoted: majority.is_some() }
        }
    };
    let mut verdicts: BTreeMap<_, _> = hashes.iter().map(|(id, hash)| (*id, verdict_on(hash))).collect();

    // The snapshot comes from the leader, so a follower can only be repaired by one that has the majority's memory.
    let is_leader_right = majority.is_some() && hashes.get(&leader) == majority;
    let replaced = verdicts.iter_mut().find(|(id, verdict)| {
        let is_outvoted = **verdict == MemoryVerdict::Differs { is_outvoted: true };
        may_replace && is_outvoted && !reports[id].was_replaced && (is_leader_right || **id == leader)
    });
    if let Some((_, verdict)) = replaced {
        *verdict = MemoryVerdict::Replace;
    }
    verdicts
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::StateHash;

    /// Each word is a voter, beginning with the leader: its ancestor, its hash or `-`, and `!` if it was replaced.
    fn verdicts(voters: &str, may_replace: bool) -> String {
        let report = |word: &str| {
            let hash_at = |position: usize| StateHash(word.as_bytes()[position].into());
            let fingerprint = Fingerprint { ancestor: hash_at(0), hash: (&word[1..2] != "-").then(|| hash_at(1)) };
            HashReport { at: Index(1), fingerprint, was_replaced: word.ends_with('!') }
        };
        let reports: BTreeMap<_, _> = (1..).map(Incarnation).zip(voters.split(' ').map(report)).collect();
        let peers = reports.keys().map(|id| (*id, format!("p{}@h:1", id.0).parse().unwrap()));

        let verdicts = judge(&reports, Incarnation(1), &Configuration::of(peers.collect()), may_replace);
        let word = |id| match verdicts.get(id) {
            None => "-",
            Some(MemoryVerdict::Equal) => "equal",
            Some(MemoryVerdict::Differs { is_outvoted: true }) => "outvoted",
            Some(MemoryVerdict::Differs { is_outvoted: false }) => "differs",
            Some(MemoryVerdict::Replace) => "replace",
            Some(MemoryVerdict::Adopt) => "adopt",
        };
        reports.keys().map(word).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn only_a_majority_has_a_replica_replaced_and_only_one_at_a_time() {
        for (voters, expected) in [
            ("a1 a1 a1", "equal equal equal"),
            ("a1 a2 a1", "equal replace equal"),
            ("a2 a1 a1", "replace equal equal"),
            ("a1 a2 a3", "differs differs differs"),
            ("a1 a2", "differs differs"),
            ("a1 a2! a1", "equal outvoted equal"),
            ("a1 a2 a3 a1 a1", "equal replace outvoted equal equal"),
            ("a2! a3 a1 a1 a1", "outvoted outvoted equal equal equal"),
        ] {
            assert_eq!(verdicts(voters, true), expected, "{voters}");
        }
        assert_eq!(verdicts("a1 a2 a1", false), "equal outvoted equal");
    }

    #[test]
    fn a_memory_that_serves_queries_is_neither_judged_nor_a_source() {
        assert_eq!(verdicts("a1 a- a-", true), "- - -");
        assert_eq!(verdicts("a- a1 a1 a1 a2", true), "- equal equal equal outvoted");
    }

    #[test]
    fn replicas_with_another_ancestor_adopt_the_instance_of_the_majority_or_else_of_the_leader() {
        assert_eq!(verdicts("a1 b2 c3", true), "- adopt -");
        assert_eq!(verdicts("a1 b2 b2", true), "adopt - -");
        assert_eq!(verdicts("a- a- b-!", true), "- - adopt");
        assert_eq!(verdicts("a1 b2 b2", false), "- - -");
    }
}
