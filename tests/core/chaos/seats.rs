//! Tests the checkers of the service workloads on histories from a simulated service, with and without bugs.

use std::collections::{BTreeMap, BTreeSet};

use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use zraft_test_support::chaos::check::seats::{CAPACITY, HOLD_MS, REQUEST_ID_KEPT_MS};
use zraft_test_support::chaos::check::{self, Outcome};
use zraft_test_support::chaos::history::{
    Answer, Call, History, Notice, Operation, Outcome as Ended, Seats, SessionNotice, Workload,
};

const MS: u64 = 1_000_000;
const CALLS: u32 = 250;
const EVENT: u32 = 0;
/// IDs are far above all log indexes.
const FIRST_ID: u64 = 1 << 48;

/// A bug in the simulated service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    /// A retried call runs again but returns its first answer.
    RunsTwice,
    /// A retried call runs again and returns a new answer.
    AnswersTwice,
    /// Some confirmed tickets are sold again.
    SellsTwice,
    /// Some sales are acknowledged and then lost.
    LosesSales,
    /// Some tickets never expire.
    LosesTimers,
    /// Some tickets expire early.
    EndsEarly,
    /// Seats are sold although their ticket has expired.
    SellsLate,
    /// Some queries read stale state.
    ReadsOldState,
    /// Live queries miss the final changes.
    MissesChanges,
    /// A live query fails over to a replica that is behind.
    GoesBack,
}

const BUGS: [Bug; 10] = [
    Bug::RunsTwice,
    Bug::AnswersTwice,
    Bug::SellsTwice,
    Bug::LosesSales,
    Bug::LosesTimers,
    Bug::EndsEarly,
    Bug::SellsLate,
    Bug::ReadsOldState,
    Bug::MissesChanges,
    Bug::GoesBack,
];

/// A ticket as the service stores it.
#[derive(Clone, Copy)]
struct Held {
    seats: u64,
    until_ms: u64,
    ends_ms: u64,
}

/// The service, its clients and their history.
struct Simulation {
    rng: ChaCha8Rng,
    bug: Option<Bug>,
    now_ms: u64,
    index: u64,
    held: BTreeMap<u64, Held>,
    sold: u64,
    /// Every state so far, as log index, free seats and sold seats.
    states: Vec<(u64, u64, u64)>,
    /// The tickets issued to clients.
    tickets: Vec<u64>,
    /// The last value that each of the two live queries delivered.
    told: [Option<u64>; 2],
    operations: Vec<Operation>,
}

impl Simulation {
    /// Simulates all write calls.
    fn work(seed: u64, bug: Option<Bug>) -> Self {
        let (rng, operations) = (ChaCha8Rng::seed_from_u64(seed), Vec::new());
        let (held, states, tickets) = (BTreeMap::new(), vec![(0, CAPACITY, 0)], Vec::new());
        let mut this =
            Self { rng, bug, now_ms: 5_000, index: 0, held, sold: 0, states, tickets, told: [None; 2], operations };
        for request in 0..CALLS.into() {
            this.pass(300);
            match this.rng.random_range(0..8) {
                0..4 => this.hold(request),
                4..6 => this.confirm(request),
                6 => this.count(Seats::Free),
                _ => this.count(Seats::Sold),
            }
            this.tell(false);
        }
        this
    }

    fn run(seed: u64, bug: Option<Bug>) -> History {
        let mut this = Self::work(seed, bug);
        // Writes have stopped, but tickets still expire.
        (0..400).for_each(|_| {
            this.pass(300);
            this.tell(bug == Some(Bug::MissesChanges));
        });
        this.count(Seats::Free);
        this.count(Seats::Sold);
        this.now_ms += 20_000;
        (0..2).for_each(|live| this.record(Call::EndLive { live }, 0, Ended::Ok(Answer::Done)));
        this.history()
    }

    fn history(self) -> History {
        History { operations: self.operations, ..History::default() }
    }

    /// Advances time and expires tickets.
    fn pass(&mut self, about_ms: u64) {
        self.now_ms += self.rng.random_range(about_ms / 2..about_ms * 2);
        let due: Vec<_> = self.held.iter().filter(|(_, held)| held.ends_ms <= self.now_ms).map(|(id, _)| *id).collect();
        for id in due {
            self.held.remove(&id);
            self.changed();
        }
    }

    /// Records the state after an entry has been applied.
    fn changed(&mut self) {
        self.index += 1;
        let held: u64 = self.held.values().map(|held| held.seats).sum();
        self.states.push((self.index, CAPACITY.saturating_sub(held + self.sold), self.sold));
    }

    fn has(&mut self, bug: Bug, one_in: u32) -> bool {
        self.bug == Some(bug) && self.rng.random_ratio(1, one_in)
    }

    /// Records an operation that takes effect now.
    fn record(&mut self, call: Call, reach_ms: u64, outcome: Ended) {
        let (before, after) = (self.rng.random_range(0..=reach_ms), self.rng.random_range(0..=reach_ms));
        let (called_ns, ended_ns) = ((self.now_ms - before) * MS, (self.now_ms + after) * MS);
        let (workload, client, process) = (Workload::Seats, 0, 0);
        self.operations.push(Operation { workload, client, process, call, called_ns, ended_ns, outcome });
    }

    /// Records a call. Sometimes the answer is lost and the client retries.
    fn record_call(&mut self, call: Call, answer: Answer, run_again: impl FnOnce(&mut Self) -> Answer) {
        if self.rng.random_ratio(4, 5) {
            return self.record(call, 400, Ended::Ok(answer));
        }
        self.record(call, 400, Ended::Unknown(String::new()));
        self.pass(2_000);
        let is_twice = self.bug == Some(Bug::RunsTwice) || self.bug == Some(Bug::AnswersTwice);
        let new = if is_twice { run_again(self) } else { answer.clone() };
        if self.bug == Some(Bug::AnswersTwice) {
            self.record(call, 400, Ended::Ok(answer));
            self.record(call, 400, Ended::Ok(new));
        } else {
            self.record(call, 400, Ended::Ok(new));
        }
    }

    fn hold(&mut self, request: u64) {
        let seats = self.rng.random_range(1..=2);
        let run = |this: &mut Self| {
            let free = this.states.last().unwrap().1;
            if free < seats {
                this.changed();
                return Answer::TooFew { free };
            }
            let until_ms = this.now_ms + HOLD_MS;
            let lag_ms = this.rng.random_range(0..4_000);
            let ends_ms = match () {
                () if this.has(Bug::LosesTimers, 4) => u64::MAX,
                () if this.has(Bug::EndsEarly, 5) => until_ms - 15_000,
                () => until_ms + lag_ms,
            };
            let id = FIRST_ID + this.index;
            this.held.insert(id, Held { seats, until_ms, ends_ms });
            this.changed();
            Answer::Ticket { id, index: this.index, until_ms }
        };
        let answer = run(self);
        if let Answer::Ticket { id, .. } = answer {
            self.tickets.push(id);
        }
        let call = Call::Hold { request, event: EVENT, seats: seats as u32 };
        self.record_call(call, answer, run);
    }

    fn confirm(&mut self, request: u64) {
        // A client knows a ticket only after the call that created it has returned.
        let mut known = BTreeSet::new();
        for operation in self.operations.iter().filter(|one| one.ended_ns < (self.now_ms - 400) * MS) {
            if let Ended::Ok(Answer::Ticket { id, .. }) = operation.outcome {
                known.insert(id);
            }
        }
        let tickets: Vec<_> = self.tickets.iter().copied().filter(|id| known.contains(id)).collect();
        // Pick a recent ticket or the next one to expire.
        let next = self.held.keys().next().copied().filter(|id| tickets.contains(id) && self.rng.random_ratio(1, 2));
        let last = &tickets[tickets.len().saturating_sub(4)..];
        let Some(ticket) = next.or_else(|| last.choose(&mut self.rng).copied()) else { return };
        let run = |this: &mut Self| {
            let held = this.held.get(&ticket).copied();
            let is_late = this.has(Bug::SellsLate, 1);
            if let Some(held) = held.filter(|held| this.now_ms < held.until_ms || is_late) {
                if !this.has(Bug::SellsTwice, 2) {
                    this.held.remove(&ticket);
                }
                this.sold += if this.has(Bug::LosesSales, 10) { 0 } else { held.seats };
                this.changed();
                return Answer::Index(this.index);
            }
            this.changed();
            Answer::NotHeld
        };
        let answer = run(self);
        self.record_call(Call::Confirm { request, ticket }, answer, run);
    }

    fn count(&mut self, seats: Seats) {
        let age = if self.has(Bug::ReadsOldState, 2) { 10 } else { 1 };
        let (_, free, sold) = self.states[self.states.len().saturating_sub(age)];
        let count = if seats == Seats::Free { free } else { sold };
        self.record(Call::CountSeats { event: EVENT, seats }, 400, Ended::Ok(Answer::Count(count)));
    }

    /// Delivers updates to the live queries, skipping some intermediate values.
    fn tell(&mut self, is_silent: bool) {
        for (live, seats) in [(0, Seats::Free), (1, Seats::Sold)] {
            let age = if self.has(Bug::GoesBack, 10) { 10 } else { 1 };
            let (index, free, sold) = self.states[self.states.len().saturating_sub(age)];
            let count = if seats == Seats::Free { free } else { sold };
            let told = &mut self.told[live as usize];
            if *told != Some(count) && !is_silent && self.rng.random_ratio(2, 3) {
                *told = Some(count);
                let call = Call::Told { live, event: EVENT, seats };
                self.record(call, 0, Ended::Ok(Answer::Seen { index, count }));
            }
        }
    }
}

fn verdict(history: &History, workload: Workload) -> Outcome {
    check::check(history).into_iter().find(|verdict| verdict.workload == workload.name()).unwrap().outcome
}

#[test]
fn a_right_service_is_valid() {
    for seed in 0..300 {
        let history = Simulation::run(seed, None);
        let found = verdict(&history, Workload::Seats);
        assert!(matches!(found, Outcome::Valid { .. }), "seed {seed}: {found:?}");
    }
}

#[test]
fn each_bug_of_a_service_is_found() {
    const SEEDS: u64 = 40;
    for bug in BUGS {
        let is_found =
            |seed: &u64| matches!(verdict(&Simulation::run(*seed, Some(bug)), Workload::Seats), Outcome::Violation(_));
        let found = (0..SEEDS).filter(is_found).count();
        assert!(found > 30, "{bug:?} is found in {found} of {SEEDS} histories");
    }
}

#[test]
fn seats_that_are_still_held_at_the_end_need_a_longer_run() {
    let mut simulation = Simulation::work(1, None);
    simulation.pass(2_000);
    simulation.count(Seats::Free);
    simulation.count(Seats::Sold);
    let found = verdict(&simulation.history(), Workload::Seats);
    assert!(matches!(&found, Outcome::Unknown(why) if why.contains("too short")), "{found:?}");
}

/// Checks a history in which session 9 joins event 3 at 1 s and is closed at 5 s. `counts` lists the times and results
/// of presence queries.
fn presence(counts: &[(u64, u64)]) -> Outcome {
    let operation = |at: u64, call, answer| {
        let (workload, at_ns) = (Workload::Presence, at * 1_000 * MS);
        let outcome = Ended::Ok(answer);
        Operation { workload, client: 0, process: 0, call, called_ns: at_ns, ended_ns: at_ns, outcome }
    };
    let mut operations = vec![
        operation(1, Call::Here { session: 9, event: 3 }, Answer::Done),
        operation(4, Call::Live { session: 9 }, Answer::Done),
        operation(5, Call::Close { session: 9 }, Answer::Done),
    ];
    operations.extend(counts.iter().map(|(at, n)| operation(*at, Call::CountPresent { event: 3 }, Answer::Count(*n))));
    let notice = Notice::Ended { how: "was closed".to_owned() };
    let notice = SessionNotice { workload: Workload::Presence, client: 0, session: 9, at_ns: 5_000 * MS, notice };
    verdict(&History { operations, notices: vec![notice], is_cut: false }, Workload::Presence)
}

#[test]
fn presence_lasts_as_long_as_the_session() {
    assert!(matches!(presence(&[(2, 1), (3, 1), (6, 0)]), Outcome::Valid { .. }));
    let wrong = [
        (&[(2, 0), (6, 0)][..], "its session was alive"),
        (&[(2, 1), (6, 1)], "its session was over"),
        (&[(2, 2), (6, 0)], "only one session"),
    ];
    for (counts, why) in wrong {
        let found = presence(counts);
        assert!(matches!(&found, Outcome::Violation(found) if found.contains(why)), "{counts:?}: {found:?}");
    }
}

#[test]
fn the_checker_knows_how_long_request_ids_are_kept() {
    assert_eq!(REQUEST_ID_KEPT_MS, zraft::protocol::REQUEST_ID_KEPT_MS);
}
