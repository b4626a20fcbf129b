//! Applies the stored entries of a backup or an archive, and checks the result.
//!
//! A recorded hash chain shows that the cluster has applied the entries up to it, so they have all their verdicts. The
//! log of a stopped node can continue with entries that no leader has run yet. One of those might never end.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

use crate::machine::{Applied, Budget, ComponentSource, Fault, Kind, Machine, Ruling, Rulings};
use crate::protocol::{BackendFault, GuestFault};
use crate::raft::Entry;
use crate::server::workers::restoration::contradiction::{Contradiction, explanation};
use crate::store::{BackupHeader, ReplayNotes};
use crate::types::{HashChain, Index};

/// Consecutive entries, with all that it takes to apply and check them.
#[derive(Default)]
pub(crate) struct Piece {
    /// Those that are left.
    pub(crate) entries: VecDeque<Entry>,
    /// Whether the cluster is known to have applied them.
    pub(crate) is_settled: bool,
    budget: Budget,
    rulings: BTreeMap<Index, Ruling>,
    /// The hash chain at the last entry, and the engine that has computed it.
    chain: Option<HashChain>,
    engine: Option<String>,
}

/// A batch of entries has failed, so the machine must be dropped.
pub(crate) struct FailedBatch {
    pub(crate) from: Index,
    pub(crate) to: Index,
    pub(crate) fault: Fault,
}

impl Piece {
    /// The entries of a segment of an archive.
    pub(crate) fn of_segment(entries: Vec<Entry>, notes: ReplayNotes, chain: Option<HashChain>) -> Self {
        let ReplayNotes { rulings, engine, .. } = notes;
        Self { entries: entries.into(), is_settled: true, budget: Budget::Unlimited, rulings, chain, engine }
    }

    /// Splits some entries of a backup at its last hash chain. Those of a stopped node get `node_budget`, even
    /// up to its record: in a copy of a running node's directory, the record can be later than the log's last verdict.
    pub(crate) fn of_backup(header: &BackupHeader, mut settled: Vec<Entry>, node_budget: Budget) -> Vec<Self> {
        let is_of_running_peer = header.chain.is_some() && header.notes.recorded.is_none();
        let budget = if is_of_running_peer { Budget::Unlimited } else { node_budget };
        let (at, chain) = header.last_chain().unzip();
        let later = settled.split_off(settled.partition_point(|entry| Some(entry.index) <= at));

        let piece = |entries: Vec<Entry>, is_settled: bool| {
            let (first, last) = (entries.first()?.index, entries.last()?.index);
            Some(Self {
                entries: entries.into(),
                is_settled,
                budget,
                rulings: header.notes.rulings.range(first..=last).map(|(on, it)| (*on, it.clone())).collect(),
                chain: chain.filter(|_| Some(last) == at),
                engine: header.notes.engine.clone(),
            })
        };
        piece(settled, true).into_iter().chain(piece(later, false)).collect()
    }

    /// How many entries to apply at a time. A single small entry can change a large part of a service's state.
    /// Within limits, a backend can fail on an entry, which the error must name.
    pub(crate) fn max_batch_entries(&self, machine: &Machine) -> usize {
        let is_unlimited_backend = machine.kind() == Kind::Backend && self.budget == Budget::Unlimited;
        self.entries.len().min(if is_unlimited_backend { Machine::MAX_BATCH_ENTRIES } else { 1 })
    }

    /// The rulings for some of the entries. A piece can have thousands, and a machine searches its list for each entry.
    pub(crate) fn rulings(&self, entries: RangeInclusive<Index>) -> Rulings {
        let rulings = self.rulings.range(entries).map(|(on, ruling)| (*on, ruling.clone())).collect();
        Rulings { budget: self.budget, rulings }
    }

    /// Applies the next `count` entries, at least one and at most a [batch](Self::max_batch_entries), and removes them.
    pub(crate) fn apply(
        &mut self,
        count: usize,
        machine: &mut Machine,
        components: &mut dyn ComponentSource,
        warn: fn(&str),
    ) -> Result<Vec<Applied>, FailedBatch> {
        let (from, to) = (self.entries[0].index, self.entries[count - 1].index);
        let rulings = self.rulings(from..=to);
        let is_undecided = !self.is_settled && rulings.rulings.is_empty() && machine.kind() == Kind::Service;

        let applied = match &self.entries.make_contiguous()[..count] {
            [entry] if is_undecided => apply_or_skip(machine, entry, components, warn),
            entries => machine.apply(entries, &rulings, components),
        };
        self.entries.drain(..count);
        applied.map_err(|fault| FailedBatch { from, to, fault: self.explain(fault) })
    }

    /// Compares the machine with the recorded hash chain. Returns whether there is one at this entry.
    pub(crate) fn check(&self, machine: &Machine) -> Result<bool, Contradiction> {
        let recorded = self.chain.filter(|_| self.entries.is_empty());
        if recorded.is_some_and(|chain| chain != machine.chain()) {
            return Err(Contradiction { at: machine.applied().index, engine: self.engine.clone() });
        }
        Ok(recorded.is_some())
    }

    /// If the cluster had enough fuel and stack for an entry, the engine is the likely reason for a lack of them.
    fn explain(&self, fault: Fault) -> Fault {
        match fault {
            Fault::Guest { kind: kind @ (GuestFault::OutOfFuel | GuestFault::StackOverflow), message }
                if self.is_settled =>
            {
                let explanation = explanation(self.engine.as_deref());
                Fault::Guest {
                    kind,
                    message: format!("{message}. The cluster has applied these entries. {explanation}"),
                }
            }
            fault => fault,
        }
    }
}

/// Decides on an entry of a service as the next leader would have: it is skipped if it fails within the relaxed budget.
/// A stack overflow remains an error, because the stack has no margin for another engine.
fn apply_or_skip(
    machine: &mut Machine,
    entry: &Entry,
    components: &mut dyn ComponentSource,
    warn: fn(&str),
) -> Result<Vec<Applied>, Fault> {
    let mut rulings = Rulings { budget: Budget::Relaxed, rulings: Vec::new() };
    let mut applied = Vec::new();
    match machine.apply_transaction(entry, &rulings, components, &mut applied) {
        Err(Fault::Guest { kind, message }) if kind != GuestFault::StackOverflow => {
            warn(&format!("entry {} is skipped: it fails ({kind}), and the log has no verdict on it yet", entry.index));
            rulings.rulings.push((entry.index, Ruling::Skip(BackendFault { kind, message })));
            machine.apply_transaction(entry, &rulings, components, &mut applied)?;
        }
        result => result?,
    }
    Ok(applied)
}
