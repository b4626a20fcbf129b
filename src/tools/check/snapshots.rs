//! Checks that a component restores its own snapshots, and finds how it differs afterwards.
//!
//! A difference breaks a rule if every restart goes through such a snapshot. An exact backend only meets it in a hand-over.

mod losses;

use std::ops::Range;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha12Rng;

use super::context::{CheckContext, ReferenceRun};
use super::promises::{CheckAbort, Finding, Promise};
use super::report::HandOverSummary;
use crate::machine::{Machine, NoOtherBackends};

/// The number of restores during the run.
const RESTORES: usize = 8;

/// Other chunk sizes to try, each with the largest state for which to try it, in bytes.
const CHUNK_SIZES: [(u32, usize); 2] = [(4093, usize::MAX), (61, 1 << 20)];

pub(super) fn check(
    context: &CheckContext<'_>,
    first: &ReferenceRun,
    seed: u64,
    findings: &mut Vec<Finding>,
) -> Result<HandOverSummary, CheckAbort> {
    // The reference run has already reported that the state cannot be written.
    if first.state.is_none() {
        return Ok(HandOverSummary::default());
    }

    let rng = ChaCha12Rng::seed_from_u64(seed);
    let mut restoring = RestoringRun { context, first, rng, chunking: None, rewritten: None };
    let result = restoring.run();
    findings.extend(restoring.chunking);

    let summary = result.and_then(|other_result| {
        // If results differ, the snapshots are expected to differ too.
        let difference = other_result.or(restoring.rewritten);
        if !first.is_exact {
            return difference.map_or(Ok(HandOverSummary::default()), |finding| Err(CheckAbort::Found(finding)));
        }
        let loss = losses::find_first(context, first)?;
        Ok(HandOverSummary { difference: difference.filter(|_| loss.is_none()).map(|it| it.message), loss })
    });
    summary.or_else(|abort| {
        let CheckAbort::Found(finding) = abort else { return Err(abort) };
        findings.push(finding);
        Ok(HandOverSummary::default())
    })
}

/// Repeats the reference run, and restores the instance from its own snapshots several times.
struct RestoringRun<'a> {
    context: &'a CheckContext<'a>,
    first: &'a ReferenceRun,
    rng: ChaCha12Rng,
    /// The snapshot's bytes depend on the chunk size.
    chunking: Option<Finding>,
    /// The snapshot of a restored state differs from the original.
    rewritten: Option<Finding>,
}

impl RestoringRun<'_> {
    /// Returns the first entry whose result differs. Fails if a snapshot cannot be written or restored.
    fn run(&mut self) -> Result<Option<Finding>, CheckAbort> {
        let first = self.first;
        let entries = &self.context.history.entries[..first.applied_entries.len()];
        let mut restores: Vec<usize> = (1..RESTORES).map(|_| self.rng.random_range(0..=entries.len())).collect();
        restores.push(entries.len());
        let mut machine = self.context.start()?;
        let mut next_unknown = 0;
        for position in 0..=entries.len() {
            if restores.contains(&position) {
                machine = match self.restore(machine) {
                    Err(CheckAbort::Found(finding)) => {
                        return Err(self.first_failure(next_unknown..position, finding));
                    }
                    restored => restored?,
                };
                next_unknown = position + 1;
            }
            let Some(entry) = entries.get(position) else { break };
            let what = format!("{}, after a restore", self.context.history.describe(entry.index));
            let applied = match machine.apply(std::slice::from_ref(entry), &first.rulings, &mut NoOtherBackends) {
                Ok(applied) => applied,
                Err(fault) => match CheckAbort::of(&what, fault) {
                    CheckAbort::Found(finding) => return Ok(Some(finding)),
                    host => return Err(host),
                },
            };
            if let Some(difference) = applied.iter().find_map(|one| first.difference(one)) {
                return Ok(Some(Finding::new(Promise::Restore, format!("{what}: {difference}"))));
            }
        }

        let state = self.context.write(&mut machine, Machine::MAX_CHUNK_BYTES)?;
        if let Some(difference) = first.state_difference(&state) {
            let message = format!(
                "after restores all commands had the same results, but the state is written differently: {difference}"
            );
            self.rewritten.get_or_insert(Finding::new(Promise::Snapshots, message));
        }
        Ok(None)
    }

    /// Searches for the command that led to a state which cannot be restored. `finding` is about the state after the
    /// last of these numbers of entries.
    fn first_failure(&mut self, mut unknown: Range<usize>, mut finding: Finding) -> CheckAbort {
        while !unknown.is_empty() {
            let middle = unknown.start + unknown.len() / 2;
            match self.restore_after(middle) {
                Ok(()) => unknown.start = middle + 1,
                Err(CheckAbort::Found(earlier)) => (unknown.end, finding) = (middle, earlier),
                Err(host) => return host,
            }
        }
        CheckAbort::Found(finding)
    }

    fn restore_after(&mut self, entries: usize) -> Result<(), CheckAbort> {
        let mut machine = self.context.machine_after(self.first, entries)?;
        let bytes = self.context.write(&mut machine, Machine::MAX_CHUNK_BYTES)?;
        self.context.restore(&machine, &bytes, &mut self.rng).map(drop)
    }

    /// Replaces a machine with one that is restored from its snapshot.
    fn restore(&mut self, mut machine: Machine) -> Result<Machine, CheckAbort> {
        let after = self.context.history.after(machine.applied().index.0 as usize);
        let bytes = self.context.write(&mut machine, Machine::MAX_CHUNK_BYTES)?;
        for (chunk_bytes, max_state_bytes) in CHUNK_SIZES {
            if bytes.len() <= max_state_bytes
                && let Some(difference) =
                    self.first.difference_between(&bytes, &self.context.write(&mut machine, chunk_bytes)?)
            {
                let message = format!("{after}, in chunks of at most {chunk_bytes} bytes, {difference}");
                self.chunking.get_or_insert(Finding::new(Promise::Snapshots, message));
            }
        }
        let mut restored = self.context.restore(&machine, &bytes, &mut self.rng)?;
        drop(machine);
        if let Some(difference) =
            self.first.difference_between(&bytes, &self.context.write(&mut restored, Machine::MAX_CHUNK_BYTES)?)
        {
            let message = format!("{after}, the restored state is written differently: {difference}");
            self.rewritten.get_or_insert(Finding::new(Promise::Snapshots, message));
        }
        Ok(restored)
    }
}
