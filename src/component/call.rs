//! The arguments, results and failures of calls into a component of either kind.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::access::{ANONYMOUS, Claims};
use crate::component::Seed;
use crate::protocol::GuestFault;

/// Identifies a piece of a backend's data for triggers. Only the backend knows its meaning.
pub type Key = Bytes;

/// A backend's answer to a command or a query: a reply, or a refusal. A refusal is a normal answer, the same on every
/// replica; it is not a fault.
pub type BackendReply = Result<Bytes, String>;

/// The log position of a call: the only index and time that a backend may see.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moment {
    /// The entry being applied; for a query, the last one applied.
    pub index: u64,
    /// That entry's time in milliseconds since the Unix epoch.
    pub time_ms: u64,
}

/// The sender of a command or a query. The default is an administrator.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Caller {
    /// The client's session, if it uses one.
    pub session: Option<u64>,
    /// The client's name in access lists. `None` for nodes, administrators and the host.
    pub client: Option<String>,
    /// The claims of the client's token that the service uses.
    pub claims: Claims,
    /// Whether the cluster makes the call itself, for a timer, an event or a migration.
    pub is_host: bool,
}

/// The kinds of caller that a component can tell apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallerKind {
    /// A client with neither a certificate nor a token.
    Anonymous,
    /// A client with a name.
    User,
    /// The owner of an admin certificate.
    Administrator,
    /// The cluster itself.
    Host,
}

impl Caller {
    /// The caller of timers, events and migrations.
    #[must_use]
    pub fn host() -> Self {
        Self { is_host: true, ..Self::default() }
    }

    /// Its kind.
    #[must_use]
    pub fn kind(&self) -> CallerKind {
        match self.client.as_deref() {
            Some(ANONYMOUS) => CallerKind::Anonymous,
            Some(_) => CallerKind::User,
            None if self.is_host => CallerKind::Host,
            None => CallerKind::Administrator,
        }
    }

    /// Its name, if it is a user.
    #[must_use]
    pub fn user(&self) -> Option<&str> {
        self.client.as_deref().filter(|client| *client != ANONYMOUS)
    }
}

/// One committed command, as a backend sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackendCommand {
    /// Its position in the log.
    pub at: Moment,
    /// Set for an ephemeral command: the data that it writes is removed with this session.
    pub session: Option<u64>,
    /// The sender. Set only for services and for backends that read it: the lookup would be a large part of the host's
    /// overhead for a backend's command.
    pub caller: Option<Box<Caller>>,
    /// The client's data.
    pub data: Bytes,
}

/// The outcome of one command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackendOutcome {
    /// The reply for the client.
    pub reply: BackendReply,
    /// The keys whose data changed.
    pub changed: Vec<Key>,
}

/// The answer to a query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackendAnswer {
    /// The reply for the client.
    pub reply: BackendReply,
    /// The keys that the reply depends on.
    pub watched: Vec<Key>,
}

/// The budget of a call into a component, relative to the configured one.
///
/// Only the first run of an entry, by the leader that proposed it, is limited to the configured budget. Every other run
/// must be able to reproduce it on an instance with a different history, and on an engine that counts more fuel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Budget {
    /// The configured budget.
    #[default]
    Configured,
    /// The configured fuel and twice the memory. A restored instance can need more memory than the original, because
    /// its heap is fragmented differently.
    Repeated,
    /// Ten times the fuel and four times the memory. It also covers the fuel and the returned data that leaders of earlier
    /// versions pooled for a batch of commands. The stack stays the same: it belongs to the engine.
    Relaxed,
    /// No fuel limit for a backend's commands, timers and ends of sessions. A service's calls and the steps of an
    /// upgrade get a hundred times the fuel. All other limits are those of `Relaxed`.
    Unlimited,
}

impl Budget {
    /// Scales a configured amount of fuel. Each budget covers ten times what has passed within the one before.
    #[must_use]
    pub fn scale(self, fuel: u64) -> u64 {
        fuel.saturating_mul(match self {
            Self::Configured | Self::Repeated => 1,
            Self::Relaxed => 10,
            Self::Unlimited => 100,
        })
    }
}

/// The origin of the state that is being restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The `version` of the backend that wrote the snapshot.
    pub version: String,
    /// The configuration given when the cluster was created.
    pub config: Bytes,
    /// Set when a running cluster moves to this backend: the operator's migration argument.
    pub migration: Option<Bytes>,
    /// The cluster's seed, if it has one. Only the host sees it.
    pub seed: Option<Seed>,
}

/// A call into a backend did not return. The instance is dead and must not be used again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// The backend is to blame: the call would fail on any node with the same budget and history.
    #[error("the backend failed ({kind}): {message}")]
    Guest {
        /// The kind of failure.
        kind: GuestFault,
        /// A message from the engine or the backend.
        message: String,
    },
    /// This node is to blame, for example because it is out of memory or address space. Never an outcome: the replica
    /// stops.
    #[error("this node could not run the backend: {0}")]
    Host(String),
}

impl Fault {
    /// Adds context to the message of a guest's fault.
    pub(crate) fn map_message(self, explain: impl FnOnce(String) -> String) -> Self {
        match self {
            Self::Guest { kind, message } => Self::Guest { kind, message: explain(message) },
            host @ Self::Host(_) => host,
        }
    }
}

/// Why a backend could not be started from a config or a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StartError {
    /// The backend refused the config or the snapshot.
    #[error("the backend refused to start: {0}")]
    Refused(String),
    /// The backend died.
    #[error(transparent)]
    Fault(#[from] Fault),
    /// The snapshot could not be read.
    #[error("the snapshot could not be read: {0}")]
    Source(String),
}
