//! What the calls of the client take and return: statuses, reports, refusals and limits.

// The protocol between clients and nodes.
//
// A QUIC stream carries one `Request` and one `Reply`, each a length-prefixed frame encoded by `codec`. After
// `Request::Create`, `Request::Upgrade` and `Request::Canary` the client sends the component's bytes on the same
// stream. Writes, queries and sessions share one multiplexed stream, which begins with `Request::Numbered`.
// `Request::Backup`, `Request::ReadData` and `Request::Live` are answered by many frames, and
// `Request::Restore` is followed by many.
//
// The two sides negotiate the protocol's version by ALPN when they connect.

#[cfg(feature = "client")]
pub(crate) mod archive;
mod canary;
mod data;
#[cfg(feature = "client")]
pub(crate) mod deletion;
pub(crate) mod erasure;
mod error;
pub(crate) mod events;
#[cfg(feature = "client")]
pub(crate) mod extension;
mod fault;
#[cfg(feature = "client")]
pub(crate) mod fleet;
mod functions;
pub(crate) mod hand_over;
mod import;
#[cfg(feature = "client")]
pub(crate) mod location;
mod logs;
mod membership;
mod messages;
mod multiplexed;
pub(crate) mod outbound;
mod peer_failure;
pub(crate) mod pending_work;
mod probe;
mod pushes;
mod refusal;
pub(crate) mod resources;
mod session;
#[cfg(feature = "client")]
pub(crate) mod session_deadlines;
mod status;
#[cfg(test)]
mod tests;
mod timers;
mod upgrade;

#[doc(hidden)]
pub use canary::RunCanary;
pub use canary::{CanaryDifference, CanaryEnd, CanaryReport, MAX_CANARY_DIFFERENCES, MAX_CANARY_MS};
#[doc(hidden)]
pub use data::DataPart;
#[cfg(feature = "server")]
pub(crate) use data::NO_TABLES;
pub use data::{DataItem, DataRead, DataWrite, DataWritten, Lifetime, TableSize, UpgradePlan, UpgradeTarget};
pub use erasure::{Retained, RetainedStream};
pub use error::RequestError;
pub use events::{
    Cursor, Expiry, MAX_PLAIN_NAME_BYTES, MAX_STREAMS, ParseCursorError, Start, StreamInfo, StreamRefusal, Streams,
};
#[doc(hidden)]
pub use events::{Page, ReadEvents, Record};
pub use fault::{BackendFault, GuestFault};
#[doc(hidden)]
pub use fault::{CommandError, CommandReply};
pub use functions::FunctionUsage;
pub use hand_over::HandOver;
pub use import::{Condition, ImportItem, Imported, MAX_IMPORT_BYTES, MAX_LISTED_SKIPS, SkipCause, Skipped};
#[doc(hidden)]
pub use import::{ImportBatch, ImportPart};
pub use logs::{LogCaller, LogLevel, LogRecord};
#[doc(hidden)]
pub use logs::{LogCursor, LogPage, LogScope};
#[doc(hidden)]
pub use membership::ChangeMembers;
pub use membership::{ChangeRefusal, Membership};
#[doc(hidden)]
pub use messages::{CreateCluster, Reply, Request, Signature};
#[doc(hidden)]
pub use multiplexed::{MAX_MULTIPLEXED_REQUESTS, MAX_MULTIPLEXED_STREAMS, MultiplexedRequest};
#[allow(deprecated, reason = "these are the names of released versions")]
pub use multiplexed::{MAX_NUMBERED, MAX_NUMBERED_STREAMS, NumberedRequest};
#[doc(hidden)]
pub use outbound::{Delivery, Headers, HttpRequest, HttpResponse, SendOptions};
pub use outbound::{
    MAX_HTTP_BODY_BYTES, MAX_HTTP_HEADER_BYTES, MAX_HTTP_HEADERS, MAX_HTTP_PATH_BYTES, MAX_PUSHES, MAX_WEBHOOK_BYTES,
    OutboundChange, OutboundStatus, PushInfo, RequestInfo, Retry, SendFailure,
};
pub use peer_failure::PeerFailure;
pub(crate) use peer_failure::format_failures;
pub use probe::ProbeResult;
pub use pushes::{BlockingEvent, SkippedEvents};
pub use refusal::INTERFACE_CHANGED;
#[cfg(feature = "client")]
pub(crate) use refusal::NodeRefusal;
pub(crate) use refusal::{HostRefusal, is_malformed_message};
#[doc(hidden)]
pub use refusal::{
    NO_EPHEMERAL_CALLS, NO_SUCH_FUNCTION, NOT_A_CALL, QUERY_WRITES, REQUEST_ID_REUSED, REQUEST_IDS_FULL, STATE_FULL,
};
pub(crate) use session::is_keyless;
#[doc(hidden)]
pub use session::{ANY_CHANGE, SessionEnd, SessionEvent, SessionRequest, SessionStart};
pub use session::{
    MAX_SESSION_TIMEOUT_MS, MAX_TRIGGERS, MAX_WATCHED_BYTES, MIN_SESSION_TIMEOUT_MS, SessionRefusal, SessionSecret,
    TriggerId, TriggerReason,
};
#[cfg(feature = "client")]
pub(crate) use status::PeerReport;
#[cfg(feature = "server")]
pub(crate) use status::RevokedSerials;
pub use status::{
    ArchiveStatus, ComponentMemory, FollowerContact, FollowerStatus, MachineStatus, NodeReport, NodeStatus, PeerStatus,
    Sending, ServiceUsage, SnapshotProgress,
};
pub use timers::{TimerAction, TimerFailure, TimerInfo, TimerPage};
#[doc(hidden)]
pub use upgrade::UpgradeCluster;
pub use upgrade::{MAX_MIGRATION_BYTES, UpgradeRefusal, UpgradeStatus, UpgradeTrial};

use crate::settings::ExtendedSettings;

/// Maximum size of a command or query, in bytes.
pub const MAX_DATA_BYTES: usize = 1 << 20;
/// Maximum size of an encoded [`DataWrite`], in bytes. The largest row fits, with its key.
pub const MAX_DATA_WRITE_BYTES: usize = MAX_DATA_BYTES + (2 << 10);
/// Maximum size of a component's reply, in bytes.
pub const MAX_REPLY_BYTES: usize = 16 << 20;
/// Maximum size of the frame of a request or a reply, in bytes: the data and its envelope.
#[doc(hidden)]
pub const MAX_FRAME_BYTES: usize = MAX_REPLY_BYTES + (64 << 10);
/// Maximum size of a component, in bytes.
pub const MAX_COMPONENT_BYTES: u64 = 64 << 20;
/// Maximum size of a component's configuration, in bytes. It is small because it travels in the header of bulk
/// transfers.
pub const MAX_CONFIG_BYTES: usize = 32 << 10;
/// Maximum size of a request ID, in bytes.
pub const MAX_REQUEST_ID_BYTES: usize = 128;
/// How long a cluster with default settings remembers a request ID and its reply, in milliseconds of log time, unless
/// it runs out of room.
pub const REQUEST_ID_KEPT_MS: u64 = ExtendedSettings::DEFAULT_REQUEST_ID_TTL_MS;
/// The minimum time for which a cluster remembers a request ID and its reply, in milliseconds of log time.
pub const REQUEST_ID_MIN_KEPT_MS: u64 = ExtendedSettings::MIN_REQUEST_ID_TTL_MS;
/// Maximum number of peers in a cluster.
pub const MAX_PEERS: usize = 15;
/// Maximum timeout of a request, in milliseconds. A node caps longer timeouts at this value, except those
/// of upgrades and hand-overs.
pub const MAX_REQUEST_TIMEOUT_MS: u64 = 60_000;
