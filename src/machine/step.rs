//! What the machine has decided to do for each entry, before the backend is called for all of them.

use bytes::Bytes;

use crate::access::{AccessControl, AccessDenied, AccessRefusal};
use crate::feature_level::FeatureLevel;
use crate::machine::session::SessionCursor;
use crate::machine::{BackendCommand, Kind, SessionTerms};
use crate::protocol::{
    BackendFault, CommandReply, HostRefusal, SessionEnd, SessionRefusal, TimerAction, UpgradeRefusal,
};
use crate::raft::{Entry, Upgrade};
use crate::settings::Setting;
use crate::types::{Index, SessionId};

/// Decided entries, and the commands that they have for the backend.
#[derive(Default)]
pub(super) struct Batch<'a> {
    pub(super) steps: Vec<(&'a Entry, Step, Option<SessionCursor>)>,
    pub(super) commands: Vec<BackendCommand>,
}

impl Batch<'_> {
    /// An empty batch with capacity for this many entries.
    pub(super) fn of(entries: usize) -> Self {
        Self { steps: Vec::with_capacity(entries), commands: Vec::with_capacity(entries) }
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
    /// The same in a session, where the denial is remembered as the reply: clients pipeline commands, and later ones
    /// need this number to be used.
    DenyInSession { session: SessionId, seq: u64, denied: AccessDenied },
    /// Refuse an ephemeral command, because the cluster takes none. The refusal is remembered as the reply too.
    RefuseEphemeral { session: SessionId, seq: u64 },
    /// Return the remembered reply.
    Duplicate { session: SessionId, seq: u64 },
    /// Run the batch's next command, or none because of this fault, and remember the reply under the request ID. Always
    /// the last step of its batch, since a later one may repeat it.
    RunOnce { identity: String, id: String, data: Bytes, fault: Option<BackendFault> },
    /// Return the reply that is remembered for a request ID.
    RanBefore { index: Index, reply: CommandReply },
    /// Refuse a request ID.
    RefuseId(HostRefusal<'static>),
    /// Refuse the command or the session.
    Refuse(SessionRefusal),
    /// Report the opened session. For a service, the last step of its batch.
    Open(SessionTerms),
    /// Have the backend do what is due. Always the last step of its batch.
    AdvanceTime,
    /// Have the backend give up what is due, since it has died of it. Also the last step of its batch.
    SkipDue(BackendFault),
    /// Deny opening a session, or a change that needs admin access.
    NotAllowed(AccessDenied),
    /// Report whether the access list was set.
    Access(Result<AccessControl, AccessRefusal>),
    /// Report the feature level, which the backend is told then. Always the last step of its batch.
    Level(FeatureLevel),
    /// End the session, and have the backend remove its ephemeral data. Always the last step of its batch.
    End { session: SessionId, end: SessionEnd },
    /// End the session without calling the backend. Also the last step of its batch.
    Orphan { session: SessionId, end: SessionEnd, fault: BackendFault },
    /// Move to another backend. Never part of a batch: earlier entries are run first.
    Upgrade(Upgrade),
    /// Report why the backend stays.
    KeepBackend(UpgradeRefusal),
    /// Change settings. Never part of a batch: earlier entries are run first, with the former budgets.
    ChangeSettings(Vec<Setting>),
    /// Have the backend run or drop a timer. Always the last step of its batch.
    ChangeTimer { name: String, action: TimerAction },
}

impl Step {
    /// Whether the step is the last of its batch, because later entries must find what it changes.
    pub(super) fn ends_batch(&self, kind: Kind) -> bool {
        match self {
            Self::End { .. } | Self::Orphan { .. } | Self::RunOnce { .. } => true,
            Self::AdvanceTime | Self::SkipDue(_) | Self::Level(_) | Self::ChangeTimer { .. } => true,
            Self::Open(_) => kind == Kind::Service,
            _ => false,
        }
    }
}
