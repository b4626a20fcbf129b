//! What components log and print, and why their calls fail.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::protocol::GuestFault;
use crate::types::{Index, PeerId};

/// A line that a component has logged or printed, the failure of a call, or a failed attempt to reach an endpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogRecord {
    /// The time of the command's entry, or the time at which the query ran, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// Printed lines have the level `Info`, and failures `Error`.
    pub level: LogLevel,
    /// The function of a service, or the kind of call of a backend, such as `apply`. A failed attempt has
    /// `outbound.request` or `outbound.push`.
    pub function: String,
    /// `None` for a backend, for a failed attempt, and for a command that only another peer has run.
    pub caller: Option<LogCaller>,
    /// The entry of the command, or the last entry that the query saw.
    pub index: Index,
    /// Equal to `index`, unless a backend has applied the entries up to this one in a single call.
    pub last_index: Index,
    /// Set if the call has crashed. `text` is then the cause.
    pub failure: Option<GuestFault>,
    /// Untrusted text, which can contain control characters.
    pub text: String,
}

/// The severity of a record, from lowest to highest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LogLevel {
    /// Details for the author.
    Debug,
    /// Normal operation.
    Info,
    /// Something unexpected.
    Warn,
    /// Something has failed.
    Error,
}

/// Who has made a call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LogCaller {
    /// A client with neither a certificate nor a token.
    Anonymous,
    /// The client with this name, which is untrusted text.
    User(String),
    /// The owner of an admin certificate.
    Administrator,
    /// The host, for the timer with this name, which is untrusted text.
    Timer(String),
    /// The host, for the end of a session or for an upgrade.
    Host,
}

/// The two logs that a peer keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LogScope {
    /// The calls for log entries, which every peer runs.
    Replicated,
    /// The calls that only this peer has run: queries, and a backend's snapshots. Also its failed attempts.
    Local,
}

/// A position in one log of one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogCursor {
    /// Identifies the log, which begins anew when its node restarts.
    pub log: u64,
    /// The number of records before this position.
    pub records: u64,
}

/// The records that a peer has after a cursor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPage {
    /// Oldest first.
    pub records: Vec<LogRecord>,
    /// The position after them.
    pub cursor: LogCursor,
    /// How many records after the request's cursor the peer has dropped to make room.
    pub dropped: u64,
    /// The highest `last_index` of all records that it has dropped.
    pub dropped_through: Index,
    /// The members of the cluster, as the peer knows them.
    pub members: Vec<PeerId>,
    /// Whether the peer follows a leader and applies its entries.
    pub is_current: bool,
}

// No function of an interface has a dot in its name.
#[cfg(feature = "server")]
impl LogRecord {
    pub(crate) const REQUEST: &str = "outbound.request";
    pub(crate) const PUSH: &str = "outbound.push";

    /// Whether it is about a failed attempt to reach an endpoint.
    pub(crate) fn is_attempt(&self) -> bool {
        [Self::REQUEST, Self::PUSH].contains(&self.function.as_str())
    }
}

impl LogLevel {
    /// Its name in the contract.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Debug => "debug",
            Self::Info => "info",
            Self::Warn => "warn",
            Self::Error => "error",
        }
    }
}

impl FromStr for LogLevel {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = [Self::Debug, Self::Info, Self::Warn, Self::Error].into_iter().find(|level| level.name() == text);
        found.ok_or_else(|| "the levels are debug, info, warn and error".to_owned())
    }
}

/// A user's name, or the kind of caller in parentheses.
impl fmt::Display for LogCaller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Anonymous => f.write_str("(anonymous)"),
            Self::User(name) => f.write_str(name),
            Self::Administrator => f.write_str("(administrator)"),
            Self::Timer(name) => write!(f, "(timer {name})"),
            Self::Host => f.write_str("(host)"),
        }
    }
}
