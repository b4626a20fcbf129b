mod variants;

use std::error::Error as _;
use std::time::Duration;

use serde_json::json;

use super::{Error, ErrorKind};
use crate::client::{
    CallError, CallRefusal, CreateError, Ending, MembershipError, ServiceError, SessionError, SessionFailure,
};
use crate::protocol::{HostRefusal, PeerFailure, RequestError};
use crate::types::PeerId;

fn peer() -> PeerId {
    "kv@node:1".parse().unwrap()
}

fn silence() -> CallError {
    CallError::Timeout { node: peer().node().clone(), after: Duration::ZERO }
}

fn all_failed(errors: [CallError; 2]) -> Error {
    SessionError::AllFailed(errors.map(|error| (peer(), error)).into()).into()
}

fn not_created(reasons: &[&str]) -> Error {
    let failures = reasons.iter().map(|&reason| PeerFailure { peer: peer(), reason: reason.to_owned() });
    CreateError::Peers(failures.collect()).into()
}

#[test]
fn whatever_may_have_run_says_so() {
    // As released nodes word it.
    let oversized = "the backend's reply has 17000000 bytes, more than a reply may have; ask for less";
    let errors: [Error; 9] = [
        SessionFailure::Unanswered { after: Duration::ZERO, trouble: None }.into(),
        SessionFailure::Unknown(Ending::Expired).into(),
        SessionFailure::ReplyLost.into(),
        SessionFailure::Dropped.into(),
        SessionFailure::Refused(oversized.to_owned()).into(),
        ServiceError::Session(SessionError::Unknown(String::new())).into(),
        ServiceError::Malformed(String::new()).into(),
        CreateError::Unknown(silence()).into(),
        MembershipError::Failed(RequestError::PartlyDeleted { failures: Vec::new() }).into(),
    ];
    for error in errors {
        assert!(error.may_be_applied(), "{error:?}");
        assert!(!Error::of_read(error).may_be_applied());
    }
}

#[test]
fn what_has_not_run_has_the_kind_of_its_cause() {
    let absent = CallError::Absent(RequestError::NoSuchPeer { name: "kv".to_owned(), node: peer().node().clone() });
    let taken = PeerFailure { peer: peer(), reason: "a peer named 'kv' is already present on this node".to_owned() };
    let cases = [
        (all_failed([absent.clone(), absent.clone()]), ErrorKind::NotFound),
        (all_failed([absent, silence()]), ErrorKind::Unavailable),
        (SessionFailure::Ended(Ending::Expired).into(), ErrorKind::SessionEnded),
        (SessionFailure::Refused("sold out".to_owned()).into(), ErrorKind::Refused),
        (SessionFailure::Refused("malformed command: EOF".to_owned()).into(), ErrorKind::WrongApi),
        (SessionError::Refused(HostRefusal::RequestIdsFull.encode()).into(), ErrorKind::Unavailable),
        (ServiceError::Refused("trap: unreachable".to_owned()).into(), ErrorKind::Crashed),
        (CreateError::Peers(vec![taken]).into(), ErrorKind::AlreadyExists),
        (not_created(&["h:1 might have a cluster of this name, and does not answer (why)"]), ErrorKind::Unavailable),
    ];
    for (error, kind) in cases {
        assert_eq!((error.kind(), error.may_be_applied()), (kind, false), "{error}");
    }
}

#[test]
fn a_reply_without_an_encoding_fails_a_command_after_it_ran_and_refuses_a_query() {
    let refusal = || SessionFailure::Refused("key must be a string".to_owned());
    let command = Error::of_command(refusal());
    assert_eq!((command.kind(), command.may_be_applied()), (ErrorKind::Other, true));
    assert!(command.to_string().contains("do not send it again"), "{command}");
    assert_eq!(format!("{:?}", Error::of_read(refusal())), "key must be a string (Refused)");
}

#[test]
fn a_reason_that_all_peers_give_is_reported_once() {
    assert_eq!(not_created(&["a", "a"]).to_string(), "the cluster was not created: kv@node:1, kv@node:1: a");
    assert_eq!(not_created(&["a", "b"]).to_string(), "the cluster was not created: kv@node:1: a; kv@node:1: b");
}

#[test]
fn the_details_of_a_service_stay_available() {
    let returned = Error::from(ServiceError::Returned(json!("sold out")));
    assert_eq!(returned.returned::<String>().unwrap(), "sold out");
    assert_eq!(format!("{returned:?}"), "sold out (Refused)");
    assert!(returned.source().unwrap().is::<ServiceError>());

    let denied = Error::from(ServiceError::Refused(HostRefusal::Unauthenticated.encode()));
    assert_eq!((denied.kind(), denied.refusal()), (ErrorKind::Denied, Some(CallRefusal::Unauthenticated)));
    assert_eq!(denied.returned::<String>(), None);
}
