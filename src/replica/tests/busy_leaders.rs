//! Only its owner's silence expires a session, however far the leader's machine is behind.

use super::sessions::{expiries_sent, leader_with_session};
use super::*;
use crate::access::AccessList;
use crate::protocol::TriggerReason;

const TIMEOUT_MS: u64 = 1_000;
const MINUTE_MS: u64 = 60_000;

/// A leader with a session on stream 1, whose machine does not finish a committed write.
fn busy_leader() -> (Harness, SessionId) {
    let (mut harness, session) = leader_with_session(TIMEOUT_MS);
    harness.write(1, "slow");
    harness.settle();
    harness.replicate();
    (harness, session)
}

/// Lets half of a timeout pass.
fn wait_without_expiry(harness: &mut Harness) {
    harness.advance_as_leader(TIMEOUT_MS / 2);
    assert_eq!(expiries_sent(harness), []);
    harness.messages.clear();
}

#[test]
fn pings_and_resumptions_are_answered_while_the_machine_is_a_minute_behind() {
    let (mut harness, session) = busy_leader();
    for stream in 1..=MINUTE_MS / TIMEOUT_MS {
        harness.ask(stream, ping(1));
        wait_without_expiry(&mut harness);
        assert_eq!(harness.events_on(stream), [pong(1)]);

        harness.attach(stream + 1, resume(session));
        wait_without_expiry(&mut harness);
        assert!(harness.is_attached(stream + 1, session));
    }
    assert_eq!(harness.answer(1), None);
}

#[test]
fn the_pending_writes_of_a_dead_owner_do_not_postpone_its_expiry() {
    let (mut harness, session) = busy_leader();
    (1..=100).for_each(|seq| harness.ask(1, command(seq, "a")));
    harness.replicate();
    harness.advance_as_leader(TIMEOUT_MS + 2 * TICK_MS);
    assert!(harness.replica.waiting_writes() > 0);
    assert_eq!(expiries_sent(&harness), [session]);

    // The expiry is committed, and waits for the machine.
    harness.replicate();
    harness.ask(1, ping(1));
    harness.confirm();
    assert_eq!(harness.events_on(1), []);
    harness.run_jobs();
    assert_eq!(harness.events_on(1).last(), Some(&SessionEvent::Ended(SessionEnd::Expired)));
}

#[test]
fn timeouts_begin_when_a_new_leader_has_caught_up() {
    let (mut harness, session) = leader_with_session(TIMEOUT_MS);
    harness.step_down();
    harness.win_election();
    harness.replicate();
    (0..2 * MINUTE_MS / TIMEOUT_MS).for_each(|_| wait_without_expiry(&mut harness));

    harness.run_jobs();
    (0..2).for_each(|_| wait_without_expiry(&mut harness));
    harness.advance_as_leader(2 * TICK_MS);
    assert_eq!(expiries_sent(&harness), [session]);
}

#[test]
fn a_request_to_resume_postpones_the_expiry_although_its_client_gives_up_on_it() {
    let (mut harness, session) = leader_with_session(TIMEOUT_MS);
    for stream in 2..10 {
        harness.attach(stream, resume(session));
        harness.replica.detach(SessionStreamId(stream));
        wait_without_expiry(&mut harness);
    }
}

#[test]
fn only_an_owner_with_access_renews_a_session_that_has_no_stream() {
    const ANN: &str = "zraft://client/ann";
    let cases = [
        (ANN, SECRET, Some(Access::Read), true),
        (ANN, SECRET, None, false),
        (ANN, SessionSecret(43), Some(Access::Read), false),
        ("zraft://client/bob", SECRET, Some(Access::Read), false),
    ];
    for (identity, secret, default, survives) in cases {
        let mut harness = Harness::alone(settings());
        harness.attach_as(1, ANN, open(TIMEOUT_MS));
        harness.run_jobs();
        let session = SessionId(harness.last().0);
        harness.replica.detach(SessionStreamId(1));
        let list = AccessList { default, named: BTreeMap::new() };
        harness.replica.set_access(AccessControl { list, set_at: harness.last() });

        for _ in 0..4 {
            harness.replica.renew_session(session, identity, secret, harness.now());
            harness.advance_ms(TIMEOUT_MS / 2);
        }
        harness.run_jobs();
        assert_eq!(harness.replica.session_count() == 1, survives, "{identity}, {default:?}");
    }
}

#[test]
fn a_pong_follows_the_trigger_of_a_key_that_changed_while_the_session_was_detached() {
    let (mut harness, session) = leader_with_session(TIMEOUT_MS);
    let since = harness.last();
    harness.replica.detach(SessionStreamId(1));
    for (ticket, text) in [(1, "office"), (2, "slow")] {
        harness.run_jobs();
        harness.write(ticket, text);
        harness.settle();
        harness.replicate();
    }
    harness.attach(2, resume(session));
    harness.confirm();
    assert!(harness.is_attached(2, session));

    let id = TriggerId(1);
    harness.ask(2, SessionRequest::Rearm { id, keys: vec![data("office")], since });
    harness.ask(2, ping(1));
    harness.confirm();
    assert_eq!(harness.events_on(2), [SessionEvent::Fired { id, reason: TriggerReason::DataChanged }, pong(1)]);
}
