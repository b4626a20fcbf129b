//! Checks that a component is deterministic and stays within its budgets: runs the same log on several instances of it,
//! like replicas, and compares the results.
//!
//! The instances run in `machine::Runner`, like on a node, so hash chains, sessions and verdicts are real. Only the
//! network and the log on disk are missing. The first instance stays within the configured budgets and decides which
//! commands are skipped. The others have the larger budgets of followers. Each of them differs from the first in one
//! way (queries, restores or rollback), so that a different result has a single cause.

mod audit;
mod calls;
mod context;
mod error;
mod history;
mod plan;
mod promises;
mod queries;
mod report;
mod rollback;
mod samples;
mod snapshots;
mod timers;
mod upgrades;

#[cfg(test)]
pub(crate) mod tests;

use std::sync::Arc;

use bytes::Bytes;

use crate::machine::Genesis;
use crate::raft::{Configuration, SnapshotMeta};
use crate::types::{ClusterId, LogPosition};
use crate::wasm::{Compiler, ComponentError, GUEST_THREAD_STACK_BYTES, Meter, Usage, UserCache, Wasm, WasmComponent};
use context::{CheckContext, ReferenceRun};
use history::History;
use promises::{CheckAbort, Finding};
use timers::Scout;
use upgrades::Successor;

pub(crate) use error::CheckError;
pub(crate) use plan::{Earlier, Plan, read_samples};
pub(crate) use promises::Promise;
pub(crate) use report::{AuditSummary, HandOverSummary, RandomMessages, Report, RunSummary};
pub(crate) use rollback::InstanceUse;
pub(crate) use upgrades::UpgradeSummary;

/// Checks a component. Blocks until all runs have ended.
pub(crate) fn run(component: &Bytes, plan: &Plan, compiler: Compiler) -> Result<Report, CheckError> {
    // Other commands compile without a node's limits, so their code does not show that a node accepts the component.
    let wasm = Wasm::for_command(UserCache::from_environment().with_namespace("check"), compiler);
    run_on(wasm.map_err(|error| CheckError::Failed(error.to_string()))?, component, plan)
}

/// Like [`run`], on this engine.
fn run_on(wasm: Wasm, component: &Bytes, plan: &Plan) -> Result<Report, CheckError> {
    // Components need a large stack.
    let thread = std::thread::Builder::new().name("check".to_owned()).stack_size(GUEST_THREAD_STACK_BYTES);
    std::thread::scope(|scope| {
        let checking = thread.spawn_scoped(scope, || check(wasm, component, plan));
        let checking = checking.map_err(|error| CheckError::Failed(format!("the system refused a thread: {error}")))?;
        checking.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Checks a component on this thread.
fn check(wasm: Wasm, component: &Bytes, plan: &Plan) -> Result<Report, CheckError> {
    let budgets = plan.settings.budgets;
    let mut report = Report::new(component, budgets, plan.seed, plan.earlier.is_some());

    let compiled = match wasm.compile_component(component) {
        Ok(compiled) => compiled,
        Err(error @ (ComponentError::Host(_) | ComponentError::Compiler(_))) => {
            return Err(CheckError::Failed(error.to_string()));
        }
        Err(error) => {
            report.findings.push(Finding::new(Promise::Contract, error.to_string()));
            return Ok(report);
        }
    };
    report.is_service = matches!(compiled, WasmComponent::Service(_));
    if !report.is_service {
        budgets.check_linear_memory().map_err(|error| CheckError::Plan(error.to_string()))?;
    }

    // Compile it before anything runs, so that an invalid file is reported immediately.
    let earlier = match &plan.earlier {
        Some(earlier) => Some((earlier, compile_earlier(&wasm, &earlier.component)?)),
        None => None,
    };

    let genesis = Genesis {
        cluster: ClusterId(1),
        component: report.digest,
        config: plan.config.clone(),
        settings: plan.settings,
    };
    let history = write_history(plan, &genesis, &compiled, earlier.as_ref().map(|(_, compiled)| compiled))?;
    let meter = Arc::new(Meter::default());
    let factory = compiled.factory(genesis.cluster, budgets, Arc::clone(&meter));
    let context = CheckContext { factory: &factory, meter: &meter, genesis, history: &history };

    match run_all(&context, plan.seed, &mut report) {
        Ok((first, version)) => {
            report.run = Some(summarize(&context, &first, version, plan.random_messages()));
            if let WasmComponent::Service(service) = &compiled {
                match rollback::check(&context, service, &first) {
                    Ok(instances) => report.instances = Some(instances),
                    Err(abort) => note_abort(abort, &mut report)?,
                }
            }
        }
        Err(abort) => note_abort(abort, &mut report)?,
    }

    if let Some((earlier, earlier_compiled)) = earlier
        && report.run.is_some()
    {
        let successor = Successor { context: &context, factory: factory.clone(), migration: earlier.migration.clone() };
        let history = write_history(plan, &context.genesis, &earlier_compiled, Some(&compiled))?;
        match check_upgrades(&earlier_compiled, history, successor, plan.seed, &mut report.findings) {
            Ok(summary) => report.upgrades = Some(summary),
            Err(abort) => note_abort(abort, &mut report)?,
        }
    }
    Ok(report)
}

/// The history for a component. `other` is its counterpart in an upgrade.
fn write_history(
    plan: &Plan,
    genesis: &Genesis,
    component: &WasmComponent,
    other: Option<&WasmComponent>,
) -> Result<History, CheckError> {
    let genesis = Genesis { component: component.digest(), ..genesis.clone() };
    let factory = component.factory(genesis.cluster, genesis.settings.budgets, Arc::default());
    let mut scout = Scout::new(&genesis, &factory);
    plan.history(component, other, &mut |entries| scout.deadline_after(entries))
}

/// Summarizes the runs. `first` is the reference run.
fn summarize(
    context: &CheckContext<'_>,
    first: &ReferenceRun,
    version: String,
    random_messages: RandomMessages,
) -> RunSummary {
    let history = context.history;
    RunSummary {
        version,
        random_messages,
        entries: history.entries.len(),
        commands: history.commands.len(),
        ephemerals: history.ephemerals,
        ends: history.ends,
        queries: history.queries.len(),
        refused: first.refused,
        refused_samples: if random_messages == RandomMessages::All {
            Vec::new()
        } else {
            first.always_refused(history)
        },
        is_broken_off: first.applied_entries.len() < history.entries.len(),
        // The later runs apply several commands per call, so their fuel says nothing about one command.
        usage: Usage { apply_fuel: first.usage.apply_fuel, ..first.usage.max(context.meter.take()) },
        most_fuel_entry: first.most_fuel_entry.map(|index| (index, history.describe(index))),
        state_bytes: first.state.as_ref().map(Vec::len),
    }
}

/// Checks that the successor takes over the state of an earlier component, which runs this history.
fn check_upgrades(
    earlier: &WasmComponent,
    history: History,
    successor: Successor<'_>,
    seed: u64,
    findings: &mut Vec<Finding>,
) -> Result<UpgradeSummary, CheckAbort> {
    let genesis = Genesis { component: earlier.digest(), ..successor.context.genesis.clone() };
    let factory = earlier.factory(genesis.cluster, genesis.settings.budgets, Arc::default());
    let context = CheckContext { factory: &factory, meter: &Meter::default(), genesis, history: &history };
    upgrades::check(&context, successor, seed, findings)
}

fn note_abort(abort: CheckAbort, report: &mut Report) -> Result<(), CheckError> {
    match abort {
        CheckAbort::Found(finding) => report.findings.push(finding),
        CheckAbort::Host(message) => {
            return Err(CheckError::Failed(format!("this machine could not run the component: {message}")));
        }
    }
    Ok(())
}

fn compile_earlier(wasm: &Wasm, component: &Bytes) -> Result<WasmComponent, CheckError> {
    wasm.compile_component(component)
        .map_err(|error| CheckError::Failed(format!("the earlier component cannot be run: {error}")))
}

/// Runs the component once as the reference, and then in different ways, to compare the results.
fn run_all(context: &CheckContext<'_>, seed: u64, report: &mut Report) -> Result<(ReferenceRun, String), CheckAbort> {
    let findings = &mut report.findings;
    let start = SnapshotMeta { position: LogPosition::ZERO, time_ms: 0, configuration: Configuration::default() };
    let version = context.start()?.snapshot_head(start).host.backend_version;
    if version.is_empty() {
        findings.push(Finding::new(Promise::Contract, "the version is empty, so snapshots cannot name their format"));
    }

    let mut first = context.reference_run()?;
    findings.append(&mut first.findings);
    findings.extend(queries::check(context, &first)?);
    report.hand_overs = snapshots::check(context, &first, seed, findings)?;

    // The audit would meet the same failures again.
    if findings.is_empty() && !report.is_service {
        report.add_audit(audit::run(context, &first)?);
    }
    Ok((first, version))
}
