//! The result of a check.

use super::promises::{Finding, Promise};
use super::rollback::InstanceUse;
use super::upgrades::UpgradeSummary;
use crate::settings::Budgets;
use crate::types::{Digest, Index};
use crate::wasm::{CALL_MEMORY_BYTES, Usage, wants_strict_checks};

/// The result of a check.
#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) size_bytes: usize,
    pub(crate) digest: Digest,
    budgets: Budgets,
    pub(crate) seed: u64,
    /// `None` if the component could not be run at all.
    pub(crate) run: Option<RunSummary>,
    pub(super) is_service: bool,
    /// `None` unless a service has passed the comparison of rolled back and fresh instances.
    pub(crate) instances: Option<InstanceUse>,
    pub(crate) hand_overs: HandOverSummary,
    /// `None` for a service, and if another rule is broken.
    pub(crate) audit: Option<AuditSummary>,
    /// Whether the mistakes of that audit break a rule.
    pub(crate) is_strict: bool,
    /// Whether an earlier component was given.
    has_earlier: bool,
    /// The results of the upgrades from the earlier component.
    pub(crate) upgrades: Option<UpgradeSummary>,
    pub(crate) findings: Vec<Finding>,
}

/// What happens to an exact backend in a hand-over, as in an upgrade. It breaks no rule, since a restart is none.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct HandOverSummary {
    /// The stored values, or the answers to queries, that change.
    pub(crate) loss: Option<String>,
    /// Otherwise, a later result or snapshot that differs, which can be harmless.
    pub(crate) difference: Option<String>,
}

/// What the [audit](super::audit) of a backend has found.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct AuditSummary {
    pub(crate) mistakes: Vec<String>,
    /// A query that watches no key, although most do.
    pub(crate) keyless_query: Option<String>,
}

/// What was run, and the resources that it used.
#[derive(Debug)]
pub(crate) struct RunSummary {
    pub(crate) version: String,
    pub(crate) random_messages: RandomMessages,
    pub(crate) entries: usize,
    pub(crate) commands: usize,
    pub(crate) ephemerals: usize,
    pub(crate) ends: usize,
    pub(crate) queries: usize,
    pub(crate) refused: usize,
    /// The commands among the samples that were refused every time, with their first results.
    pub(crate) refused_samples: Vec<String>,
    /// Whether the run ended early because too many calls killed the instance.
    pub(crate) is_broken_off: bool,
    pub(crate) usage: Usage,
    /// The command that used the most fuel, with its description.
    pub(crate) most_fuel_entry: Option<(Index, String)>,
    pub(crate) state_bytes: Option<usize>,
}

/// Which messages are random bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RandomMessages {
    Nothing,
    Queries,
    All,
}

/// The percentage of refused commands from which a check has tested little.
const MANY_REFUSED_PERCENT: usize = 90;

impl Report {
    /// The report of a component that has not run yet.
    pub(super) fn new(component: &[u8], budgets: Budgets, seed: u64, has_earlier: bool) -> Self {
        Self {
            size_bytes: component.len(),
            digest: Digest::of(component),
            budgets,
            seed,
            run: None,
            is_service: false,
            instances: None,
            hand_overs: HandOverSummary::default(),
            audit: None,
            is_strict: wants_strict_checks(component),
            has_earlier,
            upgrades: None,
            findings: Vec::new(),
        }
    }

    pub(super) fn add_audit(&mut self, audit: AuditSummary) {
        if self.is_strict {
            self.findings.extend(audit.mistakes.iter().map(|mistake| Finding::new(Promise::Effects, mistake)));
        }
        self.audit = Some(audit);
    }

    /// The rules that this check covers.
    pub(crate) fn rules(&self) -> impl Iterator<Item = Promise> {
        let optional = [
            self.is_strict.then_some(Promise::Effects),
            self.is_service.then_some(Promise::Rollback),
            self.has_earlier.then_some(Promise::Upgrade),
        ];
        Promise::ALL.into_iter().chain(optional.into_iter().flatten())
    }

    /// The number of broken rules.
    pub(crate) fn broken(&self) -> usize {
        self.rules().filter(|promise| self.findings_of(*promise).next().is_some()).count()
    }

    pub(crate) fn findings_of(&self, promise: Promise) -> impl Iterator<Item = &Finding> {
        self.findings.iter().filter(move |finding| finding.promise == promise)
    }

    /// Whether the check got far enough to test a rule.
    pub(crate) fn is_tried(&self, promise: Promise) -> bool {
        match promise {
            Promise::Rollback => self.instances.is_some_and(|instances| instances.rolled_back > 0),
            Promise::Effects => self.audit.is_some(),
            Promise::Upgrade => self.upgrades.is_some(),
            _ => self.run.is_some(),
        }
    }

    /// The number of calls whose answers or writes differ from those of the earlier component.
    pub(crate) fn differing_calls(&self) -> usize {
        self.upgrades.as_ref().map_or(0, |upgrades| upgrades.other_answers.len() + upgrades.other_writes.len())
    }

    /// Whether the earlier backend has timers, and this one has none.
    pub(crate) fn loses_timers(&self) -> bool {
        self.upgrades.as_ref().is_some_and(|upgrades| upgrades.loses_timers)
    }

    /// The memory of a service's call has a fixed limit.
    pub(crate) fn effective_budgets(&self) -> Budgets {
        if self.is_service { Budgets { memory_bytes: CALL_MEMORY_BYTES, ..self.budgets } } else { self.budgets }
    }
}

impl RunSummary {
    /// Whether so many commands were refused that the check has tested little.
    pub(crate) fn is_mostly_refused(&self) -> bool {
        self.commands > 0 && self.refused * 100 >= self.commands * MANY_REFUSED_PERCENT
    }
}
