use tokio::sync::{Semaphore, mpsc};

use super::*;
use crate::codec;
use crate::protocol::extension::Wire;
use crate::protocol::session_deadlines::{DeadlineRequest, WireSessionRequest};
use crate::protocol::{SessionEvent, SessionRequest, TriggerReason};
use crate::types::Index;

/// An attached session. Its last confirmation lies in the future, so that no ping is due during a test.
fn attached_session() -> (SharedSession, watch::Receiver<SessionStatus>) {
    let (status, receiver) = watch::channel(SessionStatus::default());
    let shared = SharedSession::new(60_000, Duration::from_secs(5), status);
    shared.lock().state.attached(SessionId(1), 1 << 40, 0);
    (shared, receiver)
}

/// Gives the session a new stream with the number 1, and returns the node's end.
fn add_stream(shared: &SharedSession) -> mpsc::Receiver<WireSessionRequest> {
    let (sender, requests) = mpsc::channel(8);
    shared.lock().attachment = Some(Attachment {
        number: 1,
        stream: Link::Local(sender),
        attaching: None,
        has_served: false,
        fired: 0,
        early_pong: None,
        target: Box::new(AttachTarget { peer: "kv@a:1".parse().unwrap(), requested_at_ms: 0 }),
    });
    requests
}

/// A call and the receiver of its answer.
fn call<T>(deadline: Option<Instant>) -> (PendingCall<T>, oneshot::Receiver<Result<T, SessionFailure>>) {
    let (sender, answer) = oneshot::channel();
    let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
    (PendingCall::new(sender, deadline, permit), answer)
}

async fn is_woken(shared: &SharedSession) -> bool {
    tokio::time::timeout(Duration::ZERO, shared.woken()).await.is_ok()
}

#[tokio::test]
async fn a_call_wakes_the_task_only_if_it_would_wake_up_too_late() {
    let (shared, _status) = attached_session();
    let next_wakeup_at = || shared.next_wakeup(false).unwrap().until.unwrap();
    let while_idle = next_wakeup_at();
    let mut answers = Vec::new();
    let mut write = |deadline| {
        let (caller, answer) = call(deadline);
        shared.write(Bytes::new(), false, caller).unwrap();
        answers.push(answer);
    };
    write(None);
    assert!(is_woken(&shared).await, "a hanging node must be noticed sooner while a call waits");
    let while_busy = next_wakeup_at();
    assert!(while_busy < while_idle);
    write(Some(while_busy));
    assert!(!is_woken(&shared).await, "the task wakes up in time");
    let sooner = while_busy - Duration::from_millis(1);
    write(Some(sooner));
    assert!(is_woken(&shared).await, "the call must time out at its deadline");
    assert_eq!(next_wakeup_at(), sooner);
}

#[tokio::test(start_paused = true)]
async fn the_timeout_runs_while_the_machine_sleeps() {
    let (status, receiver) = watch::channel(SessionStatus::default());
    let shared = SharedSession::new(60_000, Duration::from_secs(5), status);
    shared.lock().state.attached(SessionId(1), 0, 0);
    let at_start = shared.lock().time_asleep;
    let is_suspended_after = |seconds| {
        shared.update(|inner, _| inner.note_sleep(at_start + Duration::from_secs(seconds)));
        receiver.borrow().is_suspended
    };
    assert!(!is_suspended_after(40) && !is_suspended_after(59));
    assert!(is_suspended_after(60));
}

#[tokio::test]
async fn a_pong_out_of_band_waits_for_the_triggers_that_fired_before_it() {
    let (status, receiver) = watch::channel(SessionStatus::default());
    let shared = SharedSession::new(60_000, Duration::from_secs(5), status);
    let _requests = add_stream(&shared);
    shared.update(|inner, _| {
        inner.state.attached(SessionId(1), 0, 0);
        inner.started -= Duration::from_secs(60);
    });
    let (ping, _) = shared.ping_out_of_band().unwrap();

    shared.pong_out_of_band(&ping, 1);
    assert!(receiver.borrow().is_suspended);
    let fired = SessionEvent::Fired { id: TriggerId(1), reason: TriggerReason::SessionExpired };
    shared.on_frame(1, Ok(codec::encode(&fired).into()));
    assert!(!receiver.borrow().is_suspended);
}

#[tokio::test]
async fn calls_time_out_at_their_deadline_and_the_others_keep_waiting() {
    let (shared, _status) = attached_session();
    let (now, later) = (Instant::now(), Instant::now() + Duration::from_secs(60));
    let [(first, mut late), (second, without_deadline), (third, in_time)] = [Some(now), None, Some(later)].map(call);
    for caller in [first, second, third] {
        shared.write(Bytes::new(), false, caller).unwrap();
    }
    let (reader, mut late_query) = call(Some(now));
    shared.query(Bytes::new(), true, reader).unwrap();
    shared.next_wakeup(false).unwrap();
    let after = Duration::from_secs(5);
    assert_eq!(late.try_recv().unwrap(), Err(SessionFailure::Unanswered { after, trouble: None }));
    assert_eq!(late_query.try_recv().unwrap(), Err(SessionFailure::Timeout { after, trouble: None }));
    assert_eq!(shared.lock().next_call_deadline, Some(later));
    shared.lock().drop_cancelled_queries();
    assert!(shared.lock().pending_queries.is_empty(), "the query has no caller any more");
    let _requests = add_stream(&shared);
    shared.refresh_status();
    let written = |seq| SessionEvent::Written { seq, result: Ok((Index(seq), Ok(Bytes::new()))) };
    shared.update(|inner, _| (1..=3).for_each(|seq| inner.received(written(seq), 0)));
    for (mut answer, index) in [(without_deadline, Index(2)), (in_time, Index(3))] {
        assert_eq!(answer.try_recv().unwrap().unwrap().index, index);
    }
}

#[tokio::test]
async fn the_last_trouble_is_kept_while_a_write_is_stuck() {
    let (shared, status) = attached_session();
    let _requests = add_stream(&shared);
    let is_kept_after = |event: &SessionEvent| {
        shared.lock().set_trouble(Some("the disk is full".to_owned()));
        shared.on_frame(1, Ok(codec::encode(event).into()));
        status.borrow().trouble.is_some()
    };
    let (caller, _answer) = call(None);
    shared.write(Bytes::new(), false, caller).unwrap();

    let fired = SessionEvent::Fired { id: TriggerId(1), reason: TriggerReason::SessionExpired };
    assert!(is_kept_after(&fired));
    assert!(!is_kept_after(&SessionEvent::Written { seq: 1, result: Ok((Index(1), Ok(Bytes::new()))) }));
    assert!(!is_kept_after(&fired));
}

#[tokio::test]
async fn a_late_write_that_was_never_sent_gives_its_number_to_the_next() {
    let (shared, _status) = attached_session();
    shared.lock().drops_late_writes = true;
    let now = Instant::now();
    let [(first, mut late), (second, mut in_time)] = [now, now + Duration::from_secs(60)].map(Some).map(call);
    shared.write("late".into(), false, first).unwrap();
    shared.write("in time".into(), false, second).unwrap();
    shared.next_wakeup(false).unwrap();
    assert!(matches!(late.try_recv().unwrap(), Err(SessionFailure::Timeout { .. })));

    let mut requests = add_stream(&shared);
    shared.refresh_status();
    let Ok(Wire::Extension(DeadlineRequest::Timed { request, .. })) = requests.try_recv() else { panic!("timed") };
    assert_eq!(request, SessionRequest::Write { seq: 1, acked_up_to: 0, is_ephemeral: false, data: "in time".into() });
    let written = SessionEvent::Written { seq: 1, result: Ok((Index(7), Ok(Bytes::new()))) };
    shared.on_frame(1, Ok(codec::encode(&written).into()));
    assert_eq!(in_time.try_recv().unwrap().unwrap().index, Index(7));
}
