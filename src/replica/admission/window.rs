//! Decides whether a leader may propose another write. Like TCP's congestion window, the *window* limits the work in
//! flight: the writes that are *admitted* to the log but not applied yet. A write's *cost* is the estimated time that
//! the machine needs to apply it. A write's *origin* is the connection or session that sent it.

use std::collections::VecDeque;

use crate::replica::admission::costs::{Costs, FULL_WEIGHT_NS};
use crate::replica::admission::debts::{Activity, Crash, Debts};
use crate::replica::admission::fair_queue::Origin;
use crate::types::Index;

const NS_PER_MS: u64 = 1_000_000;

/// The target size of the machine's backlog: the estimated time to apply the entries that are committed but not yet
/// applied. It is low because an entry that expires a session must wait behind the whole backlog.
const TARGET_BACKLOG_MS: u64 = 100;

/// The window measures how long a commit takes, on one sample write at a time. If the sample is still uncommitted after
/// this long, the disks or links are saturated. No further write is then admitted until the sample is committed.
const MAX_COMMIT_MS: u64 = 1_000;

/// The initial and smallest value of `Window::limit`, the maximum number of admitted writes that are not applied yet.
/// The window limits the number of writes as well as their estimated time, because an estimate can be too low.
const INITIAL_LIMIT: usize = 16;
/// The factor by which `Window::limit` grows each time the machine has applied `limit` writes: 16, 64, 256. So that a
/// light load does not raise the limit, it grows to at most `GROWTH` times the current number of unapplied writes.
const GROWTH: usize = 4;
/// The interval at which `Window::limit` is lowered to match the recent load. The limit falls to `GROWTH` times the
/// peak number of unapplied writes in the past interval, but never below `INITIAL_LIMIT`.
const LIMIT_KEPT_MS: u64 = 2_000;

/// After a connection or session has crashed the component, it may have only one unapplied write in the log, plus one
/// for each of its writes that has succeeded since. This restriction ends after this many successes.
const SLOW_START_WRITES: usize = 32;

/// Tracks the writes that a leader has admitted to the log in its term, until they are applied. Decides from their
/// number and estimated cost whether there is room for another write.
pub(crate) struct Window {
    /// The admitted writes that are not applied yet, in log order.
    admitted: VecDeque<Admitted>,
    /// The estimated time to apply all writes in `admitted`: the sum of their `cost_ns`.
    backlog_ns: u64,
    costs: Costs,
    /// The indexes of the unapplied `Command::DroppedWrite` entries, in log order. Such an entry only uses up a
    /// session's write number, and takes almost no time. Cost estimates leave these entries out, because they would
    /// make the other entries in their batch look cheaper than they are.
    dropped: VecDeque<Index>,

    /// Maximum length of `admitted`.
    limit: usize,
    /// The greatest length of `admitted` since `peak_since_ms`.
    peak: usize,
    peak_since_ms: u64,

    now_ms: u64,
    /// An estimate of when the machine began its current batch. `applied` clears this field at the end of a batch.
    /// `observe` sets it again once committed entries wait to be applied. `None` while the machine has nothing to
    /// apply.
    working_since_ms: Option<u64>,
    /// One uncommitted write, taken as a sample to measure how long a commit takes.
    timed: Option<TimedWrite>,
    /// How long the previous `timed` write took from its admission to its commit.
    commit_ms: u64,

    debts: Debts,
    /// The write that has crashed the component, until the machine has recovered and moved past it. The time that this
    /// takes is charged to the write's origin: see `debts`.
    fatal: Option<FatalWrite>,
    /// When the machine finished its last batch: the batch's start plus its reported duration. If the next entry
    /// crashes the component, its origin is charged only for the time since then, and not for earlier batches.
    ///
    /// `None` if the machine has been idle since the last batch, or if that batch followed a crash.
    accounted_until_ms: Option<u64>,
}

struct FatalWrite {
    index: Index,
    origin: Origin,
    since_ms: u64,
}

struct Admitted {
    index: Index,
    origin: Origin,
    cost_ns: u64,
}

struct TimedWrite {
    index: Index,
    since_ms: u64,
}

impl Default for Window {
    fn default() -> Self {
        Self {
            admitted: VecDeque::new(),
            backlog_ns: 0,
            costs: Costs::default(),
            dropped: VecDeque::new(),
            limit: INITIAL_LIMIT,
            peak: 0,
            peak_since_ms: 0,
            now_ms: 0,
            working_since_ms: None,
            timed: None,
            commit_ms: 0,
            debts: Debts::default(),
            fatal: None,
            accounted_until_ms: None,
        }
    }
}

impl Window {
    /// Updates the window with the current time and the machine's progress. `committed` is the last entry that the
    /// machine may apply, and `applied` is the last entry that the machine has applied.
    pub(crate) fn observe(&mut self, now_ms: u64, committed: Index, applied: Index, activity: &Activity) {
        self.now_ms = now_ms;
        self.charge_crash(applied, activity);
        if applied < committed {
            self.working_since_ms.get_or_insert(now_ms);
        } else {
            self.working_since_ms = None;
            self.accounted_until_ms = None;
        }
        if let Some(timed) = self.timed.take_if(|timed| timed.index <= committed) {
            self.commit_ms = now_ms - timed.since_ms;
        }

        let peak_age_ms = now_ms - self.peak_since_ms;
        if peak_age_ms >= LIMIT_KEPT_MS {
            // An idle leader does not call this method, so `peak` can be from long ago. Such an old peak says nothing
            // about the current load, and counts as zero.
            let used = if peak_age_ms < 2 * LIMIT_KEPT_MS { self.peak } else { 0 };
            self.limit = (GROWTH * used).clamp(INITIAL_LIMIT, self.limit);
            self.peak = self.admitted.len();
            self.peak_since_ms = now_ms;
            self.debts.forget_old(now_ms);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.admitted.is_empty()
    }

    /// Whether another write may be proposed.
    pub(crate) fn is_open(&self) -> bool {
        // The window's size is an amount of the machine's working time: the target backlog, plus the duration of one
        // commit. A write that is admitted now reaches the machine only once it is committed, so without that extra
        // amount the machine could run out of work in the meantime.
        let size_ms = TARGET_BACKLOG_MS + self.commit_ms.min(MAX_COMMIT_MS);
        let is_machine_late = self.worked_ms() > size_ms;
        let is_commit_late = self.timed.as_ref().is_some_and(|timed| self.now_ms - timed.since_ms > MAX_COMMIT_MS);
        self.admitted.len() < self.limit && self.backlog_ms() < size_ms && !is_machine_late && !is_commit_late
    }

    /// Whether `origin` (a connection or session) must wait with its next command, because its earlier commands have
    /// crashed the component.
    pub(crate) fn holds(&self, origin: Origin) -> bool {
        let Some(successes) = self.debts.successes(origin) else { return false };
        let unapplied = self.admitted.iter().filter(|write| write.origin == origin);
        self.debts.holds(origin, self.now_ms) || (successes < SLOW_START_WRITES && unapplied.count() > successes)
    }

    pub(crate) fn end_holds(&mut self, now_ms: u64, activity: &Activity) {
        self.debts.end_holds(now_ms, activity);
    }

    /// Records that the component has crashed on the entry at `index`, which is the first unapplied entry. If that
    /// entry is an admitted write, this starts to measure how much time the crash costs.
    pub(crate) fn crashed(&mut self, index: Index, activity: &Activity) {
        self.charge_crash(index.prev(), activity);
        let Some(write) = self.admitted.front().filter(|write| write.index == index) else { return };

        let since_ms = self.accounted_until_ms.or(self.working_since_ms).unwrap_or(self.now_ms);
        self.debts.note_crash(write.origin, since_ms);
        self.fatal.get_or_insert(FatalWrite { index, origin: write.origin, since_ms });
    }

    /// Whether a write has crashed the component, and the window is still timing the recovery. If so, call
    /// [`observe`](Self::observe) as soon as the machine has moved past that write. That call stops the timing, so any
    /// delay would be charged to the write's origin too.
    pub(crate) fn is_timing_crash(&self) -> bool {
        self.fatal.is_some()
    }

    fn charge_crash(&mut self, applied: Index, activity: &Activity) {
        if let Some(FatalWrite { origin, since_ms, .. }) = self.fatal.take_if(|fatal| fatal.index <= applied) {
            // The clock counts whole milliseconds, so a quick crash could measure as zero. Charge at least 1 ms.
            let cost_ms = self.now_ms.saturating_sub(since_ms).max(1);
            self.debts.charge(Crash { origin, since_ms, cost_ms }, activity);
        }
    }

    pub(crate) fn cost_ns(&self, origin: Origin) -> u64 {
        self.costs.of(origin)
    }

    /// Estimates the time until a write is answered, if it is admitted now. `origin` is the connection or session that
    /// sent the write. `others` is the number of other writes that wait for admission.
    ///
    /// The estimate doubles all times for applying writes. It errs on the high side, because running a write whose
    /// answer then misses its deadline is wasted work.
    ///
    /// `max_ms` caps the part of the estimate that covers committing and applying the write itself. Without the cap,
    /// too high an estimate could make every write look late. No write would then run, and so nothing would correct the
    /// estimate.
    pub(crate) fn latency_ms(&self, origin: Origin, others: usize, max_ms: u64) -> u64 {
        let cost_ns = self.cost_ns(origin);
        // The write waits for the unapplied writes ahead of it. It might also wait for the `others` queued writes,
        // because they can join its batch, and a backend answers only after it has applied the whole batch.
        let batch_ms = (self.backlog_ms() + others as u64 * cost_ns / NS_PER_MS).min(TARGET_BACKLOG_MS);
        2 * batch_ms + (self.commit_ms + 2 * cost_ns / NS_PER_MS).min(max_ms)
    }

    pub(crate) fn admit(&mut self, index: Index, origin: Origin) {
        debug_assert!(self.admitted.back().is_none_or(|last| last.index < index), "a window lasts for one term");
        let cost_ns = self.cost_ns(origin);
        self.admitted.push_back(Admitted { index, origin, cost_ns });
        self.backlog_ns += cost_ns;
        self.peak = self.peak.max(self.admitted.len());
        self.timed.get_or_insert(TimedWrite { index, since_ms: self.now_ms });
    }

    pub(crate) fn note_dropped(&mut self, index: Index) {
        self.dropped.push_back(index);
    }

    /// Chooses where the machine's next batch ends. Returns the batch's last index, which is in `first..=last`.
    ///
    /// Each write has an *origin*: the connection or session that sent it. Two kinds of origin end a batch early:
    /// - An origin whose writes are slow shares no batch with other origins. The machine reports only the total time of
    ///   a batch, so in a shared batch the other origins would look slow too.
    /// - An origin that has crashed the component gets a separate batch for each write, until one of its writes
    ///   succeeds.
    pub(crate) fn batch_end(&self, first: Index, last: Index) -> Index {
        if self.costs.are_all_cheap() && self.debts.is_empty() {
            return last;
        }
        let origin_at = |index: Index| {
            let place = self.admitted.binary_search_by_key(&index, |write| write.index).ok()?;
            Some(self.admitted[place].origin)
        };
        let is_suspect = |origin: Origin| self.debts.successes(origin) == Some(0);
        let is_end = |(this, next): &(Index, Index)| {
            let [this, next] = [*this, *next].map(origin_at);
            let is_expensive = self.costs.is_expensive(this) || self.costs.is_expensive(next);
            (this != next && is_expensive) || this.is_some_and(is_suspect) || next.is_some_and(is_suspect)
        };
        let charged = (first.0..=last.0).map(Index).filter(|index| self.dropped.binary_search(index).is_err());
        charged.clone().zip(charged.skip(1)).find(is_end).map_or(last, |(_, next)| next.prev())
    }

    /// Records that the machine has applied a batch of `count` entries, up to `last`.
    pub(crate) fn applied(&mut self, last: Index, count: usize, took_ns: u64) {
        let fatal = self.fatal.as_ref().map(|fatal| fatal.index);
        let since_ms = self.working_since_ms.take().filter(|_| fatal.is_none());
        self.accounted_until_ms = since_ms.map(|since_ms| since_ms + took_ns / NS_PER_MS);

        let dropped = self.dropped.partition_point(|index| *index <= last);
        self.dropped.drain(..dropped);
        let count = count.saturating_sub(dropped);

        let writes = self.admitted.partition_point(|write| write.index <= last);
        if count == 0 && writes == 0 {
            return;
        }
        let grown = (self.limit + (GROWTH - 1) * writes).min(GROWTH * self.admitted.len());
        self.limit = self.limit.max(grown);

        // Do not learn costs from a batch that involved a crash: its duration says nothing about normal writes.
        if fatal.is_none() {
            let origins = self.admitted.range(..writes).map(|write| write.origin);
            self.costs.learn(origins, count.saturating_sub(writes) as u64, took_ns);
        }
        for write in self.admitted.drain(..writes) {
            self.backlog_ns -= write.cost_ns;
            if Some(write.index) != fatal {
                self.debts.note_success(write.origin);
            }
        }

        // This batch was slow, so the estimates may have just risen. The writes that are still in the window were
        // admitted with the old estimates, so recompute their costs.
        if took_ns >= FULL_WEIGHT_NS {
            for write in &mut self.admitted {
                write.cost_ns = self.costs.of(write.origin);
            }
            self.backlog_ns = self.admitted.iter().map(|write| write.cost_ns).sum();
        }
    }

    fn worked_ms(&self) -> u64 {
        self.working_since_ms.map_or(0, |since_ms| self.now_ms - since_ms)
    }

    fn backlog_ms(&self) -> u64 {
        (self.backlog_ns / NS_PER_MS).saturating_sub(self.worked_ms())
    }
}
