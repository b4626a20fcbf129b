//! Locks and leader elections, on the bundled backends.
//!
//! Each attempt has a session of its own. So two tasks never hold one lock through a shared session, giving up is
//! closing that session, and an expired one affects no later attempt.

mod election;
mod lease;
mod lock;

use std::time::Duration;

pub use election::Election;
pub use lease::Lease;
pub use lock::Locks;

use crate::client::deadline::with_same_deadline;
use crate::client::session::ScopedSession;
use crate::client::{Client, Ending, KvError, Session, SessionFailure, SessionOptions, TypedError};
use crate::protocol::is_malformed_message;
use crate::types::PeerId;

/// How long a silent holder keeps its lease by default.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a lock or a leadership was not acquired.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LeaseError {
    /// No session could be opened, or the cluster has refused the request.
    #[error(transparent)]
    Session(#[from] SessionFailure),
    /// The cluster's answer does not fit: it probably runs another backend.
    #[error("{0}; locks need a cluster of the bundled backend `lock`, and elections one of `kv`")]
    Malformed(String),
}

impl LeaseError {
    fn of_call(failure: SessionFailure) -> Self {
        match failure {
            SessionFailure::Refused(reason) if is_malformed_message(&reason) => Self::Malformed(reason),
            failure => Self::Session(failure),
        }
    }

    /// Whether an outage has interrupted a wait, which can begin again in a new session.
    fn is_interruption(&self) -> bool {
        use SessionFailure::{Ended, Timeout, Unanswered, Unknown};
        matches!(
            self,
            Self::Session(Ended(Ending::Expired) | Unknown(Ending::Expired) | Timeout { .. } | Unanswered { .. })
        )
    }
}

impl From<TypedError> for LeaseError {
    fn from(error: TypedError) -> Self {
        match error {
            TypedError::InSession(failure) => Self::of_call(failure),
            error => Self::Malformed(error.to_string()),
        }
    }
}

impl From<KvError> for LeaseError {
    fn from(error: KvError) -> Self {
        match error {
            KvError::InSession(failure) => Self::of_call(failure),
            error => Self::Malformed(error.to_string()),
        }
    }
}

/// Opens the sessions of a contender.
#[derive(Clone)]
struct Sessions {
    client: Client,
    peers: Vec<PeerId>,
    timeout: Duration,
    options: SessionOptions,
}

impl Sessions {
    fn new(client: Client, peers: Vec<PeerId>) -> Self {
        Self { client, peers, timeout: DEFAULT_TIMEOUT, options: SessionOptions::default() }
    }

    async fn open(&self) -> Result<ScopedSession, SessionFailure> {
        let Self { client, peers, timeout, options } = self.clone();
        // If the caller gives up, the task drops the session once it is open, which closes it.
        let opening = tokio::spawn(with_same_deadline(async move {
            let (session, _) = Session::connect_with(client, peers, timeout, options).await?;
            Ok(ScopedSession::new(session))
        }));
        opening.await.unwrap_or(Err(SessionFailure::Dropped))
    }

    /// Waits for a lease, in a new session after each interruption. Ends once no session can be opened.
    async fn contend<W>(&self, wait: impl Fn(ScopedSession) -> W) -> Result<Lease, LeaseError>
    where
        W: Future<Output = Result<Lease, LeaseError>>,
    {
        loop {
            match wait(self.open().await?).await {
                Err(error) if error.is_interruption() => {}
                result => return result,
            }
        }
    }
}
