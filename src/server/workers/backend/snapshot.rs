//! Takes a backend's snapshots in the background, and verifies each by restoring a machine from it.
//!
//! A fresh machine is built from the previous snapshot and the log while the main machine continues. No query can have
//! touched its state, and each snapshot confirms that the log leads to the same hash chain. Most snapshots of small
//! states are captured from the main machine instead ([`capture`](super::capture)), and only written and verified here.
//!
//! To repair a quarantined replica, the replica asks for a snapshot of the main machine as it is
//! ([`Job::SnapshotAsIs`](crate::replica::Job)): a majority agrees with the main machine, while a fresh one might
//! differ. The main machine writes such snapshots itself.

use std::time::Duration;

use crate::machine::{Fault, Machine, SnapshotError, StartError};
use crate::raft::SnapshotMeta;
use crate::server::workers::backend::capture::CapturedState;
use crate::server::workers::backend::reproducibility::audit::{Audit, AuditFailure, Finding};
use crate::server::workers::backend::reproducibility::samples::Behavior;
use crate::server::workers::rebuild::{RebuildError, RebuildSource, snapshot_header};
use crate::store::{SnapshotWriter, StoreError};
use crate::sys::clock::thread_cpu_time;

/// A snapshot file to write in the background.
pub(in crate::server::workers) struct WriteTask {
    pub(super) meta: SnapshotMeta,
    pub(in crate::server::workers) state: StateSource,
    pub(super) source: RebuildSource,
    /// The host's count when the task began.
    pub(super) restore_count: u64,
}

/// Where the state for a snapshot comes from.
pub(in crate::server::workers) enum StateSource {
    /// It was read from the main machine.
    Captured(Box<CapturedState>),
    /// A fresh machine replays the log.
    Log(Audit),
}

/// The result of a [`WriteTask`].
pub(crate) struct SnapshotResult {
    pub(super) meta: SnapshotMeta,
    pub(super) restore_count: u64,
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
    /// The linear memory of the machine that was restored from it.
    pub(super) restored_bytes: u64,
    /// The CPU time for reading the state, if the machine was built from an earlier snapshot and the log.
    pub(super) read_time: Option<Duration>,
}

impl WrittenSnapshot {
    pub(super) fn new(size_bytes: u64, restored: &Machine) -> Self {
        let restored_bytes = restored.memory().map_or(0, |memory| memory.used_bytes);
        Self { size_bytes, restored_bytes, read_time: None }
    }
}

impl WriteTask {
    /// Takes up to as long as restoring the state twice and writing it once.
    pub(in crate::server::workers) fn run(mut self) -> SnapshotResult {
        let written = self.source.memory.clone().bounded(|| self.write()).unwrap_or(Err(NotWritten::LacksMemory));
        SnapshotResult { meta: self.meta, restore_count: self.restore_count, written }
    }

    pub(in crate::server::workers) fn failed(&self, reason: String) -> SnapshotResult {
        SnapshotResult {
            meta: self.meta.clone(),
            restore_count: self.restore_count,
            written: Err(NotWritten::Failed(reason)),
        }
    }

    /// A fresh machine is dropped before the snapshot is verified, since two states might not fit into memory.
    fn write(&mut self) -> Result<WrittenSnapshot, NotWritten> {
        let audit = match &self.state {
            StateSource::Log(audit) => audit,
            StateSource::Captured(captured) => {
                self.check_none_exists()?;
                let size_bytes = self.source.write_captured(captured)?;
                return Ok(WrittenSnapshot::new(size_bytes, &self.source.verify_snapshot(&self.meta)?));
            }
        };
        let mut machine = replay(audit, &mut self.source)?;
        self.check_none_exists()?;
        let start = thread_cpu_time();
        let size_bytes = self.source.write_snapshot(&mut machine, &self.meta)?;
        let read_time = self.source.snapshot.is_some().then(|| thread_cpu_time().saturating_sub(start));
        let behavior = Behavior::of(&mut machine, &audit.samples);
        drop(machine);

        let restored = self.source.verify_snapshot(&self.meta)?;
        let written = WrittenSnapshot { read_time, ..WrittenSnapshot::new(size_bytes, &restored) };
        if behavior.differs_from(restored) {
            self.source.store.snapshots().remove_one(self.source.incarnation, self.meta.position)?;
            return Err(NotWritten::Found(Finding::LossySnapshot(self.meta.position.index)));
        }
        Ok(written)
    }

    /// Fails if a snapshot of this entry exists. Another node must have sent it, and it must not be overwritten.
    fn check_none_exists(&self) -> Result<(), NotWritten> {
        match self.source.store.snapshots().open(self.source.incarnation, self.meta.position) {
            Err(StoreError::SnapshotMissing { .. }) => Ok(()),
            _ => Err(NotWritten::Overtaken),
        }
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

/// Why no snapshot was written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SnapshotFailure {
    /// The machine died while it wrote its state.
    #[error(transparent)]
    Fault(Fault),
    #[error(transparent)]
    Rebuild(RebuildError),
}

impl<E: Into<RebuildError>> From<E> for SnapshotFailure {
    fn from(error: E) -> Self {
        Self::Rebuild(error.into())
    }
}

/// Writes the backend's part of a snapshot after its header, and returns the size of the file in bytes. Calls
/// `before_chunk` before each chunk.
pub(crate) fn write_machine(
    machine: &mut Machine,
    mut writer: SnapshotWriter,
    before_chunk: &dyn Fn(),
) -> Result<u64, SnapshotFailure> {
    let mut failure = None;
    let written = machine.write_snapshot(&mut |chunk| {
        before_chunk();
        writer.write(&chunk).map_err(|error| {
            let reason = error.to_string();
            failure = Some(error);
            reason
        })
    });
    match (written, failure) {
        (Ok(()), _) => {}
        (Err(SnapshotError::Fault(fault)), _) => return Err(SnapshotFailure::Fault(fault)),
        (Err(SnapshotError::Sink(_)), Some(error)) => return Err(error.into()),
        (Err(SnapshotError::Sink(reason)), None) => return Err(StartError::Source(reason).into()),
    }
    Ok(writer.finish()?.size_bytes)
}

impl RebuildSource {
    /// Writes a snapshot of a machine, and returns its size in bytes.
    pub(in crate::server::workers) fn write_snapshot(
        &self,
        machine: &mut Machine,
        meta: &SnapshotMeta,
    ) -> Result<u64, SnapshotFailure> {
        let writer = self.store.snapshots().create(self.incarnation, &snapshot_header(machine, meta))?;
        write_machine(machine, writer, &|| self.yield_if_background())
    }

    /// Writes a snapshot of a captured state, and returns its size in bytes.
    fn write_captured(&self, captured: &CapturedState) -> Result<u64, StoreError> {
        let mut writer = self.store.snapshots().create(self.incarnation, &captured.header)?;
        for chunk in &captured.chunks {
            self.yield_if_background();
            writer.write(chunk)?;
        }
        Ok(writer.finish()?.size_bytes)
    }

    /// Restores a machine from a written snapshot, and removes the snapshot if that fails. The log before a snapshot is
    /// deleted, so a snapshot that the backend cannot restore must never be accepted.
    pub(in crate::server::workers) fn verify_snapshot(&self, meta: &SnapshotMeta) -> Result<Machine, RebuildError> {
        let result = self.open_snapshot(meta);
        if result.is_err() {
            self.store.snapshots().remove_one(self.incarnation, meta.position)?;
        }
        result
    }
}
