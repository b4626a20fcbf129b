//! Triggers fire once, for a change after the state that their query has read, and before any client learns of that
//! change's index.

use super::*;
use crate::feature_level::FeatureLevel;
use crate::protocol::{ANY_CHANGE, MAX_TRIGGERS, MAX_WATCHED_BYTES, TriggerReason};
use crate::replica::event_order::EventOrder;
use crate::replica::pacing::MIN_PAUSE_MS;

const TIMEOUT_MS: u64 = 10_000;

fn query(id: u64, key: &str, watch: bool) -> SessionRequest {
    SessionRequest::Query { id: TriggerId(id), request: data(key), watch }
}

fn rearm(id: u64, key: &str, since: Index) -> SessionRequest {
    SessionRequest::Rearm { id: TriggerId(id), keys: vec![data(key)], since }
}

fn fired(id: u64) -> SessionEvent {
    SessionEvent::Fired { id: TriggerId(id), reason: TriggerReason::DataChanged }
}

fn fired_in_doubt(id: u64) -> SessionEvent {
    SessionEvent::Fired { id: TriggerId(id), reason: TriggerReason::LeaderChanged }
}

fn answered(id: u64, index: Index, key: &str, watch: bool) -> SessionEvent {
    let watched = if watch { vec![data(key)] } else { vec![] };
    SessionEvent::Answered { id: TriggerId(id), index, result: Ok(Ok(data(key))), watched }
}

impl Harness {
    fn change(&mut self, key: &str) -> Index {
        let ticket = 1000 + self.last().0;
        self.write(ticket, key);
        self.settle();
        self.run_jobs();
        self.last()
    }

    fn ask_and_run(&mut self, request: SessionRequest) {
        self.ask(1, request);
        self.run_jobs();
    }
}

#[test]
fn all_changes_since_a_session_was_opened_are_known() {
    let (mut harness, session) = Harness::with_session(TIMEOUT_MS);
    let opened = Index(session.0);
    harness.ask_and_run(rearm(1, "a", opened));
    assert_eq!(harness.events_on(1), []);
    harness.ask_and_run(rearm(2, "a", opened.prev().prev()));
    assert_eq!(harness.events_on(1), [fired_in_doubt(2)], "before the first session, changes were not recorded");
    harness.change("a");
    assert_eq!(harness.events_on(1), [fired(1)]);
}

#[test]
fn a_trigger_fires_once_and_before_the_reply_of_its_entry() {
    let (mut harness, _) = Harness::with_session(TIMEOUT_MS);
    let before = harness.last();
    harness.ask_and_run(query(1, "a", true));
    assert_eq!(harness.events_on(1), [answered(1, before, "a", true)]);
    harness.change("b");
    assert_eq!(harness.events_on(1), []);
    harness.ask_unsettled(1, command(1, "a"));
    harness.ask_unsettled(1, command(2, "a"));
    harness.settle();
    harness.run_jobs();
    let last = harness.last().0;
    assert_eq!(harness.events_on(1), [fired(1), written(1, last - 1, "a"), written(2, last, "a")]);
}

#[test]
fn a_follower_without_keys_sees_a_first_change_at_once_and_further_ones_after_a_pause() {
    let (mut harness, _) = Harness::with_session(TIMEOUT_MS);
    let follow = |harness: &mut Harness, id| {
        harness.ask_and_run(query(id, "", true));
        harness.events_on(1)
    };
    let answer = |id, index| SessionEvent::Answered {
        id: TriggerId(id),
        index,
        result: Ok(Ok(data(""))),
        watched: vec![ANY_CHANGE.into()],
    };

    assert_eq!(follow(&mut harness, 1), [answer(1, harness.last())]);
    harness.open(2, TIMEOUT_MS);
    assert_eq!(harness.events_on(1), [], "that entry has not run the backend");
    let first = harness.change("a");
    assert_eq!(follow(&mut harness, 2), [fired(1), answer(2, first)]);

    harness.change("b");
    assert_eq!(follow(&mut harness, 3), [fired(2)]);
    let last = harness.change("c");
    harness.advance_ms(MIN_PAUSE_MS);
    harness.run_jobs();
    assert_eq!(harness.events_on(1), [answer(3, last)]);

    harness.advance_ms(10 * MIN_PAUSE_MS);
    assert_eq!((harness.jobs.len(), harness.events_on(1)), (0, vec![]), "an idle cluster causes no query");
    let after_quiet = harness.change("d");
    assert_eq!(follow(&mut harness, 4), [fired(3), answer(4, after_quiet)]);
}

#[test]
fn a_query_that_does_not_watch_arms_nothing() {
    let (mut harness, _) = Harness::with_session(TIMEOUT_MS);
    let before = harness.last();
    harness.ask_and_run(query(1, "a", false));
    harness.change("a");
    assert_eq!(harness.events_on(1), [answered(1, before, "a", false)]);
}

#[test]
fn only_changes_after_the_answer_fire_a_trigger() {
    let (mut harness, _) = Harness::with_session(TIMEOUT_MS);
    let before = harness.change("a");
    harness.ask(1, query(1, "a", true));
    let [Job::Query(_, queries)] = &mut harness.jobs[..] else { panic!("{:?}", harness.jobs) };
    let queries = std::mem::take(queries);
    harness.clear_effects();
    // The machine has applied the next entry before its answer is reported.
    harness.answer_queries_at(before, queries);
    harness.settle();
    assert_eq!(harness.events_on(1), [answered(1, before, "a", true)], "changed before");
    harness.change("a");
    assert_eq!(harness.events_on(1), [fired(1)]);
}

#[test]
fn a_trigger_fires_immediately_if_its_key_has_changed_since_the_answer() {
    let (mut harness, _) = Harness::with_session(TIMEOUT_MS);
    let before = harness.last();
    harness.ask(1, query(1, "a", true));
    let Some(Job::Query(_, queries)) = harness.jobs.pop() else { panic!("{:?}", harness.jobs) };
    harness.change("a");
    harness.answer_queries_at(before, queries);
    harness.settle();
    assert_eq!(harness.events_on(1), [answered(1, before, "a", true), fired(1)]);
    harness.change("a");
    assert_eq!(harness.events_on(1), []);
}

#[test]
fn a_query_that_failed_arms_nothing() {
    let (mut harness, _) = Harness::with_session(TIMEOUT_MS);
    harness.ask(1, query(1, "a", true));
    let Some(Job::Query(_, queries)) = harness.jobs.pop() else { panic!("{:?}", harness.jobs) };
    let requester = queries[0].requester;
    let index = harness.last();
    let fault = RequestError::BackendFault { message: "died".to_owned() };
    harness.replica.answered(vec![QueryAnswer { requester, index, result: Err(fault.clone()) }]);
    harness.change("a");
    let answered = SessionEvent::Answered { id: TriggerId(1), index, result: Err(fault), watched: vec![] };
    assert_eq!(harness.events_on(1), [answered]);
}

#[test]
fn triggers_on_ephemeral_data_fire_before_the_session_ends() {
    let (mut harness, _) = Harness::with_session(TIMEOUT_MS);
    harness.open(2, TIMEOUT_MS);
    harness.ask(2, query(7, "owned", true));
    harness.ask(1, query(8, "owned", true));
    harness.run_jobs();
    harness.events.clear();
    harness.ask_and_run(SessionRequest::Close);
    assert_eq!(harness.events_on(2), [fired(7)]);
    assert_eq!(harness.events_on(1), [fired(8), SessionEvent::Ended(SessionEnd::Closed)]);
}

#[test]
fn a_rearmed_trigger_fires_for_missed_and_for_unknown_changes() {
    let (mut harness, session) = Harness::with_session(TIMEOUT_MS);
    let early = harness.change("a");
    let late = harness.change("b");
    harness.ask(1, rearm(1, "a", early));
    harness.ask(1, rearm(2, "b", early));
    harness.ask(1, rearm(3, "b", late));
    assert_eq!(harness.events_on(1), [fired(2)]);

    // A new stream has no triggers until the client arms them again.
    harness.attach(2, resume(session));
    harness.events.clear();
    harness.ask(2, rearm(1, "a", early));
    harness.change("a");
    harness.change("b");
    assert_eq!(harness.events_on(2), [fired(1)]);

    let at = meta(harness.term(), harness.last().0);
    let terms = SessionTerms { identity: "me".to_owned(), secret: SECRET.digest(), timeout_ms: TIMEOUT_MS };
    harness.replica.restored(
        &at,
        0,
        chain_at(at.position.index),
        vec![(session, terms)],
        AccessControl::default(),
        FeatureLevel::FIRST,
    );
    harness.ask(2, rearm(4, "c", late));
    harness.ask(2, rearm(5, "c", at.position.index));
    assert_eq!(harness.events_on(2), [fired_in_doubt(4)]);
}

#[test]
fn a_disarmed_trigger_does_not_fire() {
    let (mut harness, _) = Harness::with_session(TIMEOUT_MS);
    harness.ask_and_run(query(1, "a", true));
    harness.ask_and_run(query(2, "a", true));
    harness.ask(1, SessionRequest::Disarm { id: TriggerId(1) });
    harness.events.clear();
    harness.change("a");
    assert_eq!(harness.events_on(1), [fired(2)]);
}

#[test]
fn the_triggers_of_an_ended_stream_do_not_fire() {
    let (mut harness, session) = Harness::with_session(TIMEOUT_MS);
    harness.ask_and_run(query(1, "a", true));
    harness.ask(1, query(2, "b", true));
    harness.replica.detach(SessionStreamId(1));
    harness.events.clear();
    harness.run_jobs();
    harness.resume(2, session);
    harness.change("a");
    harness.change("b");
    assert_eq!(harness.events, []);
}

#[test]
fn empty_keys_count_against_the_limit() {
    let (mut harness, _) = Harness::with_session(TIMEOUT_MS);
    let keys = vec![bytes::Bytes::new(); MAX_WATCHED_BYTES / 4];
    harness.ask(1, SessionRequest::Rearm { id: TriggerId(1), keys, since: harness.last() });
    assert_eq!(harness.events_on(1), [SessionEvent::Detached(RequestError::TooMuch)]);
}

#[test]
fn the_triggers_of_a_stream_are_bounded() {
    let too_much = [SessionEvent::Detached(RequestError::TooMuch)];
    let (mut harness, session) = Harness::with_session(TIMEOUT_MS);
    let last = harness.last();

    // A trigger that is armed again replaces itself, and one that has fired makes room.
    (0..MAX_TRIGGERS as u64).for_each(|id| harness.ask_unsettled(1, rearm(id, "a", last)));
    harness.ask(1, rearm(0, "b", last));
    harness.change("b");
    harness.ask(1, rearm(5000, "a", last));
    assert_eq!(harness.events_on(1), [fired(0)]);
    harness.ask(1, rearm(5001, "a", last));
    assert_eq!(harness.events_on(1), too_much);

    harness.resume(2, session);
    let large = "k".repeat(MAX_WATCHED_BYTES / 2);
    harness.ask(2, rearm(1, &large, last));
    harness.ask(2, rearm(2, &large, last));
    harness.ask(2, SessionRequest::Disarm { id: TriggerId(2) });
    harness.ask(2, rearm(3, &large, last));
    assert_eq!(harness.events_on(2), []);

    // A query that would watch too much fails and arms no trigger. Its stream continues.
    harness.ask(2, query(4, "k", true));
    harness.run_jobs();
    let events = harness.events_on(2);
    let [SessionEvent::Answered { id: TriggerId(4), result: Err(RequestError::TooMuch), .. }] = &events[..] else {
        panic!("{events:?}")
    };
    harness.change("k");
    assert_eq!(harness.events_on(2), []);
    harness.ask(2, rearm(4, "k", last));
    assert_eq!(harness.events_on(2), too_much);
}

impl Harness {
    /// Sends a query on stream 1, and returns it as the machine receives it.
    fn long_query(&mut self, request: SessionRequest) -> Vec<Query> {
        self.ask(1, request);
        let Some(Job::Query(_, queries)) = self.jobs.pop() else { panic!("{:?}", self.jobs) };
        queries
    }
}

#[test]
fn a_long_query_delays_only_the_events_of_its_own_stream() {
    let (mut harness, _) = Harness::with_session(TIMEOUT_MS);
    harness.open(2, TIMEOUT_MS);
    let before = harness.last();
    let queries = harness.long_query(query(1, "b", true));
    for (seq, key) in [(1, "a"), (2, "b"), (3, "b")] {
        harness.ask_and_run(command(seq, key));
    }
    harness.ask_and_run(ping(1));
    assert_eq!(harness.events_on(1), [pong(1)], "the session stays alive");
    harness.ask(2, command(1, "c"));
    harness.run_jobs();
    assert_eq!(harness.events_on(2), [written(1, before.0 + 4, "c")]);
    harness.answer_queries_at(before, queries);
    harness.settle();
    let [a, b, b_again] = [(1, "a"), (2, "b"), (3, "b")].map(|(seq, key)| written(seq, before.0 + seq, key));
    assert_eq!(harness.events_on(1), [answered(1, before, "b", true), a, fired(1), b, b_again]);
}

#[test]
fn each_answer_releases_the_events_up_to_its_state() {
    let (mut harness, _) = Harness::with_session(TIMEOUT_MS);
    let before = harness.last();
    harness.ask_and_run(rearm(9, "b", before));
    let first = harness.long_query(query(1, "x", false));
    let second = harness.long_query(query(2, "x", false));
    harness.ask_and_run(command(1, "a"));
    harness.ask_and_run(command(2, "b"));
    harness.ask_and_run(ping(1));
    harness.answer_queries_at(before.next(), first);
    harness.settle();
    assert_eq!(harness.events_on(1), [written(1, before.0 + 1, "a"), answered(1, before.next(), "x", false)]);
    harness.replica.declined(second);
    harness.settle();
    assert_eq!(harness.events_on(1), [fired(9), written(2, before.0 + 2, "b"), pong(1)]);
}

#[test]
fn a_long_query_of_a_service_delays_nothing() {
    let (mut harness, _) = Harness::with_session(TIMEOUT_MS);
    harness.replica.runs_service();
    harness.long_query(query(1, "a", true));
    harness.ask_and_run(command(1, "a"));
    assert_eq!(harness.events_on(1), [written(1, harness.last().0, "a")]);
}

#[test]
fn a_stream_ends_if_too_much_waits_for_its_query() {
    let (mut harness, _) = Harness::with_session(TIMEOUT_MS);
    harness.long_query(query(1, "a", false));
    let large = "a".repeat(1 << 20);
    for seq in 1..=(EventOrder::MAX_HELD_BYTES / large.len()) as u64 {
        assert_eq!(harness.events_on(1), []);
        harness.ask_and_run(command(seq, &large));
    }
    assert_eq!(harness.events_on(1).last(), Some(&SessionEvent::Detached(RequestError::Overloaded)));
}
