//! The refusals that follow from a service's description.

use crate::client::{ServiceError, SessionError, SessionFailure};
use crate::protocol::HostRefusal;

/// Why the description of a service does not allow a call. Nothing was written.
///
/// [`ServiceError::refusal`], [`SessionError::refusal`] and [`SessionFailure::refusal`] tell these from the other
/// reasons in their variant `Refused`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CallRefusal {
    /// The caller is anonymous, and the function is not for anybody. A request ID stays unused.
    Unauthenticated,
    /// The function is for other callers. A request ID stays unused.
    Forbidden {
        /// Who may call it, in words.
        callers: String,
    },
    /// The call was ephemeral, and the function takes no such calls.
    NotEphemeral,
    /// The call would have given two rows the same key in a unique index.
    Duplicate {
        /// The name of the index.
        index: String,
    },
}

impl CallRefusal {
    fn of(reason: &str) -> Option<Self> {
        match HostRefusal::decode(reason)? {
            HostRefusal::Unauthenticated => Some(Self::Unauthenticated),
            HostRefusal::Forbidden { callers } => Some(Self::Forbidden { callers: callers.to_owned() }),
            HostRefusal::NotEphemeral => Some(Self::NotEphemeral),
            HostRefusal::Duplicate { index } => Some(Self::Duplicate { index: index.to_owned() }),
            _ => None,
        }
    }
}

impl ServiceError {
    /// The rule of the service's description that the call has broken, if that is the cause.
    #[must_use]
    pub fn refusal(&self) -> Option<CallRefusal> {
        if let Self::Refused(reason) = self { CallRefusal::of(reason) } else { None }
    }
}

impl SessionError {
    /// The rule of the service's description that the call has broken, if that is the cause.
    #[must_use]
    pub fn refusal(&self) -> Option<CallRefusal> {
        if let Self::Refused(reason) = self { CallRefusal::of(reason) } else { None }
    }
}

impl SessionFailure {
    /// The rule of the service's description that the call has broken, if that is the cause.
    #[must_use]
    pub fn refusal(&self) -> Option<CallRefusal> {
        if let Self::Refused(reason) = self { CallRefusal::of(reason) } else { None }
    }
}
