//! Runs a history on instances of the component, and the reference run, with which the other runs are compared.

mod events;

use std::collections::BTreeMap;

use bytes::Bytes;
use rand::RngExt;
use rand_chacha::ChaCha12Rng;

use super::history::{History, Message, order_hint, shorten};
use super::promises::{CheckAbort, Finding, Promise};
use crate::access::{ANONYMOUS, Access, AccessList};
use crate::backend_state::{Outline, Routes};
use crate::comparison::reply_of;
use crate::feature_level::FeatureLevel;
use crate::machine::{
    Applied, BackendAnswer, BackendReply, ComponentSource, Factory, Fault, Genesis, HostPart, Machine, NoOtherBackends,
    Rebuild, Ruling, Rulings, Run, RunError, Runner, StartError,
};
use crate::protocol::{BackendFault, CommandError, CommandReply, LogScope};
use crate::raft::{Configuration, Entry, SnapshotMeta};
use crate::settings::Budgets;
use crate::trial::unordered_sum;
use crate::types::{Digest, HashChain, Index};
use crate::wasm::{FUNCTION_FAILED, Meter, Usage};
use events::Emitted;

/// A run ends early after this many calls that killed the instance.
pub(super) const MAX_DEATHS: usize = 10;

/// What all runs of a check share.
#[derive(Clone)]
pub(super) struct CheckContext<'a> {
    pub(super) factory: &'a Factory,
    pub(super) meter: &'a Meter,
    pub(super) genesis: Genesis,
    pub(super) history: &'a History,
}

impl CheckContext<'_> {
    /// Starts a machine, before the first entry.
    pub(super) fn start(&self) -> Result<Machine, CheckAbort> {
        new_machine(&self.genesis, self.factory)
            .map_err(|error| CheckAbort::of_start("starting", Promise::Contract, error))
    }

    /// Writes a snapshot of the component's state, in chunks of at most `max_chunk_bytes`. Returns all bytes.
    pub(super) fn write(&self, machine: &mut Machine, max_chunk_bytes: u32) -> Result<Vec<u8>, CheckAbort> {
        let mut bytes = Vec::new();
        let mut sink = |chunk: Bytes| {
            bytes.extend_from_slice(&chunk);
            Ok(())
        };
        let written = machine.write_state(max_chunk_bytes, &mut sink);
        let what = || format!("writing a snapshot {}", self.history.after(machine.applied().index.0 as usize));
        written.map_err(|error| CheckAbort::of_snapshot(&what(), error))?;
        Ok(bytes)
    }

    /// Restores another machine from a machine's snapshot, in chunks of random sizes.
    pub(super) fn restore(
        &self,
        machine: &Machine,
        bytes: &[u8],
        rng: &mut ChaCha12Rng,
    ) -> Result<Machine, CheckAbort> {
        let (position, time_ms) = (machine.applied(), machine.time_ms());
        let mut head =
            machine.snapshot_head(SnapshotMeta { position, time_ms, configuration: Configuration::default() });
        // Encode and decode the header, as if it had been on disk.
        head.host = HostPart::decode(&head.host.encode()).map_err(|error| CheckAbort::Host(error.to_string()))?;
        let mut rest = bytes;
        let mut next = || {
            if rest.is_empty() {
                return Ok(None);
            }
            let max_bytes = rest.len().min(Machine::MAX_CHUNK_BYTES as usize);
            let (chunk, after) = rest.split_at(rng.random_range(1..=max_bytes));
            rest = after;
            Ok(Some(Bytes::copy_from_slice(chunk)))
        };
        let restored = Machine::restore(head, self.factory, &mut next);
        let what = format!("restoring its own snapshot {}", self.history.after(position.index.0 as usize));
        restored.map_err(|error| CheckAbort::of_start(&what, Promise::Restore, error))
    }

    /// Builds a machine that has applied this many entries of a history whose rulings are known.
    pub(super) fn machine_after(&self, first: &ReferenceRun, entries: usize) -> Result<Machine, CheckAbort> {
        let mut machine = self.start()?;
        for entry in &self.history.entries[..entries] {
            let applied = machine.apply(std::slice::from_ref(entry), &first.rulings, &mut NoOtherBackends);
            applied.map_err(|fault| CheckAbort::of(&self.history.describe(entry.index), fault))?;
        }
        Ok(machine)
    }

    /// Applies one entry. The inner result is an error if the call killed the instance.
    pub(super) fn apply(
        &self,
        runner: &mut Runner,
        entry: &Entry,
        rulings: &Rulings,
    ) -> Result<Result<Applied, BackendFault>, CheckAbort> {
        let of_entry = rulings.rulings.iter().filter(|(on, _)| *on == entry.index).cloned().collect();
        let rulings = Rulings { budget: rulings.budget, rulings: of_entry };
        let run = Run { entries: vec![entry.clone()], rulings };
        let ran = runner.apply(&run, &mut Replay(self)).map_err(abort_of)?;
        match (ran.applied.into_iter().next(), ran.died) {
            (Some(applied), _) => Ok(Ok(applied)),
            (None, Some(died)) => Ok(Err(died.fault)),
            (None, None) => Err(CheckAbort::Host(format!("no machine is ready to apply entry {}", entry.index))),
        }
    }

    /// Runs a query. The inner result is an error if the call killed the instance.
    pub(super) fn query(
        &self,
        runner: &mut Runner,
        Message { caller, request }: &Message,
    ) -> Result<Result<BackendAnswer, BackendFault>, CheckAbort> {
        let answer = runner.query_by(|machine| machine.query_repeatably(caller, request), &mut Replay(self));
        let answer = answer.map_err(abort_of)?;
        answer.ok_or_else(|| CheckAbort::Host("no machine is ready to answer a query".to_owned()))
    }

    /// The problem behind a service's refusal of a call. `None` for backends.
    pub(super) fn failed_call(&self, step: &str, message: &Bytes, reply: &BackendReply) -> Option<Finding> {
        let (Some(_), Err(reason)) = (&self.history.calls, reply) else { return None };
        let reason = self.with_cause(reason, LogScope::Local);
        Finding::of_failed_call(&format!("{step} {}", self.history.message(message)), &reason)
    }

    /// Users do not learn why their call has crashed, but the author of a check must.
    fn with_cause(&self, reason: &str, scope: LogScope) -> String {
        let logged = reason.contains(FUNCTION_FAILED).then(|| self.meter.log(scope).read(None).records);
        match logged.iter().flatten().rfind(|record| record.failure.is_some()) {
            Some(failure) => reason.replace(FUNCTION_FAILED, &failure.text),
            None => reason.to_owned(),
        }
    }

    /// Runs the whole history: one entry per call, without queries, within the configured budgets. Commands that kill
    /// the instance are skipped, like on a cluster.
    pub(super) fn reference_run(&self) -> Result<ReferenceRun, CheckAbort> {
        let mut runner = Runner::new(self.start()?);
        let is_exact = runner.machine().is_some_and(Machine::is_exact);
        let mut reference = ReferenceRun { is_exact, usage: self.meter.take(), ..ReferenceRun::default() };
        let configured = Rulings::default();
        for entry in &self.history.entries {
            let first = self.apply(&mut runner, entry, &configured)?;
            let usage = self.meter.take();
            let is_skipped = first.is_err();
            let applied = match first {
                Ok(applied) => {
                    reference.note_usage(entry.index, usage);
                    applied
                }
                Err(fault) => {
                    let message = self.with_cause(&fault.message, LogScope::Replicated);
                    let explained = BackendFault { kind: fault.kind, message };
                    reference.findings.push(Finding::died(&self.history.describe(entry.index), &explained));
                    if reference.findings.len() > MAX_DEATHS {
                        break;
                    }
                    reference.rulings.rulings.push((entry.index, Ruling::Skip(fault)));
                    self.apply(&mut runner, entry, &reference.rulings)?.map_err(|fault| {
                        let index = entry.index;
                        CheckAbort::Host(format!("skipped entry {index} killed the instance all the same: {fault}"))
                    })?
                }
            };
            let is_refused = reply(&applied).is_some_and(|reply| self.history.is_refused(entry, reply));
            reference.refused += usize::from(is_refused);
            if let Some(command) = self.history.commands.get(&entry.index) {
                let refusal = reference.refusals.entry(command.clone()).or_insert(Some(entry.index));
                *refusal = refusal.filter(|_| is_refused);
            }
            if let (Some(_), Some(Err(CommandError::Refused(reason)))) = (&self.history.calls, reply(&applied))
                && !is_skipped
            {
                let reason = self.with_cause(reason, LogScope::Replicated);
                reference.findings.extend(Finding::of_failed_call(&self.history.describe(entry.index), &reason));
            }
            reference.applied_entries.push(AppliedEntry::of(&applied));
        }
        let state = runner.machine_mut().map(|machine| self.write(machine, Machine::MAX_CHUNK_BYTES));
        match state {
            Some(Ok(state)) => reference.state = Some(state),
            Some(Err(CheckAbort::Found(finding))) => reference.findings.push(finding),
            Some(Err(host)) => return Err(host),
            None => {}
        }
        reference.usage = reference.usage.max(self.meter.take());
        Ok(reference)
    }
}

/// An entry that raises the level or admits anonymous callers would shift the indexes, which samples use as IDs.
pub(super) fn new_machine(genesis: &Genesis, factory: &Factory) -> Result<Machine, StartError> {
    let for_all = AccessList { named: [(ANONYMOUS.to_owned(), Access::Write)].into(), ..AccessList::default() };
    Ok(Machine::start(genesis.clone(), factory)?.with_level(FeatureLevel::NEWEST).with_access(for_all))
}

/// The results of the reference run.
#[derive(Debug, Default)]
pub(super) struct ReferenceRun {
    /// Whether nodes keep the very instance. The order of a hash table is then the same on all replicas, and does not count.
    pub(super) is_exact: bool,
    /// The rulings for the other runs: they skip the commands that killed the instance, and have the larger budgets of
    /// followers.
    pub(super) rulings: Rulings,
    /// The results of the entries, up to where the run ended early.
    pub(super) applied_entries: Vec<AppliedEntry>,
    /// The number of commands that were refused or returned an error.
    pub(super) refused: usize,
    /// For each distinct command, its first entry if it was refused every time.
    pub(super) refusals: BTreeMap<Message, Option<Index>>,
    /// The final state, if it could be written.
    pub(super) state: Option<Vec<u8>>,
    /// The highest usage of all calls that did not kill the instance.
    pub(super) usage: Usage,
    /// The entry that used the most fuel.
    pub(super) most_fuel_entry: Option<Index>,
    /// The calls that killed the instance.
    pub(super) findings: Vec<Finding>,
}

impl ReferenceRun {
    /// Describes the commands that were refused every time, in the order of the log.
    pub(super) fn always_refused(&self, history: &History) -> Vec<String> {
        let mut entries: Vec<_> = self.refusals.values().flatten().copied().collect();
        entries.sort_unstable();
        let outcome = |Index(index): Index| &self.applied_entries[index as usize - 1].outcome;
        entries.into_iter().map(|index| format!("{}: {}", history.describe(index), outcome(index))).collect()
    }

    fn note_usage(&mut self, index: Index, usage: Usage) {
        if usage.apply_fuel > self.usage.apply_fuel {
            self.most_fuel_entry = Some(index);
        }
        self.usage = self.usage.max(usage);
    }

    /// Compares an entry's result on another instance with that of the reference run. Returns the difference, if there
    /// is one.
    pub(super) fn difference(&self, other: &Applied) -> Option<String> {
        let position = usize::try_from(other.position.index.0).ok().and_then(|index| index.checked_sub(1))?;
        let first = self.applied_entries.get(position).filter(|first| first.chain != other.chain)?;
        let other = AppliedEntry::of(other);
        let is_same_but_for_order = first.unordered_sum == other.unordered_sum;
        if self.is_exact && is_same_but_for_order {
            return None;
        }

        let difference = if first.outcome != other.outcome {
            format!("the result is {}, but {} on the first instance", other.outcome, first.outcome)
        } else if first.changed != other.changed {
            format!("it changed {}, but {} on the first instance", other.changed, first.changed)
        } else {
            let of_events = first.emitted.difference(&other.emitted);
            of_events.unwrap_or_else(|| "its result differs from that on the first instance further on".to_owned())
        };
        Some(difference + order_hint(is_same_but_for_order))
    }

    /// How another instance's final state differs from that of the reference run; `None` if it is equal, or the latter
    /// could not be written.
    pub(super) fn state_difference(&self, other: &[u8]) -> Option<String> {
        self.difference_between(self.state.as_ref()?, other)
    }

    /// How a written state differs from the expected one, in what counts for this component.
    pub(super) fn difference_between(&self, expected: &[u8], other: &[u8]) -> Option<String> {
        state_difference(expected, other).filter(|_| !self.is_exact || !have_same_values(expected, other))
    }
}

/// Compares written states without regard to order.
fn have_same_values(one: &[u8], other: &[u8]) -> bool {
    match [one, other].map(|state| Outline::of(state, &Routes::new())) {
        [Ok(one), Ok(other)] => one.find_unchanged(&other)[0] && other.find_unchanged(&one)[0],
        _ => unordered_sum(one) == unordered_sum(other),
    }
}

/// How a written state differs from the expected one.
pub(super) fn state_difference(expected: &[u8], other: &[u8]) -> Option<String> {
    let (expected_len, len) = (expected.len(), other.len());
    if expected_len != len {
        return Some(format!("the snapshot has {len} bytes instead of {expected_len}"));
    }
    let position = expected.iter().zip(other).position(|(left, right)| left != right)?;
    let hint = order_hint(unordered_sum(expected) == unordered_sum(other));
    Some(format!("the snapshot differs from byte {position} on{hint}"))
}

/// A summary of an applied entry. Replies are shortened, because they may be long.
#[derive(Debug)]
pub(super) struct AppliedEntry {
    chain: HashChain,
    outcome: String,
    changed: String,
    emitted: Emitted,
    /// The digest of the reply, the keys and the events.
    unordered_sum: u64,
}

impl AppliedEntry {
    fn of(applied: &Applied) -> Self {
        let reply = match reply(applied) {
            Some(Ok(reply)) => &reply[..],
            Some(Err(CommandError::Refused(reason))) => reason.as_bytes(),
            _ => &[],
        };
        let events = applied.events.iter().flat_map(|event| &event.data);
        Self {
            chain: applied.chain,
            outcome: outcome_as_text(applied),
            changed: changed_as_text(applied),
            emitted: Emitted::of(&applied.events),
            unordered_sum: unordered_sum(reply.iter().chain(applied.changed.iter().flatten()).chain(events)),
        }
    }
}

/// Rebuilds a machine from the first entry, because there is no snapshot.
struct Replay<'a>(&'a CheckContext<'a>);

impl ComponentSource for Replay<'_> {
    fn factory(&mut self, component: Digest, budgets: Budgets) -> Result<Factory, Fault> {
        NoOtherBackends.factory(component, budgets)
    }
}

impl Rebuild for Replay<'_> {
    type Error = StartError;

    fn begin(&mut self) -> Result<Machine, StartError> {
        new_machine(&self.0.genesis, self.0.factory)
    }

    fn entries(&mut self, from: Index, to: Index) -> Result<Option<Vec<Entry>>, StartError> {
        let in_range = |entry: &&Entry| (from..=to).contains(&entry.index);
        Ok(Some(self.0.history.entries.iter().filter(in_range).cloned().collect()))
    }
}

fn abort_of(error: RunError<StartError>) -> CheckAbort {
    let what = "rebuilding it from the log";
    match error {
        RunError::Host(message) | RunError::Query(message) => CheckAbort::Host(message),
        RunError::Rebuild(error) => CheckAbort::of_start(what, Promise::Contract, error),
        RunError::DiedAgain { fault, .. } => CheckAbort::Found(Finding::died(what, &fault)),
        RunError::Diverged(_) => CheckAbort::Found(Finding::new(Promise::Batches, error.to_string())),
    }
}

fn reply(applied: &Applied) -> Option<&CommandReply> {
    reply_of(&applied.outcome)
}

fn outcome_as_text(applied: &Applied) -> String {
    match reply(applied) {
        Some(Ok(reply)) => format!("'{}'", shorten(reply)),
        Some(Err(CommandError::Refused(reason))) => format!("the refusal '{}'", shorten(reason.as_bytes())),
        Some(Err(CommandError::Denied(denied))) => format!("'{denied}'"),
        Some(Err(CommandError::Fault(fault))) => format!("the fault '{fault}'"),
        None => format!("{:?}", applied.outcome),
    }
}

fn changed_as_text(applied: &Applied) -> String {
    match &applied.changed[..] {
        [] => "no key".to_owned(),
        [key] => format!("'{}'", shorten(key)),
        [key, rest @ ..] => format!("'{}' and {} more keys", shorten(key), rest.len()),
    }
}
