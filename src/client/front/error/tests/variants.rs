//! The kind and the flag of every variant of the client's errors.

use std::time::Duration;

use serde_json::json;

use super::{peer, silence};
use crate::access::{Access, AccessDenied, AccessRefusal};
use crate::client::fleet::FleetError;
use crate::client::front::{Error, ErrorKind};
use crate::client::generated::FunctionError;
use crate::client::{
    CallError, CreateError, Ending, EventsError, LeaseError, MembershipError, ServiceError, SessionError,
    SessionFailure,
};
use crate::codec::DecodeError;
use crate::placement::PlacementError;
use crate::protocol::{
    BackendFault, ChangeRefusal, Expiry, GuestFault, HostRefusal, RequestError, SessionRefusal, StreamRefusal,
    UpgradeRefusal,
};
use crate::transport::{ConnectError, FrameError};
use crate::types::{Index, NodeAddr, PeerId};

const MAYBE: bool = true;
const NO: bool = false;

/// As released nodes word it.
const OVERSIZED: &str = "the backend's reply has 17000000 bytes, more than a reply may have; ask for less";

/// Checks a row for each variant, after passing it through `$convert`. It does not compile if a variant has no row.
macro_rules! check_all {
    ($type:ident, $convert:expr; $($variant:ident $(($($item:expr),*))? $({ $($field:tt)* })? => $kind:ident, $flag:expr;)*) => {$(
        let error: Error = $convert($type::$variant $(($($item),*))? $({ $($field)* })?);
        assert_eq!((error.kind(), error.may_be_applied()), (ErrorKind::$kind, $flag), "{}: {error}", stringify!($variant));
    )*
        #[allow(unreachable_patterns)]
        let _ = |listed| match listed { $($type::$variant { .. } => {})* };
    };
}

fn text() -> String {
    "why".to_owned()
}

fn node() -> NodeAddr {
    peer().node().clone()
}

fn fault() -> BackendFault {
    BackendFault { kind: GuestFault::Trap, message: text() }
}

fn denied() -> AccessDenied {
    AccessDenied { client: text(), needed: Access::Write }
}

fn unreachable() -> CallError {
    CallError::Connect(ConnectError::Unreachable { node: node(), reason: text() })
}

#[test]
fn failures_of_sessions() {
    check_all! { SessionFailure, Error::from;
        Refused(text()) => Refused, NO;
        Refused(OVERSIZED.to_owned()) => Other, MAYBE;
        Skipped { index: Index(1), fault: fault() } => Crashed, NO;
        Unanswered { after: Duration::ZERO, trouble: None } => Unknown, MAYBE;
        Denied(denied()) => Denied, NO;
        Timeout { after: Duration::ZERO, trouble: None } => Unavailable, NO;
        Ended(Ending::Closed) => SessionEnded, NO;
        Ended(Ending::Refused(RequestError::AccessDenied(denied()))) => Denied, NO;
        Unknown(Ending::Expired) => Unknown, MAYBE;
        ReplyLost => Other, MAYBE;
        NotRun(SessionRefusal::OutOfOrder { expected: 1 }) => Other, NO;
        TooLarge { size_bytes: 0 } => InvalidInput, NO;
        TooManyTriggers => InvalidInput, NO;
        Failed(RequestError::TooMuch) => InvalidInput, NO;
        Failed(RequestError::Unknown) => Unknown, MAYBE;
        AllFailed(text()) => Unavailable, NO;
        NoPeers => Config, NO;
        Dropped => SessionEnded, MAYBE;
    }
    check_all! { SessionError, Error::from;
        Refused(text()) => Refused, NO;
        Unknown(text()) => Unknown, MAYBE;
        Failed(RequestError::Overloaded) => Unavailable, NO;
        AllFailed(vec![(peer(), unreachable())]) => Unavailable, NO;
        Timeout { after: Duration::ZERO, last: text() } => Unavailable, NO;
        Call(unreachable()) => Unavailable, NO;
        NoPeers => Config, NO;
    }
    check_all! { CallError, Error::from;
        Connect(ConnectError::NoCertificate { node: node() }) => Denied, NO;
        Lost { node: node(), source: FrameError::TooLarge { size: 1, max: 0 } } => Unavailable, MAYBE;
        Timeout { node: node(), after: Duration::ZERO } => Unavailable, MAYBE;
        Malformed { node: node(), source: DecodeError::TrailingBytes { what: "", left: 1 } } => Other, MAYBE;
        Stopped { node: node(), reason: text() } => Unavailable, NO;
        Absent(RequestError::Stopping) => Unavailable, NO;
        Absent(RequestError::Unknown) => Unknown, MAYBE;
        Mismatched { node: node() } => Other, MAYBE;
    }
}

#[test]
fn refusals_of_nodes_and_of_the_host() {
    check_all! { RequestError, |error| Error::from(SessionError::Failed(error));
        NotLeader { leader: None } => Unavailable, NO;
        NoLeader => Unavailable, NO;
        Overloaded => Unavailable, NO;
        NotApplied => Unavailable, NO;
        DiskFull { nodes: vec![node()] } => Unavailable, NO;
        Unknown => Unknown, MAYBE;
        NoSuchPeer { name: text(), node: node() } => NotFound, NO;
        PeerStopped { reason: text() } => Unavailable, NO;
        Quarantined => Unavailable, NO;
        BackendFault { message: text() } => Crashed, NO;
        Skipped { index: Index(1), fault: fault() } => Crashed, NO;
        PermissionDenied { identity: text() } => Denied, NO;
        AccessDenied(denied()) => Denied, NO;
        AccessNotSet(AccessRefusal::Changed { now: Index(1) }) => Other, NO;
        Invalid { reason: text() } => InvalidInput, NO;
        NotCreated { failures: Vec::new() } => Other, NO;
        NotChanged(ChangeRefusal::InProgress) => Other, NO;
        NotChanged(ChangeRefusal::Unfinished) => Unknown, MAYBE;
        NotDeleted { failures: Vec::new() } => Unavailable, NO;
        PartlyDeleted { failures: Vec::new() } => Unknown, MAYBE;
        NotTransferred { to: peer(), reason: text() } => Unknown, MAYBE;
        NotYourSession => SessionEnded, NO;
        Superseded => SessionEnded, NO;
        NotOpened(SessionRefusal::TooManySessions) => Unavailable, NO;
        TooMuch => Unavailable, NO;
        Stopping => Unavailable, NO;
        NotUpgraded(UpgradeRefusal::Refused(text())) => Other, NO;
    }
    check_all! { HostRefusal, |refusal: HostRefusal<'_>| Error::of_command(SessionError::Refused(refusal.encode()));
        InterfaceChanged => WrongApi, NO;
        NoSuchFunction { name: "f" } => WrongApi, NO;
        NotACall { error: "why" } => WrongApi, NO;
        QueryWrites => InvalidInput, NO;
        StateFull { quota_bytes: 1, advice: "" } => Refused, NO;
        RequestIdReused => InvalidInput, MAYBE;
        RequestIdsFull => Unavailable, NO;
        NoEphemeralCalls => Refused, NO;
        TooManyLiveQueries { advice: "" } => Unavailable, NO;
        Unauthenticated => Denied, NO;
        Forbidden { callers: "" } => Denied, NO;
        NotEphemeral => Refused, NO;
        Duplicate { index: "" } => Refused, NO;
        WriteDropped => Unavailable, NO;
    }
}

#[test]
fn errors_of_services_streams_and_leases() {
    let through_generated_client = |error| {
        let error = FunctionError::<String>::Service(error);
        let may_be_applied = error.may_be_applied();
        let error = Error::from(error);
        assert_eq!(error.may_be_applied(), may_be_applied, "{error}");
        error
    };
    check_all! { ServiceError, through_generated_client;
        Session(SessionError::NoPeers) => Config, NO;
        Session(SessionError::Unknown(text())) => Unknown, MAYBE;
        NoSuchFunction { name: text(), functions: Vec::new() } => WrongApi, NO;
        Arguments(text()) => InvalidInput, NO;
        Returned(json!(1)) => Refused, NO;
        Refused("trap: why".to_owned()) => Crashed, NO;
        Refused(OVERSIZED.to_owned()) => Other, MAYBE;
        InterfaceChanged => Unavailable, NO;
        RequestIdReused => InvalidInput, MAYBE;
        Malformed(text()) => WrongApi, MAYBE;
    }
    check_all! { StreamRefusal, |refusal| Error::from(EventsError::Refused(refusal));
        NoSuchStream => NotFound, NO;
        Unauthenticated => Denied, NO;
        Forbidden(text()) => Denied, NO;
        Expired(Expiry::Retention) => CursorExpired, NO;
    }
    check_all! { LeaseError, Error::from;
        Session(SessionFailure::Unknown(Ending::Expired)) => Unknown, MAYBE;
        Malformed(text()) => WrongApi, MAYBE;
    }
}

#[test]
fn errors_of_administration() {
    check_all! { CreateError, Error::from;
        Peers(Vec::new()) => Other, NO;
        Refused(RequestError::PermissionDenied { identity: text() }) => Denied, NO;
        Unreachable(unreachable()) => Unavailable, NO;
        Unknown(silence()) => Unknown, MAYBE;
        NoPeers => InvalidInput, NO;
    }
    check_all! { MembershipError, Error::from;
        NotChanged(ChangeRefusal::InProgress) => Other, NO;
        NotChanged(ChangeRefusal::Overtaken { now: Vec::new() }) => Unknown, MAYBE;
        Timeout { after: Duration::ZERO, last: text() } => Unavailable, NO;
        Unknown(silence()) => Unknown, MAYBE;
        Failed(RequestError::Unknown) => Unknown, MAYBE;
        Call(silence()) => Unavailable, NO;
    }
    check_all! { FleetError, Error::from;
        Call(unreachable()) => Unavailable, NO;
        NoFleet(node()) => Config, NO;
        NoSuchNode(node()) => NotFound, NO;
        NoSuchCluster(text()) => NotFound, NO;
        Ambiguous(text()) => Config, NO;
        Unavailable(text()) => Unavailable, NO;
        Name("".parse::<PeerId>().unwrap_err()) => InvalidInput, NO;
        Placement(PlacementError::TooFewNodes { needed: 1, usable: 0 }) => Unavailable, NO;
        Outdated => Other, NO;
        Membership(MembershipError::Unknown(silence())) => Unknown, MAYBE;
        Exists(peer()) => AlreadyExists, NO;
        TooFewGiven { given: 1, needed: 3 } => Config, NO;
    }
}
