//! The outcomes of applied entries.

use serde::{Deserialize, Serialize};

use crate::access::{AccessControl, AccessDenied, AccessRefusal};
use crate::feature_level::FeatureLevel;
use crate::machine::{Event, Key, SessionTerms};
use crate::protocol::{BackendFault, CommandReply, SessionEnd, SessionRefusal, UpgradeRefusal};
use crate::settings::Setting;
use crate::types::{Digest, HashChain, Index, LogPosition, SessionId};

/// An applied entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The entry.
    pub position: LogPosition,
    /// Its outcome.
    pub outcome: Outcome,
    /// The keys whose data changed.
    pub changed: Vec<Key>,
    /// What it has added to the streams, unless earlier entries of the same call have added more than 64 MiB.
    pub events: Vec<Event>,
    /// The hash chain after it.
    pub chain: HashChain,
}

/// The outcome of an entry, identical on every replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// Nothing that a client waits for.
    Nothing,
    /// A write without a session was run, or skipped.
    Written(CommandReply),
    /// A session was opened; its id is the entry's index.
    Opened(SessionTerms),
    /// A session's command was run or skipped, by this entry or an earlier one.
    Answered {
        /// The session.
        session: SessionId,
        /// The command's number.
        seq: u64,
        /// The entry that ran it.
        index: Index,
        /// The reply.
        reply: CommandReply,
    },
    /// A session's command was refused, or a session was not opened.
    Refused(SessionRefusal),
    /// A session has ended, and its ephemeral data is gone.
    Ended {
        /// The session.
        session: SessionId,
        /// Why it ended.
        end: SessionEnd,
    },
    /// A session has ended, but the backend faulted while ending it, so its ephemeral data remains.
    Orphaned {
        /// The session.
        session: SessionId,
        /// Why it ended.
        end: SessionEnd,
        /// The backend's fault.
        fault: BackendFault,
    },
    /// The access list was replaced.
    AccessSet(AccessControl),
    /// The access list was not replaced.
    AccessNotSet(AccessRefusal),
    /// A client was not allowed to open a session, or to make a change that needs admin access.
    Denied(AccessDenied),
    /// The machine runs another component from this entry on.
    Upgraded {
        /// Its component.
        component: Digest,
        /// The version of its state's format.
        version: String,
    },
    /// The component was not replaced.
    NotUpgraded(UpgradeRefusal),
    /// The feature level was raised, or was already that high.
    Level(FeatureLevel),
    /// A write with a request ID was run by an earlier entry.
    WrittenBefore {
        /// That entry.
        index: Index,
        /// The reply.
        reply: CommandReply,
    },
    /// These settings were changed.
    SettingsChanged(Vec<Setting>),
    /// No setting was changed, for this reason. The hash chain covers the text, so rewording it needs a feature level.
    SettingsNotChanged(String),
    /// A timer was made due, or dropped.
    TimerChanged,
    /// There is no timer of that name.
    NoSuchTimer,
    /// A fresh instance of the same component has taken over the backend's state.
    HandedOver,
}

impl Outcome {
    /// Whether the entry at `at`, which has this outcome, might have called the component. Timers have the outcome
    /// [`Nothing`](Self::Nothing), like the rare entries of Raft itself.
    pub(crate) fn may_have_run_component(&self, at: Index) -> bool {
        match self {
            Self::Answered { index, .. } => *index == at,
            Self::Nothing
            | Self::Written(_)
            | Self::Ended { .. }
            | Self::Upgraded { .. }
            | Self::SettingsChanged(_)
            | Self::TimerChanged
            | Self::HandedOver => true,
            Self::Opened(_)
            | Self::Refused(_)
            | Self::Orphaned { .. }
            | Self::AccessSet(_)
            | Self::AccessNotSet(_)
            | Self::Denied(_)
            | Self::NotUpgraded(_)
            | Self::Level(_)
            | Self::WrittenBefore { .. }
            | Self::SettingsNotChanged(_)
            | Self::NoSuchTimer => false,
        }
    }
}
