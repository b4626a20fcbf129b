//! `zraft component check`: runs the same log on several instances of a component, like replicas, and compares the
//! results.
//!
//! The instances run in `machine::Runner`, like on a node, so hash chains, sessions and verdicts are real. Only the
//! network and the log on disk are missing. The first instance stays within the configured budgets and decides which
//! commands are skipped. The others have the larger budgets of followers. Each of them differs from the first in one
//! way (batches, queries, restores or rollback), so that a different result has a single cause.

mod batches;
mod calls;
mod context;
mod history;
mod promises;
mod queries;
mod report;
mod rollback;
mod samples;
mod snapshots;
mod upgrades;

#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use clap::Args;
use rand::SeedableRng;
use rand_chacha::ChaCha12Rng;

use crate::cli::common::component_file::read_component;
use crate::cli::common::input::bytes_of;
use crate::cli::common::output::{Failure, Output};
use crate::cli::compile;
use crate::description::UpgradeArgument;
use crate::machine::Genesis;
use crate::node::parse_size;
use crate::raft::{Configuration, SnapshotMeta};
use crate::settings::{Budgets, Settings};
use crate::types::{ClusterId, Digest, LogPosition};
use crate::util::{temporary, text_file};
use crate::wasm::{
    CompileLimits, Compiler, ComponentError, GUEST_THREAD_STACK_BYTES, Meter, Usage, Wasm, WasmComponent,
};
use calls::Calls;
use context::{CheckContext, ReferenceRun};
use history::History;
use promises::{CheckAbort, Finding, Promise};
use report::{RandomMessages, Report, RunSummary};
use samples::Step;
use upgrades::{Successor, UpgradeSummary};

#[derive(Debug, Args)]
#[command(after_help = samples::HELP)]
pub(crate) struct Check {
    /// The component: a file, or the name of a bundled one such as `kv`.
    file: PathBuf,
    /// Configuration string for a backend.
    #[arg(long, default_value = "", allow_hyphen_values = true)]
    config: String,
    /// File with sample messages that the component understands. Its format is described below.
    #[arg(long, value_name = "FILE")]
    samples: Option<PathBuf>,
    /// An earlier component: a file, or the name of a bundled one. Checks that the new component takes over its state,
    /// as in `zraft upgrade`. Fails if a call panics only after the upgrade, and prints the calls whose answers
    /// or writes differ.
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
    /// Exit 6 if any call differs from the earlier component's, as `zraft replay --with` does.
    #[arg(long, requires = "from")]
    deny_differences: bool,
    /// The argument for the migration, as with `zraft upgrade`.
    #[arg(long, value_name = "DATA", requires = "from", allow_hyphen_values = true)]
    migrate: Option<OsString>,
    /// Let the upgrade delete a table, a kind of timer or a field (`table.field`), as with `zraft upgrade`. Can be
    /// repeated.
    #[arg(long, value_name = "NAME", requires = "from")]
    drop: Vec<String>,
    /// Number of random steps: drawn from the samples, after all of them have run in order, or random bytes without
    /// samples.
    #[arg(long, value_name = "N", default_value_t = 1000)]
    steps: usize,
    /// Seed for the random steps, batches and snapshot chunks.
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// Fuel budget for a command.
    #[arg(long, value_name = "N", default_value_t = Budgets::default().apply_fuel)]
    apply_fuel: u64,
    /// Fuel budget for a query.
    #[arg(long, value_name = "N", default_value_t = Budgets::default().query_fuel)]
    query_fuel: u64,
    /// Fuel budget for starting an instance, and for each chunk of a snapshot.
    #[arg(long, value_name = "N", default_value_t = Budgets::default().chunk_fuel)]
    chunk_fuel: u64,
    /// Linear memory of an instance in bytes.
    #[arg(long, value_name = "SIZE", value_parser = parse_size::<u64>, default_value_t = Budgets::default().memory_bytes)]
    memory_bytes: u64,
}

impl Check {
    pub(crate) fn run(self, output: Output) -> Result<(), Failure> {
        let component = read_component(&self.file)?;
        let plan = self.plan()?;
        let dir = temporary::private_directory("zraft-check-")
            .map_err(|error| Failure::failed(format!("cannot create a temporary directory: {error}")))?;
        let compiler = compile::compiler()?;
        let compiled = dir.path().to_owned();
        // Components need a large stack.
        let thread = std::thread::Builder::new().name("check".to_owned()).stack_size(GUEST_THREAD_STACK_BYTES);
        let report = std::thread::scope(|scope| {
            let checking = thread.spawn_scoped(scope, || check(&component, plan, &compiled, compiler));
            let checking =
                checking.map_err(|error| Failure::failed(format!("the system refused a thread: {error}")))?;
            checking.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })?;
        output.result(report.as_text(&self.file), &report.as_json(&self.file));
        let differing = report.upgrades.as_ref().map_or(0, |it| it.other_answers.len() + it.other_writes.len());
        match report.broken() {
            0 if self.deny_differences && differing > 0 => {
                Err(Failure::different(format!("the builds differ in {differing} of the calls")).shown())
            }
            0 => Ok(()),
            broken => Err(Failure::failed(format!("{broken} of {} rules are broken", report.rules().count()))),
        }
    }

    fn plan(&self) -> Result<Plan, Failure> {
        let Self { apply_fuel, query_fuel, chunk_fuel, memory_bytes, .. } = *self;
        let budgets = Budgets { apply_fuel, query_fuel, chunk_fuel, memory_bytes };
        let settings = Settings { budgets, ..Settings::default() };
        settings.check().map_err(|error| Failure::usage(error.to_string()))?;
        let samples = self.samples.as_ref().map(|path| read_samples(path)).transpose()?;
        let migration = self.migrate.clone().map(bytes_of).transpose()?.map(Bytes::from);
        let migration = UpgradeArgument { drop: self.drop.clone(), migration }.encode();
        let earlier = self.from.as_ref().map(|path| read_component(path)).transpose()?;
        let earlier = earlier.map(|component| Earlier { component, migration });
        let config = Bytes::from(self.config.clone());
        Ok(Plan { config, settings, samples, earlier, steps: self.steps, seed: self.seed })
    }
}

fn read_samples(path: &Path) -> Result<Vec<Step>, Failure> {
    let invalid = |error: String| Failure::usage(format!("cannot read the samples in {}: {error}", path.display()));
    let bytes = std::fs::read(path).map_err(|error| invalid(error.to_string()))?;
    let text = text_file::decode(&bytes).map_err(|reason| invalid(reason.to_owned()))?;
    match samples::parse(&text) {
        Ok(steps) if steps.is_empty() => Err(invalid("it has no step".to_owned())),
        steps => steps.map_err(invalid),
    }
}

/// A component whose state the checked one has to take over.
struct Earlier {
    component: Bytes,
    /// An encoded [`UpgradeArgument`].
    migration: Option<Bytes>,
}

/// The parameters of a check.
struct Plan {
    config: Bytes,
    settings: Settings,
    samples: Option<Vec<Step>>,
    earlier: Option<Earlier>,
    steps: usize,
    seed: u64,
}

impl Plan {
    /// Whether the samples include queries.
    fn has_sample_queries(&self) -> bool {
        self.samples.iter().flatten().any(|step| matches!(step, Step::Query(_)))
    }

    fn random_messages(&self) -> RandomMessages {
        match (&self.samples, self.has_sample_queries()) {
            (None, _) => RandomMessages::All,
            (Some(_), false) => RandomMessages::Queries,
            (Some(_), true) => RandomMessages::Nothing,
        }
    }

    /// The history for a component. It leaves out the samples that fit only `other`, its counterpart in an upgrade.
    fn history(&self, component: &WasmComponent, other: Option<&WasmComponent>) -> Result<History, Failure> {
        let (calls, other) = (calls_of(component), other.and_then(calls_of));
        let mut rng = ChaCha12Rng::seed_from_u64(self.seed);
        let random_steps = |rng: &mut ChaCha12Rng| match &calls {
            Some(calls) => calls.random_steps(self.steps, rng),
            None => samples::random_steps(self.steps, rng),
        };
        let Some(samples) = &self.samples else {
            return Ok(History::of(random_steps(&mut rng), calls));
        };
        let fits_other = |step: &Step| other.as_ref().is_some_and(|other| other.encode(step.clone()).is_ok());
        let encode = |step: &Step| match calls.as_ref().map(|calls| calls.encode(step.clone())) {
            None => Some(Ok(step.clone())),
            Some(Err(_)) if fits_other(step) => None,
            encoded => encoded,
        };
        let samples: Vec<Step> = samples.iter().filter_map(encode).collect::<Result<_, _>>().map_err(Failure::usage)?;
        let mut steps = samples.clone();
        steps.extend(samples::draw(&samples, self.steps, &mut rng));
        // Queries are needed to test that they change nothing.
        if !self.has_sample_queries() {
            let random = random_steps(&mut rng);
            let mut queries = random.into_iter().filter(|step| matches!(step, Step::Query(_)));
            steps = steps.into_iter().flat_map(|step| [Some(step), queries.next()]).flatten().collect();
        }
        Ok(History::of(steps, calls))
    }
}

fn calls_of(component: &WasmComponent) -> Option<Calls> {
    match component {
        WasmComponent::Backend(_) => None,
        WasmComponent::Service(service) => Some(Calls(Arc::clone(service.interface()))),
    }
}

/// Checks a component. Must run on a thread with a stack of [`GUEST_THREAD_STACK_BYTES`]. `compiled` is an empty
/// directory to which no other user can write.
fn check(component: &Bytes, plan: Plan, compiled: &Path, compiler: Compiler) -> Result<Report, Failure> {
    let digest = Digest::of(component);
    let (budgets, seed) = (plan.settings.budgets, plan.seed);
    let mut report = Report {
        size_bytes: component.len(),
        digest,
        budgets,
        seed,
        run: None,
        is_service: false,
        instances: None,
        has_earlier: plan.earlier.is_some(),
        upgrades: None,
        findings: Vec::new(),
    };
    let wasm = Wasm::new(compiled, compiler, CompileLimits::default());
    let wasm = wasm.map_err(|error| Failure::failed(error.to_string()))?;
    let compiled = match wasm.compile_component(component) {
        Ok(compiled) => compiled,
        Err(error @ (ComponentError::Host(_) | ComponentError::Compiler(_))) => {
            return Err(Failure::failed(error.to_string()));
        }
        Err(error) => {
            report.findings.push(Finding::new(Promise::Contract, error.to_string()));
            return Ok(report);
        }
    };
    if let WasmComponent::Backend(_) = compiled {
        budgets.check_linear_memory().map_err(|error| Failure::usage(error.to_string()))?;
    }
    report.is_service = matches!(compiled, WasmComponent::Service(_));
    // Compile it before anything runs, so that an invalid file is reported immediately.
    let earlier = match &plan.earlier {
        Some(earlier) => Some((earlier, compile_earlier(&wasm, &earlier.component)?)),
        None => None,
    };
    let history = plan.history(&compiled, earlier.as_ref().map(|(_, compiled)| compiled))?;
    let (config, settings) = (plan.config.clone(), plan.settings);
    let genesis = Genesis { cluster: ClusterId(1), component: digest, config, settings };
    let meter = Arc::new(Meter::default());
    let factory = compiled.factory(genesis.cluster, budgets, Arc::clone(&meter));
    let context = CheckContext { factory: &factory, meter: &meter, genesis, history: &history };
    match run_all(&context, seed, &mut report.findings) {
        Ok((first, version)) => {
            report.run = Some(summarize(&context, &first, version, &compiled, plan.random_messages()));
            if let WasmComponent::Service(service) = &compiled {
                match rollback::check(&context, service, &first) {
                    Ok(instances) => report.instances = Some(instances),
                    Err(abort) => note_abort(abort, &mut report)?,
                }
            }
        }
        Err(abort) => note_abort(abort, &mut report)?,
    }
    if let (Some((earlier, earlier_compiled)), true) = (earlier, report.run.is_some()) {
        let factory = factory.clone();
        let successor = Successor { context: &context, factory, migration: earlier.migration.clone() };
        let history = plan.history(&earlier_compiled, Some(&compiled))?;
        match check_upgrades(&earlier_compiled, history, successor, seed, &mut report.findings) {
            Ok(summary) => report.upgrades = Some(summary),
            Err(abort) => note_abort(abort, &mut report)?,
        }
    }
    Ok(report)
}

/// Summarizes the runs. `first` is the reference run.
fn summarize(
    context: &CheckContext<'_>,
    first: &ReferenceRun,
    version: String,
    component: &WasmComponent,
    random_messages: RandomMessages,
) -> RunSummary {
    let history = context.history;
    RunSummary {
        version,
        is_one_by_one: matches!(component, WasmComponent::Backend(backend) if backend.is_one_by_one()),
        random_messages,
        entries: history.entries.len(),
        commands: history.commands,
        ephemerals: history.ephemerals,
        ends: history.ends,
        queries: history.queries.len(),
        refused: first.refused,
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

fn note_abort(abort: CheckAbort, report: &mut Report) -> Result<(), Failure> {
    match abort {
        CheckAbort::Found(finding) => report.findings.push(finding),
        CheckAbort::Host(message) => {
            return Err(Failure::failed(format!("this machine could not run the component: {message}")));
        }
    }
    Ok(())
}

fn compile_earlier(wasm: &Wasm, component: &Bytes) -> Result<WasmComponent, Failure> {
    wasm.compile_component(component)
        .map_err(|error| Failure::failed(format!("the earlier component cannot be run: {error}")))
}

/// Runs the component once as the reference, and then in different ways, to compare the results.
fn run_all(
    context: &CheckContext<'_>,
    seed: u64,
    findings: &mut Vec<Finding>,
) -> Result<(ReferenceRun, String), CheckAbort> {
    let start = SnapshotMeta { position: LogPosition::ZERO, time_ms: 0, configuration: Configuration::default() };
    let version = context.start()?.snapshot_head(start).host.backend_version;
    if version.is_empty() {
        findings.push(Finding::new(Promise::Contract, "the version is empty, so snapshots cannot name their format"));
    }
    let mut first = context.reference_run()?;
    findings.append(&mut first.findings);
    findings.extend(batches::check(context, &first, seed)?);
    findings.extend(queries::check(context, &first)?);
    findings.extend(snapshots::check(context, &first, seed)?);
    Ok((first, version))
}
