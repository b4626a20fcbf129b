//! Takes a snapshot in the background. A throw-away machine writes it, and another is restored from it. Both must answer
//! samples of earlier calls alike.

use std::time::Duration;

use crate::machine::{Machine, Sample};
use crate::raft::SnapshotMeta;
use crate::server::workers::backend::build::MachineSource;
use crate::server::workers::backend::reproducibility::audit::{Audit, AuditFailure, Finding};
use crate::server::workers::backend::reproducibility::samples::Behavior;
use crate::server::workers::rebuild::RebuildSource;
use crate::store::StoreError;
use crate::sys::clock::thread_cpu_time;

/// A snapshot file to write in the background.
pub(in crate::server::workers) struct WriteTask {
    pub(super) order: Order,
    pub(crate) state: StateSource,
    pub(super) source: RebuildSource,
}

/// Which snapshot a task takes.
#[derive(Clone)]
pub(super) struct Order {
    pub(super) meta: SnapshotMeta,
    /// Whether the state of the main machine is needed, even if the backend's snapshots lose some of it.
    pub(super) is_live: bool,
    /// The host's count when the task began.
    pub(super) restore_count: u64,
}

/// Where the machine that writes a snapshot comes from.
pub(in crate::server::workers) enum StateSource {
    Image(MachineSource, Vec<Sample>),
    /// The previous snapshot and the log.
    Log(Audit),
}

/// The result of a [`WriteTask`].
pub(crate) struct SnapshotResult {
    pub(super) order: Order,
    pub(super) written: Result<WrittenSnapshot, NotWritten>,
}

/// Why a [`WriteTask`] has left no snapshot.
pub(super) enum NotWritten {
    /// A snapshot from another node covers the entry.
    Overtaken,
    /// A copy of the machine did not fit.
    LacksMemory,
    /// The snapshot would not reproduce the backend.
    Found(Finding),
    Failed(String),
}

impl<E: std::error::Error> From<E> for NotWritten {
    fn from(error: E) -> Self {
        Self::Failed(error.to_string())
    }
}

/// A snapshot that is durable and verified.
pub(super) struct WrittenSnapshot {
    pub(super) size_bytes: u64,
    /// The linear memory of the machine that has written it, afterwards.
    pub(super) writer_bytes: u64,
    /// The linear memory of the machine that was restored from it.
    pub(super) restored_bytes: u64,
    /// The CPU time for writing and restoring it.
    pub(super) cpu_time: Duration,
    /// Whether an earlier snapshot and the log have led to its state.
    pub(super) is_replayed: bool,
}

impl WriteTask {
    pub(crate) fn run(self) -> SnapshotResult {
        let order = self.order.clone();
        let written = self.source.memory.clone().bounded(|| self.write()).unwrap_or(Err(NotWritten::LacksMemory));
        SnapshotResult { order, written }
    }

    pub(crate) fn failed(&self, reason: String) -> SnapshotResult {
        SnapshotResult { order: self.order.clone(), written: Err(NotWritten::Failed(reason)) }
    }

    /// The image and each machine are dropped as soon as possible, since two states might not fit into memory.
    fn write(self) -> Result<WrittenSnapshot, NotWritten> {
        let Self { order: Order { meta, is_live, .. }, state, mut source } = self;
        let is_replayed = matches!(state, StateSource::Log(_)) && source.snapshot.is_some();
        let (mut machine, samples) = match state {
            StateSource::Image(from, samples) => (from.build(&mut source)?.ok_or(NotWritten::Overtaken)?, samples),
            StateSource::Log(audit) => (replay(&audit, &mut source)?, audit.samples),
        };
        if !is_live {
            check_none_exists(&source, &meta)?;
        }

        let start = thread_cpu_time();
        let size_bytes = source.write_snapshot(&mut machine, &meta)?;
        let writer_bytes = memory_bytes(&machine);
        let behavior = Behavior::of(&mut machine, &samples);
        drop(machine);

        let restored = source.verify_snapshot(&meta)?;
        let restored_bytes = memory_bytes(&restored);
        if behavior.differs_from(restored) {
            source.store.snapshots().remove_one(source.incarnation, meta.position)?;
            return Err(NotWritten::Found(Finding::LossySnapshot(meta.position.index)));
        }
        let cpu_time = thread_cpu_time().saturating_sub(start);
        Ok(WrittenSnapshot { size_bytes, writer_bytes, restored_bytes, cpu_time, is_replayed })
    }
}

pub(super) fn memory_bytes(machine: &Machine) -> u64 {
    machine.memory().map_or(0, |memory| memory.used_bytes)
}

/// Fails if a snapshot of this entry exists. Another node must have sent it, and it must not be overwritten.
fn check_none_exists(source: &RebuildSource, meta: &SnapshotMeta) -> Result<(), NotWritten> {
    match source.store.snapshots().open(source.incarnation, meta.position) {
        Err(StoreError::SnapshotMissing { .. }) => Ok(()),
        _ => Err(NotWritten::Overtaken),
    }
}

/// Builds the machine that writes a snapshot.
fn replay(audit: &Audit, source: &mut RebuildSource) -> Result<Machine, NotWritten> {
    if !audit.copies_at.is_empty() {
        match audit.run(source, &|| false) {
            Ok(machine) => return Ok(machine),
            Err(AuditFailure::Found(finding)) => return Err(NotWritten::Found(finding)),
            // The plain replay succeeds, or reports the cause.
            Err(AuditFailure::Inconclusive | AuditFailure::FatalSample(_)) => {}
        }
    }
    match audit.target.replay(source) {
        Err(error) if error.is_wrong_replay() => Err(NotWritten::Found(Finding::WrongReplay(source.snapshot_index()))),
        replayed => replayed?.ok_or(NotWritten::Overtaken),
    }
}
