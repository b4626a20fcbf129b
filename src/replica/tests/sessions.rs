//! Client activity keeps a session alive. A session uses one stream at a time, and only a log entry ends it.

use super::*;
use crate::feature_level::FeatureLevel;
use crate::protocol::{MAX_SESSION_TIMEOUT_MS, MAX_TRIGGERS, MIN_SESSION_TIMEOUT_MS, SessionRefusal};
use crate::types::HashChain;

const TIMEOUT_MS: u64 = 300;

/// A leader of three that has applied all its entries, with a session on stream 1.
pub(super) fn leader_with_session(timeout_ms: u64) -> (Harness, SessionId) {
    let mut harness = Harness::leader();
    harness.replicate();
    harness.run_jobs();
    harness.attach(1, open(timeout_ms));
    harness.replicate();
    harness.run_jobs();
    let [SessionEvent::Attached { session }] = harness.events_on(1)[..] else { panic!("attached") };
    harness.clear_effects();
    (harness, session)
}

impl Harness {
    /// `TWO` answers the latest heartbeat, which confirms the leader.
    pub(super) fn confirm(&mut self) {
        if let Some(round) = self.heartbeat_rounds().pop() {
            self.receive(TWO, self.term(), Message::HeartbeatReply { round });
        }
    }

    pub(super) fn advance_as_leader(&mut self, ms: u64) {
        for _ in 0..ms / TICK_MS {
            self.tick();
            self.confirm();
        }
    }

    pub(super) fn step_down(&mut self) {
        self.receive(TWO, self.term() + 1, Message::Heartbeat { commit: Index(1), round: 1 });
        assert!(!self.replica.raft().is_leader());
    }

    pub(super) fn is_attached(&mut self, stream: u64, session: SessionId) -> bool {
        self.events_on(stream).contains(&SessionEvent::Attached { session })
    }
}

fn not_leader(leader: Option<PeerId>) -> SessionEvent {
    SessionEvent::Detached(RequestError::NotLeader { leader })
}

fn expiries(entries: &[Entry]) -> Vec<SessionId> {
    let session = |entry: &Entry| match &entry.payload {
        Payload::Data(data) => match Command::decode(data) {
            Ok(Command::ExpireSession { session }) => Some(session),
            _ => None,
        },
        _ => None,
    };
    entries.iter().filter_map(session).collect()
}

/// The sessions that are expired by entries sent to `TWO`.
pub(super) fn expiries_sent(harness: &Harness) -> Vec<SessionId> {
    let sent = |envelope: &Envelope| match &envelope.message {
        Message::Append { entries, .. } if envelope.to == TWO => expiries(entries),
        _ => vec![],
    };
    harness.messages.iter().flat_map(sent).collect()
}

#[test]
fn a_session_is_attached_once_its_entry_is_applied() {
    let mut harness = Harness::leader();
    harness.attach(1, open(TIMEOUT_MS));
    harness.replicate();
    assert_eq!(harness.events_on(1), [], "not applied");
    harness.run_jobs();
    assert_eq!(harness.events_on(1), [SessionEvent::Attached { session: SessionId(harness.last().0) }]);
    assert_eq!(harness.replica.session_count(), 1);
}

#[test]
fn a_timeout_out_of_bounds_is_refused() {
    let mut harness = Harness::alone(settings());
    for (stream, timeout_ms) in [(1, MIN_SESSION_TIMEOUT_MS - 1), (2, MAX_SESSION_TIMEOUT_MS + 1)] {
        harness.attach(stream, open(timeout_ms));
        let [SessionEvent::Detached(RequestError::Invalid { .. })] = harness.events_on(stream)[..] else {
            panic!("{stream}")
        };
    }
    harness.open(3, MIN_SESSION_TIMEOUT_MS);
    harness.open(4, MAX_SESSION_TIMEOUT_MS);
}

#[test]
fn a_follower_sends_clients_to_the_leader() {
    let mut harness = Harness::follower();
    harness.receive_entries(TWO, 2, (1, 1), vec![], 1);
    harness.attach(1, open(TIMEOUT_MS));
    harness.attach(2, resume(SessionId(5)));
    assert_eq!(harness.events_on(1), [not_leader(address(TWO))]);
    assert_eq!(harness.events_on(2), [not_leader(address(TWO))]);
    harness.ask(1, ping(1));
    assert_eq!(harness.events_on(1), [], "the stream has ended");
}

#[test]
fn a_request_before_attachment_ends_the_stream() {
    let (mut harness, session) = leader_with_session(TIMEOUT_MS);
    harness.attach(2, resume(session));
    harness.attach(3, open(TIMEOUT_MS));
    for stream in [2, 3] {
        harness.ask(stream, ping(1));
        let [SessionEvent::Detached(RequestError::Invalid { .. })] = harness.events_on(stream)[..] else {
            panic!("{stream}")
        };
    }
    harness.confirm();
    harness.replicate();
    harness.run_jobs();
    assert_eq!(harness.events, []);
    assert_eq!(harness.replica.session_count(), 2, "the opened session lives until its timeout");
}

#[test]
fn a_refused_opening_says_why() {
    let mut harness = Harness::alone(settings());
    harness.attach(1, open(TIMEOUT_MS));
    let position = LogPosition::new(Term(harness.term()), harness.last());
    let outcome = Outcome::Refused(SessionRefusal::TooManySessions);
    harness.replica.applied(
        vec![Applied { position, outcome, changed: vec![], events: vec![], chain: HashChain::default() }],
        Duration::ZERO,
    );
    harness.settle();
    let error = RequestError::NotOpened(SessionRefusal::TooManySessions);
    assert_eq!(harness.events_on(1), [SessionEvent::Detached(error)]);
}

#[test]
fn only_the_owner_resumes_a_session_which_ends_its_former_stream() {
    let (mut harness, session) = Harness::with_session(TIMEOUT_MS);
    harness.attach_as(2, "somebody else", resume(session));
    harness.attach(3, SessionStart::Resume { session, secret: SessionSecret(43) });
    let not_yours = || SessionEvent::Detached(RequestError::NotYourSession);
    assert_eq!((harness.events_on(2), harness.events_on(3)), (vec![not_yours()], vec![not_yours()]));
    harness.ask(1, ping(1));
    assert_eq!(harness.events_on(1), [pong(1)], "its stream continues");
    harness.attach(4, resume(session));
    assert_eq!(harness.events_on(1), [SessionEvent::Detached(RequestError::Superseded)]);
    assert!(harness.is_attached(4, session));
    harness.ask(1, command(1, "a"));
    harness.run_jobs();
    assert_eq!(harness.events_on(1), [], "the former stream has ended");
    harness.ask(4, command(1, "b"));
    harness.run_jobs();
    assert_eq!(harness.events_on(4), [written(1, harness.last().0, "b")]);
}

#[test]
fn a_lower_epoch_does_not_take_a_session_from_a_higher_one() {
    let (mut harness, session) = Harness::with_session(TIMEOUT_MS);
    let SessionStart::Resume { secret, .. } = resume(session) else { unreachable!() };
    let in_epoch = |epoch| SessionStart::ResumeInEpoch { session, secret, epoch };
    let superseded = [SessionEvent::Detached(RequestError::Superseded)];
    harness.attach(2, in_epoch(2));
    assert!(harness.is_attached(2, session));
    assert_eq!(harness.events_on(1), superseded);
    harness.attach(3, in_epoch(1));
    assert_eq!(harness.events_on(3), superseded);
    assert_eq!(harness.events_on(2), []);
    // The same client reconnects on another stream, followed by a client that does not use epochs.
    for (stream, start) in [(4, in_epoch(2)), (5, resume(session))] {
        harness.attach(stream, start);
        assert!(harness.is_attached(stream, session));
    }
    harness.replica.detach(SessionStreamId(5));
    harness.attach(6, in_epoch(1));
    assert_eq!(harness.events_on(6), superseded, "also while no stream serves it");
}

#[test]
fn resuming_an_unknown_session_reports_its_end() {
    let mut harness = Harness::alone(settings());
    harness.attach(1, resume(SessionId(99)));
    assert_eq!(harness.events_on(1), [SessionEvent::Ended(SessionEnd::Expired)]);
}

#[test]
fn a_new_leader_resumes_a_session_from_the_current_state() {
    let (mut harness, _) = leader_with_session(TIMEOUT_MS);
    harness.attach(2, open(TIMEOUT_MS));
    // Another leader might have applied this entry.
    let session = SessionId(harness.last().0);
    harness.step_down();
    harness.win_election();
    harness.replicate();

    harness.attach(3, resume(session));
    assert_eq!(harness.events_on(3), [], "not confirmed by a majority");
    harness.confirm();
    assert_eq!(harness.events_on(3), [], "the entry that opens it is not applied");
    harness.run_jobs();
    assert!(harness.is_attached(3, session));
}

#[test]
fn a_ping_is_answered_after_a_later_round_of_heartbeats() {
    let (mut harness, _) = leader_with_session(TIMEOUT_MS);
    harness.ask(1, ping(1));
    let [first] = harness.heartbeat_rounds()[..] else { panic!("{:?}", harness.messages) };
    harness.ask(1, ping(2));
    harness.ask(1, ping(3));
    assert_eq!(harness.events_on(1), []);
    harness.receive(TWO, harness.term(), Message::HeartbeatReply { round: first });
    assert_eq!(harness.events_on(1), [pong(1)]);
    harness.confirm();
    assert_eq!(harness.events_on(1), [pong(2), pong(3)]);
}

#[test]
fn commands_are_answered_in_order_with_their_entries() {
    let (mut harness, _) = leader_with_session(TIMEOUT_MS);
    (1..=3).for_each(|seq| harness.ask_unsettled(1, command(seq, "a")));
    harness.settle();
    let last = harness.last().0;
    assert_eq!(harness.events_on(1), []);
    harness.replicate();
    harness.run_jobs();
    assert_eq!(harness.events_on(1), [written(1, last - 2, "a"), written(2, last - 1, "a"), written(3, last, "a")]);
}

#[test]
fn a_silent_session_ends_when_its_expiry_is_applied() {
    let (mut harness, session) = leader_with_session(TIMEOUT_MS);
    harness.advance_as_leader(TIMEOUT_MS);
    assert_eq!(expiries_sent(&harness), []);
    harness.advance_as_leader(TIMEOUT_MS);
    assert_eq!(expiries_sent(&harness), [session], "once");
    assert_eq!(harness.events_on(1), [], "not committed");
    harness.replicate();
    assert_eq!(harness.events_on(1), [], "not applied");
    harness.run_jobs();
    assert_eq!(harness.events_on(1), [SessionEvent::Ended(SessionEnd::Expired)]);
    assert_eq!(harness.replica.session_count(), 0);
}

#[test]
fn a_session_with_a_short_timeout_ends_in_time_beside_one_with_a_long_one() {
    let (mut harness, _) = leader_with_session(100 * TIMEOUT_MS);
    harness.advance_as_leader(TIMEOUT_MS);
    harness.attach(2, open(TIMEOUT_MS));
    harness.replicate();
    harness.run_jobs();
    let [SessionEvent::Attached { session }] = harness.events_on(2)[..] else { panic!("attached") };
    harness.advance_as_leader(2 * TIMEOUT_MS);
    assert_eq!(expiries_sent(&harness), [session]);
}

#[test]
fn a_ping_is_not_answered_while_the_expiry_of_its_session_is_in_the_log() {
    let (mut harness, session) = leader_with_session(TIMEOUT_MS);
    harness.advance_as_leader(2 * TIMEOUT_MS);
    harness.ask(1, ping(1));
    harness.confirm();
    harness.attach(2, resume(session));
    harness.confirm();
    assert_eq!(
        harness.events,
        [(SessionStreamId(1), SessionEvent::Detached(RequestError::Superseded))],
        "not even attached"
    );
    harness.replicate();
    assert_eq!(harness.events_on(2), [], "not applied");
    harness.run_jobs();
    assert_eq!(harness.events_on(2), [SessionEvent::Ended(SessionEnd::Expired)]);
}

#[test]
fn every_request_keeps_a_session_alive() {
    let keys = vec![data("a")];
    let id = TriggerId(1);
    let since = Index(1);
    let requests = [
        command(1, "a"),
        SessionRequest::Query { id, request: data("a"), watch: false },
        SessionRequest::Rearm { id, keys, since },
        SessionRequest::Disarm { id },
        ping(1),
    ];

    let (mut harness, session) = Harness::with_session(TIMEOUT_MS);
    for request in requests {
        harness.advance_ms(TIMEOUT_MS - TICK_MS);
        harness.ask(1, request);
        harness.run_jobs();
    }

    harness.advance_ms(TIMEOUT_MS);
    harness.replica.detach(SessionStreamId(1));
    harness.resume(2, session);
    harness.advance_ms(TIMEOUT_MS);
    assert_eq!(harness.replica.session_count(), 1);

    harness.advance_ms(2 * TICK_MS);
    harness.run_jobs();
    assert_eq!(harness.events_on(2), [SessionEvent::Ended(SessionEnd::Expired)]);
}

#[test]
fn a_session_survives_a_lost_stream() {
    let (mut harness, session) = Harness::with_session(TIMEOUT_MS);
    harness.ask_unsettled(1, command(1, "a"));
    harness.replica.detach(SessionStreamId(1));
    harness.settle();
    harness.run_jobs();
    harness.advance_ms(TIMEOUT_MS);
    assert_eq!((harness.last(), harness.events.len()), (Index(session.0 + 1), 0), "only the command has run");
    harness.resume(2, session);
}

#[test]
fn a_new_leader_restarts_all_timeouts_and_a_follower_expires_no_session() {
    let (mut harness, session) = leader_with_session(TIMEOUT_MS);
    harness.advance_as_leader(TIMEOUT_MS);
    harness.step_down();
    assert_eq!(harness.events_on(1), [not_leader(address(TWO))]);
    for round in 2..100 {
        harness.tick();
        harness.receive(TWO, harness.term(), Message::Heartbeat { commit: Index(1), round });
    }
    harness.win_election();
    harness.replicate();
    harness.run_jobs();
    harness.advance_as_leader(TIMEOUT_MS);
    assert_eq!(expiries_sent(&harness), []);
    harness.advance_as_leader(2 * TICK_MS);
    assert_eq!(expiries_sent(&harness), [session]);
}

#[test]
fn a_stalled_leader_restarts_all_timeouts() {
    let (mut harness, session) = Harness::with_session(TIMEOUT_MS);
    harness.now_ms += 10 * TIMEOUT_MS;
    harness.tick();
    harness.advance_ms(TIMEOUT_MS);
    assert_eq!(harness.last(), Index(session.0));
    harness.advance_ms(TICK_MS);
    assert_eq!(harness.last(), Index(session.0 + 1));
    let [Job::Apply(run)] = &harness.jobs[..] else { panic!("{:?}", harness.jobs) };
    assert_eq!(expiries(&run.entries), [session]);
}

#[test]
fn an_expiry_lost_with_an_earlier_term_does_not_hide_the_new_one() {
    let (mut harness, session) = leader_with_session(TIMEOUT_MS);
    harness.advance_as_leader(2 * TIMEOUT_MS);
    assert_eq!(expiries_sent(&harness), [session]);

    // Another leader's entry replaces the expiry, and is not applied yet when this replica leads again.
    let term = harness.term();
    let before = session.0;
    let noop = entry(term + 1, before + 1, Payload::Noop);
    harness.receive_entries(TWO, term + 1, (term, before), vec![noop], before);
    harness.win_election();
    harness.replicate();

    harness.run_jobs();
    harness.advance_as_leader(TIMEOUT_MS + 2 * TICK_MS);
    assert_eq!(expiries_sent(&harness), [session], "anew");

    harness.attach(2, resume(session));
    harness.confirm();
    assert_eq!(harness.events_on(2), [], "the session is about to end");

    harness.replicate();
    harness.run_jobs();
    assert_eq!(harness.events_on(2), [SessionEvent::Ended(SessionEnd::Expired)]);
}

#[test]
fn a_session_whose_expiry_found_no_room_can_be_resumed() {
    let values = ConfigValues { max_uncommitted_bytes: 400, ..values() };
    let mut harness = Harness::new(3, settings(), values);
    harness.win_election();
    harness.replicate();
    harness.run_jobs();
    harness.attach(1, open(TIMEOUT_MS));
    harness.replicate();
    harness.run_jobs();
    let [SessionEvent::Attached { session }] = harness.events_on(1)[..] else { panic!("attached") };

    // The uncommitted write leaves no room for the expiry.
    harness.write(1, &"large".repeat(70));
    harness.settle();
    harness.advance_as_leader(TIMEOUT_MS);
    harness.now_ms += TICK_MS;
    let now = harness.now();
    harness.replica.tick(now);
    harness.ask(1, ping(1));
    assert_eq!(harness.events_on(1), [SessionEvent::Detached(RequestError::Overloaded)]);

    harness.attach(2, resume(session));
    harness.replicate();
    harness.run_jobs();
    harness.confirm();
    harness.confirm();
    assert!(harness.is_attached(2, session));
}

#[test]
fn all_streams_end_with_the_leaders_term() {
    let (mut harness, session) = leader_with_session(TIMEOUT_MS);
    harness.attach(2, open(TIMEOUT_MS));
    harness.attach(3, resume(session));
    harness.ask_unsettled(1, command(1, "a"));
    harness.ask_unsettled(1, ping(1));
    harness.ask_unsettled(1, SessionRequest::Query { id: TriggerId(1), request: data("a"), watch: true });
    harness.settle();
    harness.step_down();
    for stream in 1..=3 {
        assert_eq!(harness.events_on(stream), [not_leader(address(TWO))], "{stream}");
    }
    harness.win_election();
    harness.replicate();
    harness.run_jobs();
    harness.confirm();
    harness.run_jobs();
    assert_eq!(harness.events, [], "streams do not come back");
}

#[test]
fn a_client_ends_its_session() {
    let (mut harness, session) = Harness::with_session(TIMEOUT_MS);
    harness.ask_unsettled(1, command(1, "a"));
    harness.ask_unsettled(1, SessionRequest::Close);
    harness.ask_unsettled(1, command(2, "b"));
    harness.settle();
    harness.run_jobs();
    assert_eq!(harness.events_on(1), [written(1, session.0 + 1, "a"), SessionEvent::Ended(SessionEnd::Closed)]);
    harness.attach(2, resume(session));
    assert_eq!(harness.events_on(2), [SessionEvent::Ended(SessionEnd::Expired)]);
}

#[test]
fn too_many_requests_end_the_stream_and_not_the_session() {
    let too_much = || vec![SessionEvent::Detached(RequestError::TooMuch)];
    let settings = Settings { max_unacknowledged: 2, ..settings() };
    let mut harness = Harness::alone(settings);
    let session = harness.open(1, TIMEOUT_MS);

    (1..=2).for_each(|seq| harness.ask_unsettled(1, command(seq, "a")));
    harness.settle();
    harness.run_jobs();
    assert_eq!(harness.events_on(1).len(), 2);

    (3..=5).for_each(|seq| harness.ask_unsettled(1, command(seq, "a")));
    harness.settle();
    harness.run_jobs();
    assert_eq!(harness.events_on(1), too_much());

    harness.resume(2, session);
    let query = |id| SessionRequest::Query { id: TriggerId(id), request: data("a"), watch: false };
    (0..=MAX_TRIGGERS as u64).for_each(|id| harness.ask_unsettled(2, query(id)));
    harness.settle();
    assert_eq!(harness.events_on(2), too_much());

    harness.run_jobs();
    harness.resume(3, session);
    assert_eq!(harness.events, []);
}

#[test]
fn the_unanswered_pings_of_a_stream_are_bounded() {
    let (mut harness, _) = leader_with_session(TIMEOUT_MS);
    let most = SessionStreams::MAX_PINGS as u64;
    (0..most).for_each(|number| harness.ask_unsettled(1, ping(number)));
    harness.settle();
    harness.confirm();
    assert_eq!(harness.events_on(1).len() as u64, most);
    (0..=most).for_each(|number| harness.ask_unsettled(1, ping(number)));
    harness.settle();
    assert_eq!(harness.events_on(1), [SessionEvent::Detached(RequestError::TooMuch)]);
}

/// Restores the machine from a snapshot with one session.
fn restore(harness: &mut Harness, index: u64, session: SessionId) {
    let terms = SessionTerms { identity: "me".to_owned(), secret: SECRET.digest(), timeout_ms: TIMEOUT_MS };
    let at = meta(harness.term(), index);
    let chain = chain_at(at.position.index);
    let access = AccessControl::default();
    harness.replica.restored(&at, 0, chain, vec![(session, terms)], access, FeatureLevel::FIRST);
}

#[test]
fn sessions_come_with_a_snapshot() {
    let mut harness = Harness::alone(settings());
    let last = harness.last().0;
    restore(&mut harness, last, SessionId(2));
    harness.resume(1, SessionId(2));
    assert_eq!(harness.replica.session_count(), 1);
}

/// Regression test: a leader's machine was still being restored when the expiry was proposed.
#[test]
fn a_restore_does_not_forget_an_expiry_in_the_log() {
    let (mut harness, session) = leader_with_session(TIMEOUT_MS);
    harness.advance_as_leader(2 * TIMEOUT_MS);
    assert_eq!(expiries_sent(&harness), [session]);
    let last = harness.replica.machine().0.0;
    restore(&mut harness, last, session);
    harness.attach(2, resume(session));
    harness.confirm();
    assert_eq!(harness.events_on(2), [], "not attached");
    harness.replicate();
    harness.run_jobs();
    assert_eq!(harness.events_on(2), [SessionEvent::Ended(SessionEnd::Expired)]);
}

#[test]
fn a_restore_keeps_attached_sessions_alive() {
    let (mut harness, session) = Harness::with_session(TIMEOUT_MS);
    let last = harness.last().0;
    restore(&mut harness, last, session);
    for number in 1..4 {
        harness.advance_ms(TIMEOUT_MS - TICK_MS);
        harness.ask(1, ping(number));
        harness.run_jobs();
    }
    assert_eq!(harness.replica.session_count(), 1);
}

#[test]
fn a_new_leader_expires_no_awaited_session_while_others_are_arriving() {
    let (mut harness, gone) = leader_with_session(TIMEOUT_MS);
    let slow = [2, 3, 4].map(|stream| {
        harness.attach(stream, open(100 * TIMEOUT_MS));
        harness.replicate();
        harness.run_jobs();
        let [SessionEvent::Attached { session }] = harness.events_on(stream)[..] else { panic!("attached") };
        session
    });
    harness.step_down();
    harness.win_election();
    harness.replicate();
    harness.run_jobs();

    let mut come_back = |stream, session, after_ms| {
        harness.advance_as_leader(after_ms);
        harness.attach(stream, resume(session));
        harness.confirm();
        assert!(harness.is_attached(stream, session));
        expiries_sent(&harness)
    };
    for (stream, session) in (5..).zip(slow) {
        assert_eq!(come_back(stream, session, TIMEOUT_MS - 2 * TICK_MS), []);
    }
    assert_eq!(come_back(8, slow[0], TIMEOUT_MS / 2), [], "a second return postpones nothing");
    harness.advance_as_leader(TIMEOUT_MS / 2 + 2 * TICK_MS);
    assert_eq!(expiries_sent(&harness), [gone]);
}
