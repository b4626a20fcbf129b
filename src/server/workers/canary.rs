//! Runs canaries. A canary [compares](crate::comparison) a new component with a peer's, on each entry that the peer's
//! main machine applies. It runs both on its own copy of the state, because the main machine is ahead by then.
//!
//! A canary has its own thread, at low priority. The peer's worker passes entries on without ever blocking, so a
//! canary that falls too far behind ends.

use std::convert::Infallible;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::comparison::{Compared, ComparisonError, Lockstep, NewBuild};
use crate::machine::{Budget, Ruling, Rulings, Run, RunError};
use crate::protocol::{CanaryDifference, CanaryEnd, CanaryReport, MAX_CANARY_DIFFERENCES};
use crate::raft::{Entry, Payload};
use crate::server::workers::backend::build::MachineSource;
use crate::server::workers::priority::spawn_background;
use crate::server::workers::rebuild::{RebuildError, RebuildSource};
use crate::types::{Digest, Index};

/// Maximum size of a canary's backlog of entries, in bytes. It grows while a large state is restored.
const MAX_BEHIND_BYTES: usize = 256 << 20;

/// How often a canary checks that the client still waits for its report.
const CANCEL_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A request to start a canary.
pub(crate) struct CanaryOrder {
    pub(crate) component: Digest,
    pub(crate) migration: Option<Bytes>,
    pub(crate) max_commands: u64,
    pub(crate) max_time: Duration,
    /// Receives the report. The canary ends early if the receiver is dropped.
    pub(crate) reply: oneshot::Sender<CanaryReport>,
    /// Limits the number of canaries on a node.
    pub(crate) slot: OwnedSemaphorePermit,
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

/// Entries that the main machine has applied.
struct AppliedBatch {
    entries: Vec<Entry>,
    rulings: Vec<(Index, Ruling)>,
    size_bytes: usize,
}

/// A running canary.
struct Canary {
    source: RebuildSource,
    order: CanaryOrder,
    batches: Receiver<AppliedBatch>,
    shared: Arc<CanaryQueue>,
    report: CanaryReport,
}

impl CanaryFeed {
    /// Starts a canary from the state after entry `at`. Returns `None` if its thread cannot be spawned.
    pub(super) fn begin(at: Index, from: MachineSource, source: &RebuildSource, order: CanaryOrder) -> Option<Self> {
        let (sender, batches) = channel();
        let shared = Arc::<CanaryQueue>::default();
        // With a meter of its own, so that the peer's logs and statistics show only the component that serves.
        let source = RebuildSource { meter: Arc::default(), ..source.in_background() };
        let report = CanaryReport::without_commands(at, CanaryEnd::Done);
        let canary = Canary { source, order, batches, shared: Arc::clone(&shared), report };
        match spawn_background("zraft-canary", || canary.run(from)) {
            Ok(()) => Some(Self { sender, shared }),
            Err(error) => {
                tracing::error!(%error, "this node cannot start a thread for a canary");
                None
            }
        }
    }

    /// Forwards the first `count` entries of a run, which the main machine has applied. Returns false if the canary has
    /// ended.
    pub(super) fn applied(&self, run: &Run, count: usize) -> bool {
        let entries = run.entries[..count].to_vec();
        let Some(last) = entries.last() else { return true };
        let rulings = run.rulings.rulings.iter().filter(|(index, _)| *index <= last.index).cloned().collect();
        let size_bytes = entries.iter().map(|entry| size_of::<Entry>() + entry.size_bytes()).sum();
        if self.shared.behind_bytes.fetch_add(size_bytes, Ordering::Relaxed) + size_bytes > MAX_BEHIND_BYTES {
            self.end(CanaryEnd::FellBehind);
            return false;
        }
        self.sender.send(AppliedBatch { entries, rulings, size_bytes }).is_ok()
    }

    /// Records why the feed has ended. Only the first reason is kept.
    pub(super) fn end(&self, end: CanaryEnd) {
        let _ = self.shared.end.set(end);
    }
}

impl Canary {
    fn run(mut self, from: MachineSource) {
        let memory = self.source.memory.clone();
        self.report.end = match memory.bounded(|| self.compare_all(from)) {
            Ok(Err(end)) => end,
            Err(shortage) => CanaryEnd::Interrupted(shortage.to_string()),
        };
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
    fn compare_all(&mut self, from: MachineSource) -> Result<Infallible, CanaryEnd> {
        let mut builds = self.start_builds(from)?;
        let deadline = Instant::now() + self.order.max_time;
        loop {
            let batch = match self.batches.recv_timeout(self.time_left(deadline)?.min(CANCEL_CHECK_INTERVAL)) {
                Ok(batch) => batch,
                Err(RecvTimeoutError::Timeout) => continue,
                Err(RecvTimeoutError::Disconnected) => {
                    let end = self.shared.end.get().cloned();
                    return Err(end.unwrap_or_else(|| CanaryEnd::Interrupted("its peer is gone".to_owned())));
                }
            };
            self.shared.behind_bytes.fetch_sub(batch.size_bytes, Ordering::Relaxed);

            // The current component needs no limit, since the main machine has applied these entries.
            let rulings = Rulings { budget: Budget::Unlimited, rulings: batch.rulings };
            for entry in &batch.entries {
                if matches!(entry.payload, Payload::Upgrade(_)) {
                    let reason = format!("entry {} moves the cluster itself to another backend", entry.index);
                    return Err(CanaryEnd::Interrupted(reason));
                }
                if let Some(compared) = builds.apply(entry, &rulings, &mut self.source).map_err(end_of)? {
                    record(&mut self.report, &compared)?;
                }
                self.time_left(deadline)?;
            }
        }
    }

    /// How long the canary may still run, or why it must end now.
    fn time_left(&self, deadline: Instant) -> Result<Duration, CanaryEnd> {
        let time_left = deadline.saturating_duration_since(Instant::now());
        if time_left.is_zero() || self.report.commands >= self.order.max_commands {
            return Err(CanaryEnd::Done);
        }
        if self.order.reply.is_closed() {
            return Err(CanaryEnd::Interrupted("the client that waited for it has gone".to_owned()));
        }
        Ok(time_left)
    }

    /// Builds a machine with the peer's state, and has the canary's component take that over.
    fn start_builds(&mut self, from: MachineSource) -> Result<Lockstep, CanaryEnd> {
        let result = from.build(&mut self.source).map_err(|error: RunError<RebuildError>| error.to_string());
        let machine = result.map_err(CanaryEnd::Interrupted)?;
        let mut machine = machine.ok_or_else(|| {
            let reason = "a new snapshot replaced the log before the canary had the peer's state; start it again";
            CanaryEnd::Interrupted(reason.to_owned())
        })?;
        // A machine from an image has the peer's meter.
        machine.mute();

        let build = NewBuild { component: self.order.component, migration: self.order.migration.clone() };
        let fork = build.fork_within(Budget::Configured, &mut machine, &mut self.source).map_err(end_of)?;
        Ok(Lockstep::new(machine, build, fork))
    }
}

fn end_of(error: ComparisonError) -> CanaryEnd {
    match error {
        ComparisonError::NotUpgraded(refusal) => CanaryEnd::NotUpgraded(refusal),
        error => CanaryEnd::Interrupted(error.to_string()),
    }
}

/// Counts an entry, and reports it if it differs. A new crash ends the canary, and is always listed.
fn record(report: &mut CanaryReport, compared: &Compared) -> Result<(), CanaryEnd> {
    let invocation = &compared.invocation;
    // Time also advances in a cluster that nobody uses, which must not pass for a test.
    report.commands += u64::from(!invocation.runs_timers() || compared.differs());
    if !compared.differs() {
        return Ok(());
    }

    report.differing += 1;
    let failure = compared.answers().new_failure();
    if failure.is_some() {
        report.differences.truncate(MAX_CANARY_DIFFERENCES - 1);
    }
    if report.differences.len() < MAX_CANARY_DIFFERENCES {
        let call = match invocation.call() {
            Some(call) => format!("{call} -> "),
            None if invocation.caller.is_host => format!("{} -> ", invocation.function),
            None => String::new(),
        };
        let lines = compared.describe().map_err(|error| end_of(error.into()))?;
        let [present, canary] = lines.map(|line| format!("{call}{line}"));
        report.differences.push(CanaryDifference { index: invocation.index, present, canary });
    }
    failure.map_or(Ok(()), |fault| Err(CanaryEnd::Died { on: invocation.index, fault }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::comparison::tests::{Build, compare_call};
    use crate::types::Term;

    #[test]
    fn a_canary_that_is_too_far_behind_gets_no_more() {
        let (sender, batches) = channel();
        let feed = CanaryFeed { sender, shared: Arc::default() };
        let payload = Payload::Data(vec![0; MAX_BEHIND_BYTES / 2 - 1000].into());
        let entry = Entry { term: Term(1), index: Index(1), time_ms: 0, payload };
        let run = Run { entries: vec![entry], rulings: Rulings::default() };
        assert!(feed.applied(&run, 1) && feed.applied(&run, 1));
        assert!(!feed.applied(&run, 1));
        assert_eq!(feed.shared.end.get(), Some(&CanaryEnd::FellBehind));
        feed.end(CanaryEnd::Done);
        assert_eq!(feed.shared.end.get(), Some(&CanaryEnd::FellBehind), "the first reason stays");
        assert_eq!(batches.try_iter().count(), 2);
    }

    #[test]
    fn all_differences_are_counted_and_the_first_ones_and_a_new_panic_are_listed() {
        let storing = |count: u8| Build::storing(&"u8".into(), &count.into());
        let mut report = CanaryReport::without_commands(Index(0), CanaryEnd::Done);
        let mut compare = |new| record(&mut report, &compare_call(storing(1), new));
        compare(storing(1)).unwrap();
        (0..=MAX_CANARY_DIFFERENCES).for_each(|_| compare(storing(2)).unwrap());
        let end = compare(storing(1).failing("trap: no row"));

        assert!(matches!(end, Err(CanaryEnd::Died { .. })), "{end:?}");
        assert_eq!((report.commands, report.differing, report.differences.len()), (23, 22, MAX_CANARY_DIFFERENCES));
        assert_eq!(report.differences[0].canary, r#"f [] -> null, left {"key":1,"row":2,"table":"t"} (row differs)"#);
        assert_eq!(report.differences.last().unwrap().canary, "f [] -> trap: no row");
    }
}
