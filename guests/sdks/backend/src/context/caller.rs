//! Identifies the sender of a command or a query.

/// The sender of a command or a query.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Caller {
    /// A client with neither a certificate nor a token.
    Anonymous,
    /// A client with this name: that in its certificate, or `ISSUER#SUBJECT` from its token.
    User(String),
    /// The owner of an admin certificate.
    Administrator,
    /// zraft itself, at the end of a session and for a timer.
    Host,
}

impl Caller {
    /// Returns the user with this name.
    #[must_use]
    pub fn user(name: impl Into<String>) -> Self {
        Self::User(name.into())
    }

    /// Returns the caller's name, if it is a user.
    #[must_use]
    pub fn into_user(self) -> Option<String> {
        if let Self::User(name) = self { Some(name) } else { None }
    }

    /// Asks the host.
    #[cfg(target_arch = "wasm32")]
    pub(crate) fn current() -> Self {
        use crate::bindings::imports::zraft::backend::context::{self, CallerKind};

        match context::caller() {
            CallerKind::Anonymous => Self::Anonymous,
            CallerKind::User => Self::User(context::user().expect("a user has a name")),
            CallerKind::Administrator => Self::Administrator,
            CallerKind::Host => Self::Host,
        }
    }

    /// The caller in a test that names none.
    #[cfg(not(target_arch = "wasm32"))]
    pub(crate) fn current() -> Self {
        Self::Administrator
    }
}
