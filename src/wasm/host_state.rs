//! The host's data for an instance: its limits, and what the guest can see of the current call.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rand_chacha::ChaCha12Rng;
use rand_chacha::rand_core::Rng;
use serde::{Deserialize, Serialize};

use super::events::Emitter;
use super::limits::{InstanceLimits, MAX_HANDLES};
use super::meter::Meter;
use super::output::line_buffer::{LineBuffer, MAX_LINE_BYTES};
use super::output::panic::{GO_MESSAGES, Panic, exception};
use super::output::{CallOutput, InstanceId, LogLevel, Source};
use super::random;
use super::watchdog::WatchedInstance;
use crate::feature_level::FeatureLevel;
use crate::machine::{Caller, GuestFault, Moment, Seed};
use crate::protocol::LogScope;
use crate::service::Transaction;
use crate::types::ClusterId;
use crate::util::text::shorten;

/// Maximum number of lines that one call can log. Later lines are dropped.
const MAX_LINES_PER_CALL: usize = 100;

/// Takes the place of the last line that a call can log.
const DROPPED_LINES: &str = "more lines of this call are dropped";

/// How many trailing lines of standard error are added to a fault. They hold a panic's location and message.
const MAX_STDERR_TAIL_LINES: usize = 4;

/// The initial value of the monotonic clock. Go's runtime fails if it is zero.
const MONOTONIC_START_NS: u64 = 1_000_000_000;

/// How far the monotonic clock advances on each read, so that a busy-wait loop terminates.
const MONOTONIC_STEP_NS: u64 = 1_000;

/// How far the monotonic clock advances per log index, in addition to the entries' timestamps, which can be equal.
const INDEX_STEP_NS: u64 = 1_000;

/// Within this time from the start of a call, each read advances the clock by only a nanosecond, so that it stays below
/// the start of the next call.
const FINE_READS_NS: u64 = 400;

/// Queries and snapshots start this long after the entry whose state they read.
const READ_START_NS: u64 = 500;

/// The data of an instance's store.
#[derive(Debug)]
pub(super) struct HostState {
    pub(super) limits: InstanceLimits,
    pub(super) timers: Timers,
    /// The transaction of a service's call. `None` for a backend.
    pub(super) transaction: Option<Box<Transaction>>,
    /// The caller that a backend sees.
    pub(super) caller: Caller,
    /// The streams and events of a backend.
    pub(super) emitter: Emitter,
    /// The meter of a backend's peer, which keeps its output.
    pub(super) meter: Option<Arc<Meter>>,
    /// Whether that output is dropped instead.
    pub(super) is_muted: bool,
    /// Whether WASI calls cost fuel. They do in services, and in backends from [`FeatureLevel::WASI_FUEL`] on. A
    /// backend learns the level only after it has started or been restored, so until then they are free.
    pub(super) charges_for_wasi: bool,
    /// Whether a service's instance has called an import.
    pub(super) has_called_host: bool,
    /// Whether the instance has received a resource handle. Even after that is dropped, it affects the numbers of later
    /// handles.
    pub(super) has_handles: bool,
    /// The seed of a backend's cluster. That of a service is in its transaction.
    pub(super) seed: Option<Seed>,
    /// The nonce of a backend's query, if it is fixed.
    pub(super) nonce: Option<Seed>,
    /// Gives calls at the same entry different random numbers.
    random_salt: Vec<u8>,
    /// Whether any call but a query has drawn random numbers.
    pub(super) has_drawn_random: bool,
    pub(super) cluster: ClusterId,
    watched: WatchedInstance,
    /// Whether the monotonic clock follows the entries' timestamps. Otherwise it restarts with each call. That is the
    /// case below [`FeatureLevel::CLOCKS`], and while an instance starts or is restored, because replicas do that at
    /// different entries.
    follows_entries: bool,
    /// The cluster's memory budget, in bytes. `None` below [`FeatureLevel::MEMORY_BUDGET`], because older nodes do not
    /// pass it to the guest.
    memory_budget_bytes: Option<u64>,
    call: Call,
    stdout: LineBuffer,
    stderr: LineBuffer,
    /// Assigned when the output of this instance is first published.
    id: Option<InstanceId>,
}

/// The current call. It is reset for each call, so a guest's view does not depend on earlier calls.
#[derive(Debug)]
struct Call {
    name: &'static str,
    at: Moment,
    started_ns: u64,
    monotonic_ns: u64,
    /// Boxed, because it is large and most calls have none.
    random: Option<Box<ChaCha12Rng>>,
    /// Whether the call has drawn random numbers without a secret.
    is_predictable: bool,
    fuel: u64,
    /// Counts blank and dropped lines too.
    logged_lines: usize,
    /// They are published when the call ends, because a failure replaces those that describe it.
    lines: Vec<(Source, String)>,
    stderr_tail: Vec<String>,
    /// The last panic on standard error, and the position in `lines` where it begins.
    panic: Option<(Panic, usize)>,
    exception: Option<String>,
}

impl Call {
    fn new(name: &'static str, at: Moment, started_ns: u64) -> Self {
        Self {
            name,
            at,
            started_ns,
            monotonic_ns: started_ns,
            random: None,
            is_predictable: false,
            fuel: 0,
            logged_lines: 0,
            lines: Vec::new(),
            stderr_tail: Vec::new(),
            panic: None,
            exception: None,
        }
    }

    /// Looks for a panic in a line of standard error, before that line is logged.
    fn find_panic(&mut self, line: &str) {
        if let Some(message) = exception(&self.stderr_tail, line) {
            self.exception = Some(message.clone());
        }
        match (Panic::begin(line), &mut self.panic) {
            // Python's runtime names its exception within its panic. Anything before only looked like one.
            (Some(panic), _) => (self.panic, self.exception) = (Some((panic, self.lines.len())), None),
            (None, Some((panic, _))) if !line.is_empty() => panic.extend(line),
            (None, _) => {}
        }
    }

    /// Keeps the last lines of standard error, or the first lines of a Go panic.
    fn keep(&mut self, line: &str) {
        let is_message = |line: &str| GO_MESSAGES.iter().any(|start| line.starts_with(start));
        let tail = &mut self.stderr_tail;
        if is_message(line) {
            tail.clear();
        }
        if tail.len() < MAX_STDERR_TAIL_LINES {
            tail.push(line.to_owned());
        } else if !is_message(&tail[0]) {
            line.clone_into(&mut tail[0]);
            tail.rotate_left(1);
        }
    }
}

impl HostState {
    pub(super) fn new(cluster: ClusterId, limits: InstanceLimits, watched: WatchedInstance) -> Self {
        Self {
            limits,
            timers: Timers::default(),
            transaction: None,
            caller: Caller::host(),
            emitter: Emitter::default(),
            meter: None,
            is_muted: false,
            charges_for_wasi: false,
            has_called_host: false,
            has_handles: false,
            seed: None,
            nonce: None,
            random_salt: Vec::new(),
            has_drawn_random: false,
            cluster,
            watched,
            follows_entries: false,
            memory_budget_bytes: None,
            call: Call::new("start", Moment::default(), MONOTONIC_START_NS),
            stdout: LineBuffer::default(),
            stderr: LineBuffer::default(),
            id: None,
        }
    }

    /// Creates the state for an instance that runs one call of a service.
    pub(super) fn for_call(
        cluster: ClusterId,
        limits: InstanceLimits,
        watched: WatchedInstance,
        transaction: Box<Transaction>,
        random_salt: Vec<u8>,
    ) -> Self {
        let (transaction, follows_entries) = (Some(transaction), true);
        let state = Self::new(cluster, limits, watched);
        Self { transaction, random_salt, follows_entries, charges_for_wasi: true, ..state }
    }

    /// Replaces the state of a rolled back instance with that for its next call. Only the limits remain, which count
    /// the instance's memory and tables.
    pub(super) fn renew_for_call(&mut self, cluster: ClusterId, transaction: Box<Transaction>, random_salt: Vec<u8>) {
        *self = Self::for_call(cluster, self.limits.clone(), self.watched.clone(), transaction, random_salt);
    }

    /// Copies what a backend keeps between calls. That includes no output, since the end of a call finishes its lines.
    /// The copy has another ID, so that its replays are not logged again.
    pub(super) fn copy(&self, watched: WatchedInstance) -> Self {
        Self {
            limits: self.limits.clone(),
            timers: self.timers.clone(),
            transaction: None,
            caller: self.caller.clone(),
            emitter: self.emitter.clone(),
            meter: self.meter.clone(),
            random_salt: self.random_salt.clone(),
            watched,
            call: Call::new("start", Moment::default(), MONOTONIC_START_NS),
            stdout: LineBuffer::default(),
            stderr: LineBuffer::default(),
            id: None,
            ..*self
        }
    }

    pub(super) fn set_level(&mut self, level: FeatureLevel, memory_budget_bytes: u64) {
        self.follows_entries = level >= FeatureLevel::CLOCKS;
        self.charges_for_wasi = level >= FeatureLevel::WASI_FUEL;
        self.memory_budget_bytes = (level >= FeatureLevel::MEMORY_BUDGET).then_some(memory_budget_bytes);
    }

    /// The program's arguments. They let a backend decide when its state is too large, a decision that must not depend
    /// on the instance's own memory usage.
    pub(super) fn arguments(&self) -> Vec<String> {
        self.memory_budget_bytes.iter().map(|bytes| format!("--memory-bytes={bytes}")).collect()
    }

    pub(super) fn begin(&mut self, name: &'static str, at: Moment) {
        self.watched.begin(self.cluster, name, at);
        let is_read = matches!(name, "query" | "snapshot");
        self.call = Call::new(name, at, if self.follows_entries { start_ns(at, is_read) } else { MONOTONIC_START_NS });
    }

    /// Records the fuel that the current call was given.
    pub(super) fn set_fuel_budget(&mut self, fuel: u64) {
        self.call.fuel = fuel;
    }

    /// The name of the current call, and the fuel that it was given.
    pub(super) fn fuel_budget(&self) -> (&'static str, u64) {
        (self.call.name, self.call.fuel)
    }

    /// Ends a call, and publishes a backend's output. That of a service waits to be [taken](Self::take_output).
    pub(super) fn end(&mut self) {
        self.finish_lines();
        self.watched.end();
        if self.transaction.is_none()
            && let Some(output) = self.take_output()
            && !self.is_muted
        {
            self.publish(output);
        }
    }

    fn finish_lines(&mut self) {
        if let Some(line) = self.stdout.finish() {
            self.log_line(Source::Stdout, &line);
        }
        if let Some(line) = self.stderr.finish() {
            self.log_line(Source::Stderr, &line);
        }
    }

    /// Removes and returns the output of the call that has ended, if it has any.
    pub(super) fn take_output(&mut self) -> Option<CallOutput> {
        (!self.call.lines.is_empty()).then(|| CallOutput {
            cluster: self.cluster,
            instance: *self.id.get_or_insert_with(InstanceId::unique),
            call: self.call.name,
            call_key: self.random_salt.clone(),
            at: self.call.at,
            caller: None,
            lines: std::mem::take(&mut self.call.lines),
        })
    }

    fn publish(&self, output: CallOutput) {
        let CallOutput { instance, call, at, .. } = output;
        output.notify_observer(call);
        let (scope, meter) = (output.scope(), self.meter.as_deref());
        if scope == LogScope::Local || meter.is_none_or(|meter| meter.is_first_run(instance, at.index)) {
            output.log(call, meter.map(|meter| meter.log(scope)));
        }
    }

    /// Returns the message of a panic or an exception. The lines of a panic leave the call's output.
    pub(super) fn take_panic(&mut self) -> Option<String> {
        // The message of a service is replicated, and must stay as it was. Its SDKs catch exceptions themselves.
        if self.transaction.is_none() && self.call.exception.is_some() {
            return self.call.exception.take();
        }
        let (panic, position) = self.call.panic.take()?;
        self.remove_stderr_from(position);
        Some(panic.message)
    }

    /// Removes the last `count` lines of standard error from the call's output.
    pub(super) fn remove_stderr_tail(&mut self, count: usize) {
        let of_stderr = self.call.lines.iter().enumerate().filter(|(_, (source, _))| *source == Source::Stderr);
        if let Some((position, _)) = of_stderr.rev().take(count).last() {
            self.remove_stderr_from(position);
        }
    }

    fn remove_stderr_from(&mut self, position: usize) {
        let later = self.call.lines.split_off(position);
        self.call.lines.extend(later.into_iter().filter(|(source, _)| *source != Source::Stderr));
    }

    /// Ends a call that has failed.
    pub(super) fn fail(&mut self, fault: GuestFault, cause: String) {
        self.finish_lines();
        self.call.lines.push((Source::Failure(fault), cause));
        self.end();
    }

    /// Removes and returns the last lines that the call has written to standard error.
    pub(super) fn take_stderr_tail(&mut self) -> Vec<String> {
        let unfinished = self.stderr.finish();
        if let Some(line) = &unfinished {
            self.call.find_panic(line);
            self.log_line(Source::Stderr, line);
        }
        let mut tail = std::mem::take(&mut self.call.stderr_tail);
        tail.extend(unfinished);
        tail
    }

    /// The fuel for output pays for its bytes, so a line that is dropped must cost next to nothing.
    pub(super) fn print(&mut self, is_stderr: bool, bytes: &[u8]) {
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            if self.call.logged_lines >= MAX_LINES_PER_CALL {
                if !is_stderr {
                    return;
                }
                if part == b"\n" && self.stderr.is_empty() {
                    continue;
                }
            }
            let buffer = if is_stderr { &mut self.stderr } else { &mut self.stdout };
            let Some(line) = buffer.feed(part) else { continue };
            let line = line.trim_end();
            if is_stderr && !line.is_empty() {
                self.call.find_panic(line);
                self.call.keep(line);
            }
            self.log_line(if is_stderr { Source::Stderr } else { Source::Stdout }, line);
        }
    }

    /// Logs a message of the contract's function `log`, line by line.
    pub(super) fn log(&mut self, level: LogLevel, message: &str) {
        for line in message.lines().take(MAX_LINES_PER_CALL.saturating_sub(self.call.logged_lines)) {
            self.log_line(Source::Log(level), shorten(line, MAX_LINE_BYTES));
        }
    }

    fn log_line(&mut self, source: Source, line: &str) {
        self.call.logged_lines += 1;
        let (source, line) = match self.call.logged_lines {
            0..MAX_LINES_PER_CALL if !line.is_empty() => (source, line),
            // Not as standard error, which a panic would remove.
            MAX_LINES_PER_CALL if source == Source::Stderr => (Source::Stdout, DROPPED_LINES),
            MAX_LINES_PER_CALL => (source, DROPPED_LINES),
            _ => return,
        };
        self.call.lines.push((source, line.to_owned()));
    }

    pub(super) fn time_ms(&self) -> u64 {
        self.call.at.time_ms
    }

    pub(super) fn monotonic_ns(&mut self) -> u64 {
        let now = self.call.monotonic_ns;
        let is_fine = self.follows_entries && now - self.call.started_ns < FINE_READS_NS;
        self.call.monotonic_ns = now.saturating_add(if is_fine { 1 } else { MONOTONIC_STEP_NS });
        now
    }

    /// Returns a pollable that becomes ready when the monotonic clock reaches `at_ns`.
    pub(super) fn timer_at(&mut self, at_ns: u64) -> u32 {
        if self.follows_entries { self.timers.add(at_ns) } else { Timers::READY }
    }

    /// Returns a pollable that becomes ready after `after_ns`.
    pub(super) fn timer_after(&mut self, after_ns: u64) -> u32 {
        self.timer_at(self.call.monotonic_ns.saturating_add(after_ns))
    }

    /// Whether a pollable is ready. Each check advances the clock, so that a polling loop terminates.
    pub(super) fn is_ready(&mut self, pollable: u32) -> bool {
        pollable == Timers::READY || self.timers.at_ns(pollable) <= self.monotonic_ns()
    }

    /// Returns the indices of the pollables that are ready. If none is, advances the monotonic clock to the earliest
    /// deadline instead of sleeping.
    pub(super) fn wait(&mut self, pollables: &[u32]) -> Vec<u32> {
        let times = || pollables.iter().map(|pollable| self.timers.at_ns(*pollable));
        let now = self.call.monotonic_ns.max(times().min().unwrap_or(0));
        let ready = (0..).zip(times()).filter(|(_, at_ns)| *at_ns <= now).map(|(position, _)| position).collect();
        self.call.monotonic_ns = now;
        ready
    }

    pub(super) fn random_u64(&mut self) -> u64 {
        self.random().next_u64()
    }

    pub(super) fn random_bytes(&mut self, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        self.random().fill_bytes(&mut bytes);
        bytes
    }

    /// The seed of a guest's hash tables, which never changes for a cluster.
    pub(super) fn hash_seed(&self) -> (u64, u64) {
        let mut rng = random::predictable(b"zraft hash seed", self.cluster, 0, &[]);
        (rng.next_u64(), rng.next_u64())
    }

    /// Adds a warning to the call's output if it has drawn predictable numbers, unless `has_warned` is set already.
    pub(super) fn warn_if_predictable(&mut self, has_warned: &AtomicBool) {
        if self.call.is_predictable && !has_warned.swap(true, Ordering::Relaxed) {
            self.call.lines.push((Source::Log(LogLevel::Warn), random::PREDICTABLE_WARNING.to_owned()));
        }
    }

    fn random(&mut self) -> &mut ChaCha12Rng {
        // The seed is hashed at most once per call.
        let random = self.call.random.take().unwrap_or_else(|| Box::new(self.new_generator()));
        self.call.random.insert(random)
    }

    fn new_generator(&mut self) -> ChaCha12Rng {
        let Call { name, at, .. } = self.call;
        if name == "query" {
            return random::for_query(self.transaction.as_deref_mut().map_or(self.nonce, Transaction::seed));
        }
        self.has_drawn_random = true;
        if let Some(seed) = self.transaction.as_deref_mut().map_or(self.seed, Transaction::seed) {
            return random::for_entry(seed, name, at, &self.random_salt);
        }
        self.call.is_predictable = true;
        random::predictable(b"zraft random", self.cluster, at.index, &self.random_salt)
    }
}

/// The value of the monotonic clock at the start of a call. It depends only on the entry, and increases with each
/// entry.
fn start_ns(at: Moment, is_read: bool) -> u64 {
    let time_ns = at.time_ms.saturating_mul(1_000_000).saturating_add(at.index.saturating_mul(INDEX_STEP_NS));
    time_ns.saturating_add(MONOTONIC_START_NS).saturating_add(if is_read { READ_START_NS } else { 0 })
}

/// The deadlines of a guest's pollables. The limit on handles bounds their number.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Timers(Vec<Option<u64>>);

impl Timers {
    /// The pollable that is always ready. Any other pollable is the index of its deadline plus one.
    pub(super) const READY: u32 = 0;

    /// Whether a guest can have had this many pollables.
    pub(super) fn is_valid(&self) -> bool {
        self.0.len() <= 2 * MAX_HANDLES
    }

    fn add(&mut self, at_ns: u64) -> u32 {
        let free = self.0.iter().position(Option::is_none).unwrap_or(self.0.len());
        if free == self.0.len() {
            self.0.push(None);
        }
        self.0[free] = Some(at_ns);
        free as u32 + 1
    }

    /// Frees the slot of a pollable that the guest has dropped.
    pub(super) fn remove(&mut self, pollable: u32) {
        if let Some(timer) = pollable.checked_sub(1).and_then(|position| self.0.get_mut(position as usize)) {
            *timer = None;
        }
    }

    fn at_ns(&self, pollable: u32) -> u64 {
        let position = pollable.checked_sub(1);
        position.and_then(|position| *self.0.get(position as usize)?).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn guest() -> HostState {
        let mut guest = HostState::new(ClusterId(1), InstanceLimits::new(0), WatchedInstance::default());
        guest.begin("apply", Moment { index: 7, time_ms: 0 });
        guest
    }

    #[test]
    fn the_last_lines_of_standard_error_are_kept() {
        let mut guest = guest();
        guest.print(false, b"not this\n");
        (0..9).for_each(|number| guest.print(true, format!("line {number}\n").as_bytes()));
        guest.print(true, b"cut off");
        assert_eq!(guest.take_stderr_tail(), ["line 5", "line 6", "line 7", "line 8", "cut off"]);
        assert!(guest.take_stderr_tail().is_empty());
        guest.print(
            true,
            b"first\npanic: on purpose\n\ngoroutine 1 [running]:\nmain.add()\n\tmachine.go:7\nmain.apply()\n",
        );
        assert_eq!(
            guest.take_stderr_tail(),
            ["panic: on purpose", "goroutine 1 [running]:", "main.add()", "\tmachine.go:7"],
            "the trace of Go is longer than what is kept"
        );
    }

    #[test]
    fn the_exception_of_a_backend_counts_instead_of_its_runtimes_abort() {
        let python = "Traceback (most recent call last):\n  File \"machine.py\", line 90, in apply\nError: crossed\n\n\
                      thread '<unnamed>' (1) panicked at runtime/src/lib.rs:1280:25:\n\
                      Python function threw an unexpected exception\n";
        let javascript = "Error: crossed\nStack:\n  apply@machine.js:79:21\nRedirecting call to abort()\n";
        for stderr in [python, javascript] {
            let mut guest = guest();
            guest.print(true, stderr.as_bytes());
            assert_eq!(guest.take_panic().unwrap(), "Error: crossed");
        }
    }

    #[test]
    fn a_backends_own_output_does_not_hide_its_panic() {
        let mut guest = guest();
        guest.print(true, b"Depth: 2\nStack:\nthread '<unnamed>' (1) panicked at src/lib.rs:7:1:\nempty\n");
        assert_eq!(guest.take_panic().unwrap(), "src/lib.rs:7: empty");
    }

    #[test]
    fn clocks_and_randomness_restart_with_each_call() {
        let mut guest = guest();
        let mut read = |index| {
            guest.begin("apply", Moment { index, time_ms: 0 });
            (guest.monotonic_ns(), guest.monotonic_ns(), guest.random_u64(), guest.random_bytes(3))
        };
        assert_eq!(read(7), read(7));
        assert_ne!(read(7).2, read(8).2);
        assert!(0 < read(7).0 && read(7).0 < read(7).1);
    }

    #[test]
    fn the_monotonic_clock_increases_with_each_entry_and_depends_only_on_it() {
        let mut guest = guest();
        guest.set_level(FeatureLevel::CLOCKS, 0);
        let mut read = |name, index, time_ms| {
            guest.begin(name, Moment { index, time_ms });
            [(); 300].map(|()| guest.monotonic_ns())
        };
        let calls = [("apply", 7, 5), ("query", 7, 5), ("apply", 8, 5), ("apply", 9, 1005), ("query", 9, 1005)];
        let times = calls.map(|(name, index, time_ms)| read(name, index, time_ms));
        assert!(times.as_flattened().is_sorted_by(|a, b| a < b));
        assert_eq!(times[3][0] - times[2][0], 1_000_001_000);
        assert_eq!(read("apply", 8, 5), times[2], "whatever was called before");
    }

    #[test]
    fn waiting_advances_the_monotonic_clock() {
        let mut guest = guest();
        let pollable = guest.timer_after(1_000_000);
        assert!(guest.is_ready(pollable) && guest.monotonic_ns() == MONOTONIC_START_NS, "as in earlier versions");
        guest.set_level(FeatureLevel::CLOCKS, 0);
        guest.begin("apply", Moment { index: 8, time_ms: 5 });
        let start = guest.monotonic_ns();
        let [second, hour] = [1, 3600].map(|seconds| guest.timer_after(seconds * 1_000_000_000));
        assert!(!guest.is_ready(second));
        assert_eq!(guest.wait(&[hour, second]), [1]);
        assert!(guest.is_ready(second) && !guest.is_ready(hour));
        assert!((1_000_000_000..1_001_000_000).contains(&(guest.monotonic_ns() - start)));
        assert_eq!(guest.wait(&[hour, Timers::READY]), [1], "there is no need to wait");
        guest.timers.remove(second);
        assert_eq!(guest.timer_at(0), second, "the slot is reused");
        assert!(guest.wait(&[]).is_empty());
    }

    #[test]
    fn the_memory_budget_is_passed_once_all_replicas_support_it() {
        let mut guest = guest();
        guest.set_level(FeatureLevel::UPGRADES, 7);
        assert_eq!(guest.arguments(), Vec::<String>::new());
        guest.set_level(FeatureLevel::NEWEST, 7);
        assert_eq!(guest.arguments(), ["--memory-bytes=7"]);
    }

    #[test]
    fn hash_tables_are_seeded_by_the_cluster_alone() {
        let mut guest = guest();
        let seed = guest.hash_seed();
        guest.begin("apply", Moment { index: 8, time_ms: 9 });
        assert_eq!(guest.hash_seed(), seed);
        assert_ne!(HostState::new(ClusterId(2), InstanceLimits::new(0), WatchedInstance::default()).hash_seed(), seed);
    }
}
