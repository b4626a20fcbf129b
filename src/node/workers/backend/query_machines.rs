//! The query machines of a peer, and the queries that wait for them.
//!
//! A peer has one, until a query takes long. Then it gets *spares*, and two machines share each batch
//! ([`query_batch`](super::query_batch)), so that the next long queries delay no others. Spares cost memory, and they apply all
//! entries: they are dropped when long queries have ceased.
//!
//! The answers of a session must come in the order of their states. So its queries wait while a machine has earlier ones.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use crate::machine::{Run, RunError, Runner};
use crate::node::workers::backend::capture::Capturer;
use crate::node::workers::backend::query_batch::{QueryBatch, Returned};
use crate::node::workers::backend::query_machine::{QueryMachine, as_query_failure};
use crate::node::workers::rebuild::{RebuildError, RebuildSource};
use crate::replica::{Query, QueryAnswer, Replica, SessionStreamId};
use crate::types::{HashChain, Index};

/// A query that takes this much processor time is long.
const LONG_QUERY: Duration = Duration::from_millis(2);

/// Most spares. With two, one is left while a machine is made again that a long query has killed by using up its fuel.
const MAX_SPARES: u64 = 2;

/// Most memory of the spares of a peer, in bytes. A larger state gets none: nobody has planned for more copies of it.
pub(in crate::node::workers) const MAX_SPARE_BYTES: u64 = 256 << 20;

/// How long spares are kept after a long query.
const SPARES_KEPT: Duration = Duration::from_secs(60);

pub(in crate::node::workers) struct QueryMachines {
    /// By their numbers. Those that are lent, or being made, collect the entries that they miss.
    machines: BTreeMap<u64, QueryMachine>,
    last_number: u64,
    /// Since when each [`Loan`] has been on another thread, by the number of its machine, which may have been given up.
    loans: BTreeMap<u64, Instant>,
    /// How many queries of each stream the loans have.
    streams: BTreeMap<SessionStreamId, usize>,
    /// A replica limits its outstanding queries, and so their number.
    waiting: VecDeque<Query>,
    /// The last entry that these must see.
    waiting_at: Index,
    /// When the last long query ended, while spares are kept for it.
    last_long: Option<Instant>,
    /// The last attempt to make a machine has failed.
    is_failing: bool,
    /// [`LONG_QUERY`], but for tests.
    pub(in crate::node::workers) long_query: Duration,
    /// [`SPARES_KEPT`], but for tests.
    pub(in crate::node::workers) spares_kept: Duration,
}

/// A machine for another thread, with what it is to answer. Without queries it only catches up.
pub(in crate::node::workers) struct Loan {
    pub(in crate::node::workers) number: u64,
    pub(in crate::node::workers) machine: QueryMachine,
    pub(in crate::node::workers) batch: QueryBatch,
}

impl QueryMachines {
    pub(in crate::node::workers) fn new() -> Self {
        Self {
            machines: BTreeMap::new(),
            last_number: 0,
            loans: BTreeMap::new(),
            streams: BTreeMap::new(),
            waiting: VecDeque::new(),
            waiting_at: Index::ZERO,
            last_long: None,
            is_failing: false,
            long_query: LONG_QUERY,
            spares_kept: SPARES_KEPT,
        }
    }

    /// Whether a machine is here or lent. Nobody waits for spares that are being made.
    pub(in crate::node::workers) fn is_made(&self) -> bool {
        self.machines.iter().any(|(number, machine)| machine.is_here() || self.loans.contains_key(number))
    }

    pub(in crate::node::workers) fn has_loans(&self) -> bool {
        !self.loans.is_empty()
    }

    /// Makes a machine in the state of the main machine, or returns why it cannot be made. None is made either if a
    /// snapshot has replaced the log.
    pub(in crate::node::workers) fn make(
        &mut self,
        main: &mut Runner,
        capturer: &mut Capturer,
        source: &mut RebuildSource,
    ) -> Result<Result<(), String>, RunError<RebuildError>> {
        let made = match capturer.copy(main, source)? {
            Some(copy) => Ok(copy),
            None => as_query_failure(Runner::replayed(main.target().clone(), source))?,
        };
        if let (Err(reason), false) = (&made, self.is_failing) {
            tracing::error!(reason, "the query machine cannot be made: queries fail until it can");
        }
        self.is_failing = made.is_err();
        Ok(made.map(|copy| self.take_over(copy)))
    }

    /// Takes over a machine with the state of the main machine.
    pub(in crate::node::workers) fn take_over(&mut self, copy: Runner) {
        self.add(QueryMachine::new(copy));
        self.drop_dead();
    }

    /// Gives up all machines, also those on other threads.
    pub(in crate::node::workers) fn clear(&mut self) {
        self.machines.clear();
    }

    /// See [`QueryMachine::applied`].
    pub(in crate::node::workers) fn applied(
        &mut self,
        run: &Run,
        count: usize,
        at: (Index, HashChain),
        can_copy: bool,
        source: &mut RebuildSource,
    ) -> Result<(), RunError<RebuildError>> {
        let result =
            self.machines.values_mut().try_for_each(|machine| machine.applied(run, count, at, can_copy, source));
        self.drop_dead();
        result
    }

    /// The main machine has gone back to an entry.
    pub(in crate::node::workers) fn rewound(&mut self, to: Index) {
        self.machines.values_mut().for_each(|machine| machine.rewound(to));
        self.drop_dead();
    }

    /// Machines are now rebuilt from a snapshot at this entry.
    pub(in crate::node::workers) fn snapshot_taken(&mut self, at: Index) {
        self.machines.values_mut().for_each(|machine| machine.snapshot_taken(at));
    }

    /// Answers queries on this thread, from the state that the main machine had `at` an entry. Stops early if there is no
    /// machine, as after a query that has killed it.
    pub(in crate::node::workers) fn answer(
        &mut self,
        queries: &[Query],
        at: (Index, HashChain),
        source: &mut RebuildSource,
    ) -> Vec<QueryAnswer> {
        let Some(machine) = self.machines.values_mut().find(|machine| machine.is_here()) else { return Vec::new() };
        machine.reach(at, source);
        let answers = queries.iter().map_while(|query| machine.is_made().then(|| machine.answer(query))).collect();
        self.drop_dead();
        answers
    }

    /// Lets queries wait that must see entry `at`.
    pub(in crate::node::workers) fn wait(&mut self, at: Index, queries: Vec<Query>) {
        self.waiting_at = if self.waiting.is_empty() && !self.has_loans() { at } else { self.waiting_at.max(at) };
        self.waiting.extend(queries);
    }

    /// Takes out the waiting queries that match.
    pub(in crate::node::workers) fn take_waiting_if(&mut self, is_wanted: &dyn Fn(&Query) -> bool) -> Vec<Query> {
        let (taken, left): (Vec<_>, Vec<_>) = std::mem::take(&mut self.waiting).into_iter().partition(is_wanted);
        self.waiting.extend(left);
        taken
    }

    /// Takes out the queries for which no loan will come back, and the entry that they must see.
    pub(in crate::node::workers) fn take_stranded(&mut self) -> Option<(Index, Vec<Query>)> {
        let are_stranded = !self.waiting.is_empty() && !self.has_loans();
        are_stranded.then(|| (self.waiting_at, std::mem::take(&mut self.waiting).into()))
    }

    /// Lends machines for the queries that wait, while the main machine is at entry `applied`.
    pub(in crate::node::workers) fn lend(&mut self, applied: Index) -> Vec<Loan> {
        let mut loans = Vec::new();
        while self.waiting_at <= applied && !self.waiting.is_empty() {
            let mut here = self.machines.iter().filter(|(_, machine)| machine.is_here()).map(|(number, _)| *number);
            let (Some(first), second) = (here.next(), here.next()) else { break };
            let queries =
                self.next_batch(if second.is_none() && self.expects_help() { 1 } else { Replica::MAX_QUERIES_PER_JOB });
            if queries.is_empty() {
                break;
            }
            let second = second.filter(|_| queries.len() > 1);
            let batch = QueryBatch::new(queries);
            loans.extend([Some(first), second].into_iter().flatten().filter_map(|number| self.loan(number, &batch)));
        }
        // Commands are not to wait for what a machine has missed either.
        while let Some((&number, _)) = self.machines.iter().find(|(_, machine)| machine.is_far_behind()) {
            loans.extend(self.loan(number, &QueryBatch::new(VecDeque::new())));
        }
        loans
    }

    /// A machine is back, or has died. Returns whether one of its queries was long.
    pub(in crate::node::workers) fn end_loan(&mut self, returned: Returned) -> bool {
        let Returned { number, machine, unanswered, streams, longest } = returned;
        self.loans.remove(&number);
        self.take_back(number, machine);
        unanswered.into_iter().rev().for_each(|query| self.waiting.push_front(query));
        for stream in streams {
            match self.streams.get_mut(&stream) {
                Some(count) if *count > 1 => *count -= 1,
                _ => drop(self.streams.remove(&stream)),
            }
        }
        longest >= self.long_query
    }

    /// A query was long. Returns the numbers of the spares to be made of the present state, which takes `memory_bytes`.
    pub(in crate::node::workers) fn order_spares(&mut self, memory_bytes: u64) -> Vec<u64> {
        self.last_long = Some(Instant::now());
        let spares = max_spares(memory_bytes);
        // The first machine is made by the query that needs it.
        let missing = (spares + u64::from(self.is_made())).saturating_sub(self.machines.len() as u64);
        (0..missing).map(|_| self.add(QueryMachine::expected())).collect()
    }

    /// A machine has come from another thread. It is dropped if it was given up meanwhile.
    pub(in crate::node::workers) fn take_back(&mut self, number: u64, machine: QueryMachine) {
        self.machines.entry(number).and_modify(|own| own.take_back(machine));
        self.drop_dead();
    }

    /// Drops the spares if long queries have ceased, or if the state has grown to `memory_bytes` and they take too much.
    pub(in crate::node::workers) fn trim_spares(&mut self, memory_bytes: u64) {
        let are_too_large = self.machines.len() as u64 > 1 + max_spares(memory_bytes);
        if self.last_long.take_if(|last| are_too_large || last.elapsed() >= self.spares_kept).is_some() {
            let is_ready = |number: &u64| self.machines[number].is_here() || self.loans.contains_key(number);
            let kept = self.machines.keys().copied().find(is_ready);
            self.machines.retain(|number, _| Some(*number) == kept);
        }
    }

    /// Whether machines are lent, none of them for long: one may be back at once, to share the next batch.
    fn expects_help(&self) -> bool {
        self.loans.values().min().is_some_and(|since| since.elapsed() < self.long_query)
    }

    /// Takes out up to `most` of the waiting queries, but none of a stream that has queries in another batch.
    fn next_batch(&mut self, most: usize) -> VecDeque<Query> {
        let (mut batch, mut passed) = (VecDeque::with_capacity(most.min(self.waiting.len())), Vec::new());
        while let Some(query) = self.waiting.pop_front_if(|_| batch.len() < most) {
            if query.stream().is_some_and(|stream| self.streams.contains_key(&stream)) {
                passed.push(query);
            } else {
                batch.push_back(query);
            }
        }
        passed.into_iter().rev().for_each(|query| self.waiting.push_front(query));
        batch.iter().filter_map(Query::stream).for_each(|stream| *self.streams.entry(stream).or_default() += 1);
        batch
    }

    fn loan(&mut self, number: u64, batch: &QueryBatch) -> Option<Loan> {
        let machine = self.machines.get_mut(&number)?.lend(!batch.is_empty());
        self.loans.insert(number, Instant::now());
        Some(Loan { number, machine, batch: batch.clone() })
    }

    fn add(&mut self, machine: QueryMachine) -> u64 {
        self.last_number += 1;
        self.machines.insert(self.last_number, machine);
        self.last_number
    }

    fn drop_dead(&mut self) {
        self.machines.retain(|_, machine| machine.is_made());
    }

    /// Returns the entry and the hash chain of each machine that is here.
    #[cfg(test)]
    pub(in crate::node::workers) fn states(&self) -> Vec<(Index, HashChain)> {
        self.machines.values().filter_map(QueryMachine::at).collect()
    }
}

/// How many spares a state may have that takes `memory_bytes`.
fn max_spares(memory_bytes: u64) -> u64 {
    MAX_SPARES.min(MAX_SPARE_BYTES / memory_bytes.max(1))
}
