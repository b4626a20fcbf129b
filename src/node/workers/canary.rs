//! Runs canaries. A canary is a machine with a different component. It starts from the state of a peer's main machine,
//! applies each entry that the main machine applies, and compares the outcomes.
//!
//! If both components are services, calls and answers go through JSON ([`Comparison`]), so their types may differ.
//!
//! A canary has its own thread, at low priority. The peer's worker passes entries on without ever blocking, so a
//! canary that falls too far behind ends.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::comparison::{Answers, Comparison, reply_of};
use crate::machine::{Applied, Budget, Fault, Key, Machine, Outcome, ReplayTarget, Ruling, Rulings, Run, RunError};
use crate::node::workers::cpu_time::lower_priority;
use crate::node::workers::rebuild::{RebuildError, RebuildSource};
use crate::protocol::{
    BackendFault, CanaryDifference, CanaryEnd, CanaryReport, CommandError, CommandReply, MAX_CANARY_DIFFERENCES,
    UpgradeRefusal,
};
use crate::raft::{Entry, Payload, Upgrade};
use crate::service::{is_of_indexes, split_changes};
use crate::types::{Digest, Index};
use crate::wasm;

/// Maximum size of a canary's backlog of entries and replies, in bytes. It grows while a large state is restored.
const MAX_BEHIND_BYTES: usize = 256 << 20;

/// How often a canary checks that the client still waits for its report.
const CANCEL_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum number of bytes of a reply that a difference shows.
const MAX_SHOWN_BYTES: usize = 200;

/// Maximum number of keys that a difference shows.
const MAX_SHOWN_KEYS: usize = 5;

/// A request to start a canary.
pub(in crate::node) struct CanaryOrder {
    pub(in crate::node) component: Digest,
    pub(in crate::node) migration: Option<Bytes>,
    pub(in crate::node) max_commands: u64,
    pub(in crate::node) max_time: Duration,
    /// Receives the report. The canary ends early if the receiver is dropped.
    pub(in crate::node) reply: oneshot::Sender<CanaryReport>,
    /// Limits the number of canaries on a node.
    pub(in crate::node) slot: OwnedSemaphorePermit,
}

/// The worker's handle to a canary. Dropping it ends the canary.
pub(super) struct CanaryFeed {
    sender: Sender<AppliedBatch>,
    shared: Arc<CanaryQueue>,
}

/// The state that a feed shares with its canary.
#[derive(Default)]
struct CanaryQueue {
    /// Bytes that the canary has yet to compare.
    behind_bytes: AtomicUsize,
    /// Why the feed has ended.
    end: OnceLock<CanaryEnd>,
}

/// Entries that the main machine has applied, and their outcomes.
struct AppliedBatch {
    entries: Vec<Entry>,
    rulings: Vec<(Index, Ruling)>,
    applied: Vec<Applied>,
    size_bytes: usize,
}

/// A running canary.
struct Canary {
    target: ReplayTarget,
    source: RebuildSource,
    order: CanaryOrder,
    batches: Receiver<AppliedBatch>,
    shared: Arc<CanaryQueue>,
    report: CanaryReport,
}

impl CanaryFeed {
    /// Starts a canary from the state at `target`. Returns `None` if its thread cannot be spawned.
    pub(super) fn begin(target: ReplayTarget, source: &RebuildSource, order: CanaryOrder) -> Option<Self> {
        let (sender, batches) = channel();
        let shared = Arc::<CanaryQueue>::default();
        // With a meter of its own, so that the peer's logs and statistics show only the component that serves.
        let source = RebuildSource { meter: Arc::default(), ..source.in_background() };
        let report = CanaryReport::without_commands(target.index(), CanaryEnd::Done);
        let canary = Canary { target, source, order, batches, shared: Arc::clone(&shared), report };
        let thread = std::thread::Builder::new().name("zraft-canary".to_owned());
        let run = || {
            lower_priority();
            canary.run();
        };
        match thread.stack_size(wasm::GUEST_THREAD_STACK_BYTES).spawn(run) {
            Ok(_) => Some(Self { sender, shared }),
            Err(error) => {
                tracing::error!(%error, "this node cannot start a thread for a canary");
                None
            }
        }
    }

    /// Forwards the prefix of a run that the main machine has applied. Returns false if the canary has ended.
    pub(super) fn applied(&self, run: &Run, applied: &[Applied]) -> bool {
        let Some(last) = applied.last() else { return true };
        let entries = run.entries[..applied.len()].to_vec();
        let is_applied = |index: Index| index <= last.position.index;
        let rulings = run.rulings.rulings.iter().filter(|(index, _)| is_applied(*index)).cloned().collect();
        let entry_bytes: usize = entries.iter().map(Entry::size_bytes).sum();
        let outcome_bytes: usize = applied.iter().map(|applied| size_of::<Applied>() + reply_bytes(applied)).sum();
        let size_bytes = entry_bytes + outcome_bytes;
        if self.shared.behind_bytes.fetch_add(size_bytes, Ordering::Relaxed) + size_bytes > MAX_BEHIND_BYTES {
            self.end(CanaryEnd::FellBehind);
            return false;
        }
        self.sender.send(AppliedBatch { entries, rulings, applied: applied.to_vec(), size_bytes }).is_ok()
    }

    /// Records why the feed has ended. Only the first reason is kept.
    pub(super) fn end(&self, end: CanaryEnd) {
        let _ = self.shared.end.set(end);
    }
}

impl Canary {
    fn run(mut self) {
        self.report.end = self.compare_all();
        let CanaryReport { commands, differing, end, .. } = &self.report;
        tracing::info!(peer = %self.source.incarnation, component = %self.order.component, commands, differing, ?end,
            "a canary has ended");
        let CanaryOrder { reply, slot, .. } = self.order;
        // Free the slot before sending the report, because the client might start the next canary immediately.
        drop((slot, self.source));
        // The client might have disconnected.
        let _ = reply.send(self.report);
    }

    /// Compares entries until a limit is reached or the canary must end.
    fn compare_all(&mut self) -> CanaryEnd {
        let (mut machine, comparison) = match self.start_machine() {
            Ok(started) => started,
            Err(end) => return end,
        };
        let deadline = Instant::now() + self.order.max_time;
        while self.report.commands < self.order.max_commands {
            let time_left = deadline.saturating_duration_since(Instant::now());
            if time_left.is_zero() {
                break;
            }
            if self.order.reply.is_closed() {
                return CanaryEnd::Interrupted("the client that waited for it has gone".to_owned());
            }
            match self.batches.recv_timeout(time_left.min(CANCEL_CHECK_INTERVAL)) {
                Ok(batch) => {
                    self.shared.behind_bytes.fetch_sub(batch.size_bytes, Ordering::Relaxed);
                    if let Err(end) = self.compare(&mut machine, comparison.as_ref(), batch) {
                        return end;
                    }
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => {
                    let end = self.shared.end.get().cloned();
                    return end.unwrap_or_else(|| CanaryEnd::Interrupted("its peer is gone".to_owned()));
                }
            }
        }
        CanaryEnd::Done
    }

    /// Builds a machine with the peer's state, and upgrades it to the canary's component. Also returns their
    /// comparison if both components are services.
    fn start_machine(&mut self) -> Result<(Machine, Option<Comparison>), CanaryEnd> {
        let result = self.target.replay(&mut self.source).map_err(|error: RunError<RebuildError>| error.to_string());
        let machine = result.map_err(CanaryEnd::Interrupted)?;
        let mut machine = machine.ok_or_else(|| {
            let reason = "a new snapshot replaced the log before the canary had the peer's state; start it again";
            CanaryEnd::Interrupted(reason.to_owned())
        })?;
        let (from, to) = (machine.component(), self.order.component);
        let upgrade = Upgrade { from, to, migration: self.order.migration.clone() };
        let interface = |machine: &Machine| machine.service().map(|service| Arc::clone(service.interface()));
        let old = interface(&machine);
        match machine.try_upgrade(&upgrade, &mut self.source) {
            Ok(Outcome::NotUpgraded(refusal)) => Err(CanaryEnd::NotUpgraded(refusal)),
            Ok(_) => {
                let comparison = old.zip(interface(&machine)).map(|(old, new)| Comparison { old, new });
                Ok((machine, comparison))
            }
            Err(Fault::Guest { kind, message }) => {
                Err(CanaryEnd::NotUpgraded(UpgradeRefusal::Fault(BackendFault { kind, message })))
            }
            Err(Fault::Host(message)) => Err(CanaryEnd::Interrupted(message)),
        }
    }

    /// Applies entries and compares their outcomes. They run one by one, so that a fault identifies its entry.
    fn compare(
        &mut self,
        machine: &mut Machine,
        comparison: Option<&Comparison>,
        batch: AppliedBatch,
    ) -> Result<(), CanaryEnd> {
        // Like a leader, the canary uses the configured budgets.
        let rulings = Rulings { budget: Budget::Configured, rulings: batch.rulings };
        for (entry, present) in batch.entries.iter().zip(&batch.applied) {
            if matches!(entry.payload, Payload::Upgrade(_)) {
                let reason = format!("entry {} moves the cluster itself to another backend", entry.index);
                return Err(CanaryEnd::Interrupted(reason));
            }
            let translated = comparison.and_then(|comparison| comparison.translate_entry(entry));
            let (entry, call) = translated.as_ref().map_or((entry, None), |(entry, call)| (entry, Some(call)));
            let applied = machine.apply(std::slice::from_ref(entry), &rulings, &mut self.source);
            let applied = applied.map_err(|fault| match fault {
                Fault::Guest { kind, message } => {
                    CanaryEnd::Died { on: entry.index, fault: BackendFault { kind, message } }
                }
                Fault::Host(message) => CanaryEnd::Interrupted(message),
            })?;
            // The host's indexes follow from the rows, and the new component can have others.
            let comparable = |applied: &Applied| {
                let changed = applied.changed.iter().filter(|key| comparison.is_none() || !is_of_indexes(key));
                Applied { changed: changed.cloned().collect(), outcome: applied.outcome.clone(), ..*applied }
            };
            for canary in &applied {
                compare_outcomes(&mut self.report, comparison.zip(call), &comparable(present), &comparable(canary))?;
            }
            if self.report.commands >= self.order.max_commands {
                return Ok(());
            }
        }
        Ok(())
    }
}

/// Counts an entry, and reports it if its outcomes differ. `call` is set if the entry calls a function of a service.
/// A new failure of a function ends the canary, as that of a backend does.
fn compare_outcomes(
    report: &mut CanaryReport,
    call: Option<(&Comparison, &Bytes)>,
    present: &Applied,
    canary: &Applied,
) -> Result<(), CanaryEnd> {
    report.commands += u64::from(reaches_backend(&present.outcome) || reaches_backend(&canary.outcome));
    // A retry gets a stored reply, which either version might have encoded.
    if call.is_some() && is_retry(present) {
        return Ok(());
    }
    let index = present.position.index;
    let answers = call.and_then(|(comparison, data)| {
        comparison.answers(data, reply_of(&present.outcome)?, reply_of(&canary.outcome)?)
    });
    let are_equal = answers.as_ref().map_or(present.outcome == canary.outcome, |answers| answers.are_equal);
    if are_equal && present.changed == canary.changed {
        return Ok(());
    }
    report.differing += 1;
    let failure = answers.as_ref().and_then(|answers| answers.new_failure.clone());
    if failure.is_some() {
        report.differences.truncate(MAX_CANARY_DIFFERENCES - 1);
    }
    if report.differences.len() < MAX_CANARY_DIFFERENCES {
        let (present, canary) = match answers {
            Some(Answers { call, old, new, are_equal: true, .. }) => {
                (with_writes(format!("{call} -> {old}"), present), with_writes(format!("{call} -> {new}"), canary))
            }
            Some(Answers { call, old, new, .. }) => (format!("{call} -> {old}"), format!("{call} -> {new}")),
            None => (describe(present), describe(canary)),
        };
        report.differences.push(CanaryDifference { index, present, canary });
    }
    failure.map_or(Ok(()), |fault| Err(CanaryEnd::Died { on: index, fault }))
}

fn is_retry(applied: &Applied) -> bool {
    match applied.outcome {
        Outcome::Answered { index, .. } | Outcome::WrittenBefore { index, .. } => index != applied.position.index,
        _ => false,
    }
}

fn reaches_backend(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Written(_) | Outcome::Answered { .. } | Outcome::Ended { .. } | Outcome::Orphaned { .. })
}

fn reply_bytes(applied: &Applied) -> usize {
    let reply = match &applied.outcome {
        Outcome::Written(reply) | Outcome::Answered { reply, .. } => reply.as_ref().map_or(0, Bytes::len),
        _ => 0,
    };
    reply + applied.changed.iter().map(Key::len).sum::<usize>()
}

fn describe(applied: &Applied) -> String {
    let outcome = match &applied.outcome {
        Outcome::Written(reply) | Outcome::Answered { reply, .. } => describe_reply(reply),
        Outcome::Ended { session, .. } => format!("session {session} ended"),
        other => shorten(&format!("{other:?}")),
    };
    with_changes(outcome, applied)
}

fn with_changes(outcome: String, applied: &Applied) -> String {
    if applied.changed.is_empty() {
        return outcome;
    }
    let shown = applied.changed.iter().take(MAX_SHOWN_KEYS).map(|key| quote(key)).collect::<Vec<_>>().join(", ");
    let more = if applied.changed.len() > MAX_SHOWN_KEYS { ", …" } else { "" };
    format!("{outcome}, changed {shown}{more}")
}

/// Like [`with_changes`], for a service.
fn with_writes(outcome: String, applied: &Applied) -> String {
    let Some((keys, digest)) = split_changes(&applied.changed) else { return format!("{outcome}, wrote nothing") };
    let keys: Vec<_> = keys.take(MAX_SHOWN_KEYS + 1).map(quote).collect();
    let more = if keys.len() > MAX_SHOWN_KEYS { ", …" } else { "" };
    let keys = keys[..keys.len().min(MAX_SHOWN_KEYS)].join(", ");
    format!("{outcome}, wrote [{keys}{more}] with the checksum {digest:08x}")
}

fn describe_reply(reply: &CommandReply) -> String {
    match reply {
        Ok(reply) => quote(reply),
        Err(CommandError::Refused(reason)) => format!("refused: {}", shorten(reason)),
        Err(CommandError::Fault(fault)) => format!("skipped: {}", shorten(&fault.to_string())),
        Err(CommandError::Denied(denied)) => shorten(&denied.to_string()),
    }
}

fn quote(bytes: &[u8]) -> String {
    let shown = &bytes[..bytes.len().min(MAX_SHOWN_BYTES)];
    let more = if shown.len() < bytes.len() { "…" } else { "" };
    format!("\"{}{more}\"", shown.escape_ascii())
}

fn shorten(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_SHOWN_BYTES)].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::interface::{Call, Function, Interface, Type, Value, encode_arguments};
    use crate::types::{HashChain, LogPosition, Term};

    fn written(reply: CommandReply, changed: &[&'static str]) -> Applied {
        let changed = changed.iter().map(|key| Key::from_static(key.as_bytes())).collect();
        let position = LogPosition::new(Term(1), Index(1));
        Applied { position, outcome: Outcome::Written(reply), changed, chain: HashChain::default() }
    }

    #[test]
    fn a_canary_that_is_too_far_behind_gets_no_more() {
        let (sender, batches) = channel();
        let feed = CanaryFeed { sender, shared: Arc::default() };
        let entry = Entry { term: Term(1), index: Index(1), time_ms: 0, payload: Payload::Noop };
        let run = Run { entries: vec![entry], rulings: Rulings::default() };
        let large = [written(Ok(Bytes::from(vec![0; MAX_BEHIND_BYTES / 2 - 1000])), &[])];
        assert!(feed.applied(&run, &large) && feed.applied(&run, &large));
        assert!(!feed.applied(&run, &large));
        assert_eq!(feed.shared.end.get(), Some(&CanaryEnd::FellBehind));
        feed.end(CanaryEnd::Done);
        assert_eq!(feed.shared.end.get(), Some(&CanaryEnd::FellBehind), "the first reason stays");
        assert_eq!(batches.try_iter().count(), 2);
    }

    #[test]
    fn all_differences_are_counted_and_the_first_ones_described() {
        let mut report = CanaryReport::without_commands(Index(0), CanaryEnd::Done);
        let (present, other) = (written(Ok("a".into()), &[]), written(Ok("a".into()), &["k"]));
        compare_outcomes(&mut report, None, &present, &present).unwrap();
        assert_eq!((report.commands, report.differing), (1, 0));
        let count = MAX_CANARY_DIFFERENCES as u64 + 5;
        (0..count).for_each(|_| compare_outcomes(&mut report, None, &present, &other).unwrap());
        assert_eq!((report.commands, report.differing), (count + 1, count));
        assert_eq!(report.differences.len(), MAX_CANARY_DIFFERENCES);
        assert_eq!(report.differences[0].canary, "\"a\", changed \"k\"", "other changed keys are a difference too");
    }

    #[test]
    fn a_service_is_compared_as_json_and_its_new_panic_is_always_listed() {
        let function = |result| Function { result: Some(result), ..Function::default() };
        let service = |result| Interface { functions: [("f".into(), function(result))].into(), ..Interface::default() };
        let comparison = Comparison { old: service(Type::U8).into(), new: service(Type::S64).into() };
        let digest = function(Type::U8).digest();
        let call = Call { window: 1, function: "f".to_owned(), digest, arguments: Bytes::new() }.encode();
        let returned = |value: Value| written(Ok(encode_arguments(&[value])), &[]);
        let mut report = CanaryReport::without_commands(Index(0), CanaryEnd::Done);
        let mut compare =
            |canary| compare_outcomes(&mut report, Some((&comparison, &call)), &returned(Value::U8(1)), &canary);
        compare(returned(Value::S64(1))).unwrap();
        (0..MAX_CANARY_DIFFERENCES).for_each(|_| compare(returned(Value::S64(-1))).unwrap());
        let end = compare(written(Err(CommandError::Refused("trap: no row".to_owned())), &[]));
        assert!(matches!(end, Err(CanaryEnd::Died { .. })), "{end:?}");
        assert_eq!((report.differing, report.differences.len()), (21, MAX_CANARY_DIFFERENCES));
        assert_eq!([&report.differences[0].present, &report.differences[0].canary], ["f [] -> 1", "f [] -> -1"]);
        assert_eq!(report.differences.last().unwrap().canary, "f [] -> trap: no row");
    }

    #[test]
    fn long_descriptions_are_cut() {
        let reply = describe(&written(Ok(vec![0; 5000].into()), &["k"; 9]));
        assert!(reply.len() < 1000 && reply.contains('…'), "{reply}");
        let refusal = describe(&written(Err(CommandError::Refused("é".repeat(5000))), &[]));
        assert!(refusal.len() < 300 && refusal.starts_with("refused: é"), "{refusal}");
    }
}
