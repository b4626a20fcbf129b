//! The machine's decision for each entry, made before it calls the component for the whole batch.

use bytes::Bytes;
use smallvec::SmallVec;

use crate::access::{AccessControl, AccessDenied, AccessRefusal};
use crate::feature_level::FeatureLevel;
use crate::machine::session::SessionCursor;
use crate::machine::{BackendCommand, Kind, OutsideCommand, SessionTerms};
use crate::protocol::{
    BackendFault, CommandReply, DataWrite, HostRefusal, ImportBatch, ImportPart, SessionEnd, SessionRefusal,
    TimerAction, UpgradeRefusal,
};
use crate::raft::{Entry, Upgrade};
use crate::settings::Setting;
use crate::types::{Index, SessionId};

/// One item for each entry of a batch. A service's batch has a single entry, and needs no allocation.
pub(super) type PerEntry<T> = SmallVec<[T; 1]>;

/// Decided entries, and their commands for the component.
#[derive(Default)]
pub(super) struct Batch<'a> {
    pub(super) steps: PerEntry<(&'a Entry, Step, Option<SessionCursor>)>,
    pub(super) commands: PerEntry<BackendCommand>,
}

impl Batch<'_> {
    /// An empty batch with capacity for this many entries.
    pub(super) fn of(entries: usize) -> Self {
        Self { steps: PerEntry::with_capacity(entries), commands: PerEntry::with_capacity(entries) }
    }

    /// Whether only the last step [ends the batch](Step::ends_batch), and a change of the level or the seed is alone.
    pub(super) fn is_well_formed(&self, kind: Kind) -> bool {
        let Some(((_, last, _), earlier)) = self.steps.split_last() else { return self.commands.is_empty() };
        let may_follow = earlier.is_empty() || !matches!(last, Step::Level(_));
        may_follow && earlier.iter().all(|(_, step, _)| !step.ends_batch(kind))
    }
}

/// What to do for an entry.
pub(super) enum Step {
    /// Nothing.
    Pass,
    /// Run the batch's next command.
    Run,
    /// Run the batch's next command, and remember the reply.
    RunInSession { session: SessionId, seq: u64 },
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
    /// Run the batch's next command, unless a ruling skips it with this fault, and remember the reply under the request
    /// ID. Always the last step of its batch, since a later entry can be a retry.
    RunOnce { identity: String, id: String, data: Bytes, fault: Option<BackendFault> },
    /// Return the reply that is remembered for a request ID.
    RanBefore { index: Index, reply: CommandReply },
    /// Refuse a request ID.
    RefuseId(HostRefusal<'static>),
    /// Refuse the command or the session.
    Refuse(SessionRefusal),
    /// Report the opened session. For a service, the last step of its batch.
    Open(SessionTerms),
    /// Run the component's due work, with at most `count` timers. Always the last step of its batch.
    AdvanceTime { count: Option<u32> },
    /// Skip the due work, because the component faulted on it. Always the last step of its batch.
    SkipDue { count: Option<u32>, fault: BackendFault },
    /// Deny opening a session, or a change that needs admin access.
    NotAllowed(AccessDenied),
    /// Report whether the access list was set.
    Access(Result<AccessControl, AccessRefusal>),
    /// Report the feature level, and pass it and the seed to the component. Always the last step of its batch.
    Level(FeatureLevel),
    /// End the session, and let the component remove its ephemeral data. Always the last step of its batch.
    End { session: SessionId, end: SessionEnd },
    /// End the session without calling the component. Always the last step of its batch.
    SkipEnd { session: SessionId, end: SessionEnd, fault: BackendFault },
    /// Switch to another component. Never part of a batch: earlier entries are run first.
    Upgrade(Upgrade),
    /// Report why the component is not replaced.
    KeepBackend(UpgradeRefusal),
    /// Change settings. Never part of a batch: earlier entries are run first, with the former budgets.
    ChangeSettings(Vec<Setting>),
    /// Run or drop a timer of a service. Always the last step of its batch.
    ChangeTimer { name: String, action: TimerAction },
    /// Change the data of a service. Always the last step of its batch.
    WriteData(DataWrite),
    /// Import into a service. Always the last step of its batch.
    Import(ImportBatch),
    /// Refuse an import, because the service faulted on it. Always the last step of its batch.
    SkipImport { part: Option<ImportPart>, fault: BackendFault },
    /// Apply a command about the outside. Always the last step of its batch.
    Outside(Box<OutsideCommand>),
}

impl Step {
    /// Whether the step ends its batch, because later entries must see its effects.
    pub(super) fn ends_batch(&self, kind: Kind) -> bool {
        match self {
            Self::End { .. } | Self::SkipEnd { .. } | Self::RunOnce { .. } => true,
            Self::AdvanceTime { .. } | Self::SkipDue { .. } | Self::Level(_) | Self::ChangeTimer { .. } => true,
            Self::WriteData(_) | Self::Import(_) | Self::SkipImport { .. } | Self::Outside(_) => true,
            // Any entry can seal or delete segments in a service's state, which must precede the next call.
            _ => kind == Kind::Service,
        }
    }
}
