//! The host's own reasons for refusing a call, and their encoding.
//!
//! A refusal is a string in replies, in the hash chain, in snapshots and in the public API, whether the host or a
//! component wrote it. Released versions recognize the host's refusals by their text, so that text is the encoding of a
//! [`HostRefusal`] and must never change. Only this module writes or compares it. Other code matches on the variants,
//! and is free to describe them to users in other words.
//!
//! The encoding is unambiguous because components cannot produce it. The errors of a service are results, and its
//! panics begin with the kind of fault. The refusals of a backend pass through [`HostRefusal::escape`] from feature
//! level 6 on.
//!
//! Two more kinds of text are frozen in the same way: a `BackendFault` as the refusal of an aborted call, and the
//! reasons of a node that have no code on the wire (`NodeRefusal`). They are not variants of [`HostRefusal`], because
//! the replicated machine acts on those.

use crate::feature_level::FeatureLevel;
use crate::protocol::fault::{BackendFault, GuestFault};

/// The refusal of a call whose function an upgrade has changed. The client should fetch the interface again.
pub const INTERFACE_CHANGED: &str = "the interface has changed: ask for it again";

/// Whether a backend's refusal says that it cannot decode the message, in the words of the SDK and the templates.
pub(crate) fn is_malformed_message(reason: &str) -> bool {
    reason.starts_with("malformed command") || reason.starts_with("malformed query")
}
/// The start of the refusal of a call to a function that the service does not have.
pub const NO_SUCH_FUNCTION: &str = "the service has no function";
/// The start of the refusal of bytes that do not encode a call.
pub const NOT_A_CALL: &str = "this is no call of a function";
/// The refusal of a query whose function writes.
pub const QUERY_WRITES: &str = "a query cannot write: call this function as a command";
/// The start of the refusal of a call that would grow a service's state beyond its quota.
pub const STATE_FULL: &str = "the state is full";
/// The refusal of a write whose request ID the client has already used for another command.
pub const REQUEST_ID_REUSED: &str = "this request ID was used for another command: choose a new one for each command";
/// The refusal of a write with a request ID while the cluster has no room to remember it.
pub const REQUEST_IDS_FULL: &str = "too many writes with request IDs are remembered: try again later, or use a session";
/// The refusal of an ephemeral command by a cluster whose settings do not allow them.
pub const NO_EPHEMERAL_CALLS: &str = "this cluster takes no ephemeral calls: make an ordinary call, or have an \
     administrator allow them with `zraft settings PEER --ephemeral-calls on`";

/// The start of the refusal of a live query that exceeds a limit.
const TOO_MANY_LIVE_QUERIES: &str = "too many live queries";
/// The refusal of an anonymous call of a function that is not for anybody.
const UNAUTHENTICATED: &str = "this function takes no anonymous calls: send a token, or use a client certificate";
/// Precedes the callers in [`HostRefusal::Forbidden`].
const FORBIDDEN: &str = "this function is only for ";
/// The refusal of an ephemeral call of a function that does not take them.
const NOT_EPHEMERAL: &str = "this function takes no ephemeral calls: make an ordinary call";
/// The reply to a session's write that was dropped.
const WRITE_DROPPED: &str = "the cluster could not have answered the write in time (overloaded); it was not applied";
/// Precedes the index in [`HostRefusal::Duplicate`].
const DUPLICATE: &str = "another row has the same key in the unique index ";
/// Precedes the quota in [`HostRefusal::StateFull`].
const BEFORE_QUOTA: &str = ": its keys and values may take ";
/// Precedes the advice in [`HostRefusal::StateFull`].
const BEFORE_ADVICE: &str = " bytes; delete some, or ";
/// Precedes a backend's refusal that would otherwise decode as the host's.
const ESCAPE: &str = "the backend says: ";

/// A refusal by the host that callers act on. The call changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HostRefusal<'a> {
    /// The call was encoded for another signature of its function.
    InterfaceChanged,
    /// The service has no function of this name.
    NoSuchFunction { name: &'a str },
    /// The bytes do not encode a call.
    NotACall { error: &'a str },
    /// A query tried to write.
    QueryWrites,
    /// The service's state would exceed its quota.
    StateFull { quota_bytes: u64, advice: &'a str },
    /// The client has used the request ID for another command.
    RequestIdReused,
    /// The cluster has no room for another request ID.
    RequestIdsFull,
    /// The cluster's settings do not allow ephemeral commands.
    NoEphemeralCalls,
    /// A client, a peer or a node has its maximum number of live queries.
    TooManyLiveQueries { advice: &'a str },
    /// The function is not for anonymous callers.
    Unauthenticated,
    /// The function is for other callers.
    Forbidden { callers: &'a str },
    /// The function takes no ephemeral calls.
    NotEphemeral,
    /// The call would give two rows the same key in a unique index.
    Duplicate { index: &'a str },
    /// A session's write would have missed its deadline, and never runs.
    WriteDropped,
}

impl<'a> HostRefusal<'a> {
    /// Returns the string that is sent, hashed and stored for this refusal.
    pub(crate) fn encode(self) -> String {
        match self {
            Self::InterfaceChanged => INTERFACE_CHANGED.to_owned(),
            Self::NoSuchFunction { name } => format!("{NO_SUCH_FUNCTION} \"{name}\""),
            Self::NotACall { error } => format!("{NOT_A_CALL}: {error}"),
            Self::QueryWrites => QUERY_WRITES.to_owned(),
            Self::StateFull { quota_bytes, advice } => {
                format!("{STATE_FULL}{BEFORE_QUOTA}{quota_bytes}{BEFORE_ADVICE}{advice}")
            }
            Self::RequestIdReused => REQUEST_ID_REUSED.to_owned(),
            Self::RequestIdsFull => REQUEST_IDS_FULL.to_owned(),
            Self::NoEphemeralCalls => NO_EPHEMERAL_CALLS.to_owned(),
            Self::TooManyLiveQueries { advice } => format!("{TOO_MANY_LIVE_QUERIES}: {advice}"),
            Self::Unauthenticated => UNAUTHENTICATED.to_owned(),
            Self::Forbidden { callers } => format!("{FORBIDDEN}{callers}"),
            Self::NotEphemeral => NOT_EPHEMERAL.to_owned(),
            Self::Duplicate { index } => format!("{DUPLICATE}{index}"),
            Self::WriteDropped => WRITE_DROPPED.to_owned(),
        }
    }

    /// The refusal of a change that exceeds the quota.
    pub(crate) fn state_full(quota_bytes: u64) -> Self {
        Self::StateFull { quota_bytes, advice: "raise the quota: zraft settings PEER --quota SIZE" }
    }

    /// Whether another caller might be allowed to make the same call.
    pub(crate) fn is_about_caller(self) -> bool {
        matches!(self, Self::Unauthenticated | Self::Forbidden { .. })
    }

    /// Whether a live query ends with this refusal, because no change of the data can lift it.
    #[cfg(feature = "client")]
    pub(crate) fn ends_live_query(self) -> bool {
        self.is_about_caller() || matches!(self, Self::NoSuchFunction { .. })
    }

    /// The inverse of [`encode`](Self::encode), for nodes, entries and snapshots of every version. Returns `None` for
    /// any other refusal.
    ///
    /// The replicated machine depends on the result, so a new variant needs a feature level.
    pub(crate) fn decode(reason: &'a str) -> Option<Self> {
        if let Some(rest) = reason.strip_prefix(NO_SUCH_FUNCTION) {
            return Some(Self::NoSuchFunction { name: rest.strip_prefix(" \"")?.strip_suffix('"')? });
        }
        if let Some(rest) = reason.strip_prefix(NOT_A_CALL) {
            return Some(Self::NotACall { error: rest.strip_prefix(": ")? });
        }
        if let Some(rest) = reason.strip_prefix(STATE_FULL) {
            let (quota, advice) = rest.strip_prefix(BEFORE_QUOTA)?.split_once(BEFORE_ADVICE)?;
            return Some(Self::StateFull { quota_bytes: quota.parse().ok()?, advice });
        }
        if let Some(rest) = reason.strip_prefix(TOO_MANY_LIVE_QUERIES) {
            return Some(Self::TooManyLiveQueries { advice: rest.strip_prefix(": ")? });
        }
        if let Some(callers) = reason.strip_prefix(FORBIDDEN) {
            return Some(Self::Forbidden { callers });
        }
        if let Some(index) = reason.strip_prefix(DUPLICATE) {
            return Some(Self::Duplicate { index });
        }
        match reason {
            UNAUTHENTICATED => Some(Self::Unauthenticated),
            NOT_EPHEMERAL => Some(Self::NotEphemeral),
            INTERFACE_CHANGED => Some(Self::InterfaceChanged),
            QUERY_WRITES => Some(Self::QueryWrites),
            REQUEST_ID_REUSED => Some(Self::RequestIdReused),
            REQUEST_IDS_FULL => Some(Self::RequestIdsFull),
            NO_EPHEMERAL_CALLS => Some(Self::NoEphemeralCalls),
            WRITE_DROPPED => Some(Self::WriteDropped),
            _ => None,
        }
    }

    /// Prefixes a backend's refusal if it would decode as the host's. Any other refusal is left unchanged, and so are those
    /// that were not escaped at this level, so that entries replay as they ran.
    pub(crate) fn escape(reason: &mut String, level: FeatureLevel) {
        let escaped_from = match HostRefusal::decode(reason) {
            None => return,
            Some(HostRefusal::WriteDropped) => FeatureLevel::DROPPED_WRITES,
            Some(_) => FeatureLevel::ESCAPED_REFUSALS,
        };
        if level >= escaped_from {
            reason.insert_str(0, ESCAPE);
        }
    }
}

impl BackendFault {
    /// Encodes the fault as the refusal of a service's call that it has aborted.
    pub(crate) fn to_refusal(&self) -> String {
        format!("{}{}", Self::prefix_of(self.kind), self.message)
    }

    /// The inverse of [`to_refusal`](Self::to_refusal). Only for services: a backend words its own refusals.
    #[cfg(feature = "client")]
    pub(crate) fn from_refusal(reason: &str) -> Option<Self> {
        use GuestFault::{BrokenContract, OutOfFuel, OutOfMemory, StackOverflow, Trap};
        [Trap, OutOfFuel, OutOfMemory, StackOverflow, BrokenContract]
            .into_iter()
            .find_map(|kind| Some(Self { kind, message: reason.strip_prefix(Self::prefix_of(kind))?.to_owned() }))
    }

    fn prefix_of(kind: GuestFault) -> &'static str {
        match kind {
            GuestFault::Trap => "trap: ",
            GuestFault::OutOfFuel => "out of fuel: ",
            GuestFault::OutOfMemory => "out of memory: ",
            GuestFault::StackOverflow => "stack overflow: ",
            GuestFault::BrokenContract => "broken contract: ",
        }
    }
}

/// A node's reason for failing a request, which clients act on. It is the text of a
/// [`RequestError::Invalid`](super::RequestError::Invalid), a [`PeerStopped`](super::RequestError::PeerStopped) or a
/// [`PeerFailure`](super::PeerFailure).
#[cfg(feature = "client")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeRefusal<'a> {
    /// The node cannot decode the request, as when its version does not have it.
    Malformed { error: &'a str },
    /// Another peer on the node has or has reserved the name. `limitation` says why that peer does not serve.
    NameTaken { name: &'a str, limitation: Option<&'a str> },
    /// The leader on this node refuses a write for lack of memory.
    MemoryFull { node: &'a str },
    /// The node has no room for the copy of a backend that answers queries. Another copy might soon free some.
    NoRoomForQueries { shortage: &'a str },
    /// Some peers of a new cluster might not have started. The others are kept.
    PartlyCreated { failures: &'a str },
    /// A reply does not fit into a frame. A session gets this as the backend's refusal, although its command has run.
    ReplyTooLarge { size_bytes: usize },
    /// A name cannot be claimed, because this node of the fleet does not answer.
    SilentNode { node: &'a str, details: &'a str },
    /// A name cannot be claimed, because this node disagrees about which nodes are in the fleet.
    OtherRoster { node: &'a str },
    /// A name cannot be claimed, because asking the fleet took too long.
    SlowFleet,
}

#[cfg(feature = "client")]
impl<'a> NodeRefusal<'a> {
    const MALFORMED: &'static str = "malformed ";
    const BEFORE_NAME: &'static str = "a peer named '";
    const AFTER_NAME: &'static str = "' is already present on this node";
    const BEFORE_FULL_NODE: &'static str = "the memory of ";
    const AFTER_FULL_NODE: &'static str = " is full, and this cluster grows: the write was not applied; an \
        administrator can make room, or force writes that delete data";
    const NO_ROOM_FOR_QUERIES: &'static str = "it answers no queries for now, for which ";
    const BEFORE_REPLY_SIZE: &'static str = "the backend's reply has ";
    const AFTER_REPLY_SIZE: &'static str = " bytes, more than a reply may have; ask for less";
    const PARTLY_CREATED: &'static str = "it may be running without some peers. See `zraft status`, and then use \
        `zraft replace` or `zraft delete --force`. These did not confirm their start: ";
    const AFTER_SILENT_NODE: &'static str = " might have a cluster of this name, and does not answer ";
    const OTHER_ROSTER: &'static str =
        " knows other nodes than this one does, because the fleet is changing; try again";
    const SLOW_FLEET: &'static str = "not all nodes of the fleet could be asked in time; try again";

    /// Returns the string that is sent for this refusal.
    #[cfg(feature = "server")]
    pub(crate) fn encode(self) -> String {
        match self {
            Self::Malformed { error } => [Self::MALFORMED, error].concat(),
            Self::PartlyCreated { failures } => [Self::PARTLY_CREATED, failures].concat(),
            Self::ReplyTooLarge { size_bytes } => {
                [Self::BEFORE_REPLY_SIZE, &size_bytes.to_string(), Self::AFTER_REPLY_SIZE].concat()
            }
            Self::MemoryFull { node } => [Self::BEFORE_FULL_NODE, node, Self::AFTER_FULL_NODE].concat(),
            Self::NoRoomForQueries { shortage } => [Self::NO_ROOM_FOR_QUERIES, shortage].concat(),
            Self::NameTaken { name, limitation: None } => [Self::BEFORE_NAME, name, Self::AFTER_NAME].concat(),
            Self::NameTaken { name, limitation: Some(limitation) } => {
                [Self::BEFORE_NAME, name, Self::AFTER_NAME, ": ", limitation].concat()
            }
            Self::SilentNode { node, details } => [node, Self::AFTER_SILENT_NODE, details].concat(),
            Self::OtherRoster { node } => [node, Self::OTHER_ROSTER].concat(),
            Self::SlowFleet => Self::SLOW_FLEET.to_owned(),
        }
    }

    /// Recognizes the refusal of a node of any version. Returns `None` for any other reason.
    pub(crate) fn decode(reason: &'a str) -> Option<Self> {
        if let Some(error) = reason.strip_prefix(Self::MALFORMED) {
            return Some(Self::Malformed { error });
        }
        if let Some(failures) = reason.strip_prefix(Self::PARTLY_CREATED) {
            return Some(Self::PartlyCreated { failures });
        }
        if let Some(rest) = reason.strip_prefix(Self::BEFORE_FULL_NODE) {
            return rest.strip_suffix(Self::AFTER_FULL_NODE).map(|node| Self::MemoryFull { node });
        }
        if let Some(shortage) = reason.strip_prefix(Self::NO_ROOM_FOR_QUERIES) {
            return Some(Self::NoRoomForQueries { shortage });
        }
        if let Some(rest) = reason.strip_prefix(Self::BEFORE_REPLY_SIZE) {
            return Some(Self::ReplyTooLarge { size_bytes: rest.strip_suffix(Self::AFTER_REPLY_SIZE)?.parse().ok()? });
        }

        if let Some((node, details)) = reason.split_once(Self::AFTER_SILENT_NODE) {
            return Some(Self::SilentNode { node, details });
        }
        if let Some(node) = reason.strip_suffix(Self::OTHER_ROSTER) {
            return Some(Self::OtherRoster { node });
        }
        if reason == Self::SLOW_FLEET {
            return Some(Self::SlowFleet);
        }

        let (name, rest) = reason.strip_prefix(Self::BEFORE_NAME)?.split_once(Self::AFTER_NAME)?;
        Some(Self::NameTaken { name, limitation: rest.strip_prefix(": ") })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every variant with the text that clients, nodes and logs already have.
    const ENCODINGS: [(HostRefusal<'static>, &str); 14] = [
        (
            HostRefusal::WriteDropped,
            "the cluster could not have answered the write in time (overloaded); it was not applied",
        ),
        (
            HostRefusal::Unauthenticated,
            "this function takes no anonymous calls: send a token, or use a client certificate",
        ),
        (HostRefusal::Forbidden { callers: "users" }, "this function is only for users"),
        (HostRefusal::NotEphemeral, "this function takes no ephemeral calls: make an ordinary call"),
        (HostRefusal::Duplicate { index: "a.b" }, "another row has the same key in the unique index a.b"),
        (HostRefusal::TooManyLiveQueries { advice: "end one" }, "too many live queries: end one"),
        (HostRefusal::InterfaceChanged, "the interface has changed: ask for it again"),
        (HostRefusal::NoSuchFunction { name: "a\"b" }, "the service has no function \"a\"b\""),
        (HostRefusal::NotACall { error: "it is empty" }, "this is no call of a function: it is empty"),
        (HostRefusal::QueryWrites, "a query cannot write: call this function as a command"),
        (
            HostRefusal::StateFull { quota_bytes: 1024, advice: "raise the limit" },
            "the state is full: its keys and values may take 1024 bytes; delete some, or raise the limit",
        ),
        (
            HostRefusal::RequestIdReused,
            "this request ID was used for another command: choose a new one for each command",
        ),
        (
            HostRefusal::RequestIdsFull,
            "too many writes with request IDs are remembered: try again later, or use a session",
        ),
        (
            HostRefusal::NoEphemeralCalls,
            "this cluster takes no ephemeral calls: make an ordinary call, or have an administrator allow them with \
             `zraft settings PEER --ephemeral-calls on`",
        ),
    ];

    #[test]
    fn the_encoding_never_changes() {
        for (refusal, text) in ENCODINGS {
            assert_eq!(refusal.encode(), text);
            assert_eq!(HostRefusal::decode(text), Some(refusal));
        }
    }

    #[test]
    fn a_component_cannot_imitate_the_host() {
        for (_, text) in ENCODINGS {
            let mut of_backend = text.to_owned();
            HostRefusal::escape(&mut of_backend, FeatureLevel::NEWEST);
            assert!(of_backend.ends_with(text));
            assert_eq!(HostRefusal::decode(&of_backend), None);
        }
    }

    #[cfg(feature = "server")]
    #[test]
    fn the_encoding_of_faults_never_changes_and_is_not_that_of_the_host() {
        for (kind, text) in [
            (GuestFault::Trap, "trap: why"),
            (GuestFault::OutOfFuel, "out of fuel: why"),
            (GuestFault::OutOfMemory, "out of memory: why"),
            (GuestFault::StackOverflow, "stack overflow: why"),
            (GuestFault::BrokenContract, "broken contract: why"),
        ] {
            let fault = BackendFault { kind, message: "why".to_owned() };
            assert_eq!(fault.to_refusal(), text);
            assert_eq!(BackendFault::from_refusal(text), Some(fault));
        }
        for (_, text) in ENCODINGS {
            assert_eq!(BackendFault::from_refusal(text), None);
            let panic = BackendFault { kind: GuestFault::Trap, message: text.to_owned() };
            assert_eq!(HostRefusal::decode(&panic.to_refusal()), None);
        }
    }

    #[cfg(feature = "server")]
    #[test]
    fn the_encoding_of_the_refusals_of_nodes_never_changes() {
        let taken = |limitation| NodeRefusal::NameTaken { name: "kv", limitation };
        for (refusal, text) in [
            (
                NodeRefusal::MemoryFull { node: "h:1" },
                "the memory of h:1 is full, and this cluster grows: the write was not applied; an administrator can \
                 make room, or force writes that delete data",
            ),
            (NodeRefusal::NoRoomForQueries { shortage: "why" }, "it answers no queries for now, for which why"),
            (NodeRefusal::Malformed { error: "Request: why" }, "malformed Request: why"),
            (taken(None), "a peer named 'kv' is already present on this node"),
            (taken(Some("why")), "a peer named 'kv' is already present on this node: why"),
            (
                NodeRefusal::SilentNode { node: "h:1", details: "(why)" },
                "h:1 might have a cluster of this name, and does not answer (why)",
            ),
            (
                NodeRefusal::OtherRoster { node: "h:1" },
                "h:1 knows other nodes than this one does, because the fleet is changing; try again",
            ),
            (NodeRefusal::SlowFleet, "not all nodes of the fleet could be asked in time; try again"),
        ] {
            assert_eq!(refusal.encode(), text);
            assert_eq!(NodeRefusal::decode(text), Some(refusal));
        }
        assert_eq!(NodeRefusal::decode("a peer named 'kv' has stopped"), None);
    }

    #[test]
    fn a_refusal_is_not_escaped_below_the_level_that_introduced_it() {
        let mut reason = WRITE_DROPPED.to_owned();
        HostRefusal::escape(&mut reason, FeatureLevel(8));
        assert_eq!(reason, WRITE_DROPPED);
    }

    #[test]
    fn other_refusals_are_not_escaped() {
        for text in ["", "no such key", STATE_FULL, "the state is full: try later", NO_SUCH_FUNCTION, NOT_A_CALL] {
            let mut reason = text.to_owned();
            HostRefusal::escape(&mut reason, FeatureLevel::NEWEST);
            assert_eq!(reason, text);
        }
    }
}
