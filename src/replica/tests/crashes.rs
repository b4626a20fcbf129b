//! Connections whose requests keep crashing the component, in simulated time.

use super::*;
use crate::machine::ApplyFailure;
use crate::protocol::{BackendFault, GuestFault};

const PANIC: &str = "panic";
const CULPRIT: u64 = 1;
const OTHER: u64 = 2;

fn origin(connection: u64) -> Origin {
    Origin::new(None, connection)
}

/// A leader whose machine needs a rebuild after each panic, and one more to find it in a batch.
struct Crashing {
    harness: Harness,
    rebuild_ms: u64,
    rebuilt_at_ms: u64,
    /// Whether the machine has crashed somewhere in the first job.
    is_searching: bool,
    has_sessions: bool,
    sent: BTreeMap<u64, u64>,
    answered: BTreeMap<u64, u64>,
}

impl Crashing {
    fn new(rebuild_ms: u64, has_sessions: bool) -> Self {
        let mut leader = Self {
            harness: Harness::settled_leader(),
            rebuild_ms,
            rebuilt_at_ms: 0,
            is_searching: false,
            has_sessions,
            sent: [(CULPRIT, 0), (OTHER, 0)].into(),
            answered: [(CULPRIT, 0), (OTHER, 0)].into(),
        };
        leader.harness.replica.levels.cluster = FeatureLevel::DROPPED_WRITES;
        if has_sessions {
            leader.harness.attach(CULPRIT, open(100_000));
            leader.harness.attach(OTHER, open(100_000));
            leader.step();
        }
        leader
    }

    /// Sends commands until `depth` are unanswered.
    fn fill(&mut self, connection: u64, text: &str, depth: u64) {
        let sent = self.sent.get_mut(&connection).unwrap();
        while *sent < self.answered[&connection] + depth {
            *sent += 1;
            if self.has_sessions {
                self.harness.ask_unsettled(connection, command(*sent, text));
            } else {
                let ticket = Ticket(10 * *sent + connection);
                self.harness.replica.write(ticket, Some(origin(connection)), data(text), NO_DEADLINE_MS);
            }
        }
    }

    /// Lets a millisecond pass.
    fn step(&mut self) {
        let harness = &mut self.harness;
        harness.now_ms += 1;
        if harness.now_ms.is_multiple_of(TICK_MS) {
            harness.replica.tick(harness.now());
            let (at, chain) = harness.replica.machine();
            let level = FeatureLevel::FIRST;
            let report = Report { applied: Some((at, chain)), mark: None, retry: None, needs_after: None, level };
            let reply = Message::HeartbeatReply { round: harness.heartbeat_rounds().pop().unwrap_or_default() };
            harness.receive_with(TWO, harness.term(), reply, Some(Piggyback::Report(report)));
            harness.messages.clear();
        }
        harness.settle();
        harness.replicate();
        self.work();
        self.harness.settle();

        let raft = self.harness.replica.raft();
        assert!(raft.is_leader() && raft.transferring_to().is_none());
        let tickets = self.harness.answers.extract_if(.., |_, result| *result != Err(RequestError::Overloaded));
        let streams = self.harness.events.extract_if(.., |(_, event)| matches!(event, SessionEvent::Written { .. }));
        for connection in tickets.map(|(ticket, _)| ticket.0 % 10).chain(streams.map(|(stream, _)| stream.0)) {
            *self.answered.entry(connection).or_default() += 1;
        }
    }

    fn work(&mut self) {
        let harness = &mut self.harness;
        while self.rebuilt_at_ms <= harness.now_ms && !harness.jobs.is_empty() {
            let Job::Apply(run) = harness.jobs.remove(0) else { continue };
            let is_fatal = |entry: &Entry| outcome(entry).1 == [PANIC] && run.rulings.on(entry.index).is_none();
            let Some(fatal) = run.entries.iter().position(is_fatal) else {
                harness.apply(&run.entries);
                continue;
            };

            self.rebuilt_at_ms = harness.now_ms + self.rebuild_ms;
            self.is_searching = !self.is_searching && run.entries.len() > 1;
            if self.is_searching {
                return harness.jobs.insert(0, Job::Apply(run));
            }

            harness.apply(&run.entries[..fatal]);
            harness.settle();
            harness.jobs.clear();
            let fault = BackendFault { kind: GuestFault::Trap, message: String::new() };
            let on = run.entries[fatal].index;
            harness.replica.apply_failed(ApplyFailure { on, budget: run.rulings.budget, fault });
        }
    }

    /// A leader that holds the culprit for more than half a second.
    fn holding(has_sessions: bool) -> Self {
        let mut leader = Self::new(100, has_sessions);
        leader.fill(OTHER, "a", 1);
        leader.fill(CULPRIT, PANIC, 2);
        (0..350).for_each(|_| leader.step());
        assert_eq!(leader.answered[&CULPRIT], 2);
        leader
    }
}

#[test]
fn beside_a_connection_that_only_panics_another_keeps_most_of_its_rate() {
    for has_sessions in [false, true] {
        for (rebuild_ms, depth, duration_ms) in [(5, 1, 500), (5, 200, 1_000), (200, 1, 3_600)] {
            let mut leader = Crashing::new(rebuild_ms, has_sessions);
            // Alone, the other connection gets an answer in each step.
            for _ in 0..duration_ms {
                leader.fill(OTHER, "a", 1);
                leader.fill(CULPRIT, PANIC, depth);
                leader.step();
            }

            let case = format!("{rebuild_ms} ms, {depth} deep, sessions: {has_sessions}, {:?}", leader.answered);
            assert!(leader.answered[&OTHER] >= duration_ms * 7 / 10, "{case}");
            assert!(leader.answered[&CULPRIT] * rebuild_ms >= duration_ms / 8, "{case}");
        }
    }
}

#[test]
fn a_lone_connection_waits_only_for_its_rebuilds_and_regains_its_rate() {
    let mut leader = Crashing::new(100, true);
    for _ in 0..500 {
        leader.fill(CULPRIT, PANIC, 1);
        leader.step();
    }
    for _ in 0..30 {
        leader.fill(CULPRIT, "a", 100);
        leader.step();
    }
    assert!(leader.answered[&CULPRIT] > 1_500, "{:?}", leader.answered);
}

#[test]
fn reads_hold_a_crashing_writer_only_if_they_wait_for_its_rebuilds() {
    let crashes = [false, true].map(|is_shared| {
        let mut leader = Crashing::new(100, true);
        leader.harness.replica.set_instance_shared(is_shared);
        for ms in 0..1_000 {
            if ms % 100 == 0 {
                leader.harness.query_from(OTHER, 10 * ms, NO_DEADLINE_MS);
            }
            leader.fill(CULPRIT, PANIC, 1);
            leader.step();
        }
        leader.answered[&CULPRIT]
    });
    assert!(crashes[0] >= 7 && crashes[1] <= 4, "{crashes:?}");
}

#[test]
fn a_hold_lasts_only_while_another_connection_keeps_asking() {
    for (keeps_asking, answered) in [(false, 3), (true, 2)] {
        let mut leader = Crashing::new(400, false);
        leader.fill(OTHER, "a", 1);
        leader.step();
        while leader.answered[&CULPRIT] < 2 {
            leader.fill(CULPRIT, PANIC, 1);
            leader.step();
        }

        // After the last rebuild, the debt would last for 2,400 ms, and a hold beside silence for 1,000.
        leader.fill(CULPRIT, "a", 1);
        for ms in 0..2_000 {
            if keeps_asking && ms % 500 == 0 {
                leader.fill(OTHER, "a", 1);
            }
            leader.step();
        }
        assert_eq!(leader.answered[&CULPRIT], answered);
    }
}

#[test]
fn a_held_session_gets_pongs_and_its_late_writes_are_dropped() {
    let mut leader = Crashing::holding(true);
    let harness = &mut leader.harness;
    harness.replica.ask_within(SessionStreamId(CULPRIT), command(3, "a"), Some(100), harness.now());
    harness.ask(CULPRIT, ping(1));
    harness.ask(CULPRIT, SessionRequest::Close);
    (0..100).for_each(|_| leader.step());

    assert_eq!(leader.harness.dropped, [3]);
    assert_eq!(leader.harness.events_on(CULPRIT)[1..], [pong(1), SessionEvent::Ended(SessionEnd::Closed)]);
}

#[test]
fn held_writes_leave_room_for_others_and_end_as_not_applied() {
    let mut leader = Crashing::holding(false);
    let large = Bytes::from(vec![0; 1 << 20]);
    let harness = &mut leader.harness;
    for ticket in 100..140 {
        harness.replica.write(Ticket(ticket), Some(origin(CULPRIT)), large.clone(), harness.now_ms + 100);
        harness.settle();
    }
    assert_eq!(harness.replica.waiting_writes(), 15);

    let last = harness.last();
    (0..100).for_each(|_| leader.step());
    assert_eq!((leader.harness.answers.len(), leader.harness.last()), (40, last));
}

impl Harness {
    fn query_from(&mut self, connection: u64, ticket: u64, deadline_ms: u64) {
        let wanted = Wanted::Answer(Bytes::new());
        self.replica.query_with_claims(Ticket(ticket), origin(connection), Default::default(), wanted, deadline_ms);
    }

    /// Answers the queries that may run in the next tick. On a follower, `TWO` leads.
    fn serve_queries(&mut self) {
        if !self.replica.raft().is_leader() {
            self.receive_entries(TWO, 2, (1, 1), vec![], 1);
        }
        self.tick();
        for envelope in std::mem::take(&mut self.messages) {
            if let Message::ReadIndex { id } = envelope.message {
                self.receive(TWO, 2, Message::ReadIndexReply { id, index: Index(1) });
            }
        }
        self.run_jobs();
    }
}

#[test]
fn queries_wait_after_repeated_crashes_while_those_of_others_run() {
    for mut harness in [Harness::alone(settings()), Harness::follower()] {
        let cost = Duration::from_millis(100);
        let since_ms = harness.now_ms;
        harness.query_from(OTHER, 1, NO_DEADLINE_MS);
        harness.replica.query_crashed(origin(CULPRIT), cost);
        harness.query_from(CULPRIT, 2, NO_DEADLINE_MS);
        harness.serve_queries();
        assert_eq!(harness.answers.len(), 2, "one crash has no consequences");

        harness.replica.query_crashed(origin(CULPRIT), cost);
        harness.query_from(CULPRIT, 3, NO_DEADLINE_MS);
        harness.query_from(CULPRIT, 4, since_ms + 100);
        harness.query_from(OTHER, 5, NO_DEADLINE_MS);
        while harness.now_ms + TICK_MS < since_ms + 800 {
            harness.serve_queries();
            assert!(harness.answer(3).is_none() && harness.answer(5).is_some() && harness.replica.has_reads());
        }
        harness.serve_queries();
        assert!(matches!(harness.answer(3), Some(Ok(_))));
        assert_eq!(harness.answer(4), Some(&Err(RequestError::Overloaded)));
    }
}

#[test]
fn writes_hold_crashing_queries_only_on_a_shared_instance_and_until_they_cease() {
    for is_shared in [false, true] {
        let mut harness = Harness::alone(settings());
        harness.replica.set_instance_shared(is_shared);
        harness.replica.write(Ticket(1), Some(origin(OTHER)), data("a"), NO_DEADLINE_MS);
        for _ in 0..2 {
            harness.replica.query_crashed(origin(CULPRIT), Duration::from_secs(1));
        }
        harness.query_from(CULPRIT, 2, NO_DEADLINE_MS);
        (0..3).for_each(|_| harness.serve_queries());
        assert_eq!(harness.answer(2).is_none(), is_shared);

        // One second for the rebuild, and one of silence. The debt would last for eight.
        harness.advance_ms(2_000);
        harness.serve_queries();
        assert!(matches!(harness.answer(2), Some(Ok(_))));
    }
}
