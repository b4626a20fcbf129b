//! Classifies the errors of the client. The matches list all variants, so that none means "not applied" by default.

use std::error::Error as StdError;
use std::io;

use super::{Error, ErrorKind};
use crate::client::fleet::FleetError;
use crate::client::generated::{FunctionError, ToJson};
use crate::client::{
    CallError, CreateError, Doubt, Ending, EventsError, LeaseError, MembershipError, ServiceError, SessionError,
    SessionFailure,
};
use crate::protocol::is_malformed_message;
use crate::protocol::{BackendFault, HostRefusal, NodeRefusal, PeerFailure, RequestError, StreamRefusal};
use crate::transport::{CloseCode, ConnectError, TlsError, TransportError};

impl From<SessionFailure> for Error {
    fn from(failure: SessionFailure) -> Self {
        let kind = match &failure {
            SessionFailure::ReplyLost => return maybe_applied(ErrorKind::Other, failure),
            SessionFailure::Dropped => return maybe_applied(ErrorKind::SessionEnded, failure),
            SessionFailure::Unanswered { .. } | SessionFailure::Unknown(_) => ErrorKind::Unknown,

            SessionFailure::Refused(reason) => return refused(reason, failure.clone()),
            SessionFailure::Skipped { .. } => ErrorKind::Crashed,
            SessionFailure::Denied(_) | SessionFailure::Ended(Ending::Refused(RequestError::AccessDenied(_))) => {
                ErrorKind::Denied
            }
            SessionFailure::Ended(_) => ErrorKind::SessionEnded,
            SessionFailure::Timeout { .. } | SessionFailure::AllFailed(_) => ErrorKind::Unavailable,
            // In a session, `TooMuch` fails only a query that watches too many keys.
            SessionFailure::TooLarge { .. }
            | SessionFailure::TooManyTriggers
            | SessionFailure::Failed(RequestError::TooMuch) => ErrorKind::InvalidInput,
            SessionFailure::Failed(error) => kind_of_request(error),
            SessionFailure::NoPeers => ErrorKind::Config,
            SessionFailure::NotRun(_) => ErrorKind::Other,
        };
        Self::caused_by(kind, failure)
    }
}

impl From<SessionError> for Error {
    fn from(error: SessionError) -> Self {
        let kind = match &error {
            SessionError::Unknown(_) => ErrorKind::Unknown,
            SessionError::Refused(reason) => return refused(reason, error.clone()),
            SessionError::Failed(error) => kind_of_request(error),
            SessionError::AllFailed(attempts) => kind_of_all(attempts.iter().map(|(_, error)| kind_of_call(error))),
            SessionError::Timeout { .. } => ErrorKind::Unavailable,
            SessionError::Call(error) => kind_of_call(error),
            SessionError::NoPeers => ErrorKind::Config,
        };
        Self::caused_by(kind, error)
    }
}

impl From<ServiceError> for Error {
    fn from(error: ServiceError) -> Self {
        let kind = match error {
            ServiceError::Session(error) => return error.into(),
            ServiceError::Malformed(_) => return maybe_applied(ErrorKind::WrongApi, error),
            ServiceError::NoSuchFunction { .. } => ErrorKind::WrongApi,
            ServiceError::RequestIdReused => return maybe_applied(ErrorKind::InvalidInput, error),
            ServiceError::Arguments(_) => ErrorKind::InvalidInput,
            ServiceError::Returned(_) => ErrorKind::Refused,
            ServiceError::Refused(ref reason) if BackendFault::from_refusal(reason).is_some() => ErrorKind::Crashed,
            ServiceError::Refused(ref reason) if Doubt::of(reason).is_some() => {
                return maybe_applied(kind_of_refusal(reason), error);
            }
            ServiceError::Refused(ref reason) => kind_of_refusal(reason),
            ServiceError::InterfaceChanged => ErrorKind::Unavailable,
        };
        Self::caused_by(kind, error)
    }
}

impl<E: ToJson> From<FunctionError<E>> for Error {
    fn from(error: FunctionError<E>) -> Self {
        match error {
            FunctionError::Returned(returned) => ServiceError::Returned(returned.to_json()).into(),
            FunctionError::Service(error) => error.into(),
            FunctionError::Session(failure) => failure.into(),
        }
    }
}

impl From<EventsError> for Error {
    fn from(error: EventsError) -> Self {
        let kind = match error {
            EventsError::Session(error) => return error.into(),
            EventsError::Refused(StreamRefusal::NoSuchStream) => ErrorKind::NotFound,
            EventsError::Refused(StreamRefusal::Unauthenticated | StreamRefusal::Forbidden(_)) => ErrorKind::Denied,
            EventsError::Refused(StreamRefusal::Expired(_)) => ErrorKind::CursorExpired,
        };
        Self::caused_by(kind, error)
    }
}

impl From<LeaseError> for Error {
    fn from(error: LeaseError) -> Self {
        match error {
            LeaseError::Session(failure) => failure.into(),
            LeaseError::Malformed(_) => maybe_applied(ErrorKind::WrongApi, error),
        }
    }
}

impl From<CreateError> for Error {
    fn from(error: CreateError) -> Self {
        let kind = match &error {
            CreateError::Unknown(_) => ErrorKind::Unknown,
            CreateError::Peers(failures) if failures.iter().any(is_name_taken) => ErrorKind::AlreadyExists,
            CreateError::Peers(failures) if failures.iter().any(is_fleet_unavailable) => ErrorKind::Unavailable,
            CreateError::Peers(_) => ErrorKind::Other,
            CreateError::Refused(error) => kind_of_request(error),
            CreateError::Unreachable(error) => kind_of_call(error),
            CreateError::NoPeers => ErrorKind::InvalidInput,
        };

        if let CreateError::Peers(failures) = &error
            && let [first, _, ..] = failures.as_slice()
            && failures.iter().all(|failure| failure.reason == first.reason)
        {
            let peers: Vec<_> = failures.iter().map(|failure| failure.peer.to_string()).collect();
            let message = format!("the cluster was not created: {}: {}", peers.join(", "), first.reason);
            return Self { message, ..Self::caused_by(kind, error) };
        }
        Self::caused_by(kind, error)
    }
}

impl From<MembershipError> for Error {
    fn from(error: MembershipError) -> Self {
        let kind = match &error {
            MembershipError::Unknown(_) => ErrorKind::Unknown,
            MembershipError::NotChanged(refusal) if refusal.has_begun() => ErrorKind::Unknown,
            MembershipError::NotChanged(_) => ErrorKind::Other,
            MembershipError::Timeout { .. } => ErrorKind::Unavailable,
            MembershipError::Failed(error) => kind_of_request(error),
            MembershipError::Call(error) => kind_of_call(error),
        };
        Self::caused_by(kind, error)
    }
}

impl From<FleetError> for Error {
    fn from(error: FleetError) -> Self {
        let kind = match error {
            FleetError::Membership(error) => return error.into(),
            FleetError::Call(error) => return error.into(),
            FleetError::NoFleet(_) | FleetError::TooFewGiven { .. } | FleetError::Ambiguous(_) => ErrorKind::Config,
            FleetError::NoSuchNode(_) | FleetError::NoSuchCluster(_) => ErrorKind::NotFound,
            FleetError::Exists(_) => ErrorKind::AlreadyExists,
            FleetError::Unavailable(_) | FleetError::Placement(_) => ErrorKind::Unavailable,
            FleetError::Name(_) => ErrorKind::InvalidInput,
            FleetError::Outdated => ErrorKind::Other,
        };
        Self::caused_by(kind, error)
    }
}

impl From<CallError> for Error {
    fn from(error: CallError) -> Self {
        let kind = kind_of_call(&error);
        if error.may_have_arrived() { maybe_applied(kind, error) } else { Self::caused_by(kind, error) }
    }
}

impl From<TlsError> for Error {
    fn from(error: TlsError) -> Self {
        Self::caused_by(ErrorKind::Config, error)
    }
}

impl From<TransportError> for Error {
    fn from(error: TransportError) -> Self {
        Self::caused_by(ErrorKind::Config, error)
    }
}

/// For reading a component from its file.
impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::caused_by(ErrorKind::Other, error)
    }
}

/// For [`EventEntry::json`](crate::client::EventEntry::json).
impl From<serde_json::Error> for Error {
    fn from(error: serde_json::Error) -> Self {
        Self::caused_by(ErrorKind::Other, error)
    }
}

fn maybe_applied(kind: ErrorKind, source: impl StdError + Send + Sync + 'static) -> Error {
    Error { may_be_applied: true, ..Error::caused_by(kind, source) }
}

fn refused(reason: &str, source: impl StdError + Send + Sync + 'static) -> Error {
    let kind = kind_of_refusal(reason);
    let error = Error { may_be_applied: Doubt::of(reason).is_some(), ..Error::caused_by(kind, source) };
    if kind == ErrorKind::WrongApi { error.with_advice("does the cluster run another component?") } else { error }
}

fn is_name_taken(failure: &PeerFailure) -> bool {
    matches!(NodeRefusal::decode(&failure.reason), Some(NodeRefusal::NameTaken { .. }))
}

fn is_fleet_unavailable(failure: &PeerFailure) -> bool {
    matches!(
        NodeRefusal::decode(&failure.reason),
        Some(NodeRefusal::SilentNode { .. } | NodeRefusal::OtherRoster { .. } | NodeRefusal::SlowFleet)
    )
}

fn kind_of_refusal(reason: &str) -> ErrorKind {
    match HostRefusal::decode(reason) {
        Some(refusal) => kind_of_host_refusal(refusal),
        None if is_malformed_message(reason) => ErrorKind::WrongApi,
        None if Doubt::of(reason) == Some(Doubt::OversizedReply) => ErrorKind::Other,
        None => ErrorKind::Refused,
    }
}

fn kind_of_host_refusal(refusal: HostRefusal<'_>) -> ErrorKind {
    match refusal {
        HostRefusal::InterfaceChanged | HostRefusal::NoSuchFunction { .. } | HostRefusal::NotACall { .. } => {
            ErrorKind::WrongApi
        }
        HostRefusal::Unauthenticated | HostRefusal::Forbidden { .. } => ErrorKind::Denied,
        HostRefusal::RequestIdsFull | HostRefusal::TooManyLiveQueries { .. } | HostRefusal::WriteDropped => {
            ErrorKind::Unavailable
        }
        HostRefusal::QueryWrites | HostRefusal::RequestIdReused => ErrorKind::InvalidInput,
        HostRefusal::StateFull { .. }
        | HostRefusal::NoEphemeralCalls
        | HostRefusal::NotEphemeral
        | HostRefusal::Duplicate { .. } => ErrorKind::Refused,
    }
}

fn kind_of_request(error: &RequestError) -> ErrorKind {
    match error {
        RequestError::Unknown | RequestError::PartlyDeleted { .. } | RequestError::NotTransferred { .. } => {
            ErrorKind::Unknown
        }
        RequestError::NotChanged(refusal) if refusal.has_begun() => ErrorKind::Unknown,

        RequestError::NotLeader { .. }
        | RequestError::NoLeader
        | RequestError::Overloaded
        | RequestError::NotApplied
        | RequestError::DiskFull { .. }
        | RequestError::PeerStopped { .. }
        | RequestError::Quarantined
        | RequestError::NotDeleted { .. }
        | RequestError::NotOpened(_)
        | RequestError::TooMuch
        | RequestError::Stopping => ErrorKind::Unavailable,
        RequestError::NoSuchPeer { .. } => ErrorKind::NotFound,
        RequestError::BackendFault { .. } | RequestError::Skipped { .. } => ErrorKind::Crashed,
        RequestError::PermissionDenied { .. } | RequestError::AccessDenied(_) => ErrorKind::Denied,
        RequestError::NotYourSession | RequestError::Superseded => ErrorKind::SessionEnded,
        RequestError::Invalid { reason } => match NodeRefusal::decode(reason) {
            Some(NodeRefusal::MemoryFull { .. }) => ErrorKind::Unavailable,
            _ => HostRefusal::decode(reason).map_or(ErrorKind::InvalidInput, kind_of_host_refusal),
        },
        RequestError::AccessNotSet(_)
        | RequestError::NotCreated { .. }
        | RequestError::NotChanged(_)
        | RequestError::NotUpgraded(_) => ErrorKind::Other,
    }
}

fn kind_of_call(error: &CallError) -> ErrorKind {
    match error {
        CallError::Connect(error) => kind_of_connect(error),
        CallError::Lost { .. } | CallError::Timeout { .. } | CallError::Stopped { .. } => ErrorKind::Unavailable,
        CallError::Absent(error) => kind_of_request(error),
        CallError::Malformed { .. } | CallError::Mismatched { .. } => ErrorKind::Other,
    }
}

fn kind_of_connect(error: &ConnectError) -> ErrorKind {
    match error {
        ConnectError::Unreachable { .. }
        | ConnectError::Timeout { .. }
        | ConnectError::NotAdmitted { code: CloseCode::SHUTDOWN | CloseCode::LIMIT | CloseCode::DONE, .. } => {
            ErrorKind::Unavailable
        }
        ConnectError::NotAdmitted { .. }
        | ConnectError::NoCertificate { .. }
        | ConnectError::RefusedByServer { .. } => ErrorKind::Denied,
        ConnectError::ServerNotTrusted { .. } | ConnectError::WrongNode { .. } | ConnectError::Incompatible { .. } => {
            ErrorKind::Config
        }
        ConnectError::EndpointClosed { .. } => ErrorKind::Other,
    }
}

/// If the peers have failed in different ways, one of them might recover.
fn kind_of_all(kinds: impl Iterator<Item = ErrorKind>) -> ErrorKind {
    let common = kinds.reduce(|first, second| if first == second { first } else { ErrorKind::Unavailable });
    common.unwrap_or(ErrorKind::Unavailable)
}
