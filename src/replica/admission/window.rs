//! Decides whether a leader may propose another write, much like a congestion window.

use std::collections::VecDeque;

use crate::replica::admission::costs::{Costs, FULL_WEIGHT_NS};
use crate::replica::admission::debts::{Activity, Crash, Debts};
use crate::replica::admission::fair_queue::Origin;
use crate::types::Index;

const NS_PER_MS: u64 = 1_000_000;

/// How much committed work the machine should have in front of it. The expiry of a session waits behind that work.
const TARGET_BACKLOG_MS: u64 = 100;

/// No write is admitted while one has been uncommitted for longer than this, because the disks or links are saturated.
const MAX_COMMIT_MS: u64 = 1_000;

/// The limit on admitted writes begins here, however cheap they are estimated to be, since an estimate can be wrong.
const INITIAL_LIMIT: usize = 16;
/// The limit grows by this factor with each round trip, up to this multiple of the writes that are admitted.
const GROWTH: usize = 4;
/// The limit shrinks again if writes have stayed far below it for this long.
const LIMIT_KEPT_MS: u64 = 2_000;

/// After a crash, an origin has one write in the log, and one more for each that succeeds, until this many have.
const SLOW_START_WRITES: usize = 32;

/// The writes that a leader has admitted in its term, until they are applied.
pub(crate) struct Window {
    /// In the order of the log.
    admitted: VecDeque<Admitted>,
    /// The sum of their costs.
    backlog_ns: u64,
    costs: Costs,
    /// The entries of dropped writes, in the order of the log. They cost nothing, and must not dilute the estimates.
    dropped: VecDeque<Index>,

    /// Maximum length of `admitted`.
    limit: usize,
    /// The greatest length of `admitted` since `peak_since_ms`.
    peak: usize,
    peak_since_ms: u64,

    now_ms: u64,
    /// Since when the machine has had entries without reporting any.
    working_since_ms: Option<u64>,
    /// The write whose commit is being timed.
    timed: Option<TimedWrite>,
    /// How long the last such commit took.
    commit_ms: u64,

    debts: Debts,
    /// The write that has crashed the component, until it is reported as skipped.
    fatal: Option<FatalWrite>,
    /// When the machine finished its last batch, by the time that it reported, if it has been busy since. If the next
    /// entry crashes the component, its origin is charged from then on.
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
    /// Takes the time, the last entry that the machine may apply, and the last one that it has applied.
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
            // An idle leader does not call this method, so its peak can be from long ago.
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
        // The machine must not run dry while the next writes are being committed.
        let size_ms = TARGET_BACKLOG_MS + self.commit_ms.min(MAX_COMMIT_MS);
        let is_machine_late = self.worked_ms() > size_ms;
        let is_commit_late = self.timed.as_ref().is_some_and(|timed| self.now_ms - timed.since_ms > MAX_COMMIT_MS);
        self.admitted.len() < self.limit && self.backlog_ms() < size_ms && !is_machine_late && !is_commit_late
    }

    /// Whether the next command of an origin must wait because earlier ones have crashed the component.
    pub(crate) fn holds(&self, origin: Origin) -> bool {
        let Some(successes) = self.debts.successes(origin) else { return false };
        let unapplied = self.admitted.iter().filter(|write| write.origin == origin);
        self.debts.holds(origin, self.now_ms) || (successes < SLOW_START_WRITES && unapplied.count() > successes)
    }

    pub(crate) fn end_holds(&mut self, now_ms: u64, activity: &Activity) {
        self.debts.end_holds(now_ms, activity);
    }

    /// Records that the component has crashed on the first entry that is not applied.
    pub(crate) fn crashed(&mut self, index: Index, activity: &Activity) {
        self.charge_crash(index.prev(), activity);
        let Some(write) = self.admitted.front().filter(|write| write.index == index) else { return };

        let since_ms = self.accounted_until_ms.or(self.working_since_ms).unwrap_or(self.now_ms);
        self.debts.note_crash(write.origin, since_ms);
        self.fatal.get_or_insert(FatalWrite { index, origin: write.origin, since_ms });
    }

    /// Whether a crash is being timed, which takes a call of [`observe`](Self::observe) as soon as it is over.
    pub(crate) fn is_timing_crash(&self) -> bool {
        self.fatal.is_some()
    }

    fn charge_crash(&mut self, applied: Index, activity: &Activity) {
        if let Some(FatalWrite { origin, since_ms, .. }) = self.fatal.take_if(|fatal| fatal.index <= applied) {
            // The clock counts whole milliseconds, and no crash is free.
            let cost_ms = self.now_ms.saturating_sub(since_ms).max(1);
            self.debts.charge(Crash { origin, since_ms, cost_ms }, activity);
        }
    }

    pub(crate) fn cost_ns(&self, origin: Origin) -> u64 {
        self.costs.of(origin)
    }

    /// How long a write might take from now, if `others` writes wait with it. Estimated costs count double, since a late
    /// answer wastes the work. The write's own commit and cost count for at most `max_ms`: if too high an estimate kept
    /// all writes from running, nothing would ever correct it.
    pub(crate) fn latency_ms(&self, origin: Origin, others: usize, max_ms: u64) -> u64 {
        let cost_ns = self.cost_ns(origin);
        // A backend answers a whole batch at once, so the writes behind this one delay it too.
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

    /// Where a batch of the entries from `first` to `last` must end, so that its time is charged to the right origin.
    /// A write whose origin has just crashed the component runs alone.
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

        // The time of a crash says nothing about other writes.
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

        // The writes behind an expensive batch might have been admitted as cheap ones.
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
