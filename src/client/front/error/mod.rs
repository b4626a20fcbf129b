//! The error of all calls.

mod conversions;
#[cfg(test)]
mod tests;

use std::error::Error as StdError;
use std::fmt;
use std::sync::Arc;

use serde::de::DeserializeOwned;

use crate::client::{CallRefusal, Doubt, ServiceError, SessionError, SessionFailure};
use crate::protocol::HostRefusal;

/// The result of a call.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a call has failed, and whether it may have changed anything.
///
/// ```no_run
/// # async fn example(counter: zraft::Cluster<zraft::JsonApi<i64, (), i64>>) {
/// match counter.write(&1).await {
///     Ok(sum) => println!("the sum is {sum}"),
///     Err(error) if error.may_be_applied() => println!("do not retry blindly: {error}"),
///     Err(error) if error.kind() == zraft::ErrorKind::Unavailable => println!("retry later: {error}"),
///     Err(error) => println!("a retry would fail too: {error}"),
/// }
/// # }
/// ```
///
/// Its [`source`](StdError::source) is the error of the lower-level [`client`](crate::client), if there is one.
#[derive(Clone)]
pub struct Error {
    kind: ErrorKind,
    may_be_applied: bool,
    message: String,
    source: Option<Arc<dyn StdError + Send + Sync>>,
}

/// The kinds of [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The environment, a certificate or the list of nodes is missing or wrong.
    Config,
    /// An argument is not valid, exceeds a limit, or has a value that its codec would change.
    InvalidInput,
    /// There is no such cluster or stream.
    NotFound,
    /// Another cluster has the name.
    AlreadyExists,
    /// The cluster's component does not have the messages or the functions that the program expects.
    WrongApi,
    /// The caller lacks the permission, or the nodes refuse its certificate.
    Denied,
    /// The component has answered with an error, or the call has broken one of its rules.
    Refused,
    /// The component has crashed, or has run out of fuel or memory. The call changed nothing.
    Crashed,
    /// The cluster is unreachable, overloaded or full. A retry can succeed.
    Unavailable,
    /// The outcome is unknown, because no answer came in time or the session expired first. A write can still be
    /// applied later, at most once.
    Unknown,
    /// The session was closed, or has expired.
    SessionEnded,
    /// A stream of events cannot continue at its cursor without a gap.
    CursorExpired,
    /// Any other failure.
    Other,
}

impl Error {
    /// Returns the kind of failure.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns whether the call's change may have been applied, or may still be. If not, the call is safe to retry.
    ///
    /// Besides [`ErrorKind::Unknown`], that holds for a write whose reply is too large or cannot be encoded or decoded,
    /// and for one whose request ID was used with other bytes. It does not hold for a refusal, since a backend must leave
    /// its state unchanged when it refuses a command.
    ///
    /// It describes this call. An earlier call with the same request ID may have been applied even if this is false.
    #[must_use]
    pub fn may_be_applied(&self) -> bool {
        self.may_be_applied
    }

    /// Returns the error that a function of a service has returned, or the refusal of a backend, if that is the cause, and
    /// its JSON is an `E`.
    #[must_use]
    pub fn returned<E: DeserializeOwned>(&self) -> Option<E> {
        if let Some(reason) = self.backend_refusal() {
            return serde_json::from_str(reason).ok();
        }
        let ServiceError::Returned(json) = self.service_error()? else { return None };
        E::deserialize(json).ok()
    }

    /// Returns the rule of the service's description that the call has broken, if that is the cause.
    #[must_use]
    pub fn refusal(&self) -> Option<CallRefusal> {
        self.service_error()?.refusal()
    }

    pub(crate) fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self { kind, may_be_applied: kind == ErrorKind::Unknown, message: message.into(), source: None }
    }

    pub(crate) fn caused_by(kind: ErrorKind, source: impl StdError + Send + Sync + 'static) -> Self {
        let error = Self::new(kind, source.to_string());
        Self { source: Some(Arc::new(source)), ..error }
    }

    pub(super) fn with_context(self, context: &str) -> Self {
        Self { message: format!("{context}: {}", self.message), ..self }
    }

    pub(super) fn with_advice(self, advice: &str) -> Self {
        Self { message: format!("{}; {advice}", self.message), ..self }
    }

    /// Marks a failure that came after the call had made this change.
    pub(super) fn after(self, change: &str) -> Self {
        Self { may_be_applied: true, message: format!("{change}, but {}", self.message), ..self }
    }

    pub(super) fn after_write(self) -> Self {
        self.after("the write was applied")
    }

    /// Marks the failure of a call that changes nothing. Conversions assume a write, since the client's errors do not
    /// say what was sent.
    pub(super) fn of_read(error: impl Into<Self>) -> Self {
        Self { may_be_applied: false, ..error.into() }
    }

    /// Marks the failure of a backend's command. Some refusals mean something else for a command than for a query.
    pub(super) fn of_command(error: impl Into<Self>) -> Self {
        let error = error.into();
        let Some(doubt) = Doubt::of(&error.message) else { return error };
        // Callers take `Refused` to mean that nothing has changed.
        let kind = if error.kind == ErrorKind::Refused { ErrorKind::Other } else { error.kind };
        Self { kind, message: doubt.explain(&error.message), ..error }
    }

    /// Rewords a session's promise that an unanswered write will run, which does not hold for one with a deadline.
    pub(super) fn of_droppable_write(self) -> Self {
        let Some(SessionFailure::Unanswered { after, trouble }) = self.source.as_ref().and_then(|it| it.downcast_ref())
        else {
            return self;
        };
        let timeout = SessionFailure::Timeout { after: *after, trouble: trouble.clone() };
        Self { message: format!("{timeout}; the write may have been applied, or may still be, at most once"), ..self }
    }

    pub(super) fn backend_refusal(&self) -> Option<&str> {
        let source = self.source.as_ref().filter(|_| self.kind == ErrorKind::Refused)?;
        match (source.downcast_ref(), source.downcast_ref()) {
            (Some(SessionFailure::Refused(reason)), _) | (_, Some(SessionError::Refused(reason))) => {
                HostRefusal::decode(reason).is_none().then_some(reason)
            }
            _ => None,
        }
    }

    fn service_error(&self) -> Option<&ServiceError> {
        self.source.as_ref()?.downcast_ref()
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

// Users see this when `main` returns the error.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let doubt = if self.may_be_applied { ", may be applied" } else { "" };
        write!(f, "{} ({:?}{doubt})", self.message, self.kind)
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        Some(self.source.as_deref()?)
    }
}
