//! The query machine: a separate instance of a backend that answers queries.
//!
//! A query can trap, exhaust its fuel, or modify state that it should only read, and none of that may harm the machine
//! that applies the log. The first query therefore creates a second machine, which follows the first.
//! If its hash chain then differs from the main machine's, or if it dies, it is rebuilt. Where an image of the main machine
//! is cheaper than the entries, it loads that instead. From time to time it loads one anyway, since a query can change its
//! memory in ways that no outcome shows.
//!
//! It runs only on other threads, both to answer and to catch up (`queries`). The host just keeps the entries that it
//! lacks. While queries are slow, a peer has several ([`query_machines`](super::query_machines)).

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::machine::{Budget, Fault, Image, Machine, ReplayTarget, Ruling, Rulings, Run};
use crate::protocol::{BackendFault, RequestError};
use crate::raft::Entry;
use crate::replica::{Query, QueryAnswer};
use crate::server::workers::backend::build::MachineSource;
use crate::server::workers::rebuild::RebuildSource;
use crate::types::{HashChain, Index};

#[derive(Default)]
pub(in crate::server::workers) struct QueryMachine {
    /// `None` while the machine is lent, and after it has died or been dropped.
    machine: Option<Box<Machine>>,
    /// Entries that the main machine has applied and this one has not.
    pending: Vec<Entry>,
    pending_bytes: usize,
    /// The CPU time that they took on the main machine.
    pending_time: Duration,
    /// The rulings on the pending entries.
    rulings: Vec<(Index, Ruling)>,
    /// Whether another thread has the machine. If so, the pending entries follow those that it took along.
    is_lent: bool,
    /// Whether it was dropped because an entry had another outcome than on the main machine.
    pub(super) has_differed: bool,
    /// When its first query began, since it was last a copy of the main machine.
    disturbed_at: Option<Instant>,
}

impl QueryMachine {
    /// The machine catches up without a query once the pending entries took this long, or have this size. The next
    /// query would have to wait for them. It may lag further if an image can replace them.
    pub(crate) const MAX_PENDING_TIME: Duration = Duration::from_millis(1);
    const MAX_PENDING_BYTES: usize = 1 << 20;

    /// Maximum size of the pending entries while the machine is lent. Beyond it, the machine is dropped and rebuilt.
    pub(crate) const MAX_MISSED_BYTES: usize = 64 << 20;

    /// Stands in for a machine with the current state, which another thread has or builds.
    pub(super) fn lent() -> Self {
        Self { is_lent: true, ..Self::default() }
    }

    /// Receives the machine that another thread has built.
    pub(super) fn built(self, mut machine: Box<Machine>) -> Self {
        // A copy of a full leader would have no memory left for answers.
        machine.set_budget(Budget::Relaxed);
        Self { machine: Some(machine), is_lent: false, ..self }
    }

    /// Records that the main machine has applied the first `count` entries of `run`, in this much CPU time.
    pub(super) fn applied(&mut self, run: &Run, count: usize, took: Duration) {
        if !self.exists() || self.pending_bytes > Self::MAX_MISSED_BYTES {
            *self = Self::default();
            return;
        }

        let entries = &run.entries[..count];
        self.pending.extend_from_slice(entries);
        self.pending_bytes += entries.iter().map(Entry::size_bytes).sum::<usize>();
        self.pending_time += took;

        let is_applied = |index: Index| entries.last().is_some_and(|last| index <= last.index);
        self.rulings.extend(run.rulings.rulings.iter().filter(|(index, _)| is_applied(*index)).cloned());
    }

    /// The CPU time of the pending entries, unless it is too short to matter.
    pub(super) fn lag(&self) -> Option<Duration> {
        Some(self.pending_time).filter(|time| *time >= Self::MAX_PENDING_TIME)
    }

    /// For how long a query might have left its traces in the machine.
    pub(super) fn disturbed_for(&self) -> Option<Duration> {
        self.disturbed_at.map(|at| at.elapsed())
    }

    /// Whether the machine is on this thread and must catch up.
    pub(super) fn is_far_behind(&self, max_lag: Duration) -> bool {
        let may_wait = self.pending_time < max_lag && self.pending_bytes < Self::MAX_PENDING_BYTES;
        self.is_here() && !may_wait
    }

    /// Lends the machine and its pending entries to another thread, to answer queries or just to catch up.
    pub(super) fn lend(&mut self) -> Self {
        std::mem::replace(self, Self::lent())
    }

    /// Takes the machine back from the other thread, where it might have died.
    pub(super) fn take_back(&mut self, lent: Self) {
        self.machine = lent.machine;
        self.has_differed = lent.has_differed;
        self.disturbed_at = lent.disturbed_at;
        self.is_lent = false;
    }

    /// Whether there is a machine, here or on another thread.
    pub(super) fn exists(&self) -> bool {
        self.is_lent || self.is_here()
    }

    /// Whether the machine is on this thread, and alive.
    pub(super) fn is_here(&self) -> bool {
        self.machine.is_some()
    }

    /// Gives up the machine, if it is on this thread.
    pub(super) fn take_machine(&mut self) -> Option<Box<Machine>> {
        self.machine.take()
    }

    /// Reaches `target` from an image and the log after it, instead of through the pending entries. Drops the machine if
    /// that fails.
    pub(super) fn skip_to(&mut self, image: Arc<Image>, target: ReplayTarget, source: &mut RebuildSource) {
        let Some(outdated) = std::mem::take(self).machine else { return };
        let from = MachineSource::ImageOver(outdated, image, target);
        if let Ok(Ok(Some(machine))) = source.memory.clone().bounded(|| from.build(source)) {
            *self = Self::default().built(Box::new(machine));
        }
    }

    /// Applies the pending entries, and drops the machine unless that leads to the main machine's state `at`.
    pub(super) fn catch_up(&mut self, at: (Index, HashChain), source: &mut RebuildSource) {
        let Some(machine) = &mut self.machine else { return };
        // Fuel stays limited, since a state that a query has changed can lead into an endless loop.
        let rulings = Rulings { budget: Budget::Relaxed, rulings: std::mem::take(&mut self.rulings) };
        let entries = std::mem::take(&mut self.pending);
        // The outcomes of many entries might not fit into memory.
        let mut batches = entries.chunks(Machine::MAX_BATCH_ENTRIES);
        let fault = batches.find_map(|batch| machine.apply(batch, &rulings, source).err());

        if fault.is_some() || self.at() != Some(at) {
            tracing::error!(entry = %at.0, ?fault,
                "the query machine is rebuilt: a query changed the state, or a snapshot did not reproduce it");
            self.has_differed = true;
            self.machine = None;
        }
    }

    /// Answers a query from the machine's current state. The query can kill the machine.
    pub(super) fn answer(&mut self, query: &Query) -> QueryAnswer {
        self.disturbed_at.get_or_insert_with(Instant::now);
        let index = self.at().map_or(Index::ZERO, |(index, _)| index);
        let result = match self.machine.as_deref_mut() {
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
        self.machine = None;
        match fault {
            Fault::Guest { kind, message } => {
                RequestError::BackendFault { message: BackendFault { kind, message }.to_string() }
            }
            Fault::Host(_) => cannot_be_built(&fault.to_string()),
        }
    }

    /// Returns the machine's last applied entry and its hash chain.
    pub(super) fn at(&self) -> Option<(Index, HashChain)> {
        self.machine.as_ref().map(|machine| (machine.applied().index, machine.chain()))
    }
}

/// The error for a query when this node cannot build a query machine.
pub(super) fn cannot_be_built(reason: &str) -> RequestError {
    let message =
        format!("this peer cannot create the instance that answers queries, so every query fails here: {reason}");
    RequestError::BackendFault { message }
}
