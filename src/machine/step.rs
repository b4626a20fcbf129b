//! The machine's decision for each entry, made before it calls the component.

use crate::access::{AccessControl, AccessDenied, AccessRefusal};
use crate::feature_level::FeatureLevel;
use crate::machine::{BackendCommand, OutsideCommand, SessionTerms};
use crate::protocol::{
    BackendFault, CommandReply, DataWrite, HostRefusal, ImportBatch, ImportPart, SessionEnd, SessionRefusal,
    TimerAction, UpgradeRefusal,
};
use crate::raft::Upgrade;
use crate::settings::Setting;
use crate::types::{Index, SessionId};

/// What to do for an entry.
pub(super) enum Step {
    /// Nothing.
    Pass,
    /// Run a command.
    Run(BackendCommand),
    /// Run a command, and remember the reply.
    RunInSession { session: SessionId, seq: u64, command: BackendCommand },
    /// Do not call the backend.
    Skip(BackendFault),
    /// Do not call the backend, and remember the fault as the reply.
    SkipInSession { session: SessionId, seq: u64, fault: BackendFault },
    /// Do not call the backend: the client may not write.
    Deny(AccessDenied),
    /// Deny a write in a session, and remember the denial as the reply: clients pipeline commands, so later ones need
    /// this number to be consumed.
    DenyInSession { session: SessionId, seq: u64, denied: AccessDenied },
    /// Do not call the backend, and remember the refusal as the reply.
    RefuseInSession { session: SessionId, seq: u64, refusal: HostRefusal<'static> },
    /// Return the remembered reply.
    Duplicate { session: SessionId, seq: u64 },
    /// Run a command, unless a ruling skips it with a fault, and remember the reply under the request ID.
    RunOnce { identity: String, id: String, command: BackendCommand, fault: Option<BackendFault> },
    /// Return the reply that is remembered for a request ID.
    RanBefore { index: Index, reply: CommandReply },
    /// Refuse a request ID.
    RefuseId(HostRefusal<'static>),
    /// Refuse the command or the session.
    Refuse(SessionRefusal),
    /// Report the opened session.
    Open(SessionTerms),
    /// Run the component's due work, with at most `count` timers.
    AdvanceTime { count: Option<u32> },
    /// Skip the due work, because the component faulted on it.
    SkipDue { count: Option<u32>, fault: BackendFault },
    /// Deny opening a session, or a change that needs admin access.
    NotAllowed(AccessDenied),
    /// Report whether the access list was set.
    Access(Result<AccessControl, AccessRefusal>),
    /// Report the feature level, and pass it and the seed to the component.
    Level(FeatureLevel),
    /// End the session, and let the component remove its ephemeral data.
    End { session: SessionId, end: SessionEnd },
    /// End the session without calling the component.
    SkipEnd { session: SessionId, end: SessionEnd, fault: BackendFault },
    /// Switch to another component.
    Upgrade(Upgrade),
    /// Report why the component is not replaced.
    KeepBackend(UpgradeRefusal),
    /// Change settings.
    ChangeSettings(Vec<Setting>),
    /// Move a backend's state to a fresh instance.
    HandOver,
    /// Run or drop a timer of a service.
    ChangeTimer { name: String, action: TimerAction },
    /// Change the data of a service.
    WriteData(DataWrite),
    /// Import into a service.
    Import(ImportBatch),
    /// Refuse an import, because the service faulted on it.
    SkipImport { part: Option<ImportPart>, fault: BackendFault },
    /// Apply a command about the outside.
    Outside(Box<OutsideCommand>),
}

impl Step {
    /// The command that the step has for the component.
    pub(super) fn command_mut(&mut self) -> Option<&mut BackendCommand> {
        match self {
            Self::Run(command) | Self::RunInSession { command, .. } | Self::RunOnce { command, .. } => Some(command),
            _ => None,
        }
    }
}
