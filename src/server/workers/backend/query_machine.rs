//! The query machine: a separate instance of a backend that answers queries.
//!
//! A query can trap, exhaust its fuel, or modify state that it should only read, and none of that may harm the machine
//! that applies the log. The first query therefore creates a second machine, which applies the same entries in batches.
//! If its hash chain then differs from the main machine's, or if it dies, it is rebuilt.
//!
//! It answers on another thread while the main machine continues (`queries`), and the entries that it misses meanwhile
//! are kept for it. While queries are slow, a peer has several ([`query_machines`](super::query_machines)).
//!
//! It needs as much memory as the main machine. If it can be copied quickly, it is dropped after many entries without a
//! query. For a large state, it is built on another thread.

use crate::machine::{Budget, Fault, Ruling, Rulings, Run, RunError, RunOutcome, Runner};
use crate::protocol::{BackendFault, RequestError};
use crate::raft::Entry;
use crate::replica::{Query, QueryAnswer};
use crate::server::workers::rebuild::{HostError, RebuildError, RebuildSource};
use crate::types::{HashChain, Index};

#[derive(Default)]
pub(in crate::server::workers) struct QueryMachine {
    /// `None` while the machine is lent, and after it has died or been dropped.
    runner: Option<Runner>,
    /// Entries that the main machine has applied and this one has not.
    pending: Vec<Entry>,
    pending_bytes: usize,
    /// The rulings on the pending entries.
    rulings: Vec<(Index, Ruling)>,
    /// Entries applied since the last query.
    idle_entries: usize,
    /// Whether another thread has the machine. If so, the pending entries follow those that it took along.
    is_lent: bool,
    /// Whether it was dropped because an entry had another outcome than on the main machine.
    pub(super) has_differed: bool,
}

impl QueryMachine {
    /// Maximum number of pending entries. It is large enough for efficient batches, and small enough to barely delay
    /// the commands that wait on the same thread.
    pub(in crate::server::workers) const MAX_PENDING: usize = 64;

    /// Maximum size of the pending entries, in bytes. The last entry can exceed it.
    const MAX_PENDING_BYTES: usize = 1 << 20;

    /// Maximum size of the pending entries while the machine is lent. Beyond it, the machine is dropped and rebuilt.
    pub(in crate::server::workers) const MAX_MISSED_BYTES: usize = 64 << 20;

    /// The number of entries without a query after which a machine that can be copied quickly is dropped. Copying
    /// blocks commands for as long as a few thousand entries take, so it must be rare.
    pub(in crate::server::workers) const MAX_IDLE_ENTRIES: usize = 1 << 16;

    /// Wraps a copy of the main machine.
    pub(in crate::server::workers) fn new(copy: Runner) -> Self {
        Self { runner: Some(copy), ..Self::default() }
    }

    /// Records that the main machine has applied the first `count` entries of `run`, and is now at entry and hash chain
    /// `at`. `can_copy` says whether the main machine can be copied quickly.
    pub(in crate::server::workers) fn applied(
        &mut self,
        run: &Run,
        count: usize,
        at: (Index, HashChain),
        can_copy: bool,
        source: &mut RebuildSource,
    ) -> Result<(), HostError> {
        self.idle_entries = self.idle_entries.saturating_add(count);
        let is_idle = can_copy && self.idle_entries > Self::MAX_IDLE_ENTRIES;
        if is_idle || self.pending_bytes > Self::MAX_MISSED_BYTES {
            *self = Self::default();
            return Ok(());
        }
        let entries = &run.entries[..count];
        self.pending.extend_from_slice(entries);
        self.pending_bytes += entries.iter().map(Entry::size_bytes).sum::<usize>();
        let is_applied = |index: Index| entries.last().is_some_and(|last| index <= last.index);
        let rulings = run.rulings.rulings.iter().filter(|(index, _)| is_applied(*index));
        self.rulings.extend(rulings.cloned());
        if self.is_far_behind() { self.catch_up(at, source) } else { Ok(()) }
    }

    /// Whether the machine is on this thread and must apply its pending entries.
    pub(in crate::server::workers) fn is_far_behind(&self) -> bool {
        let may_wait = self.pending.len() < Self::MAX_PENDING && self.pending_bytes < Self::MAX_PENDING_BYTES;
        self.is_here() && !may_wait
    }

    /// Lends the machine and its pending entries to another thread, to answer queries or just to catch up.
    pub(in crate::server::workers) fn lend(&mut self, has_queries: bool) -> Self {
        let idle_entries = if has_queries { 0 } else { self.idle_entries };
        std::mem::replace(self, Self { idle_entries, is_lent: true, ..Self::default() })
    }

    /// Takes the machine back from the other thread, where it might have died.
    pub(in crate::server::workers) fn take_back(&mut self, lent: Self) {
        self.runner = lent.runner;
        self.has_differed = lent.has_differed;
        self.is_lent = false;
    }

    /// Discards everything after entry `to`, to which the main machine is rewound.
    pub(in crate::server::workers) fn rewound(&mut self, to: Index) {
        // A lent machine might also be past that entry.
        self.is_lent = false;
        self.runner.take_if(|runner| runner.applied() > to);
        self.pending.retain(|entry| entry.index <= to);
        self.pending_bytes = self.pending.iter().map(Entry::size_bytes).sum();
        self.rulings.retain(|(index, _)| *index <= to);
    }

    /// Records that machines are now rebuilt from a snapshot at this entry.
    pub(in crate::server::workers) fn snapshot_taken(&mut self, at: Index) {
        if let Some(runner) = &mut self.runner {
            runner.snapshot_taken(at);
        }
    }

    /// Whether there is a machine, here or on another thread.
    pub(in crate::server::workers) fn exists(&self) -> bool {
        self.is_lent || self.is_here()
    }

    /// Whether the machine is on this thread, and alive.
    pub(in crate::server::workers) fn is_here(&self) -> bool {
        self.runner.as_ref().is_some_and(|runner| runner.machine().is_some())
    }

    /// Advances the machine to the main machine's state `at`, or drops it if that fails.
    pub(in crate::server::workers) fn reach(&mut self, at: (Index, HashChain), source: &mut RebuildSource) {
        // Any error recurs when the next machine is built, and is reported then.
        let has_caught_up = self.catch_up(at, source).is_ok();
        self.runner.take_if(|runner| !has_caught_up || runner.at() != at);
    }

    /// Answers a query from the machine's current state. The query can kill the machine.
    pub(in crate::server::workers) fn answer(&mut self, query: &Query) -> QueryAnswer {
        self.idle_entries = 0;
        let index = self.runner.as_ref().map_or(Index::ZERO, Runner::applied);
        let result = match self.runner.as_mut().and_then(Runner::machine_mut) {
            Some(machine) => match query.for_backend(machine) {
                Ok(request) => machine.query_as(query.client.as_deref(), request).map_err(|fault| self.died(fault)),
                Err(result) => result,
            },
            None => Err(RequestError::Overloaded),
        };
        QueryAnswer { requester: query.requester, index, result }
    }

    /// Drops the machine after a query has killed it, and returns the error for that query.
    fn died(&mut self, fault: Fault) -> RequestError {
        self.runner = None;
        match fault {
            Fault::Guest { kind, message } => {
                RequestError::BackendFault { message: BackendFault { kind, message }.to_string() }
            }
            Fault::Host(_) => cannot_be_built(&fault.to_string()),
        }
    }

    /// Applies the pending entries, and drops the machine if its hash chain then differs from the main machine's.
    fn catch_up(&mut self, at: (Index, HashChain), source: &mut RebuildSource) -> Result<(), HostError> {
        let Some(runner) = self.runner.as_mut().filter(|_| !self.pending.is_empty()) else { return Ok(()) };
        let (entries, rulings) = (std::mem::take(&mut self.pending), std::mem::take(&mut self.rulings));
        self.pending_bytes = 0;
        // The main machine has applied these entries, so they need no budget.
        let rulings = Rulings { budget: Budget::Unlimited, rulings };
        let outcome = as_query_failure(runner.apply(&Run { entries, rulings }, source))?;
        let has_died = !matches!(outcome, Ok(RunOutcome { died: None, .. }));
        if has_died || runner.at() != at {
            tracing::error!(entry = %at.0, has_died,
                "the query machine is rebuilt: a query changed the state, or a snapshot did not reproduce it");
            self.has_differed = true;
            self.runner = None;
        }
        Ok(())
    }

    /// Returns the machine's last applied entry and its hash chain.
    #[cfg(test)]
    pub(in crate::server::workers) fn at(&self) -> Option<(Index, HashChain)> {
        self.runner.as_ref().map(Runner::at)
    }
}

/// The error for a query when this node cannot build a query machine.
pub(in crate::server::workers) fn cannot_be_built(reason: &str) -> RequestError {
    let message = format!("this peer can make no instance for queries, whatever they ask: {reason}");
    RequestError::BackendFault { message }
}

/// Turns an error of the query machine into a query failure, since the main machine is still alive. A missing component
/// remains an error of the host.
pub(in crate::server::workers) fn as_query_failure<T>(
    result: Result<T, HostError>,
) -> Result<Result<T, HostError>, HostError> {
    match result {
        Err(error @ RunError::Rebuild(RebuildError::MissingComponent(_))) => Err(error),
        result => Ok(result),
    }
}
