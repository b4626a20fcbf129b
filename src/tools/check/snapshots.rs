//! Checks that snapshots restore the same state, and that equal states give equal snapshots.

use std::ops::Range;

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha12Rng;

use super::context::{CheckContext, ReferenceRun, state_difference};
use super::promises::{CheckAbort, Finding, Promise};
use crate::machine::{Machine, NoOtherBackends};

/// The number of restores during the run.
const RESTORES: usize = 8;

/// Other chunk sizes to try, each with the largest state for which to try it, in bytes.
const CHUNK_SIZES: [(u32, usize); 2] = [(4093, usize::MAX), (61, 1 << 20)];

pub(super) fn check(context: &CheckContext<'_>, first: &ReferenceRun, seed: u64) -> Result<Vec<Finding>, CheckAbort> {
    // The reference run has already reported that the state cannot be written.
    if first.state.is_none() {
        return Ok(Vec::new());
    }
    let rng = ChaCha12Rng::seed_from_u64(seed);
    let mut restoring = RestoringRun { context, rng, chunking: None, rewritten: None };
    let restored = match restoring.run(first) {
        Ok(()) => None,
        // The restored state differs, so its snapshot is expected to differ too.
        Err(CheckAbort::Found(finding)) => {
            restoring.rewritten = None;
            Some(finding)
        }
        Err(host) => return Err(host),
    };
    Ok([restoring.chunking, restoring.rewritten, restored].into_iter().flatten().collect())
}

/// Repeats the reference run, and restores the instance from its own snapshots several times.
struct RestoringRun<'a> {
    context: &'a CheckContext<'a>,
    rng: ChaCha12Rng,
    /// The snapshot's bytes depend on the chunk size.
    chunking: Option<Finding>,
    /// The snapshot of a restored state differs from the original.
    rewritten: Option<Finding>,
}

impl RestoringRun<'_> {
    fn run(&mut self, first: &ReferenceRun) -> Result<(), CheckAbort> {
        let entries = &self.context.history.entries[..first.applied_entries.len()];
        let mut restores: Vec<usize> = (1..RESTORES).map(|_| self.rng.random_range(0..=entries.len())).collect();
        restores.push(entries.len());
        let mut machine = self.context.start()?;
        let mut next_unknown = 0;
        for position in 0..=entries.len() {
            if restores.contains(&position) {
                machine = match self.restore(machine) {
                    Err(CheckAbort::Found(finding)) => {
                        return Err(self.first_failure(first, next_unknown..position, finding));
                    }
                    restored => restored?,
                };
                next_unknown = position + 1;
            }
            let Some(entry) = entries.get(position) else { break };
            let what = format!("{}, after a restore", self.context.history.describe(entry.index));
            let applied = machine.apply(std::slice::from_ref(entry), &first.rulings, &mut NoOtherBackends);
            for one in applied.map_err(|fault| CheckAbort::of(&what, fault))? {
                if let Some(difference) = first.difference(&one) {
                    return Err(CheckAbort::Found(Finding::new(Promise::Restore, format!("{what}: {difference}"))));
                }
            }
        }
        let state = self.context.write(&mut machine, Machine::MAX_CHUNK_BYTES)?;
        if let Some(difference) = first.state_difference(&state) {
            let message = format!(
                "after restores all commands had the same results, but the state is written differently: {difference}"
            );
            self.rewritten.get_or_insert(Finding::new(Promise::Snapshots, message));
        }
        Ok(())
    }

    /// Searches for the command that led to a state which cannot be restored. `finding` is about the state after the
    /// last of these numbers of entries.
    fn first_failure(&mut self, first: &ReferenceRun, mut unknown: Range<usize>, mut finding: Finding) -> CheckAbort {
        while !unknown.is_empty() {
            let middle = unknown.start + unknown.len() / 2;
            match self.restore_after(first, middle) {
                Ok(()) => unknown.start = middle + 1,
                Err(CheckAbort::Found(earlier)) => (unknown.end, finding) = (middle, earlier),
                Err(host) => return host,
            }
        }
        CheckAbort::Found(finding)
    }

    fn restore_after(&mut self, first: &ReferenceRun, entries: usize) -> Result<(), CheckAbort> {
        let mut machine = self.context.machine_after(first, entries)?;
        let bytes = self.context.write(&mut machine, Machine::MAX_CHUNK_BYTES)?;
        self.context.restore(&machine, &bytes, &mut self.rng).map(drop)
    }

    /// Replaces a machine with one that is restored from its snapshot.
    fn restore(&mut self, mut machine: Machine) -> Result<Machine, CheckAbort> {
        let after = self.context.history.after(machine.applied().index.0 as usize);
        let bytes = self.context.write(&mut machine, Machine::MAX_CHUNK_BYTES)?;
        for (chunk_bytes, max_state_bytes) in CHUNK_SIZES {
            if bytes.len() <= max_state_bytes
                && let Some(difference) = state_difference(&bytes, &self.context.write(&mut machine, chunk_bytes)?)
            {
                let message = format!("{after}, in chunks of at most {chunk_bytes} bytes, {difference}");
                self.chunking.get_or_insert(Finding::new(Promise::Snapshots, message));
            }
        }
        let mut restored = self.context.restore(&machine, &bytes, &mut self.rng)?;
        drop(machine);
        if let Some(difference) =
            state_difference(&bytes, &self.context.write(&mut restored, Machine::MAX_CHUNK_BYTES)?)
        {
            let message = format!("{after}, the restored state is written differently: {difference}");
            self.rewritten.get_or_insert(Finding::new(Promise::Snapshots, message));
        }
        Ok(restored)
    }
}
