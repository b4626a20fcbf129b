//! Checks that a service behaves the same in rolled back instances as in fresh ones, because replicas may mix the two.

use std::fmt::Debug;
use std::sync::Arc;

use super::context::{CheckContext, ReferenceRun};
use super::promises::{CheckAbort, Finding, Promise};
use crate::machine::Runner;
use crate::wasm::{Meter, WasmComponent, WasmService};

/// How many calls of a service ran in which kind of instance.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InstanceUse {
    pub(crate) rolled_back: u64,
    pub(crate) fresh: u64,
}

/// Repeats the reference run in both ways, with the queries, and compares results, fuel and memory after each step.
pub(super) fn check(
    context: &CheckContext<'_>,
    service: &WasmService,
    first: &ReferenceRun,
) -> Result<InstanceUse, CheckAbort> {
    let way = |service: WasmService| {
        let (meter, genesis) = (Arc::new(Meter::default()), &context.genesis);
        (WasmComponent::Service(service).factory(genesis.cluster, genesis.settings.budgets, Arc::clone(&meter)), meter)
    };
    let ways = [service.clone(), service.without_rollback()].map(way);
    let contexts = ways.each_ref().map(|(factory, meter)| CheckContext { factory, meter, ..context.clone() });
    let mut runners = [Runner::new(contexts[0].start()?), Runner::new(contexts[1].start()?)];
    let history = context.history;
    let mut queries = history.queries.iter().peekable();
    for (position, entry) in history.entries[..first.applied_entries.len()].iter().enumerate() {
        while let Some((_, query)) = queries.next_if(|(at, _)| *at <= position) {
            let what = || format!("query {}", history.message(&query.request));
            compare(&contexts, &mut runners, what, |context, runner| context.query(runner, query))?;
        }
        compare(
            &contexts,
            &mut runners,
            || history.describe(entry.index),
            |context, runner| {
                // The hash chain covers the reply, all writes and all events.
                Ok(context.apply(runner, entry, &first.rulings)?.map(|applied| applied.chain))
            },
        )?;
    }
    let meter = contexts[0].meter;
    Ok(InstanceUse { rolled_back: meter.rolled_back_calls(), fresh: meter.fresh_calls() })
}

/// Runs a step in both ways. `what` describes it.
fn compare<T: Debug + PartialEq>(
    contexts: &[CheckContext<'_>; 2],
    runners: &mut [Runner; 2],
    what: impl FnOnce() -> String,
    step: impl Fn(&CheckContext<'_>, &mut Runner) -> Result<T, CheckAbort>,
) -> Result<(), CheckAbort> {
    let results = [step(&contexts[0], &mut runners[0])?, step(&contexts[1], &mut runners[1])?];
    let [rolled_back, fresh] = contexts.each_ref().map(|context| (context.meter.total_fuel(), context.meter.take()));
    let difference = if results[0] != results[1] {
        "has another result"
    } else if rolled_back != fresh {
        "uses another amount of fuel or memory"
    } else {
        return Ok(());
    };
    let message = format!(
        "{} {difference} after a rollback than in a fresh instance. This is a defect of zraft: set `rollback = false` \
         on all nodes, and report it",
        what()
    );
    Err(CheckAbort::Found(Finding::new(Promise::Rollback, message)))
}
