//! The commands that log entries contain. Raft sees them as bytes.

use std::fmt::Display;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::access::AccessList;
use crate::codec::{self, DecodeError};
use crate::component::Fault;
use crate::feature_level::FeatureLevel;
use crate::machine::SessionTerms;
use crate::protocol::{DataWrite, TimerAction};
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
    /// Ends a session because the leader has not heard from its client for the session's timeout.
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
}

impl Command {
    /// Encodes the command for an entry.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        codec::encode(self).into()
    }

    /// The session of a session write.
    pub(super) fn writer(&self) -> Option<SessionId> {
        match self {
            Self::SessionWrite { session, .. } => Some(*session),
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

/// The fault of a replica that does not support a feature level. It must stop before it applies entries of that level.
pub(super) fn unsupported(what: impl Display, level: FeatureLevel) -> Fault {
    let newest = FeatureLevel::NEWEST;
    Fault::Host(format!(
        "{what} needs feature level {level}, and this version of zraft supports {newest}; run the version that the other \
         replicas run"
    ))
}
