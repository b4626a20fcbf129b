//! Why a call of a service failed.

use serde_json::Value;

use crate::client::SessionError;
use crate::client::typed::doubt::REUSED_ID;
use crate::protocol::HostRefusal;

/// Why a call of a service failed.
#[derive(Debug, thiserror::Error)]
pub enum ServiceError {
    /// The cluster was unreachable or refused the request. The call might have been applied only after
    /// [`SessionError::Unknown`].
    #[error(transparent)]
    Session(SessionError),
    /// The service has no such function. Nothing was sent.
    #[error(
        "the service has no function '{name}'; {}",
        if functions.is_empty() { "it has none".to_owned() } else { format!("it has {}", functions.join(", ")) }
    )]
    NoSuchFunction {
        /// The requested name.
        name: String,
        /// The functions that the service has.
        functions: Vec<String>,
    },
    /// The arguments do not match the function. Nothing was sent.
    #[error("{0}")]
    Arguments(String),
    /// The function returned an error. Nothing was written.
    #[error("{}", match .0 { Value::String(text) => text.clone(), error => error.to_string() })]
    Returned(Value),
    /// The call failed, exceeded a limit, or was a query that writes. Nothing was written.
    #[error("{0}")]
    Refused(String),
    /// Upgrades changed the function twice during this call. Nothing was written.
    #[error("the function has changed during the call: call it again")]
    InterfaceChanged,
    /// The request ID was used for a call with other bytes. This attempt wrote nothing, but if it is a retry, the first
    /// one may have.
    #[error("{REUSED_ID}")]
    RequestIdReused,
    /// The answer cannot be decoded. If the call was a command, it was applied.
    #[error("the answer cannot be read: {0}")]
    Malformed(String),
}

impl From<SessionError> for ServiceError {
    fn from(error: SessionError) -> Self {
        match error {
            SessionError::Refused(reason) => Self::refused(reason),
            error => Self::Session(error),
        }
    }
}

impl ServiceError {
    /// Whether a retry with a request ID can get this error because an upgrade has changed its function.
    pub(super) fn depends_on_signature(&self) -> bool {
        #[cfg(feature = "server")]
        if self.is_too_large() {
            return false;
        }
        matches!(self, Self::NoSuchFunction { .. } | Self::Arguments(_) | Self::RequestIdReused)
    }

    /// The error for a call that was refused for this reason.
    pub(super) fn refused(reason: String) -> Self {
        match HostRefusal::decode(&reason) {
            Some(HostRefusal::InterfaceChanged) => Self::InterfaceChanged,
            Some(HostRefusal::RequestIdReused) => Self::RequestIdReused,
            _ => Self::Refused(reason),
        }
    }
}
