//! The report of a check, as text for people and as JSON for programs.

use std::path::Path;

use serde_json::{Value, json};

use super::promises::{Finding, MAX_FINDINGS, Promise};
use super::rollback::InstanceUse;
use super::upgrades::UpgradeSummary;
use crate::cli::common::units::size;
use crate::settings::Budgets;
use crate::types::{Digest, Index};
use crate::wasm::{CALL_MEMORY_BYTES, Usage};

/// The result of a check.
#[derive(Debug)]
pub(super) struct Report {
    pub(super) size_bytes: usize,
    pub(super) digest: Digest,
    pub(super) budgets: Budgets,
    pub(super) seed: u64,
    /// `None` if the component could not be run at all.
    pub(super) run: Option<RunSummary>,
    pub(super) is_service: bool,
    /// `None` unless a service has passed the comparison of rolled back and fresh instances.
    pub(super) instances: Option<InstanceUse>,
    /// Whether an earlier component was given.
    pub(super) has_earlier: bool,
    /// The results of the upgrades from the earlier component.
    pub(super) upgrades: Option<UpgradeSummary>,
    pub(super) findings: Vec<Finding>,
}

/// What was run, and the resources that it used.
#[derive(Debug)]
pub(super) struct RunSummary {
    pub(super) version: String,
    pub(super) is_one_by_one: bool,
    pub(super) random_messages: RandomMessages,
    pub(super) entries: usize,
    pub(super) commands: usize,
    pub(super) ephemerals: usize,
    pub(super) ends: usize,
    pub(super) queries: usize,
    pub(super) refused: usize,
    /// Whether the run ended early because too many calls killed the instance.
    pub(super) is_broken_off: bool,
    pub(super) usage: Usage,
    /// The command that used the most fuel, with its description.
    pub(super) most_fuel_entry: Option<(Index, String)>,
    pub(super) state_bytes: Option<usize>,
}

/// Which messages are random bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RandomMessages {
    Nothing,
    Queries,
    All,
}

impl RandomMessages {
    fn name(self) -> &'static str {
        match self {
            Self::Nothing => "nothing",
            Self::Queries => "queries",
            Self::All => "all messages",
        }
    }
}

/// The report warns if at least this percentage of the commands was refused.
const MANY_REFUSED_PERCENT: usize = 90;

impl Report {
    /// The rules that this check covers.
    pub(super) fn rules(&self) -> impl Iterator<Item = Promise> {
        let optional = [self.is_service.then_some(Promise::Rollback), self.has_earlier.then_some(Promise::Upgrade)];
        Promise::ALL.into_iter().chain(optional.into_iter().flatten())
    }

    /// The number of broken rules.
    pub(super) fn broken(&self) -> usize {
        self.rules().filter(|promise| self.findings_of(*promise).next().is_some()).count()
    }

    fn findings_of(&self, promise: Promise) -> impl Iterator<Item = &Finding> {
        self.findings.iter().filter(move |finding| finding.promise == promise)
    }

    fn verdict(&self, promise: Promise) -> &'static str {
        let is_tried = match promise {
            Promise::Rollback => self.instances.is_some_and(|instances| instances.rolled_back > 0),
            Promise::Upgrade => self.upgrades.is_some(),
            _ => self.run.is_some(),
        };
        match (self.findings_of(promise).next(), is_tried) {
            (Some(_), _) => "broken",
            (None, true) => "kept",
            (None, false) => "not tried",
        }
    }

    /// The memory of a service's call has a fixed limit.
    fn effective_budgets(&self) -> Budgets {
        if self.is_service { Budgets { memory_bytes: CALL_MEMORY_BYTES, ..self.budgets } } else { self.budgets }
    }

    pub(super) fn as_text(&self, file: &Path) -> String {
        let mut lines = vec![format!("{}: {}, sha256 {}", file.display(), size(self.size_bytes as u64), self.digest)];
        if let Some(run) = &self.run {
            lines.extend(run.as_text(self.seed));
        }
        for promise in self.rules() {
            lines.push(format!("{:9}  {:9}  {}", self.verdict(promise), promise.name(), promise.text()));
            let count = self.findings_of(promise).count();
            for finding in self.findings_of(promise).take(MAX_FINDINGS) {
                lines.push(format!("                      - {}", finding.message));
            }
            if count > MAX_FINDINGS {
                lines.push(format!("                      - and {} more", count - MAX_FINDINGS));
            }
        }
        if let Some(InstanceUse { rolled_back, fresh }) = self.instances.filter(|used| used.fresh > used.rolled_back) {
            lines.push(format!(
                "note: {fresh} of {} calls needed a fresh instance, which is slower. That happens after a call that \
                 panics, prints, sleeps, grows its memory or touches much of it, and always if `zraft component inspect` \
                 or this host rules out rollback",
                fresh + rolled_back
            ));
        }
        if let Some(UpgradeSummary { calls, other_answers, other_writes }) = &self.upgrades {
            let kinds = [("have another answer", other_answers), ("write something else", other_writes)];
            for (what, differences) in kinds.into_iter().filter(|(_, differences)| !differences.is_empty()) {
                let count = differences.len();
                lines.push(format!("note: {count} of {calls} calls {what} after an upgrade. Is that meant?"));
                lines.extend(differences.iter().take(MAX_FINDINGS).map(|difference| format!("  - {difference}")));
            }
        }
        if let Some(run) = &self.run {
            lines.extend(run.usage_as_text(&self.effective_budgets()));
        }
        lines.join("\n")
    }

    pub(super) fn as_json(&self, file: &Path) -> Value {
        let promise = |promise: Promise| {
            let findings: Vec<_> = self.findings_of(promise).map(|finding| &finding.message).collect();
            json!({ "promise": promise.name(), "verdict": self.verdict(promise), "findings": findings })
        };
        json!({
            "file": file,
            "size_bytes": self.size_bytes,
            "digest": self.digest.to_string(),
            "seed": self.seed,
            "passed": self.findings.is_empty(),
            "promises": self.rules().map(promise).collect::<Vec<_>>(),
            "other_answers_after_upgrade": self.upgrades.as_ref().map(|upgrades| &upgrades.other_answers),
            "other_writes_after_upgrade": self.upgrades.as_ref().map(|upgrades| &upgrades.other_writes),
            "rolled_back_calls": self.instances.map(|instances| instances.rolled_back),
            "fresh_calls": self.instances.map(|instances| instances.fresh),
            "run": self.run.as_ref().map(|run| run.as_json(&self.effective_budgets())),
        })
    }
}

impl RunSummary {
    fn as_text(&self, seed: u64) -> Vec<String> {
        let Self { version, entries, commands, ephemerals, ends, queries, refused, .. } = self;
        let mut lines = vec![format!(
            "'{version}', {entries} entries (seed {seed}): {commands} commands, {refused} refused, {ephemerals} \
             ephemeral, {ends} ends of sessions; {queries} queries"
        )];
        if self.random_messages != RandomMessages::Nothing {
            let random = self.random_messages.name();
            lines.push(format!(
                "note: {random} are random bytes, or random arguments for a service; --samples tests more"
            ));
        }
        if refused * 100 >= commands * MANY_REFUSED_PERCENT && *commands > 0 {
            lines.push(format!("note: it refused {refused} of {commands} commands, so this check has tested little"));
        }
        if self.is_one_by_one {
            lines.push("note: it imports clocks, randomness or its caller, so it gets one command per call".to_owned());
        }
        if self.is_broken_off {
            lines.push("note: the check ended early, because too many calls failed".to_owned());
        }
        lines
    }

    fn usage_as_text(&self, budgets: &Budgets) -> Vec<String> {
        let Usage { apply_fuel, query_fuel, chunk_fuel, memory_bytes } = self.usage;
        let share = |used: u64, budget: u64| format!("{:.3}%", used as f64 * 100.0 / budget as f64);
        let fuel = |what, used, budget| format!("{what}: {used} fuel, {} of the budget", share(used, budget));
        let most_fuel_entry = self.most_fuel_entry.as_ref().map_or_else(String::new, |(_, what)| format!(", {what}"));
        let state = self.state_bytes.map_or_else(String::new, |bytes| format!("; final state: {}", size(bytes as u64)));
        vec![
            "highest usage:".to_owned(),
            fuel("  command", apply_fuel, budgets.apply_fuel) + &most_fuel_entry,
            fuel("  query", query_fuel, budgets.query_fuel),
            fuel("  start or snapshot chunk", chunk_fuel, budgets.chunk_fuel),
            format!(
                "  memory: {}, {} of the budget{state}",
                size(memory_bytes),
                share(memory_bytes, budgets.memory_bytes)
            ),
        ]
    }

    fn as_json(&self, budgets: &Budgets) -> Value {
        let used = |used: u64, budget: u64| json!({ "most": used, "budget": budget });
        json!({
            "version": self.version,
            "one_command_a_call": self.is_one_by_one,
            "made_up": self.random_messages.name(),
            "entries": self.entries,
            "commands": self.commands,
            "ephemerals": self.ephemerals,
            "session_ends": self.ends,
            "queries": self.queries,
            "refused": self.refused,
            "broken_off": self.is_broken_off,
            "state_bytes": self.state_bytes,
            "apply_fuel": used(self.usage.apply_fuel, budgets.apply_fuel),
            "most_apply_fuel_at": self.most_fuel_entry.as_ref().map(|(index, _)| index.0),
            "query_fuel": used(self.usage.query_fuel, budgets.query_fuel),
            "chunk_fuel": used(self.usage.chunk_fuel, budgets.chunk_fuel),
            "memory_bytes": used(self.usage.memory_bytes, budgets.memory_bytes),
        })
    }
}
