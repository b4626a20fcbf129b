//! A leader under more load than its machine can apply, in simulated time.

use std::collections::VecDeque;

use super::*;

const TIMEOUT_MS: u64 = 900;

/// A leader whose machine takes as many microseconds for a command as the command says.
struct Loaded {
    harness: Harness,
    /// The time from a proposal to its commit.
    commit_ms: u64,
    /// The end of the log in each of the last milliseconds.
    uncommitted: VecDeque<Index>,
    /// The batch that the machine applies, and when it is done.
    running: Option<(Vec<Entry>, u64)>,
    /// The client of each ticket.
    clients: Vec<&'static str>,
}

/// The answers of a client.
#[derive(Debug, Default)]
struct Tally {
    applied: u64,
    refused: u64,
    unknown: u64,
}

impl Loaded {
    fn new(commit_ms: u64) -> Self {
        let harness = Harness::settled_leader();
        Self { harness, commit_ms, uncommitted: VecDeque::new(), running: None, clients: Vec::new() }
    }

    fn write(&mut self, client: &'static str, cost_us: u64, timeout_ms: u64) -> u64 {
        let ticket = self.clients.len() as u64;
        self.clients.push(client);
        let origin = Some(Origin::new(Some(client), 0));
        let deadline_ms = self.harness.now_ms + timeout_ms;
        self.harness.replica.write(Ticket(ticket), origin, data(&cost_us.to_string()), deadline_ms);
        ticket
    }

    /// Calls `load` once in each millisecond.
    fn run(&mut self, duration_ms: u64, mut load: impl FnMut(&mut Self, u64)) {
        for ms in 0..duration_ms {
            self.harness.now_ms += 1;
            load(self, ms);
            if self.harness.now_ms.is_multiple_of(TICK_MS) {
                self.harness.replica.tick(self.harness.now());
                self.harness.receive(TWO, self.harness.term(), Message::HeartbeatReply { round: 0 });
            }
            self.harness.settle();
            self.commit();
            self.work();
        }
    }

    fn commit(&mut self) {
        self.uncommitted.push_back(self.harness.replica.raft().last_index());
        if self.uncommitted.len() as u64 > self.commit_ms {
            let matched = self.uncommitted.pop_front().unwrap();
            self.harness.receive(TWO, self.harness.term(), Message::AppendReply(AppendReply::Accepted { matched }));
        }
        self.harness.messages.clear();
    }

    fn work(&mut self) {
        let harness = &mut self.harness;
        loop {
            if let Some((entries, _)) = self.running.take_if(|(_, done_ms)| *done_ms <= harness.now_ms) {
                harness.apply(&entries);
            }
            if self.running.is_some() || harness.jobs.is_empty() {
                return;
            }
            let Job::Apply(Run { entries, .. }) = harness.jobs.remove(0) else { continue };
            let cost_us: u64 = entries.iter().map(cost_us).sum();
            harness.cost = Duration::from_micros(cost_us) / entries.len() as u32;
            self.running = Some((entries, harness.now_ms + cost_us / 1_000));
        }
    }

    fn tally(&self, client: &str) -> Tally {
        let mut tally = Tally::default();
        for (_, result) in self.harness.answers.iter().filter(|(ticket, _)| self.clients[ticket.0 as usize] == client) {
            match result {
                Ok(_) => tally.applied += 1,
                Err(RequestError::Overloaded) => tally.refused += 1,
                Err(RequestError::Unknown) => tally.unknown += 1,
                Err(error) => panic!("{error}"),
            }
        }
        tally
    }
}

fn cost_us(entry: &Entry) -> u64 {
    let Payload::Data(data) = &entry.payload else { return 0 };
    let command = match Command::decode(data) {
        Ok(Command::SessionWrite { data, .. }) => data,
        Ok(_) => return 0,
        Err(_) => data.clone(),
    };
    str::from_utf8(&command).unwrap().parse().unwrap()
}

#[test]
fn an_overloaded_leader_with_slow_commits_admits_no_write_that_they_would_make_late() {
    let mut leader = Loaded::new(3_000);
    leader.run(25_000, |leader, ms| {
        if ms % 50 == 0 {
            leader.write("heavy", 100_000, 9_000);
        }
    });
    let tally = leader.tally("heavy");
    assert!(tally.refused > 0 && tally.unknown <= tally.applied / 2, "{tally:?}");
}

#[test]
fn an_overloaded_session_with_timeouts_keeps_getting_answers_in_time() {
    const DURATION_MS: u64 = 6_000;
    for (cost_ms, times) in [(10, 2), (10, 5), (100, 2), (100, 10)] {
        let mut leader = Loaded::new(2);
        leader.harness.replica.levels.cluster = FeatureLevel::DROPPED_WRITES;
        leader.harness.attach(1, open(10 * DURATION_MS));
        leader.run(TICK_MS, |_, _| {});

        let mut deadlines_ms = Vec::new();
        let mut in_time = 0;
        leader.run(DURATION_MS + TIMEOUT_MS, |Loaded { harness, .. }, ms| {
            if ms < DURATION_MS && ms % (cost_ms / times) == 0 {
                deadlines_ms.push(harness.now_ms + TIMEOUT_MS);
                let write = command(deadlines_ms.len() as u64, &(1_000 * cost_ms).to_string());
                harness.replica.ask_within(SessionStreamId(1), write, Some(TIMEOUT_MS), harness.now());
            }
            for event in harness.events_on(1) {
                let SessionEvent::Written { seq, result: Ok((_, Ok(reply))) } = event else { continue };
                in_time += u64::from(reply != "dropped" && harness.now_ms <= deadlines_ms[seq as usize - 1]);
            }
        });

        let failed = deadlines_ms.len() as u64 - in_time;
        let dropped = leader.harness.dropped.len() as u64;
        let case = format!("{cost_ms} ms, {times} times: {in_time} in time, {dropped} of the other {failed} dropped");
        assert!(in_time * cost_ms >= DURATION_MS * 9 / 10 && dropped >= failed * 9 / 10, "{case}");
        assert_eq!(leader.harness.replica.machine().0, leader.harness.last(), "a backlog remains: {case}");
    }
}

#[test]
fn an_overloaded_leader_keeps_answering_in_time_and_recovers_at_once() {
    let cases = [(1, 2, 2_000), (1, 10, 2_000), (100, 2, 10_000), (100, 10, 10_000), (190, 5, 10_000)];
    for (cost_ms, times, duration_ms) in cases {
        let mut leader = Loaded::new(2);
        let first = leader.harness.last();
        leader.run(duration_ms, |leader, ms| {
            for _ in ms * times / cost_ms..(ms + 1) * times / cost_ms {
                leader.write("heavy", 1_000 * cost_ms, TIMEOUT_MS);
            }
            if ms >= 1_000 && ms % 500 == 0 {
                leader.write("light", 1_000 * cost_ms, TIMEOUT_MS);
            }
        });
        leader.run(TIMEOUT_MS, |_, _| {});

        let [heavy, light] = ["heavy", "light"].map(|client| leader.tally(client));
        let case = format!("{cost_ms} ms, {times} times: {heavy:?}, {light:?}");
        assert!((heavy.applied + light.applied) * cost_ms >= duration_ms * 9 / 10, "{case}");
        assert!(heavy.refused > 0 && light.refused + light.unknown == 0, "{case}");
        assert_eq!(leader.harness.replica.machine().0, leader.harness.last(), "a backlog remains: {case}");
        let entries = leader.harness.last().0 - first.0;
        assert_eq!(entries, heavy.applied + heavy.unknown + light.applied, "a refused write has no entry");
    }
}

#[test]
fn a_burst_with_long_timeouts_completes_and_stays_out_of_the_log() {
    let mut leader = Loaded::new(2);
    // Neither an earlier burst nor a steady trickle of cheap writes keeps the window wide.
    for _ in 0..500 {
        leader.write("one", 10, TIMEOUT_MS);
    }
    leader.run(4_000, |leader, ms| {
        if ms % 10 == 0 {
            leader.write("one", 10, TIMEOUT_MS);
        }
    });

    for _ in 0..50 {
        leader.write("one", 100_000, 60_000);
    }
    leader.run(5_200, |leader, _| assert!(leader.harness.last().0 - leader.harness.replica.machine().0.0 < 20));
    assert_eq!(leader.tally("one").applied, 950);
}

#[test]
fn one_expensive_write_after_another_does_not_throttle_cheap_ones() {
    let mut leader = Loaded::new(2);
    let mut last = leader.write("batch", 200_000, 10_000);
    leader.run(5_000, |leader, _| {
        leader.write("web", 20, TIMEOUT_MS);
        if leader.harness.answer(last).is_some() {
            last = leader.write("batch", 200_000, 10_000);
        }
    });
    let [web, batch] = ["web", "batch"].map(|client| leader.tally(client));
    assert!(web.refused + web.unknown == 0 && batch.applied >= 20, "{web:?}, {batch:?}");
}

#[test]
fn distant_followers_do_not_lower_the_rate() {
    let mut leader = Loaded::new(140);
    leader.run(5_000, |leader, _| {
        leader.write("one", 1_000, 10_000);
    });
    assert!(leader.tally("one").applied >= 4_400, "{:?}", leader.tally("one"));
}

#[test]
fn writes_behind_a_long_entry_end_as_not_applied_but_administration_passes() {
    let mut leader = Loaded::new(2);
    leader.write("migration", 60_000_000, 100_000);
    leader.run(200, |_, _| {});
    let last = leader.harness.last();

    let hasty = leader.write("one", 10, TIMEOUT_MS);
    let gone = leader.write("one", 10, 100_000);
    leader.write("one", 10, 100_000);
    leader.run(TIMEOUT_MS - 1, |_, _| {});
    leader.harness.replica.shed_abandoned_writes(|ticket| ticket.0 == gone);
    leader.harness.replica.write(Ticket(99), None, data("0"), NO_DEADLINE_MS);
    leader.harness.settle();

    assert_eq!(leader.harness.answers, [hasty, gone].map(|it| (Ticket(it), Err(RequestError::Overloaded))).into());
    assert_eq!((leader.harness.last(), leader.harness.replica.waiting_writes()), (last.next(), 1));
}

#[test]
fn a_full_queue_still_takes_the_writes_of_other_clients() {
    let mut harness = Harness::leader();
    let large = Bytes::from(vec![0; 1 << 20]);
    let mut is_refused = |ticket, client, connection| {
        let origin = Origin::new(Some(client), connection);
        harness.replica.write(Ticket(ticket), Some(origin), large.clone(), NO_DEADLINE_MS);
        harness.settle();
        harness.answer(ticket).is_some()
    };
    assert!((0..50).any(|ticket| is_refused(ticket, "heavy", 0)));
    assert!(!is_refused(50, "heavy", 1));
    assert!((51..99).any(|ticket| is_refused(ticket, "heavy", ticket)));
    assert!(!is_refused(99, "light", 0), "many connections have taken the reserve");
}

#[test]
fn the_writes_of_a_session_wait_in_order_while_its_pings_are_answered() {
    let (mut harness, _) = Harness::with_session(10_000);
    harness.cost = Duration::from_millis(100);
    (1..=40).for_each(|seq| harness.ask(1, command(seq, "a")));
    harness.ask(1, SessionRequest::Close);
    harness.ask(1, ping(1));
    harness.run_jobs();

    let mut events = harness.events_on(1);
    let pong_at = events.iter().position(|event| *event == pong(1)).unwrap();
    assert!(pong_at < 20);
    events.remove(pong_at);
    assert_eq!(events.pop(), Some(SessionEvent::Ended(SessionEnd::Closed)));
    assert_eq!(events, (1..=40).map(|seq| written(seq, seq + 3, "a")).collect::<Vec<_>>());
}

#[test]
fn the_waiting_writes_of_a_session_end_with_their_stream() {
    let (mut harness, _) = Harness::with_session(10_000);
    (1..=40).for_each(|seq| harness.ask(1, command(seq, "a")));
    let last = harness.last();
    assert!(harness.replica.waiting_writes() > 0);

    harness.replica.detach(SessionStreamId(1));
    harness.run_jobs();
    assert_eq!((harness.last(), harness.replica.waiting_writes()), (last, 0));
}
