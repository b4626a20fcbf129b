//! Feature levels: which entries a cluster's log may contain while its nodes run different versions of zraft.
//!
//! A change that adds entries or outcomes which older versions cannot apply (a variant of `Payload`, `Command` or
//! `Outcome`, or a change in the machine's behavior) needs a new level, and may be proposed only if
//! `Replica::check_level` allows it.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A set of supported entries. Every version of zraft supports all levels up to its newest. A cluster starts at the
/// first level, and a log entry raises it once all peers support a higher one. Until that entry a node can be
/// downgraded; after it, no node encounters an entry that it cannot apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FeatureLevel(pub u16);

impl FeatureLevel {
    /// The level that every version supports.
    pub const FIRST: Self = Self(1);
    /// Running clusters can be upgraded to another component.
    pub const UPGRADES: Self = Self(2);
    /// Idle clusters can quiesce.
    pub const SLEEP: Self = Self(2);
    /// A backend's monotonic clock follows the time of the entries.
    pub const CLOCKS: Self = Self(3);
    /// Writes can have a request ID.
    pub const REQUEST_IDS: Self = Self(4);
    /// A backend receives the cluster's memory budget.
    pub const MEMORY_BUDGET: Self = Self(4);
    /// Clusters can run services, and backends can have timers.
    pub const SERVICES: Self = Self(5);
    /// A backend's WASI calls cost fuel.
    pub const WASI_FUEL: Self = Self(5);
    /// The settings of a running cluster can change.
    pub const SETTINGS: Self = Self(6);
    /// A service's failed timers are retried, and fuel limits how many timers one entry runs.
    pub const TIMER_RETRIES: Self = Self(6);
    /// A service's reads hide expired keys, and its queries see the current time.
    pub const PRESENT_TIME: Self = Self(6);
    /// Neither ephemeral calls nor migrations change the lifetime of a service's existing keys.
    pub const KEPT_LIFETIMES: Self = Self(6);
    /// All work of a service's store costs fuel.
    pub const STORE_FUEL: Self = Self(6);
    /// A service's tables have the same limit on every node, and its results can have the full size of a reply.
    pub const SERVICE_LIMITS: Self = Self(6);
    /// A service's checkpoint stores request IDs in rows, which older versions cannot read.
    pub const REQUEST_ID_ROWS: Self = Self(6);
    /// A call with a request ID can be retried after an upgrade has changed or removed its function.
    pub const FORMER_SIGNATURES: Self = Self(6);
    /// Access lists can name clients as `ISSUER#SUBJECT`, and nodes forward the requests of such clients.
    pub const TOKEN_SUBJECTS: Self = Self(6);
    /// A backend's refusal cannot be mistaken for one of the host.
    pub const ESCAPED_REFUSALS: Self = Self(6);
    /// Services can describe their tables and functions, and calls can be anonymous or have claims.
    pub const DESCRIPTIONS: Self = Self(6);
    /// A cluster can keep an archive, and its timers can be off.
    pub const ARCHIVES: Self = Self(6);
    /// A rule takes no claim of 0 for a yes, and a node can abridge large claims to the values that rules name.
    pub const CLAIM_VALUES: Self = Self(7);
    /// The service reads and converts imported rows, which can have conditions and exchange unique keys.
    pub const CHECKED_IMPORTS: Self = Self(7);
    /// Random numbers come from a secret seed.
    pub const SECRET_SEED: Self = Self(7);
    /// A service can take IDs from a counter.
    pub const IDS: Self = Self(7);
    /// A service's expired keys and unneeded indexes are deleted even while its timers are off.
    pub const HOUSEKEEPING: Self = Self(7);
    /// A service's migrations can have names, and run before data is dropped. One that makes no progress is stopped.
    pub const NAMED_MIGRATIONS: Self = Self(7);
    /// The quota refuses neither an upgrade nor a timer that frees as much as it writes.
    pub const NET_GROWTH: Self = Self(7);
    /// The interval between the uploads to an archive is a setting.
    pub const ARCHIVE_INTERVAL: Self = Self(7);
    /// The preparation of an upgrade continues if one of its tables becomes empty.
    pub const EMPTIED_TABLES: Self = Self(7);
    /// The refusal of an upgrade names the row that cannot be converted.
    pub const NAMED_ROWS: Self = Self(7);
    /// Components can have streams, and services can send requests and take webhooks.
    pub const EVENTS: Self = Self(7);
    /// An upgrade needs consent to delete events that a push has yet to deliver, and a table's stream keeps its earlier
    /// events when it begins anew.
    pub const KEPT_EVENTS: Self = Self(8);
    /// Every entry forgets the replies of expired request IDs, and not only a write with an ID.
    pub const EXPIRING_REPLIES: Self = Self(8);
    /// A restored cluster remembers that nobody has turned its archive on or off.
    pub const UNDECIDED_ARCHIVES: Self = Self(8);
    /// A service can choose the keys and final statuses of its requests, cancel them, and learn why their outcome is
    /// unknown. Only the quota and the number of timers limit them.
    pub const OWNED_REQUESTS: Self = Self(8);
    /// A push can skip a single event.
    pub const SKIPPED_EVENTS: Self = Self(8);
    /// Dropping the timer of a webhook forgets its ID, so that the provider can send it again.
    pub const DROPPED_WEBHOOKS: Self = Self(8);
    /// A leader can drop a session's write that would miss its deadline.
    pub const DROPPED_WRITES: Self = Self(9);
    /// A backend gets more memory while it writes its state for an upgrade or a change of budgets.
    pub const HEADROOM: Self = Self(9);
    /// Every leader pools the fuel of only a few commands, and asks a backend for its deadline after each.
    pub const ANY_BATCHES: Self = Self(9);
    /// No decision of the machine reads a count of fuel or a text of the engine. The leader logs what it has decided.
    pub const ANY_ENGINE: Self = Self(9);
    /// A backend's snapshot is its image, and replicas compare their memories.
    pub const EXACT_SNAPSHOTS: Self = Self(10);
    /// An entry can move a backend's state to a fresh instance of the same component.
    pub const HAND_OVERS: Self = Self(10);
    /// The end of a session has higher limits than a command. One that has failed is tried again by an entry of its own,
    /// and not within an upgrade.
    pub const FINISHED_ENDS: Self = Self(10);
    /// Commands go to a backend's `single-command` export, if it has one.
    #[cfg(feature = "server")]
    pub(crate) const SINGLE_COMMANDS: Self = Self(10);
    /// The newest level that this version supports.
    pub const NEWEST: Self = Self(10);

    /// Whether this version supports the level.
    #[must_use]
    pub fn is_supported(self) -> bool {
        self <= Self::NEWEST
    }
}

impl Default for FeatureLevel {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
