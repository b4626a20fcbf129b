//! Stories of a session's state.

use bytes::Bytes;

use crate::client::session::state::{Completion, SessionState};
use crate::client::session::watches::POLL_INTERVAL_MS;
use crate::client::session::{Ending, MAX_UNANSWERED_WRITES, SessionFailure};
use crate::protocol::extension::Wire;
use crate::protocol::{ANY_CHANGE, RequestError, SessionEvent, SessionRequest};
use crate::types::{Index, SessionId};

const TIMEOUT_MS: u64 = 10_000;
const SESSION: SessionId = SessionId(1);

fn attached() -> SessionState {
    let mut state = SessionState::new(TIMEOUT_MS);
    state.attached(SESSION, 0, 0);
    state
}

fn sent(state: &mut SessionState, now_ms: u64) -> Vec<SessionRequest> {
    let public = |frame| match frame {
        Wire::Public(request) => request,
        Wire::Extension(request) => panic!("{request:?}"),
    };
    std::iter::from_fn(|| state.send(now_ms)).map(public).collect()
}

/// Adds more writes than any window takes, answers those that are sent, and returns their number.
fn window(state: &mut SessionState, now_ms: u64) -> usize {
    for _ in 0..=MAX_UNANSWERED_WRITES {
        state.write(Bytes::new(), false, None).unwrap();
    }
    let mut count = 0;
    for request in sent(state, now_ms) {
        let SessionRequest::Write { seq, .. } = request else { continue };
        state.received(SessionEvent::Written { seq, result: Ok((Index(seq), Ok(Bytes::new()))) }, now_ms).unwrap();
        count += 1;
    }
    count
}

#[test]
fn the_window_of_writes_recovers_from_streams_that_ended_with_too_much() {
    let overwhelm = |state: &mut SessionState| {
        for _ in 0..10 {
            state.detached(Some(&RequestError::TooMuch), 0);
            state.attached(SESSION, 0, 0);
        }
    };
    let mut state = attached();
    overwhelm(&mut state);
    assert_eq!(window(&mut state, 0), MAX_UNANSWERED_WRITES, "writes cannot have been the cause");

    overwhelm(&mut state);
    let windows = [0, 1_000, 1_000, 8_000, 8_000].map(|now_ms| window(&mut state, now_ms));
    assert_eq!(windows, [1, 1, 2, 2, MAX_UNANSWERED_WRITES]);
}

#[test]
fn a_session_with_triggers_is_confirmed_on_a_new_stream_only_once_they_are_armed() {
    let mut state = attached();
    let id = state.query("office".into(), true, None).unwrap();
    let answer =
        SessionEvent::Answered { id, index: Index(1), result: Ok(Ok("me".into())), watched: vec!["office".into()] };
    state.received(answer, 0).unwrap();

    state.detached(None, 1);
    state.attached(SESSION, 2, 2);
    let [SessionRequest::Rearm { .. }, SessionRequest::Ping { number }] = sent(&mut state, 2)[..] else {
        panic!("a ping follows the triggers at once")
    };
    state.pong_out_of_band(TIMEOUT_MS / 2);
    state.tick(TIMEOUT_MS);
    assert!(state.is_suspended(), "the key might have been deleted a whole timeout ago");

    assert_eq!(state.received(SessionEvent::Pong { number }, TIMEOUT_MS), None);
    assert!(!state.is_suspended());
    state.pong_out_of_band(TIMEOUT_MS);
    state.tick(2 * TIMEOUT_MS - 1);
    assert!(!state.is_suspended());
}

#[test]
fn a_query_without_keys_is_polled_only_if_the_leader_cannot_fire_its_trigger() {
    let is_polled = |reply: Result<&'static str, &str>, key: Option<&'static [u8]>| {
        let mut state = attached();
        let id = state.query("count".into(), true, None).unwrap();
        state.follow(id);
        let result = Ok(reply.map(Bytes::from).map_err(str::to_owned));
        let watched = key.map(Bytes::from).into_iter().collect();
        state.received(SessionEvent::Answered { id, index: Index(1), result, watched }, 0).unwrap();

        assert_eq!(state.fire_due(POLL_INTERVAL_MS - 1), None);
        state.fire_due(POLL_INTERVAL_MS).is_some()
    };
    assert!(is_polled(Ok("1"), None) && is_polled(Err("no"), None) && is_polled(Err("no"), Some(b"key")));
    assert!(!is_polled(Ok("1"), Some(ANY_CHANGE)) && !is_polled(Err("no"), Some(ANY_CHANGE)));
    assert!(!is_polled(Ok("1"), Some(b"key")));
}

#[test]
fn a_trigger_without_keys_fires_on_the_next_stream() {
    let mut state = attached();
    let id = state.query("count".into(), true, None).unwrap();
    let answer =
        SessionEvent::Answered { id, index: Index(1), result: Ok(Ok("1".into())), watched: vec![ANY_CHANGE.into()] };
    state.received(answer, 0).unwrap();

    state.detached(None, 1);
    assert_eq!(state.fire_due(1), None, "its query could not be asked again");
    state.attached(SESSION, 2, 2);
    assert_eq!(state.fire_due(2).map(|(fired, _)| fired), Some(id));
    assert!(!sent(&mut state, 2).iter().any(|request| matches!(request, SessionRequest::Rearm { .. })));
}

#[test]
fn no_write_goes_out_in_a_session_that_may_have_expired() {
    let ping_after_pause = |state: &mut SessionState| {
        state.write(Bytes::new(), false, None).unwrap();
        let [SessionRequest::Ping { number }] = sent(state, TIMEOUT_MS - 1)[..] else { panic!("only a ping") };
        number
    };

    let mut alive = attached();
    let number = ping_after_pause(&mut alive);
    assert_eq!(alive.received(SessionEvent::Pong { number }, TIMEOUT_MS), None);
    assert!(matches!(sent(&mut alive, TIMEOUT_MS)[..], [SessionRequest::Write { seq: 1, .. }]));

    let mut expired = attached();
    ping_after_pause(&mut expired);
    expired.detached(None, TIMEOUT_MS);
    expired.end(Ending::Expired);
    let not_run = Completion::Write { seq: 1, result: Err(SessionFailure::Ended(Ending::Expired)) };
    assert_eq!(expired.take_unanswered(), [not_run]);
}
