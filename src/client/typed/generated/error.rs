//! Why a call through a generated client failed.

use std::fmt;

use super::{FromJson, ToJson};
use crate::client::{CallRefusal, Doubt, ServiceError, SessionError, SessionFailure};

/// Why a call through a generated client failed. `E` is the function's own type of error, or
/// [`Infallible`](std::convert::Infallible) if it has none.
#[derive(Debug)]
#[non_exhaustive]
pub enum FunctionError<E> {
    /// The function has returned this error. Nothing was written.
    Returned(E),
    /// The call has failed in another way. That includes an error which an upgrade has added to the function.
    Service(ServiceError),
    /// The session of the call has failed.
    Session(SessionFailure),
}

impl<E> FunctionError<E> {
    /// Whether the command may have been applied, or may still be.
    #[must_use]
    pub fn may_be_applied(&self) -> bool {
        use SessionFailure::{Dropped, ReplyLost, Unanswered, Unknown};
        match self {
            Self::Returned(_) => false,
            Self::Service(ServiceError::Refused(reason)) => Doubt::of(reason).is_some(),
            Self::Service(ServiceError::Malformed(_) | ServiceError::RequestIdReused) => true,
            Self::Service(error) => matches!(error, ServiceError::Session(SessionError::Unknown(_))),
            Self::Session(failure) => matches!(failure, Unanswered { .. } | Unknown(_) | ReplyLost | Dropped),
        }
    }

    /// The rule of the service's description that the call has broken, if that is the cause.
    #[must_use]
    pub fn refusal(&self) -> Option<CallRefusal> {
        if let Self::Service(error) = self { error.refusal() } else { None }
    }
}

impl<E: FromJson> From<ServiceError> for FunctionError<E> {
    fn from(error: ServiceError) -> Self {
        match &error {
            ServiceError::Returned(json) if let Ok(returned) = E::from_json(json) => Self::Returned(returned),
            _ => Self::Service(error),
        }
    }
}

impl<E> From<SessionFailure> for FunctionError<E> {
    fn from(failure: SessionFailure) -> Self {
        Self::Session(failure)
    }
}

impl<E: ToJson> fmt::Display for FunctionError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Returned(error) => ServiceError::Returned(error.to_json()).fmt(f),
            Self::Service(error) => error.fmt(f),
            Self::Session(failure) => failure.fmt(f),
        }
    }
}

impl<E: ToJson + fmt::Debug> std::error::Error for FunctionError<E> {}
