//! The commands that log entries contain. Raft sees them as bytes.

use std::fmt::Display;

use bytes::Bytes;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

use crate::access::{AccessList, Claims, SharedClaims};
use crate::codec::{self, DecodeError};
use crate::component::{Fault, Seed};
use crate::feature_level::FeatureLevel;
use crate::machine::SessionTerms;
use crate::protocol::{DataWrite, Delivery, HttpResponse, ImportBatch, OutboundChange, TimerAction};
use crate::raft::{Entry, Payload};
use crate::settings::Setting;
use crate::types::{Index, SessionId};

/// A command in an entry's data. Only add variants at the end: logs outlive the program version that wrote them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// A write without a session, by a node or an administrator, which always have write access. A retry can apply it
    /// twice.
    Write {
        /// The command for the component.
        #[serde(with = "codec::shared")]
        data: Bytes,
    },
    /// Opens a session, whose id is the entry's index.
    OpenSession(SessionTerms),
    /// A write of a session.
    SessionWrite {
        /// The session.
        session: SessionId,
        /// The command's number in the session, from 1.
        seq: u64,
        /// The client has the replies of all commands up to this number.
        acked_up_to: u64,
        /// Whether the data that it writes is removed with the session.
        is_ephemeral: bool,
        /// The command for the component.
        #[serde(with = "codec::shared")]
        data: Bytes,
    },
    /// Closes a session at its client's request.
    CloseSession {
        /// The session.
        session: SessionId,
    },
    /// Ends a session because the leader has not heard from its client for the session's timeout. From
    /// [`FeatureLevel::FINISHED_ENDS`], it also tries again to remove the data of an orphaned session.
    ExpireSession {
        /// The session.
        session: SessionId,
    },
    /// A write without a session, by a client that needs write access as of this entry. A retry can apply it twice.
    WriteBy {
        /// The client's name in the access list.
        client: String,
        /// The command for the component.
        #[serde(with = "codec::shared")]
        data: Bytes,
    },
    /// Replaces the access list from this entry on.
    SetAccess {
        /// The requesting client; `None` for nodes and administrators.
        by: Option<String>,
        /// The entry that set the current list, or zero if none did. If it does not match, nothing changes.
        expected: Index,
        /// The new list.
        list: AccessList,
    },
    /// Raises the feature level from this entry on.
    RaiseLevel {
        /// The level, which all peers support.
        level: FeatureLevel,
    },
    /// A write without a session that runs once, however often it is retried.
    WriteOnce {
        /// The identity in the client's certificate, which needs write access in the access list at this entry.
        identity: String,
        /// The ID that the client has chosen for this write.
        id: String,
        /// The command for the component.
        #[serde(with = "codec::shared")]
        data: Bytes,
    },
    /// Advances time, because a deadline of the component is due.
    AdvanceTime,
    /// Changes some settings from this entry on.
    ChangeSettings {
        /// The requesting client; `None` for administrators.
        by: Option<String>,
        /// The new values. The other settings stay as they are.
        changes: Vec<Setting>,
    },
    /// Makes a timer of a service due, or drops it.
    ChangeTimer {
        /// The requesting client; `None` for administrators.
        by: Option<String>,
        /// The timer's name.
        name: String,
        /// What to do with it.
        action: TimerAction,
    },
    /// Imports data into a service, or prepares its upgrade. The reply is an encoded
    /// [`DataWritten`](crate::protocol::DataWritten).
    WriteData {
        /// The requesting client; `None` for administrators.
        by: Option<String>,
        /// The change.
        write: DataWrite,
    },
    /// A write by a client whose token has claims that the service uses. They affect only the call: access, sessions
    /// and request IDs go by the client's name.
    WithClaims {
        /// The claims.
        claims: Claims,
        /// A `WriteBy`, `WriteOnce` or `SessionWrite`.
        #[serde(deserialize_with = "write_of_client")]
        write: Box<Command>,
    },
    /// Replaces the seed of the component's random numbers. The first one also raises the feature level to
    /// [`FeatureLevel::SECRET_SEED`], so that no entry of that level runs without a seed.
    SetSeed {
        /// The requesting client; `None` for nodes and administrators.
        by: Option<String>,
        /// The new seed, from the operating system of the leader.
        seed: Seed,
    },
    /// Imports data into a service. The reply is an encoded [`Imported`](crate::protocol::Imported).
    Import {
        /// The requesting client; `None` for administrators.
        by: Option<String>,
        /// The items.
        batch: ImportBatch,
    },
    /// Changes what the cluster sends, or brings in what an endpoint has sent. The reply is empty, or a refusal.
    Outside {
        /// The requesting client; `None` for nodes and administrators.
        by: Option<String>,
        /// What to do.
        command: Box<OutsideCommand>,
    },
    /// Stands in for a session's write that would have missed its deadline. It uses up the write's number, so that later
    /// writes can run and this one never does. If an earlier attempt has run, it gets that reply, like any retry. Needs
    /// [`FeatureLevel::DROPPED_WRITES`].
    DroppedWrite {
        /// The session.
        session: SessionId,
        /// The write's number in the session.
        seq: u64,
        /// The client has the replies of all commands up to this number.
        acked_up_to: u64,
    },
    /// Like [`AdvanceTime`](Self::AdvanceTime), with the leader's choice of how much a service does. Needs
    /// [`FeatureLevel::ANY_ENGINE`].
    RunTimers {
        /// The most timers that this entry runs.
        count: u32,
    },
    /// Moves a backend's state to a fresh instance of the same component. Needs [`FeatureLevel::HAND_OVERS`].
    HandOver {
        /// The requesting client; `None` for nodes and administrators.
        by: Option<String>,
    },
}

/// The contents of [`Command::Outside`]. Only add variants at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OutsideCommand {
    /// An operator's change.
    Change(OutboundChange),
    /// The responses to the requests with these IDs. Those that are no longer pending are ignored.
    Responses(Vec<(u64, HttpResponse)>),
    /// A verified webhook.
    Webhook(Delivery),
    /// A push has delivered all events up to an entry.
    Pushed {
        /// The name of the push.
        name: String,
        /// [`Push::set_at`](super::Push::set_at), which is different if the push was moved since.
        set_at: Index,
        /// The entry.
        through: Index,
    },
    /// What the leader knows about requests without a final response. Those that are no longer pending are ignored.
    /// Needs [`FeatureLevel::OWNED_REQUESTS`].
    Unanswered {
        /// The responses after which the requests with these IDs are retried.
        retried: Vec<(u64, HttpResponse)>,
        /// The cancelled requests that have no attempt in progress. They end.
        cancelled: Vec<u64>,
    },
    /// A push gives up the event that blocks it. It has delivered all earlier ones.
    Skip {
        /// The name of the push.
        name: String,
        /// [`Push::set_at`](super::Push::set_at). A skip changes it, and so takes effect once.
        set_at: Index,
        /// The entry of the event.
        index: Index,
        /// Which of that entry's events it is.
        position: u64,
    },
}

impl OutsideCommand {
    /// A word for it, in listings of the log.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::Change(_) => "outbound",
            Self::Responses(_) => "responses",
            Self::Webhook(_) => "webhook",
            Self::Pushed { .. } => "pushed",
            Self::Skip { .. } => "skip",
            Self::Unanswered { .. } => "unanswered",
        }
    }
}

impl Command {
    /// Encodes the command for an entry.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        codec::encode(self).into()
    }

    /// Adds the caller's claims to a client's write, if there are any.
    #[must_use]
    pub fn with_claims(self, claims: &SharedClaims) -> Self {
        match claims.get() {
            Some(claims) => Self::WithClaims { claims: claims.clone(), write: Box::new(self) },
            None => self,
        }
    }

    /// The command without the claims of its caller.
    #[must_use]
    pub fn without_claims(self) -> Self {
        if let Self::WithClaims { write, .. } = self { *write } else { self }
    }

    /// What a write without claims has for the component.
    pub(super) fn data(&self) -> Option<&Bytes> {
        match self {
            Self::Write { data } | Self::WriteBy { data, .. } => Some(data),
            Self::WriteOnce { data, .. } | Self::SessionWrite { data, .. } => Some(data),
            _ => None,
        }
    }

    /// The session of a session write.
    pub(super) fn writer(&self) -> Option<SessionId> {
        match self {
            Self::SessionWrite { session, .. } | Self::DroppedWrite { session, .. } => Some(*session),
            Self::WithClaims { write, .. } => write.writer(),
            _ => None,
        }
    }

    /// Decodes an entry's data. Byte strings share its memory.
    ///
    /// # Errors
    /// [`DecodeError`] if this version of the program does not know the command.
    pub fn decode(data: &Bytes) -> Result<Self, DecodeError> {
        codec::decode_shared(data)
    }
}

/// Decodes the command in [`Command::WithClaims`].
fn write_of_client<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Box<Command>, D::Error> {
    let command: Box<Command> = codec::nested_once(deserializer)?;
    match *command {
        Command::WriteBy { .. } | Command::WriteOnce { .. } | Command::SessionWrite { .. } => Ok(command),
        _ => Err(D::Error::custom("only the write of a client can have claims")),
    }
}

/// Decodes the command of an entry, if it has one. A replica that cannot read a committed entry must stop: if it
/// skipped the entry, it would diverge from replicas that can read it.
pub(super) fn command_of(entry: &Entry) -> Result<Option<Command>, Fault> {
    let Payload::Data(data) = &entry.payload else { return Ok(None) };
    let unknown = |error| {
        Fault::Host(format!(
            "entry {} holds no command that this version of zraft knows ({error}); run the version that the other \
             replicas run",
            entry.index
        ))
    };
    Command::decode(data).map(Some).map_err(unknown)
}

/// The fault of a replica that does not support a feature level. It must stop before it applies entries of that level.
pub(super) fn unsupported(what: impl Display, level: FeatureLevel) -> Fault {
    let newest = FeatureLevel::NEWEST;
    Fault::Host(format!(
        "{what} needs feature level {level}, and this version of zraft supports {newest}; run the version that the other \
         replicas run"
    ))
}
