//! How a replica schedules the machine of a service: batches, checkpoints, and the current time.

use super::deadlines::is_advance;
use super::*;

impl Harness {
    fn run_service(mut self) -> Self {
        self.replica.runs_service();
        self.replica.levels.cluster = FeatureLevel::NEWEST;
        self
    }

    fn write_and_settle(&mut self, tickets: std::ops::Range<u64>) {
        tickets.for_each(|ticket| self.write(ticket, "call"));
        self.settle();
    }

    fn take_job(&mut self) -> Job {
        assert_eq!(self.jobs.len(), 1, "{:?}", self.jobs);
        self.jobs.remove(0)
    }

    fn take_entries(&mut self) -> Vec<Entry> {
        let Job::Apply(run) = self.take_job() else { panic!("no entries") };
        run.entries
    }

    fn take_query(&mut self) -> Query {
        let Job::Query(_, mut queries) = self.take_job() else { panic!("no query") };
        queries.remove(0)
    }
}

#[test]
fn a_checkpoint_comes_between_the_batches_of_many_entries() {
    let mut harness = Harness::alone(settings()).run_service();
    harness.write_and_settle(0..10);
    let entries = harness.take_entries();
    harness.write_and_settle(10..12);
    assert_eq!(harness.jobs, [], "one batch at a time");

    harness.replica.want_snapshot();
    harness.apply(&entries[..3]);
    harness.replica.apply_paused(entries[3].index);
    harness.settle();
    let [Job::Snapshot(meta), Job::Apply(rest)] = &harness.jobs[..] else { panic!("{:?}", harness.jobs) };
    assert_eq!((meta.position.index, rest.entries[0].index), (entries[2].index, entries[3].index));
    harness.run_jobs();
    assert_eq!(harness.answers.len(), 12);
}

#[test]
fn a_failed_checkpoint_is_retried_while_entries_wait_and_queries_do_not() {
    let mut harness = Harness::alone(settings()).run_service();
    harness.write_and_settle(0..1);
    harness.replica.changes_full(true);
    harness.run_jobs();
    harness.write_and_settle(1..2);
    let mut pauses_ms = Vec::new();
    for _ in 0..3 {
        assert_eq!(std::mem::take(&mut harness.snapshot_requests).len(), 1);
        harness.replica.snapshot_failed();
        let failed_ms = harness.now_ms;
        while harness.jobs.is_empty() {
            assert!(harness.replica.is_stalled());
            harness.tick();
        }
        pauses_ms.push(harness.now_ms - failed_ms);
        harness.run_jobs();
    }
    assert_eq!(pauses_ms, [100, 200, 400]);
    harness.query(7);
    harness.settle();
    harness.run_jobs();
    assert!(harness.answer(7).is_some() && harness.answer(1).is_none());

    let meta = harness.snapshot_requests.remove(0);
    harness.replica.snapshot_taken(meta, 1);
    harness.replica.changes_full(false);
    harness.settle();
    harness.run_jobs();
    assert!(harness.answer(1).is_some() && !harness.replica.is_stalled());
}

#[test]
fn a_machine_that_waits_for_disk_space_is_stalled() {
    let mut harness = Harness::alone(settings()).run_service();
    assert!(!harness.replica.may_write_state());
    harness.write_and_settle(0..1);
    assert!(harness.replica.may_write_state() && !harness.replica.is_stalled());
    assert!(harness.replica.set_lacks_space(true) && harness.replica.is_stalled());
    assert!(harness.replica.set_lacks_space(false) && !harness.replica.is_stalled());
}

#[test]
fn the_query_of_a_follower_waits_for_its_entry_across_batches() {
    let mut harness = super::reads::follower().run_service();
    harness.query(1);
    harness.settle();
    let [id] = super::reads::read_requests_to(&harness, TWO)[..] else { panic!("one request") };
    harness.receive(TWO, 2, Message::ReadIndexReply { id, index: Index(4) });
    harness.receive_entries(TWO, 2, (2, 2), (3..=5).map(|index| entry(2, index, Payload::Noop)).collect(), 5);
    let entries = harness.take_entries();
    harness.apply(&entries[..1]);
    harness.replica.apply_paused(Index(4));
    harness.settle();
    let entries = harness.take_entries();
    harness.apply(&entries[..1]);
    harness.replica.apply_paused(Index(5));
    harness.settle();
    assert!(matches!(harness.jobs[..], [Job::Apply(_), Job::Query(Index(4), _)]), "{:?}", harness.jobs);
}

#[test]
fn a_cancelled_query_fails_as_overloaded() {
    let mut harness = Harness::alone(settings()).run_service();
    harness.query(1);
    harness.settle();
    let query = harness.take_query();
    harness.replica.abandoned(vec![query]);
    harness.settle();
    assert_eq!(harness.answers[&Ticket(1)], Err(RequestError::Overloaded));
    assert!(!harness.replica.has_reads());
}

#[test]
fn entries_of_timers_follow_each_other_without_ticks() {
    let mut harness = Harness::alone(settings()).run_service();
    harness.replica.deadline_changed(Some(0));
    for _ in 0..5 {
        harness.settle();
        let entries = harness.take_entries();
        assert!(is_advance(&entries[0].payload));
        harness.apply(&entries);
        harness.replica.deadline_changed(Some(0));
        assert_eq!(harness.replica.only_answers(), None, "the driver must ask for the effects");
    }
}

#[test]
fn time_advances_only_for_a_query_that_depends_on_an_old_time() {
    let mut harness = Harness::alone(settings()).run_service();
    let ask = |harness: &mut Harness, ticket| {
        harness.query(ticket);
        harness.settle();
        harness.take_query()
    };
    assert_eq!(ask(&mut harness, 1).time, QueryTime::Recent);
    harness.advance_ms(600);
    let query = ask(&mut harness, 2);
    assert_eq!((query.time, harness.advances()), (QueryTime::Old, vec![]));

    harness.replica.outdated(query);
    harness.settle();
    let entries = harness.take_entries();
    assert_eq!(harness.advances(), [harness.now_ms]);
    harness.apply(&entries);
    harness.settle();
    assert_eq!(harness.take_query().time, QueryTime::Advanced);
}

#[test]
fn a_query_waits_for_an_overdue_deadline() {
    let mut harness = Harness::alone(settings()).run_service();
    harness.replica.deadline_changed(Some(harness.now_ms + 1_000));
    harness.now_ms += 2_000;
    harness.query(1);
    harness.settle();
    assert!(is_advance(&harness.take_entries()[0].payload));
}

#[test]
fn a_leader_holds_the_read_of_a_follower_back_until_time_has_advanced() {
    let mut harness = Harness::settled_leader().run_service();
    harness.now_ms += 600;
    let replies = |harness: &Harness| {
        let index = |envelope: &Envelope| match envelope.message {
            Message::ReadIndexReply { index, .. } => Some(index),
            _ => None,
        };
        harness.messages.iter().filter_map(index).collect::<Vec<_>>()
    };
    harness.receive_with(TWO, harness.term(), Message::ReadIndex { id: ReadId(1) }, Some(Piggyback::NeedsTime));
    harness.settle();
    harness.replicate();
    assert_eq!((replies(&harness), harness.advances()), (vec![], vec![harness.now_ms]));
    harness.run_jobs();
    assert_eq!(replies(&harness), [harness.last()]);
}

#[test]
fn time_advances_for_live_queries_that_have_read_the_clock() {
    let mut harness = Harness::alone(settings()).run_service();
    let due_ms = harness.now_ms + 900;
    harness.replica.live_queries_need_time(Some(due_ms));
    harness.advance_ms(1_500);
    harness.run_jobs();
    harness.advance_ms(1_500);
    assert_eq!(harness.advances(), [due_ms]);
}
