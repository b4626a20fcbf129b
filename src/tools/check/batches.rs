//! Checks that the result does not depend on how commands are split into batches, because that differs between
//! replicas.

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha12Rng;

use super::context::{CheckContext, ReferenceRun};
use super::promises::{CheckAbort, Finding, Promise};
use crate::machine::{Budget, Machine, NoOtherBackends, Rulings};

/// The largest batch size, for each instance.
const MAX_BATCH_SIZES: [usize; 3] = [Machine::MAX_BATCH_ENTRIES, 30, 3];

pub(super) fn check(context: &CheckContext<'_>, first: &ReferenceRun, seed: u64) -> Result<Vec<Finding>, CheckAbort> {
    let mut findings = Vec::new();
    for max_batch_size in MAX_BATCH_SIZES {
        let mut rng = ChaCha12Rng::seed_from_u64(seed);
        match run(context, first, max_batch_size, &mut rng) {
            Ok(()) => {}
            Err(CheckAbort::Found(finding)) => findings.push(finding),
            Err(host) => return Err(host),
        }
    }
    Ok(findings)
}

fn run(
    context: &CheckContext<'_>,
    first: &ReferenceRun,
    max_batch_size: usize,
    rng: &mut ChaCha12Rng,
) -> Result<(), CheckAbort> {
    let found = |message: String| Err(CheckAbort::Found(Finding::new(Promise::Batches, message)));
    let mut machine = context.start()?;
    // Followers pass larger batches to a backend than leaders do.
    let rulings = Rulings { budget: Budget::Relaxed, ..first.rulings.clone() };
    let mut rest = &context.history.entries[..first.applied_entries.len()];
    while !rest.is_empty() {
        let (batch, after) = rest.split_at(rng.random_range(1..=max_batch_size.min(rest.len())));
        let at = format!("in a batch of {} from entry {}", batch.len(), batch[0].index);
        let applied =
            machine.apply(batch, &rulings, &mut NoOtherBackends).map_err(|fault| match CheckAbort::of(&at, fault) {
                CheckAbort::Found(finding) => CheckAbort::Found(Finding { promise: Promise::Batches, ..finding }),
                host => host,
            })?;
        for one in &applied {
            if let Some(difference) = first.difference(one) {
                return found(format!("{} {at}: {difference}", context.history.describe(one.position.index)));
            }
        }
        rest = after;
    }
    if first.state.is_none() {
        return Ok(());
    }
    match first.state_difference(&context.write(&mut machine, Machine::MAX_CHUNK_BYTES)?) {
        Some(difference) => found(format!(
            "in batches of up to {max_batch_size} entries all commands had the same results, but the state is \
             different: {difference}"
        )),
        None => Ok(()),
    }
}
