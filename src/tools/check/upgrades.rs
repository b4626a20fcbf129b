//! Checks that a component takes over the state of an earlier one, as in an upgrade of a running cluster.

use std::collections::BTreeSet;

use bytes::Bytes;
use rand::SeedableRng;
use rand_chacha::ChaCha12Rng;

use super::context::{CheckContext, ReferenceRun};
use super::history::Message;
use super::promises::{CheckAbort, Finding, Promise};
use crate::comparison::{
    Answer, Answers, ComparisonError, Fork, JsonCall, Lockstep, NewBuild, interface_of, translate,
};
use crate::machine::{ComponentSource, Factory, Fault, Machine, Outcome};
use crate::protocol::{CommandError, UpgradeRefusal};
use crate::raft::Upgrade;
use crate::settings::Budgets;
use crate::trial::ReplySummary;
use crate::types::Digest;

/// How many times the state is handed over, at regular intervals in the history.
const UPGRADES: usize = 4;

/// Maximum number of queries whose answers are compared at each handover.
const MAX_QUERIES: usize = 100;

/// After a handover, both builds apply the entries up to the next one, and at least this many.
const MIN_ENTRIES: usize = 250;

/// The results of the upgrades.
#[derive(Debug, Default)]
pub(crate) struct UpgradeSummary {
    /// How many calls were compared.
    pub(crate) calls: usize,
    /// The answers that differ from those of the earlier component. The difference might be intended.
    pub(crate) other_answers: Vec<String>,
    /// Likewise, the commands that have the same answer, but write, emit or send something else.
    pub(crate) other_writes: Vec<String>,
    /// Whether only the earlier backend has timers. No call shows that, since a check compares no due work.
    pub(crate) loses_timers: bool,
    /// Whether the earlier component takes the final state back, or why not. `None` if an upgrade has failed.
    pub(crate) way_back: Option<Result<(), String>>,
}

/// The component to which the earlier one is upgraded.
pub(super) struct Successor<'a> {
    pub(super) context: &'a CheckContext<'a>,
    pub(super) factory: Factory,
    /// The migration argument.
    pub(super) migration: Option<Bytes>,
}

/// Runs the history on the earlier component, and hands its state over to the successor several times.
pub(super) fn check(
    earlier: &CheckContext<'_>,
    mut successor: Successor<'_>,
    seed: u64,
    findings: &mut Vec<Finding>,
) -> Result<UpgradeSummary, CheckAbort> {
    let mut summary = UpgradeSummary::default();
    let mut rng = ChaCha12Rng::seed_from_u64(seed);
    let first = earlier.reference_run().map_err(of_earlier)?;
    let entries = first.applied_entries.len();
    let positions: BTreeSet<usize> = (0..=UPGRADES).map(|number| entries * number / UPGRADES).collect();
    for position in positions {
        match successor.take_over(earlier, &first, position, &mut rng, &mut summary) {
            Ok(()) => {}
            // Later failures most likely have the same cause.
            Err(CheckAbort::Found(Finding { message, .. })) => {
                findings.push(Finding::new(Promise::Upgrade, message));
                return Ok(summary);
            }
            Err(host) => return Err(host),
        }
    }
    summary.way_back = Some(successor.go_back(earlier, &first, &mut rng)?);
    Ok(summary)
}

impl Successor<'_> {
    /// Hands over the state after `position` entries, and compares both components from there on.
    fn take_over(
        &mut self,
        earlier: &CheckContext<'_>,
        first: &ReferenceRun,
        position: usize,
        rng: &mut ChaCha12Rng,
        summary: &mut UpgradeSummary,
    ) -> Result<(), CheckAbort> {
        let at = earlier.history.after(position);
        let machine = || earlier.machine_after(first, position).map_err(of_earlier);
        let old = machine()?;
        let had_timers = old.has_backend_timers();
        let mut new = self.upgrade(earlier, old, &at, rng)?;
        summary.loses_timers = had_timers && !new.has_backend_timers();

        let mut handover = Handover { earlier, first, position, when: format!("after an upgrade {at}"), summary };
        let old = handover.compare_queries(&machine, &mut new)?;
        handover.run_new_queries(&old, &mut new, self.context)?;

        let build = NewBuild { component: self.context.genesis.component, migration: self.migration.clone() };
        let fork = Fork::new(&old, new).map_err(|fault| CheckAbort::of(&handover.when, fault))?;
        handover.compare_commands(Lockstep::new(old, build, fork), self)
    }

    /// Hands over the final state, and then back again. Returns why that fails.
    fn go_back(
        &mut self,
        earlier: &CheckContext<'_>,
        first: &ReferenceRun,
        rng: &mut ChaCha12Rng,
    ) -> Result<Result<(), String>, CheckAbort> {
        let position = first.applied_entries.len();
        let old = earlier.machine_after(first, position).map_err(of_earlier)?;
        let mut new = self.upgrade(earlier, old, &earlier.history.after(position), rng)?;

        let upgrade = Upgrade { from: new.component(), to: earlier.genesis.component, migration: None };
        let mut predecessor = Successor { context: earlier, factory: earlier.factory.clone(), migration: None };
        match new.try_upgrade(&upgrade, &mut predecessor) {
            Ok(Outcome::NotUpgraded(UpgradeRefusal::Refused(reason))) => Ok(Err(reason)),
            Ok(_) => Ok(Ok(())),
            Err(Fault::Host(message)) => Err(CheckAbort::Host(message)),
            Err(fault) => Ok(Err(fault.to_string())),
        }
    }

    /// Upgrades a machine of the earlier component. Returns a machine that was restored from its snapshot.
    fn upgrade(
        &mut self,
        earlier: &CheckContext<'_>,
        mut machine: Machine,
        at: &str,
        rng: &mut ChaCha12Rng,
    ) -> Result<Machine, CheckAbort> {
        let (from, to) = (earlier.genesis.component, self.context.genesis.component);
        let upgrade = Upgrade { from, to, migration: self.migration.clone() };
        let upgraded = machine.try_upgrade(&upgrade, self);
        match upgraded.map_err(|fault| CheckAbort::of(&format!("taking over the state {at}"), fault))? {
            Outcome::NotUpgraded(UpgradeRefusal::Refused(reason)) => {
                return Err(broken(format!("it refuses the state of the earlier component {at}: {reason}")));
            }
            Outcome::Upgraded { .. } => {}
            other => return Err(CheckAbort::Host(format!("an upgrade came to {other:?}"))),
        }
        let bytes = self.context.write(&mut machine, Machine::MAX_CHUNK_BYTES)?;
        self.context.restore(&machine, &bytes, rng)
    }
}

/// The comparison that follows one handover.
struct Handover<'a> {
    earlier: &'a CheckContext<'a>,
    first: &'a ReferenceRun,
    /// The number of entries before the handover.
    position: usize,
    /// Describes the handover.
    when: String,
    summary: &'a mut UpgradeSummary,
}

impl Handover<'_> {
    /// Runs the earlier component's queries on both. Returns its machine, which `start_old` builds.
    fn compare_queries(
        &mut self,
        start_old: &dyn Fn() -> Result<Machine, CheckAbort>,
        new: &mut Machine,
    ) -> Result<Machine, CheckAbort> {
        let mut old = start_old()?;
        let interfaces = [&old, &*new].map(interface_of);
        let [old_interface, new_interface] = interfaces.each_ref().map(Option::as_deref);
        for Message { caller, request } in self.earlier.history.distinct_queries().take(MAX_QUERIES) {
            let old_reply = match old.query_repeatably(caller, request) {
                Ok(answer) => answer.reply,
                // A query that kills the earlier component has no answer to compare.
                Err(Fault::Guest { .. }) => {
                    old = start_old()?;
                    continue;
                }
                Err(Fault::Host(message)) => return Err(CheckAbort::Host(message)),
            };
            let what = format!("{}, query {}", self.when, self.earlier.history.message(request));
            let translated = old_interface.zip(new_interface).map(|(old, new)| translate(request, old, new));
            let answer = new.query_repeatably(caller, translated.as_ref().unwrap_or(request));
            let new_reply = answer.map_err(|fault| CheckAbort::of(&what, fault))?.reply;
            let is_alike = self.first.is_exact && ReplySummary::of(&old_reply).is_like(&ReplySummary::of(&new_reply));

            let answers = Answers {
                data: Some(request),
                old: Answer { reply: old_reply.map_err(CommandError::Refused), interface: old_interface },
                new: Answer { reply: new_reply.map_err(CommandError::Refused), interface: new_interface },
            };
            self.summary.calls += 1;
            if !is_alike && !answers.agree() {
                self.record(&what, &answers, answers.describe())?;
            }
        }
        Ok(old)
    }

    /// Runs the queries that only the new service has. They can read old rows too.
    fn run_new_queries(
        &self,
        old: &Machine,
        new: &mut Machine,
        successor: &CheckContext<'_>,
    ) -> Result<(), CheckAbort> {
        let Some((old_interface, new_interface)) = interface_of(old).zip(interface_of(new)) else { return Ok(()) };
        let is_new = |Message { request, .. }: &&Message| {
            JsonCall::decode(&new_interface, request).is_some_and(|call| call.encode_for(&old_interface).is_err())
        };
        for Message { caller, request } in successor.history.distinct_queries().filter(is_new).take(MAX_QUERIES) {
            let step = format!("{}, query", self.when);
            let answer = new.query_repeatably(caller, request);
            let answer = answer
                .map_err(|fault| CheckAbort::of(&format!("{step} {}", successor.history.message(request)), fault))?;
            if let Some(finding) = successor.failed_call(&step, request, &answer.reply) {
                return Err(CheckAbort::Found(finding));
            }
        }
        Ok(())
    }

    /// Applies the entries after the handover to both components.
    fn compare_commands(&mut self, mut builds: Lockstep, successor: &mut Successor<'_>) -> Result<(), CheckAbort> {
        let history = self.earlier.history;
        let entries = &history.entries[..self.first.applied_entries.len()];
        for entry in entries[self.position..].iter().take(MIN_ENTRIES.max(entries.len().div_ceil(UPGRADES))) {
            let what = format!("{}, {}", self.when, history.describe(entry.index));
            let abort = |error| match error {
                ComparisonError::NotUpgraded(refusal) => {
                    broken(format!("it cannot take over the state before {}: {refusal}", history.describe(entry.index)))
                }
                ComparisonError::Fault(fault) => of_earlier(CheckAbort::of(&what, fault)),
                error @ ComparisonError::State(_) => CheckAbort::Host(error.to_string()),
            };
            let Some(compared) = builds.apply(entry, &self.first.rulings, successor).map_err(abort)? else { continue };
            self.summary.calls += 1;
            if compared.differs() {
                self.record(&what, &compared.answers(), compared.describe().map_err(|error| abort(error.into()))?)?;
            }
        }
        Ok(())
    }

    /// Records a difference in the call that `what` describes. A new failure breaks the rule.
    fn record(&mut self, what: &str, answers: &Answers<'_>, [old, new]: [String; 2]) -> Result<(), CheckAbort> {
        let difference = format!("{what}: {new}, and {old} before");
        if answers.new_failure().is_some() {
            return Err(broken(difference));
        }
        let list = if answers.agree() { &mut self.summary.other_writes } else { &mut self.summary.other_answers };
        list.push(difference);
        Ok(())
    }
}

fn broken(message: String) -> CheckAbort {
    CheckAbort::Found(Finding::new(Promise::Upgrade, message))
}

impl ComponentSource for Successor<'_> {
    fn factory(&mut self, _component: Digest, _budgets: Budgets) -> Result<Factory, Fault> {
        Ok(self.factory.clone())
    }
}

/// Attributes a failure to the earlier component, so that the successor is not blamed for it.
fn of_earlier(abort: CheckAbort) -> CheckAbort {
    match abort {
        CheckAbort::Found(Finding { message, .. }) => broken(format!("the earlier component fails: {message}")),
        host @ CheckAbort::Host(_) => host,
    }
}
