//! Access lists: a client that loses read access loses its streams, and a leader denies only what it knows.

use super::*;
use crate::access::{Access, AccessDenied, AccessList};
use crate::feature_level::FeatureLevel;
use crate::protocol::TriggerReason;

const TIMEOUT_MS: u64 = 300;

fn list(default: Option<Access>, named: &[(&str, Access)]) -> AccessList {
    AccessList { default, named: named.iter().map(|(name, access)| ((*name).to_owned(), *access)).collect() }
}

fn denied(client: &str, needed: Access) -> AccessDenied {
    AccessDenied { client: client.to_owned(), needed }
}

impl Harness {
    fn set_access(&mut self, list: AccessList) {
        self.propose_list(list);
        self.run_jobs();
        assert!(matches!(self.answers.remove(&Ticket(99)), Some(Ok(_))));
    }

    fn propose_list(&mut self, list: AccessList) {
        let expected = self.replica.access().set_at;
        self.replica.write(Ticket(99), None, Command::SetAccess { by: None, expected, list }.encode(), NO_DEADLINE_MS);
        self.settle();
    }

    fn open_as(&mut self, stream: u64, identity: &str) -> SessionId {
        self.attach_as(stream, identity, open(TIMEOUT_MS));
        self.run_jobs();
        let [SessionEvent::Attached { session }] = self.events_on(stream)[..] else { panic!("attached") };
        session
    }
}

#[test]
fn losing_read_access_ends_a_stream_and_its_triggers() {
    let mut harness = Harness::alone(settings());
    harness.open_as(1, "zraft://client/alice");
    harness.open_as(2, "zraft://client/bob");
    harness.open_as(3, "zraft://admin/alice");
    for stream in [1, 2, 3] {
        harness.ask(stream, SessionRequest::Query { id: TriggerId(1), request: "key".into(), watch: true });
    }
    harness.run_jobs();
    assert!([1, 2, 3].iter().all(|stream| matches!(harness.events_on(*stream)[..], [SessionEvent::Answered { .. }])));

    harness.set_access(list(Some(Access::Read), &[("bob", Access::Write)]));
    assert_eq!([1, 2, 3].map(|stream| harness.events_on(stream)), [vec![], vec![], vec![]], "all may still read");

    harness.set_access(list(None, &[("bob", Access::Write)]));
    let end = SessionEvent::Detached(RequestError::AccessDenied(denied("alice", Access::Read)));
    assert_eq!([1, 2, 3].map(|stream| harness.events_on(stream)), [vec![end], vec![], vec![]]);

    harness.write(7, "key");
    harness.settle();
    harness.run_jobs();
    let fired = SessionEvent::Fired { id: TriggerId(1), reason: TriggerReason::DataChanged };
    let events = [1, 2, 3].map(|stream| harness.events_on(stream));
    assert_eq!(events, [vec![], vec![fired.clone()], vec![fired]], "an ended stream gets no events");
}

#[test]
fn only_clients_with_read_access_can_resume_a_session() {
    let mut harness = Harness::alone(settings());
    let session = harness.open_as(1, "zraft://client/alice");
    harness.set_access(list(None, &[]));
    harness.attach_as(2, "zraft://client/alice", resume(session));
    let end = SessionEvent::Detached(RequestError::AccessDenied(denied("alice", Access::Read)));
    assert_eq!(harness.events_on(2), [end]);
    harness.set_access(list(None, &[("alice", Access::Read)]));
    harness.attach_as(3, "zraft://client/alice", resume(session));
    assert_eq!(harness.events_on(3), [SessionEvent::Attached { session }]);
}

#[test]
fn queries_of_a_session_carry_its_client() {
    let mut harness = Harness::alone(settings());
    harness.open_as(1, "zraft://client/alice");
    harness.open_as(2, "zraft://admin/ann");
    for stream in [1, 2] {
        harness.ask(stream, SessionRequest::Query { id: TriggerId(1), request: Bytes::new(), watch: false });
    }
    let queries = harness.jobs.iter().flat_map(|job| match job {
        Job::Query(_, queries) => queries.clone(),
        _ => vec![],
    });
    assert_eq!(queries.map(|query| query.client).collect::<Vec<_>>(), [Some("alice".to_owned()), None]);
}

#[test]
fn an_access_list_from_a_snapshot_takes_effect() {
    let mut harness = Harness::alone(settings());
    let access = AccessControl { list: list(None, &[]), set_at: Index(2) };
    let at = SnapshotMeta { position: LogPosition::new(Term(harness.term()), harness.last()), ..meta(1, 1) };
    harness.replica.restored(&at, 0, chain_at(at.position.index), vec![], access.clone(), FeatureLevel::FIRST);
    assert_eq!(harness.replica.access(), &access);
    assert_eq!(harness.replica.check_access("alice", Access::Read), Err(denied("alice", Access::Read)));
}

#[test]
fn a_leader_denies_only_once_its_machine_has_applied_an_entry_of_its_own_term() {
    let mut harness = Harness::leader();
    harness.replicate();
    harness.run_jobs();
    harness.propose_list(list(None, &[]));
    harness.replicate();
    harness.run_jobs();
    assert_eq!(harness.replica.check_access("alice", Access::Read), Err(denied("alice", Access::Read)));
    harness.receive(TWO, harness.term() + 1, Message::Heartbeat { commit: Index(1), round: 1 });
    assert!(!harness.replica.raft().is_leader());
    assert_eq!(harness.replica.check_access("alice", Access::Read), Ok(()), "another leader may have allowed it");
    harness.win_election();
    assert_eq!(harness.replica.check_access("alice", Access::Read), Ok(()), "an entry in the log may allow it");
    harness.replicate();
    harness.run_jobs();
    assert_eq!(harness.replica.check_access("alice", Access::Read), Err(denied("alice", Access::Read)));
}
