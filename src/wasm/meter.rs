//! Records what a peer's calls use, so that authors can choose budgets and operators can find expensive clusters. Also
//! keeps the statistics of a service's functions (`functions`), and what calls have logged (`log`).

mod footprint;
mod functions;
mod log;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use super::output::InstanceId;
use crate::protocol::LogScope;
use crate::types::Index;
pub(super) use footprint::Footprint;
pub(super) use functions::Ending;
pub(crate) use functions::FunctionMeter;
use functions::FunctionMeters;
pub(crate) use log::CallLog;

/// Records the calls of all instances of a peer's component.
#[derive(Debug, Default)]
pub struct Meter {
    /// The fields of [`Usage`], in their order.
    peak: [AtomicU64; 4],
    /// The totals of fuel.
    apply_fuel: AtomicU64,
    other_fuel: AtomicU64,
    apply_time_ns: AtomicU64,
    service_crashes: AtomicU64,
    fresh_calls: AtomicU64,
    rolled_back_calls: AtomicU64,
    keeps: AtomicU64,
    linear_memory_bytes: AtomicU64,
    functions: FunctionMeters,
    replicated_log: CallLog,
    local_log: CallLog,
    /// The latest entry that has run, and who ran it. Queries do not take this lock.
    latest_entry: Mutex<Option<(u64, InstanceId)>>,
    /// The entries up to this one were in the log before the node started.
    restored_through: AtomicU64,
}

/// The peak usage of a call, in the units of [`Budgets`](crate::settings::Budgets).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Fuel for a command, a session expiry, or timers.
    pub apply_fuel: u64,
    /// Fuel for a query.
    pub query_fuel: u64,
    /// Fuel for a call that starts an instance, or reads or writes a chunk of a snapshot.
    pub chunk_fuel: u64,
    /// Linear memory of an instance, in bytes.
    pub memory_bytes: u64,
}

/// The resources that a call used.
#[derive(Clone, Copy, Debug)]
pub struct CallUse {
    /// The name of the call. `start` stands for the code that runs before any function of the contract.
    pub call: &'static str,
    /// The fuel that it used.
    pub fuel: u64,
    /// The fuel that it was given.
    pub fuel_budget: u64,
    /// The linear memory of the instance after the call, in bytes.
    pub memory_bytes: u64,
}

impl Usage {
    /// The maximum of each resource.
    #[must_use]
    pub fn max(self, other: Self) -> Self {
        Self {
            apply_fuel: self.apply_fuel.max(other.apply_fuel),
            query_fuel: self.query_fuel.max(other.query_fuel),
            chunk_fuel: self.chunk_fuel.max(other.chunk_fuel),
            memory_bytes: self.memory_bytes.max(other.memory_bytes),
        }
    }

    /// The usage of one call.
    pub(super) fn of(call: &str, fuel: u64, memory_bytes: u64) -> Self {
        let usage = Self { memory_bytes, ..Self::default() };
        match call {
            "apply" | "expire-session" | "due" | "next" => Self { apply_fuel: fuel, ..usage },
            "query" => Self { query_fuel: fuel, ..usage },
            _ => Self { chunk_fuel: fuel, ..usage },
        }
    }
}

impl Meter {
    /// The linear memory of all instances of a backend, in bytes.
    pub(crate) fn linear_memory_bytes(&self) -> u64 {
        self.linear_memory_bytes.load(Ordering::Relaxed)
    }

    /// Returns the peak usage, and resets it.
    pub fn take(&self) -> Usage {
        let [apply_fuel, query_fuel, chunk_fuel, memory_bytes] =
            self.peak.each_ref().map(|peak| peak.swap(0, Ordering::Relaxed));
        Usage { apply_fuel, query_fuel, chunk_fuel, memory_bytes }
    }

    /// Returns the fuel that all calls have used so far.
    pub fn total_fuel(&self) -> u64 {
        self.apply_fuel() + self.other_fuel.load(Ordering::Relaxed)
    }

    /// Returns the part of it that was used for entries, as opposed to queries, snapshots and migrations.
    pub fn apply_fuel(&self) -> u64 {
        self.apply_fuel.load(Ordering::Relaxed)
    }

    /// Returns how long the peer has spent on applying entries, which it does one at a time.
    pub(crate) fn apply_time(&self) -> Duration {
        Duration::from_nanos(self.apply_time_ns.load(Ordering::Relaxed))
    }

    pub(crate) fn record_apply_time(&self, time: Duration) {
        self.apply_time_ns.fetch_add(u64::try_from(time.as_nanos()).unwrap_or(0), Ordering::Relaxed);
    }

    /// Returns how often a backend has said that a command's work stays even if it is refused.
    pub(crate) fn keeps(&self) -> u64 {
        self.keeps.load(Ordering::Relaxed)
    }

    pub(super) fn record_keep(&self) {
        self.keeps.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of a service's calls that have crashed so far. Their outcome is an ordinary refusal, so the
    /// layers above cannot count them.
    pub fn service_crashes(&self) -> u64 {
        self.service_crashes.load(Ordering::Relaxed)
    }

    /// Returns the number of a service's calls so far that have needed a fresh instance.
    pub fn fresh_calls(&self) -> u64 {
        self.fresh_calls.load(Ordering::Relaxed)
    }

    /// Returns the number of a service's calls so far that have run in a rolled back instance.
    pub fn rolled_back_calls(&self) -> u64 {
        self.rolled_back_calls.load(Ordering::Relaxed)
    }

    /// The functions of a service that have been called, in no particular order.
    pub(crate) fn functions(&self) -> impl Iterator<Item = &FunctionMeter> {
        self.functions.iter()
    }

    pub(crate) fn log(&self, scope: LogScope) -> &CallLog {
        match scope {
            LogScope::Replicated => &self.replicated_log,
            LogScope::Local => &self.local_log,
        }
    }

    /// The functions that have failed at or after this time, in milliseconds since the Unix epoch.
    pub(crate) fn failed_since(&self, time_ms: u64) -> BTreeSet<String> {
        [&self.replicated_log, &self.local_log].into_iter().flat_map(|log| log.failed_since(time_ms)).collect()
    }

    /// The entry at which each function last failed, as far as the logs reach back.
    pub(crate) fn last_failures(&self) -> BTreeMap<String, Index> {
        let mut latest = BTreeMap::new();
        self.replicated_log.note_failures(&mut latest);
        self.local_log.note_failures(&mut latest);
        latest
    }

    /// Excludes the entries up to this one from the statistics, because a node replays them when it starts. Their lines
    /// are logged, which restores what the node's last run had kept.
    pub(crate) fn set_restored_through(&self, index: u64) {
        self.restored_through.store(index, Ordering::Relaxed);
    }

    /// The last entry that was in the log when the node started.
    pub(crate) fn restored_through(&self) -> u64 {
        self.restored_through.load(Ordering::Relaxed)
    }

    /// Returns the counters for a call at this entry, or `None` if it does not count.
    pub(super) fn function(
        &self,
        function: &str,
        handler: Option<&str>,
        is_query: bool,
        index: u64,
    ) -> Option<&FunctionMeter> {
        let counts = is_query || index > self.restored_through();
        counts.then(|| self.functions.get(function, handler, is_query))
    }

    /// Notes a call for an entry. Returns false if it is a replay: a peer runs entries again
    /// when it rebuilds its machine, and in a backend's other instances. An entry can take several calls, which have
    /// the same `runner`.
    pub(super) fn is_first_run(&self, runner: InstanceId, entry: u64) -> bool {
        let mut latest = self.latest_entry.lock().unwrap_or_else(PoisonError::into_inner);
        let is_first = latest.is_none_or(|(index, by)| entry > index || (entry == index && by == runner));
        if is_first {
            *latest = Some((entry, runner));
        }
        is_first
    }

    /// Whether a call has run for this entry, or for a later one.
    pub(super) fn has_run(&self, index: u64) -> bool {
        self.latest_entry.lock().unwrap_or_else(PoisonError::into_inner).is_some_and(|(latest, _)| latest >= index)
    }

    pub(super) fn record_service_call(&self, is_rolled_back: bool) {
        let calls = if is_rolled_back { &self.rolled_back_calls } else { &self.fresh_calls };
        calls.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn record_service_crash(&self) {
        self.service_crashes.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn record(&self, usage: Usage) {
        // For a single call, only one of these is nonzero.
        let total = if usage.apply_fuel > 0 { &self.apply_fuel } else { &self.other_fuel };
        total.fetch_add(usage.apply_fuel + usage.query_fuel + usage.chunk_fuel, Ordering::Relaxed);
        let used = [usage.apply_fuel, usage.query_fuel, usage.chunk_fuel, usage.memory_bytes];
        for (peak, used) in self.peak.iter().zip(used) {
            // A new peak is rare, and a read does not take the cache line from other threads.
            if used > peak.load(Ordering::Relaxed) {
                peak.fetch_max(used, Ordering::Relaxed);
            }
        }
    }
}
