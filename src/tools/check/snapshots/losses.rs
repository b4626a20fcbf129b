//! Runs the [trial](crate::trial) of a node on the states of a check, to find what an upgrade would lose.

use crate::machine::{Budget, Factory, Sample};
use crate::tools::check::context::{CheckContext, ReferenceRun};
use crate::tools::check::promises::{CheckAbort, Finding, Promise};
use crate::trial::{Scratch, Setup, TrialError};

/// The number of states that are tried, at regular intervals in the history.
const TRIALS: usize = 4;

/// Maximum number of queries whose answers are compared.
const MAX_QUERIES: usize = 100;

pub(super) fn find_first(context: &CheckContext<'_>, first: &ReferenceRun) -> Result<Option<String>, CheckAbort> {
    let Factory::Backend(factory) = context.factory.clone() else { return Ok(None) };
    let queries = context.history.distinct_queries().take(MAX_QUERIES);
    let samples: Vec<_> = queries.map(|it| Sample::query(it.caller.client.clone(), it.request.clone())).collect();
    let scratch = &Scratch::new(std::env::temp_dir(), u64::MAX);
    let setup = Setup { factory, budget: Budget::Configured, samples: &samples, scratch, is_abandoned: &|| false };

    // Random steps often undo what the samples have built up in their own order.
    let entries = first.applied_entries.len();
    let after_samples = context.history.ordered_entries.min(entries);
    let mut positions: Vec<_> =
        (1..=TRIALS).flat_map(|it| [after_samples, entries].map(|end| end * it / TRIALS)).collect();
    positions.sort_unstable();
    positions.dedup();

    for position in positions {
        let after = context.history.after(position);
        match setup.try_hand_over(context.machine_after(first, position)?) {
            Ok(trial) if let Some(loss) = trial.summarize_losses() => return Ok(Some(format!("{after}, {loss}"))),
            Ok(_) => {}
            Err(TrialError::NotRun(reason)) => return Err(CheckAbort::Host(reason)),
            Err(refusal) => {
                let message = format!("{after}, {}", refusal.into_reason());
                return Err(CheckAbort::Found(Finding::new(Promise::Restore, message)));
            }
        }
    }
    Ok(None)
}
