//! Checks that a component takes over the state of an earlier one, as in an upgrade of a running cluster.

use std::collections::BTreeSet;

use bytes::Bytes;
use rand::SeedableRng;
use rand_chacha::ChaCha12Rng;

use super::context::{CheckContext, ReferenceRun};
use super::history::shorten;
use super::promises::{CheckAbort, Finding, Promise};
use crate::machine::{BackendAnswer, ComponentSource, Factory, Fault, Machine, Outcome, Runner};
use crate::protocol::UpgradeRefusal;
use crate::raft::Upgrade;
use crate::settings::Budgets;
use crate::types::Digest;

/// How many times the state is handed over, at regular intervals in the history.
const UPGRADES: usize = 4;

/// Maximum number of queries whose answers are compared at each handover.
const MAX_QUERIES: usize = 100;

/// The results of the upgrades.
#[derive(Debug, Default)]
pub(super) struct UpgradeSummary {
    /// How many answers were compared.
    pub(super) queries: usize,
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
    /// Hands over the state after `position` entries, and compares the answers to all queries before and after.
    fn take_over(
        &mut self,
        earlier: &CheckContext<'_>,
        first: &ReferenceRun,
        position: usize,
        rng: &mut ChaCha12Rng,
        summary: &mut UpgradeSummary,
    ) -> Result<(), CheckAbort> {
        let at = earlier.history.after(position);
        let mut runner = Runner::new(earlier.machine_after(first, position).map_err(of_earlier)?);
        let requests: BTreeSet<&Bytes> = earlier.history.queries.iter().map(|(_, request)| request).collect();
        let mut expected = Vec::new();
        for request in requests.into_iter().take(MAX_QUERIES) {
            // A query that kills the earlier component has no answer to compare.
            if let Ok(answer) = earlier.query(&mut runner, request).map_err(of_earlier)? {
                expected.push((request, answer));
            }
        }
        let machine = runner.machine_mut().ok_or_else(|| CheckAbort::Host("no machine is ready".to_owned()))?;
        let (from, to) = (earlier.genesis.component, self.context.genesis.component);
        let upgrade = Upgrade { from, to, migration: self.migration.clone() };
        let upgraded = machine.try_upgrade(&upgrade, self);
        match upgraded.map_err(|fault| CheckAbort::of(&format!("taking over the state {at}"), fault))? {
            Outcome::NotUpgraded(UpgradeRefusal::Refused(reason)) => {
                let message = format!("it refuses the state of the earlier component {at}: {reason}");
                return Err(CheckAbort::Found(Finding::new(Promise::Upgrade, message)));
            }
            Outcome::Upgraded { .. } => {}
            other => return Err(CheckAbort::Host(format!("an upgrade came to {other:?}"))),
        }
        let bytes = self.context.write(machine, Machine::MAX_CHUNK_BYTES)?;
        let mut restored = self.context.restore(machine, &bytes, rng)?;
        for (request, before) in expected {
            let what = format!("after an upgrade {at}, query {}", shorten(request));
            let after = restored.query(request).map_err(|fault| CheckAbort::of(&what, fault))?;
            summary.queries += 1;
            if after.reply != before.reply {
                let (before, after) = (reply_as_text(&before), reply_as_text(&after));
                summary.differences.push(format!("{what}: {after}, and {before} before"));
            }
        }
        Ok(())
    }
}

impl ComponentSource for Successor<'_> {
    fn factory(&mut self, _component: Digest, _budgets: Budgets) -> Result<Factory, Fault> {
        Ok(self.factory.clone())
    }
}

/// Attributes a failure to the earlier component, so that the successor is not blamed for it.
fn of_earlier(abort: CheckAbort) -> CheckAbort {
    match abort {
        CheckAbort::Found(Finding { message, .. }) => {
            CheckAbort::Found(Finding::new(Promise::Upgrade, format!("the earlier component fails: {message}")))
        }
        host @ CheckAbort::Host(_) => host,
    }
}

fn reply_as_text(answer: &BackendAnswer) -> String {
    match &answer.reply {
        Ok(reply) => format!("'{}'", shorten(reply)),
        Err(reason) => format!("the refusal '{}'", shorten(reason.as_bytes())),
    }
}
