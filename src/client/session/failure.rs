//! Why a call on a session failed, and why a session ended.

use std::fmt;
use std::time::Duration;

use crate::access::AccessDenied;
use crate::protocol::{
    BackendFault, MAX_DATA_BYTES, MAX_TRIGGERS, MAX_WATCHED_BYTES, RequestError, SessionEnd, SessionRefusal,
};
use crate::types::Index;

/// Why a session ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The client closed it.
    Closed,
    /// The cluster did not hear from the client for the session's timeout.
    Expired,
    /// The cluster refuses to serve it to this client.
    Refused(RequestError),
}

impl From<SessionEnd> for Ending {
    fn from(end: SessionEnd) -> Self {
        match end {
            SessionEnd::Closed => Self::Closed,
            SessionEnd::Expired => Self::Expired,
        }
    }
}

impl fmt::Display for Ending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Closed => f.write_str("was closed"),
            Self::Expired => f.write_str("has expired"),
            Self::Refused(error) => write!(f, "is refused ({error})"),
        }
    }
}

/// Why a call on a session failed, and whether the write was run.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SessionFailure {
    /// The backend refused the command or the query. This is a normal answer; the write has run.
    #[error("{0}")]
    Refused(String),
    /// The backend failed on the command, so every replica skipped it. Nothing was changed.
    #[error("the backend crashed on this command ({fault}); it was skipped and changed nothing")]
    Skipped {
        /// The command's log index.
        index: Index,
        /// How the backend failed.
        fault: BackendFault,
    },
    /// The write was not answered in time and stays queued. Do not retry it: it will run once, as soon as the cluster
    /// can be reached, unless the session ends first. To wait longer, use [`Session::submit`](super::Session::submit).
    #[error(
        "the write was not answered within {} ms; it stays queued and will run once, unless the session ends{}",
        after.as_millis(), reason(trouble)
    )]
    Unanswered {
        /// The timeout.
        after: Duration,
        /// Why the last attempt to reach the cluster failed, if it did.
        trouble: Option<String>,
    },
    /// The cluster's access list does not allow this client to write. Nothing was changed.
    #[error(transparent)]
    Denied(AccessDenied),
    /// A session was not opened in time, a query was not answered in time, or the queue of writes stayed full. Nothing
    /// was changed. After a timeout of [`Session::close`](super::Session::close) the session ends as soon as the
    /// cluster can be reached, or at its own timeout.
    #[error("there was no answer within {} ms{}", after.as_millis(), reason(trouble))]
    Timeout {
        /// The timeout.
        after: Duration,
        /// Why the last attempt to reach the cluster failed, if it did.
        trouble: Option<String>,
    },
    /// The session has ended. The request was not carried out and never will be. Open another session.
    #[error("the session {0}; the request was not carried out")]
    Ended(Ending),
    /// The session ended before the write was answered. The write ran once or not at all: read the data.
    #[error("the session {0} before the write was answered; the write ran once or not at all")]
    Unknown(Ending),
    /// The write has run, but the cluster has discarded the reply because another program acknowledged it. That program
    /// uses this session's secret.
    #[error("the write has run, but its reply is lost: another program uses this session")]
    ReplyLost,
    /// The cluster refused to run the write. Nothing was changed.
    #[error("the write was not run: {0}")]
    NotRun(SessionRefusal),
    /// The command or the query is too large. Nothing was changed.
    #[error("{size_bytes} bytes exceed the limit of {MAX_DATA_BYTES} bytes for a command or a query")]
    TooLarge {
        /// Its size.
        size_bytes: usize,
    },
    /// The session has too many triggers, or they watch too much data. Read pending notices or disarm some triggers.
    #[error(
        "a session has at most {MAX_TRIGGERS} triggers, which watch at most {MAX_WATCHED_BYTES} bytes of keys; read \
         pending notices, disarm some triggers, or watch many keys by one (in kv, by their prefix)"
    )]
    TooManyTriggers,
    /// The cluster refused the request, and would refuse it again. Nothing was changed.
    #[error(transparent)]
    Failed(RequestError),
    /// No session was opened, because no peer could be reached. Nothing was changed.
    #[error("every peer failed: {0}")]
    AllFailed(String),
    /// The list of peers is empty.
    #[error("no peers were given")]
    NoPeers,
    /// The session was dropped, or its runtime has ended, before the call was answered. A write may still run, once.
    #[error("the session was dropped, or its tokio runtime has ended; a call that was sent may still run, once")]
    Dropped,
}

fn reason(trouble: &Option<String>) -> String {
    trouble.as_ref().map_or_else(String::new, |trouble| format!(" ({trouble})"))
}
