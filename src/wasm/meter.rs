//! Records the resources that calls use, so that authors can choose budgets and operators can find expensive clusters.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

/// Records the peak usage of each resource, the total fuel of all calls, and the calls and crashes of a service.
#[derive(Debug, Default)]
pub struct Meter {
    peak: Mutex<Usage>,
    total_fuel: AtomicU64,
    service_crashes: AtomicU64,
    fresh_calls: AtomicU64,
    rolled_back_calls: AtomicU64,
}

/// The peak usage of a call, in the units of [`Budgets`](crate::settings::Budgets).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Fuel for a batch of commands, a session expiry, or timers.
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
    /// Returns the peak usage, and resets it.
    pub fn take(&self) -> Usage {
        std::mem::take(&mut self.peak.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns the fuel that all calls have used so far.
    pub fn total_fuel(&self) -> u64 {
        self.total_fuel.load(Ordering::Relaxed)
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

    pub(super) fn record_service_call(&self, is_rolled_back: bool) {
        let calls = if is_rolled_back { &self.rolled_back_calls } else { &self.fresh_calls };
        calls.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn record_service_crash(&self) {
        self.service_crashes.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn record(&self, usage: Usage) {
        // For a single call, only one of these is nonzero.
        self.total_fuel.fetch_add(usage.apply_fuel + usage.query_fuel + usage.chunk_fuel, Ordering::Relaxed);
        let mut peak = self.peak.lock().unwrap_or_else(PoisonError::into_inner);
        *peak = peak.max(usage);
    }
}
