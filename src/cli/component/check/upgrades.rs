//! Checks that a component takes over the state of an earlier one, as in an upgrade of a running cluster.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use rand::SeedableRng;
use rand_chacha::ChaCha12Rng;

use super::context::{CheckContext, ReferenceRun};
use super::history::{History, shorten};
use super::promises::{CheckAbort, Finding, Promise};
use crate::comparison::{Answers, Comparison, JsonCall, reply_of};
use crate::machine::{BackendAnswer, ComponentSource, Factory, Fault, Machine, NoOtherBackends, Outcome, Runner};
use crate::protocol::{CommandError, UpgradeRefusal};
use crate::raft::Upgrade;
use crate::settings::Budgets;
use crate::types::Digest;

/// How many times the state is handed over, at regular intervals in the history.
const UPGRADES: usize = 4;

/// Maximum number of queries whose answers are compared at each handover.
const MAX_QUERIES: usize = 100;

/// Maximum number of entries that both versions of a service apply after each handover.
const MAX_ENTRIES: usize = 250;

/// The results of the upgrades.
#[derive(Debug, Default)]
pub(super) struct UpgradeSummary {
    /// How many answers were compared.
    pub(super) calls: usize,
    /// The answers that differ from those of the earlier component. The difference might be intended.
    pub(super) differences: Vec<String>,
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
                break;
            }
            Err(host) => return Err(host),
        }
    }
    Ok(summary)
}

impl Successor<'_> {
    /// Hands over the state after `position` entries, and compares the answers of both components from there on.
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
        let new = self.upgrade(earlier, machine()?, &at, rng)?;
        let interface = |history: &History| history.calls.as_ref().map(|calls| Arc::clone(&calls.0));
        let interfaces = interface(earlier.history).zip(interface(self.context.history));
        let comparison = interfaces.map(|(old, new)| Comparison { old, new });
        let when = format!("after an upgrade {at}");
        let mut handover = Handover { earlier, old: Runner::new(machine()?), new, when, summary };
        handover.compare_queries(comparison.as_ref())?;
        if let Some(comparison) = &comparison {
            handover.run_new_queries(comparison, self.context)?;
            handover.compare_commands(comparison, first, position)?;
        }
        Ok(())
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

/// Both components, each with the state at one handover.
struct Handover<'a> {
    earlier: &'a CheckContext<'a>,
    old: Runner,
    new: Machine,
    /// Describes the handover.
    when: String,
    summary: &'a mut UpgradeSummary,
}

impl Handover<'_> {
    /// Runs the earlier component's queries on both. `comparison` is set if both are services.
    fn compare_queries(&mut self, comparison: Option<&Comparison>) -> Result<(), CheckAbort> {
        for request in distinct_queries(self.earlier.history).take(MAX_QUERIES) {
            // A query that kills the earlier component has no answer to compare.
            let Ok(old) = self.earlier.query(&mut self.old, request).map_err(of_earlier)? else { continue };
            let what = format!("{}, query {}", self.when, self.earlier.history.message(request));
            let translated = comparison.map_or_else(|| request.clone(), |comparison| comparison.translate(request));
            let new = self.new.query(&translated).map_err(|fault| CheckAbort::of(&what, fault))?;
            let reply = |answer: &BackendAnswer| answer.reply.clone().map_err(CommandError::Refused);
            let answers = comparison.and_then(|comparison| comparison.answers(request, &reply(&old), &reply(&new)));
            self.record(&what, answers.unwrap_or_else(|| answers_as_bytes(request, &old, &new)))?;
        }
        Ok(())
    }

    /// Runs the queries that only the new service has. They can read old rows too.
    fn run_new_queries(&mut self, comparison: &Comparison, successor: &CheckContext<'_>) -> Result<(), CheckAbort> {
        let is_new = |request: &&Bytes| {
            JsonCall::decode(&comparison.new, request).is_some_and(|call| call.encode_for(&comparison.old).is_err())
        };
        for request in distinct_queries(successor.history).filter(is_new).take(MAX_QUERIES) {
            let step = format!("{}, query", self.when);
            let answer = self.new.query(request);
            let answer = answer
                .map_err(|fault| CheckAbort::of(&format!("{step} {}", successor.history.message(request)), fault))?;
            if let Some(finding) = successor.failed_call(&step, request, &answer.reply) {
                return Err(CheckAbort::Found(finding));
            }
        }
        Ok(())
    }

    /// Applies the entries after `position` to both services.
    fn compare_commands(
        &mut self,
        comparison: &Comparison,
        first: &ReferenceRun,
        position: usize,
    ) -> Result<(), CheckAbort> {
        let history = self.earlier.history;
        for entry in history.entries[position..first.applied_entries.len()].iter().take(MAX_ENTRIES) {
            let Ok(old) = self.earlier.apply(&mut self.old, entry, &first.rulings).map_err(of_earlier)? else { break };
            let what = format!("{}, {}", self.when, history.describe(entry.index));
            let translated = comparison.translate_entry(entry);
            let entries = std::slice::from_ref(translated.as_ref().map_or(entry, |(entry, _)| entry));
            let new = self.new.apply(entries, &first.rulings, &mut NoOtherBackends);
            let new = new.map_err(|fault| CheckAbort::of(&what, fault))?;
            let answers = translated.and_then(|(_, call)| {
                comparison.answers(&call, reply_of(&old.outcome)?, reply_of(&new.first()?.outcome)?)
            });
            answers.map_or(Ok(()), |answers| self.record(&what, answers))?;
        }
        Ok(())
    }

    /// Records the answers to the call that `what` describes. A new failure breaks the rule.
    fn record(
        &mut self,
        what: &str,
        Answers { old, new, are_equal, new_failure, .. }: Answers,
    ) -> Result<(), CheckAbort> {
        self.summary.calls += 1;
        let difference = || format!("{what}: {new}, and {old} before");
        if new_failure.is_some() {
            return Err(broken(difference()));
        }
        self.summary.differences.extend((!are_equal).then(difference));
        Ok(())
    }
}

/// The queries of a history, each once, in their order.
fn distinct_queries(history: &History) -> impl Iterator<Item = &Bytes> {
    let mut seen = BTreeSet::new();
    history.queries.iter().map(|(_, request)| request).filter(move |request| seen.insert(*request))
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

/// Compares the answers of components that are not both services.
fn answers_as_bytes(request: &[u8], old: &BackendAnswer, new: &BackendAnswer) -> Answers {
    let are_equal = old.reply == new.reply;
    Answers { call: shorten(request), old: reply_as_text(old), new: reply_as_text(new), are_equal, new_failure: None }
}

fn reply_as_text(answer: &BackendAnswer) -> String {
    match &answer.reply {
        Ok(reply) => format!("'{}'", shorten(reply)),
        Err(reason) => format!("the refusal '{}'", shorten(reason.as_bytes())),
    }
}
