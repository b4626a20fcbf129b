//! The requests of a session that have a timeout do not run if they would be late.

use super::*;

const STREAM: SessionStreamId = SessionStreamId(1);
const TIMEOUT_MS: u64 = 1_000;

/// A leader at this level, whose machine has been stuck on the session's first write for so long that others wait.
fn stuck_leader(level: FeatureLevel) -> Harness {
    let (mut harness, _) = Harness::with_session(100 * TIMEOUT_MS);
    harness.replica.levels.cluster = level;
    ask_within(&mut harness, command(1, "a"), TIMEOUT_MS);
    harness.advance_ms(2 * TIMEOUT_MS);
    harness
}

fn ask_within(harness: &mut Harness, request: SessionRequest, timeout_ms: u64) {
    harness.replica.ask_within(STREAM, request, Some(timeout_ms), harness.now());
    harness.settle();
}

/// Lets the machine continue, and returns the replies, which must be those of the numbers from 1.
fn replies(harness: &mut Harness) -> Vec<Bytes> {
    harness.run_jobs();
    let reply = |(expected, event)| match event {
        SessionEvent::Written { seq, result: Ok((_, Ok(reply))) } if seq == expected => reply,
        other => panic!("{other:?}"),
    };
    (1..).zip(harness.events_on(1)).map(reply).collect()
}

#[test]
fn a_late_write_is_reported_before_its_deadline_and_its_number_is_used_up_in_order() {
    let mut harness = stuck_leader(FeatureLevel::DROPPED_WRITES);
    harness.ask(1, command(2, "b"));
    ask_within(&mut harness, command(3, "c"), TIMEOUT_MS);
    ask_within(&mut harness, command(4, "d"), 10 * TIMEOUT_MS);

    harness.advance_ms(TIMEOUT_MS - 2 * TICK_MS);
    assert!(harness.dropped.is_empty());
    harness.tick();
    assert_eq!(harness.dropped, [3]);

    assert_eq!(replies(&mut harness), ["a", "b", "dropped", "d"]);
    assert_eq!(harness.dropped, [3]);
}

#[test]
fn a_write_is_dropped_at_its_turn_if_it_takes_longer_than_it_has_left() {
    let mut harness = stuck_leader(FeatureLevel::DROPPED_WRITES);
    harness.cost = Duration::from_millis(TIMEOUT_MS / 2);
    ask_within(&mut harness, command(2, "b"), TIMEOUT_MS);
    harness.advance_ms(TIMEOUT_MS * 3 / 4);
    ask_within(&mut harness, command(3, "c"), TIMEOUT_MS);

    assert_eq!(replies(&mut harness), ["a", "dropped", "c"]);
    assert_eq!(harness.dropped, [2]);
}

#[test]
fn an_idle_leader_runs_no_write_whose_client_has_given_it_up() {
    let (mut harness, _) = Harness::with_session(TIMEOUT_MS);
    harness.replica.levels.cluster = FeatureLevel::DROPPED_WRITES;
    ask_within(&mut harness, command(1, "a"), 0);
    harness.replica.drop_write(STREAM, 2, 0, harness.now());
    ask_within(&mut harness, command(3, "c"), TIMEOUT_MS);
    assert_eq!(replies(&mut harness), ["dropped", "dropped", "c"]);
}

#[test]
fn below_the_level_all_writes_wait() {
    let mut harness = stuck_leader(FeatureLevel(8));
    ask_within(&mut harness, command(2, "b"), 0);
    ask_within(&mut harness, command(3, "c"), TIMEOUT_MS);
    harness.advance_ms(2 * TIMEOUT_MS);
    assert_eq!(replies(&mut harness), ["a", "b", "c"]);

    harness.replica.drop_write(STREAM, 4, 0, harness.now());
    harness.settle();
    assert!(matches!(harness.events_on(1)[..], [SessionEvent::Detached(RequestError::Invalid { .. })]));
}

#[test]
fn a_query_that_is_shed_fails_alone_and_at_once() {
    let (mut harness, _) = Harness::with_session(100 * TIMEOUT_MS);
    let query = |id| SessionRequest::Query { id: TriggerId(id), request: data("a"), watch: true };
    harness.ask(1, query(1));
    ask_within(&mut harness, query(2), TIMEOUT_MS);

    let Some(Job::Query(_, queries)) = harness.jobs.pop() else { panic!("{:?}", harness.jobs) };
    assert_eq!(queries[0].deadline_ms, harness.now_ms + TIMEOUT_MS / 2);
    harness.replica.abandoned(queries);
    harness.settle();
    let result = Err(RequestError::Overloaded);
    let refusal = SessionEvent::Answered { id: TriggerId(2), index: Index::ZERO, result, watched: vec![] };
    assert_eq!(harness.events_on(1), [refusal]);

    harness.run_jobs();
    assert!(matches!(harness.events_on(1)[..], [SessionEvent::Answered { id: TriggerId(1), result: Ok(_), .. }]));
    assert_eq!(harness.replica.trigger_count(), 1);
}
