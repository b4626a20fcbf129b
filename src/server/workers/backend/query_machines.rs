//! The query machines of a peer, and the queries that wait for them.
//!
//! A peer has one query machine until a query is slow. It then adds *spares*, and two machines share each batch
//! ([`query_batch`](super::query_batch)), so that further slow queries delay no others. Spares take memory and must
//! follow the log, so they are dropped once slow queries stop.
//!
//! A session's answers must arrive in the order of their states, so its queries wait while a machine has earlier ones.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::{Duration, Instant};

use crate::machine::{Machine, Run};
use crate::replica::{Query, Replica, SessionStreamId};
use crate::server::workers::backend::query_batch::{QueryBatch, Returned, TIME_SLICE};
use crate::server::workers::backend::query_machine::QueryMachine;
use crate::server::workers::backend::waiting_queries::WaitingQueries;
#[cfg(test)]
use crate::types::{HashChain, Index};

/// A query that takes this much CPU time counts as slow.
const LONG_QUERY: Duration = Duration::from_millis(2);

/// Maximum number of spares. With two, one remains while a machine that ran out of fuel is being rebuilt.
const MAX_SPARES: u64 = 2;

/// Maximum memory of a peer's spares, in bytes. A larger state gets none, since operators do not plan for more copies.
pub(in crate::server::workers) const MAX_SPARE_BYTES: u64 = 256 << 20;

/// However cheap the last queries were, more than this many take turns.
const MAX_WITHOUT_TURNS: usize = 1_024;

/// How long spares are kept after a long query.
const SPARES_KEPT: Duration = Duration::from_secs(60);

/// Machines are unused once no query has run for this long, and for this many times as long as the last build took.
const MIN_UNUSED_TIME: Duration = Duration::from_millis(200);
const UNUSED_PER_BUILD_TIME: u32 = 5;

/// How long a machine that was built in advance waits for a reader. A redirected client returns after two seconds.
const READER_WAIT: Duration = Duration::from_secs(5);

/// Queries wait for this long after room for a machine was first lacking. By default, the other peers get a job meanwhile.
const MAX_ROOM_WAIT: Duration = Duration::from_millis(600);

/// A shortage that no query has met for this long has ended.
const SHORTAGE_GAP: Duration = Duration::from_secs(10);

pub(in crate::server::workers) struct QueryMachines {
    /// The machines, by number. Those that are lent collect the entries that they miss.
    machines: BTreeMap<u64, QueryMachine>,
    /// The machines that other threads are building. They collect entries too.
    builds: BTreeMap<u64, QueryMachine>,
    /// How long the last of them took.
    pub(super) build_time: Duration,
    /// An idle machine that no longer follows the log. It is kept only for its memory: to load an image over it is
    /// several times as quick as to fill fresh pages, and the next query waits for that.
    pub(in crate::server::workers) retired: Option<Box<Machine>>,
    idle_time: Duration,
    readers_expected_until: Option<Instant>,
    /// When the last query was answered.
    pub(in crate::server::workers) last_query: Option<Instant>,
    /// When room for a machine was first and last lacking, since one was built.
    shortage: Option<Range<Instant>>,
    last_number: u64,
    /// When each [`Loan`] began, by machine number. The machine might have been dropped since.
    loans: BTreeMap<u64, Instant>,
    /// The number of queries of each stream that lent machines hold.
    streams: BTreeMap<SessionStreamId, usize>,
    /// The replica limits its outstanding queries, which bounds the length.
    waiting: WaitingQueries,
    /// How many queries fit into a time slice, judging by the last batch.
    batch_limit: usize,
    /// Up to this many waiting queries are answered so soon that their clients need not take turns.
    max_without_turns: usize,
    /// When the last long query ended, while spares are kept for it.
    last_long: Option<Instant>,
    /// Whether the last attempt to create a machine failed.
    pub(super) is_failing: bool,
    /// Whether a machine has differed from the main machine since the host last looked.
    pub(super) has_differed: bool,
    /// [`LONG_QUERY`], except in tests.
    pub(in crate::server::workers) long_query: Duration,
    /// [`SPARES_KEPT`], except in tests.
    pub(in crate::server::workers) spares_kept: Duration,
    /// [`MAX_ROOM_WAIT`], except in tests.
    pub(in crate::server::workers) max_room_wait: Duration,
}

/// A machine for another thread, and the queries to answer. With an empty batch, it only catches up.
pub(super) struct Loan {
    pub(super) number: u64,
    pub(super) machine: QueryMachine,
    pub(super) batch: QueryBatch,
}

impl QueryMachines {
    pub(super) fn new() -> Self {
        Self {
            machines: BTreeMap::new(),
            builds: BTreeMap::new(),
            build_time: Duration::ZERO,
            retired: None,
            idle_time: Duration::ZERO,
            readers_expected_until: None,
            last_query: None,
            shortage: None,
            last_number: 0,
            loans: BTreeMap::new(),
            streams: BTreeMap::new(),
            waiting: WaitingQueries::default(),
            batch_limit: Replica::MAX_QUERIES_PER_JOB,
            max_without_turns: 0,
            last_long: None,
            is_failing: false,
            has_differed: false,
            long_query: LONG_QUERY,
            spares_kept: SPARES_KEPT,
            max_room_wait: MAX_ROOM_WAIT,
        }
    }

    /// Whether there is no machine, and no loan to wait for.
    pub(crate) fn needs_machine(&self) -> bool {
        self.machines.is_empty() && self.loans.is_empty()
    }

    /// Whether no query waits or runs, and no machine is being built.
    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.loans.is_empty() && self.builds.is_empty()
    }

    /// Whether building the machines again would take little time, compared with the pause in queries.
    pub(super) fn are_unused(&self) -> bool {
        let pause = MIN_UNUSED_TIME.max(self.build_time * UNUSED_PER_BUILD_TIME);
        self.last_query.is_none_or(|at| at.elapsed() >= pause)
    }

    /// Notes that there is no room for a machine, and returns whether that is recent.
    pub(super) fn may_wait_for_room(&mut self, now: Instant) -> bool {
        let earlier = self.shortage.take().filter(|shortage| now - shortage.end < SHORTAGE_GAP);
        let start = earlier.map_or(now, |shortage| shortage.start);
        self.shortage = Some(start..now);
        now - start < self.max_room_wait
    }

    pub(super) fn is_building(&self) -> bool {
        !self.builds.is_empty()
    }

    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Registers a machine that another thread will build with the current state, and returns its number.
    pub(super) fn begin_build(&mut self) -> u64 {
        self.last_number += 1;
        self.builds.insert(self.last_number, QueryMachine::lent());
        self.last_number
    }

    /// Returns what has stood in for a machine while it was built, unless that was dropped meanwhile.
    pub(super) fn end_build(&mut self, number: u64, took: Duration) -> Option<QueryMachine> {
        self.build_time = took;
        self.builds.remove(&number)
    }

    /// Adds a machine that was built, unless it is no longer needed.
    pub(super) fn take_over(&mut self, number: u64, machine: QueryMachine) {
        self.is_failing = false;
        self.shortage = None;
        self.retired = None;
        if self.machines.is_empty() || self.last_long.is_some() {
            self.machines.insert(number, machine);
        }
    }

    /// Drops all machines, including those that are lent, retired or being built.
    pub(super) fn clear(&mut self) {
        self.machines.clear();
        self.builds.clear();
        self.retired = None;
    }

    /// Drops all machines but one, which becomes `retired`. Does nothing while all are on other threads.
    pub(super) fn retire(&mut self) {
        if let Some(machine) = self.machines.values_mut().find_map(QueryMachine::take_machine) {
            self.clear();
            self.retired = Some(machine);
        }
    }

    /// See [`QueryMachine::applied`].
    pub(crate) fn applied(&mut self, run: &Run, count: usize, took: Duration) {
        for machine in self.machines.values_mut().chain(self.builds.values_mut()) {
            machine.applied(run, count, took);
        }
        self.drop_dead();
        self.readers_expected_until.take_if(|until| *until <= Instant::now());
        if !self.has_waiting() && self.readers_expected_until.is_none() {
            self.idle_time += took;
        }
    }

    /// The CPU time of the entries since a query last waited.
    pub(super) fn idle_time(&self) -> Duration {
        self.idle_time
    }

    /// Adds queries for the current state of the main machine, or a later one.
    pub(super) fn enqueue(&mut self, queries: Vec<Query>) {
        self.idle_time = Duration::ZERO;
        self.readers_expected_until = None;
        self.waiting.add(queries);
    }

    /// Keeps the machines from counting as idle until a redirected reader has had time to return.
    pub(super) fn expect_readers(&mut self) {
        self.idle_time = Duration::ZERO;
        self.readers_expected_until = Some(Instant::now() + READER_WAIT);
    }

    pub(super) fn take_waiting(&mut self) -> Vec<Query> {
        self.waiting.extract(&|_| true)
    }

    /// Removes and returns the waiting queries that match.
    pub(super) fn take_waiting_if(&mut self, is_wanted: &dyn Fn(&Query) -> bool) -> Vec<Query> {
        self.waiting.extract(is_wanted)
    }

    /// Lends machines for the waiting queries, and those that lack entries which took `max_lag`.
    pub(super) fn lend(&mut self, max_lag: Duration) -> Vec<Loan> {
        self.waiting.take_turns_beyond(self.max_without_turns);
        let mut loans = Vec::new();
        while !self.waiting.is_empty() {
            let mut here = self.machines.iter().filter(|(_, machine)| machine.is_here()).map(|(number, _)| *number);
            let (Some(first), second) = (here.next(), here.next()) else { break };
            let queries = self.next_batch(if second.is_none() && self.expects_help() { 1 } else { self.batch_limit });
            if queries.is_empty() {
                break;
            }
            let second = second.filter(|_| queries.len() > 1);
            let batch = QueryBatch::new(queries);
            loans.extend([Some(first), second].into_iter().flatten().filter_map(|number| self.loan(number, &batch)));
        }
        // Machines that are far behind catch up, so that the next query need not wait for that.
        while let Some((&number, _)) = self.machines.iter().find(|(_, machine)| machine.is_far_behind(max_lag)) {
            loans.extend(self.loan(number, &QueryBatch::new(VecDeque::new())));
        }
        loans
    }

    /// Takes back a machine, which might have died. Returns whether one of its queries was slow.
    pub(super) fn end_loan(&mut self, returned: Returned) -> bool {
        let Returned { number, machine, unanswered, streams, longest, mean, .. } = returned;
        self.loans.remove(&number);
        // The machine might have been dropped meanwhile.
        self.machines.entry(number).and_modify(|own| own.take_back(machine));
        self.drop_dead();
        self.waiting.put_back(unanswered.into());

        self.batch_limit = per_time_slice(longest, Replica::MAX_QUERIES_PER_JOB);
        if let Some(mean) = mean {
            self.last_query = Some(Instant::now());
            self.max_without_turns = per_time_slice(mean, MAX_WITHOUT_TURNS);
        }

        for stream in streams {
            match self.streams.get_mut(&stream) {
                Some(count) if *count > 1 => *count -= 1,
                _ => drop(self.streams.remove(&stream)),
            }
        }
        longest >= self.long_query
    }

    /// Notes a slow query, and returns how many spares to build for a state of this size.
    pub(in crate::server::workers) fn want_spares(&mut self, memory_bytes: u64) -> u64 {
        self.last_long = Some(Instant::now());
        // Without spares, the next query checks whether there is room for a machine.
        let spares = max_spares(memory_bytes);
        let wanted = spares + u64::from(spares > 0);
        wanted.saturating_sub((self.machines.len() + self.builds.len()) as u64)
    }

    /// Drops the spares if slow queries have stopped, or if a state of `memory_bytes` is too large for them.
    pub(in crate::server::workers) fn trim_spares(&mut self, memory_bytes: u64) {
        let are_too_large = self.machines.len() as u64 > 1 + max_spares(memory_bytes);
        if self.last_long.take_if(|last| are_too_large || last.elapsed() >= self.spares_kept).is_some() {
            self.machines = self.machines.pop_first().into_iter().collect();
            if !self.machines.is_empty() {
                self.builds.clear();
            }
        }
    }

    /// Whether machines are lent, all of them recently. One will then probably be back in time to share the next batch.
    fn expects_help(&self) -> bool {
        self.loans.values().min().is_some_and(|since| since.elapsed() < self.long_query)
    }

    /// Removes up to `limit` waiting queries, skipping streams that have queries in another batch.
    fn next_batch(&mut self, limit: usize) -> VecDeque<Query> {
        let is_blocked = |query: &Query| query.stream().is_some_and(|stream| self.streams.contains_key(&stream));
        let batch = self.waiting.take(limit, is_blocked);
        batch.iter().filter_map(Query::stream).for_each(|stream| *self.streams.entry(stream).or_default() += 1);
        batch
    }

    fn loan(&mut self, number: u64, batch: &QueryBatch) -> Option<Loan> {
        let machine = self.machines.get_mut(&number)?.lend();
        self.loans.insert(number, Instant::now());
        Some(Loan { number, machine, batch: batch.clone() })
    }

    fn drop_dead(&mut self) {
        self.has_differed |= self.machines.values().any(|machine| machine.has_differed);
        self.machines.retain(|_, machine| machine.exists());
    }

    /// Returns the entry and the hash chain of each machine that is here.
    #[cfg(test)]
    pub(in crate::server::workers) fn states(&self) -> Vec<(Index, HashChain)> {
        self.machines.values().filter_map(QueryMachine::at).collect()
    }
}

/// How many queries of this duration fit into a time slice, from one to `max`.
fn per_time_slice(duration: Duration, max: usize) -> usize {
    (TIME_SLICE.as_micros() / duration.as_micros().max(1)).clamp(1, max as u128) as usize
}

/// The number of spares allowed for a state of this size.
fn max_spares(memory_bytes: u64) -> u64 {
    MAX_SPARES.min(MAX_SPARE_BYTES / memory_bytes.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_wait_for_room_only_at_the_start_of_each_shortage() {
        let mut machines = QueryMachines::new();
        let start = Instant::now();
        let moments = [Duration::ZERO, MAX_ROOM_WAIT / 2, MAX_ROOM_WAIT, SHORTAGE_GAP, 2 * SHORTAGE_GAP];
        assert_eq!(moments.map(|after| machines.may_wait_for_room(start + after)), [true, true, false, false, true]);
    }
}
