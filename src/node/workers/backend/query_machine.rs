//! The query machine: a component instance of its own for queries.
//!
//! A query must not harm the machine that applies the log, but it may trap, use all its fuel, or change state that it
//! should only read. So queries have a second machine. The first query makes it, and it applies the same entries, many
//! at a time. Its hash chain must then be that of the main machine: if it differs, or the component has died, the query
//! machine is made again.
//!
//! It answers on another thread, while the main machine goes on (`queries`). The entries that it misses meanwhile
//! are kept for it. Where queries take long, a peer has several ([`query_machines`](super::query_machines)).
//!
//! It needs as much memory as the main machine. If it can be copied from that quickly, it is dropped after many entries
//! without a query. That of a large state is made on another thread.

use crate::machine::{Budget, Fault, Ruling, Rulings, Run, RunError, RunOutcome, Runner};
use crate::node::workers::rebuild::{HostError, RebuildError, RebuildSource};
use crate::protocol::{BackendFault, RequestError};
use crate::raft::Entry;
use crate::replica::{Query, QueryAnswer};
use crate::types::{HashChain, Index};

#[derive(Default)]
pub(in crate::node::workers) struct QueryMachine {
    /// None while it is lent, and after it has died or was given up.
    runner: Option<Runner>,
    /// Entries that the main machine has applied and this one has not.
    pending: Vec<Entry>,
    pending_bytes: usize,
    /// The rulings on the pending entries.
    rulings: Vec<(Index, Ruling)>,
    /// Entries applied since the last query.
    idle_entries: usize,
    /// Another thread has the machine, and the pending entries follow those that went with it.
    is_lent: bool,
}

impl QueryMachine {
    /// Most entries that the query machine may be behind. Enough to apply them cheaply in batches, and few enough that
    /// commands, which wait meanwhile on the same thread, are hardly delayed.
    pub(in crate::node::workers) const MAX_PENDING: usize = 64;

    /// Most bytes of the pending entries, which are in memory. The last entry may exceed it.
    const MAX_PENDING_BYTES: usize = 1 << 20;

    /// The same while the machine is lent. With more, it is given up and made again.
    pub(in crate::node::workers) const MAX_MISSED_BYTES: usize = 64 << 20;

    /// Entries without a query after which a machine that can be copied quickly is dropped. To copy it takes as long as
    /// to apply some thousand entries, and commands wait meanwhile, so it must be rare.
    pub(in crate::node::workers) const MAX_IDLE_ENTRIES: usize = 1 << 16;

    /// A machine with the state of the main machine.
    pub(in crate::node::workers) fn new(copy: Runner) -> Self {
        Self { runner: Some(copy), ..Self::default() }
    }

    /// The main machine has applied the first `count` entries of a run, and is now `at` this entry and hash chain.
    /// `can_copy`: whether this machine can be copied from it quickly.
    pub(in crate::node::workers) fn applied(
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

    /// Whether the machine is here, and must apply the pending entries.
    pub(in crate::node::workers) fn is_far_behind(&self) -> bool {
        let may_wait = self.pending.len() < Self::MAX_PENDING && self.pending_bytes < Self::MAX_PENDING_BYTES;
        self.is_here() && !may_wait
    }

    /// Takes out the machine with its pending entries, to answer queries or only to catch up.
    pub(in crate::node::workers) fn lend(&mut self, has_queries: bool) -> Self {
        let idle_entries = if has_queries { 0 } else { self.idle_entries };
        std::mem::replace(self, Self { idle_entries, is_lent: true, ..Self::default() })
    }

    /// Takes the machine from the other thread, where it may have died.
    pub(in crate::node::workers) fn take_back(&mut self, lent: Self) {
        (self.runner, self.is_lent) = (lent.runner, false);
    }

    /// The main machine has gone back to an entry.
    pub(in crate::node::workers) fn rewound(&mut self, to: Index) {
        // A machine that is lent may be ahead too.
        self.is_lent = false;
        self.runner.take_if(|runner| runner.applied() > to);
        self.pending.retain(|entry| entry.index <= to);
        self.pending_bytes = self.pending.iter().map(Entry::size_bytes).sum();
        self.rulings.retain(|(index, _)| *index <= to);
    }

    /// Machines are now rebuilt from a snapshot at this entry.
    pub(in crate::node::workers) fn snapshot_taken(&mut self, at: Index) {
        if let Some(runner) = &mut self.runner {
            runner.snapshot_taken(at);
        }
    }

    /// Whether there is a machine, here or on another thread.
    pub(in crate::node::workers) fn is_made(&self) -> bool {
        self.is_lent || self.is_here()
    }

    /// Whether the machine is on this thread, and alive.
    pub(in crate::node::workers) fn is_here(&self) -> bool {
        self.runner.as_ref().is_some_and(|runner| runner.machine().is_some())
    }

    /// Brings the machine to the state that the main machine had `at` an entry. It is dropped if it does not get there.
    pub(in crate::node::workers) fn reach(&mut self, at: (Index, HashChain), source: &mut RebuildSource) {
        // An error comes again when the next machine is made, and is reported then.
        let has_caught_up = self.catch_up(at, source).is_ok();
        self.runner.take_if(|runner| !has_caught_up || runner.at() != at);
    }

    /// Answers a query from the state that the machine has reached. The query may kill it.
    pub(in crate::node::workers) fn answer(&mut self, query: &Query) -> QueryAnswer {
        self.idle_entries = 0;
        let index = self.runner.as_ref().map_or(Index::ZERO, Runner::applied);
        let result = match self.runner.as_mut().and_then(Runner::machine_mut) {
            Some(machine) => match query.for_backend(machine) {
                Ok(request) => machine.query(request).map_err(|fault| self.died(fault)),
                Err(result) => result,
            },
            None => Err(RequestError::Overloaded),
        };
        QueryAnswer { requester: query.requester, index, result }
    }

    /// A query has killed the machine. Returns its answer.
    fn died(&mut self, fault: Fault) -> RequestError {
        self.runner = None;
        match fault {
            Fault::Guest { kind, message } => {
                RequestError::BackendFault { message: BackendFault { kind, message }.to_string() }
            }
            Fault::Host(_) => cannot_be_built(&fault.to_string()),
        }
    }

    /// Applies the pending entries. If the machine does not arrive at the hash chain of the main machine, it is
    /// dropped.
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
                "the query machine differs from the one that applies: a query has damaged its state; it is made again");
            self.runner = None;
        }
        Ok(())
    }

    /// Returns the entry and the hash chain at which the machine is.
    #[cfg(test)]
    pub(in crate::node::workers) fn at(&self) -> Option<(Index, HashChain)> {
        self.runner.as_ref().map(Runner::at)
    }
}

/// The answer to a query if this node can run none.
pub(in crate::node::workers) fn cannot_be_built(reason: &str) -> RequestError {
    let message = format!("this peer can make no instance for queries, whatever they ask: {reason}");
    RequestError::BackendFault { message }
}

/// Turns an error of the query machine into the failure of a query, since the main machine is alive. A missing
/// component stays an error, so that the node gets it.
pub(in crate::node::workers) fn as_query_failure<T>(
    result: Result<T, HostError>,
) -> Result<Result<T, String>, HostError> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(error @ RunError::Rebuild(RebuildError::MissingComponent(_))) => Err(error),
        Err(error) => Ok(Err(error.to_string())),
    }
}
