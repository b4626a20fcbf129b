//! Makes snapshots in the background, and verifies each by restoring a machine from it before it counts.
//!
//! A fresh machine is made from the previous snapshot and the log, while the main machine goes on. So no query can have
//! touched the state, and each snapshot shows again that the log leads to the same hash chain. For most snapshots of
//! small states, the state is captured from the main machine instead ([`capture`](super::capture)); then only writing
//! and verifying are left.
//!
//! A machine that offers views has its snapshots written from one ([`ViewedState`]): nothing is applied twice.
//!
//! The state of a service is not written again and again: what has changed is committed to its database ([`FrozenState`]).
//!
//! The replica also asks for snapshots of the main machine as it is ([`Job::SnapshotAsIs`](crate::replica::Job)), to
//! replace the state of a replica in quarantine: a majority agrees with the main machine, while a fresh one might
//! differ. The main machine writes these itself.

use std::sync::Arc;
use std::time::Duration;

use crate::machine::{
    Fault, Machine, MachineView, ReplayTarget, RequestIdChanges, RunError, SnapshotError, StartError,
};
use crate::node::workers::backend::capture::CapturedState;
use crate::node::workers::cpu_time::processor_time;
use crate::node::workers::rebuild::{RebuildError, RebuildSource, snapshot_header};
use crate::raft::SnapshotMeta;
use crate::service::State;
use crate::store::{Checkpoint, SnapshotHeader, SnapshotWriter, StoreError};

/// The largest snapshot of a view that is restored as a proof, in bytes.
///
/// Chunks that a component writes may be such that it cannot read them, so each snapshot of a component is restored once.
/// A view is that of a native backend, which is the same in every cluster. Restoring small ones would still show a
/// defect there before a log is deleted. Of the others only the checksums are read again: a second copy of a large state
/// may not fit into memory, and making it would take longer than writing the snapshot.
pub(in crate::node::workers) const MAX_PROVEN_BYTES: u64 = 16 << 20;

/// A snapshot to be made in the background.
pub(in crate::node::workers) struct SnapshotTask {
    pub(in crate::node::workers) meta: SnapshotMeta,
    /// The state, as the entry and the hash chain to which the log must lead.
    pub(in crate::node::workers) target: ReplayTarget,
    pub(in crate::node::workers) source: RebuildSource,
    /// How often the host had restored its state when the task began.
    pub(in crate::node::workers) restore_count: u64,
    /// The state, if it was captured.
    pub(in crate::node::workers) captured: Option<CapturedState>,
    /// A view of the state, if the machine offers one.
    pub(in crate::node::workers) viewed: Option<ViewedState>,
    /// What is to be committed, if the machine runs a service.
    pub(in crate::node::workers) frozen: Option<FrozenState>,
}

/// The changes of a service's state since the checkpoint before.
pub(in crate::node::workers) struct FrozenState {
    pub(in crate::node::workers) header: SnapshotHeader,
    pub(in crate::node::workers) state: State,
    pub(in crate::node::workers) request_ids: RequestIdChanges,
    pub(in crate::node::workers) before: Arc<Checkpoint>,
}

/// What a snapshot is written from while the machine goes on.
pub(in crate::node::workers) struct ViewedState {
    header: SnapshotHeader,
    view: MachineView,
}

impl ViewedState {
    /// The present state of a machine; none if it offers no views.
    pub(in crate::node::workers) fn of(machine: &Machine, meta: &SnapshotMeta) -> Option<Self> {
        let view = machine.view()?;
        Some(Self { header: snapshot_header(machine, meta), view })
    }
}

/// What came of a [`SnapshotTask`].
pub(in crate::node) struct SnapshotResult {
    pub(in crate::node::workers) meta: SnapshotMeta,
    pub(in crate::node::workers) restore_count: u64,
    pub(in crate::node::workers) result: Result<WrittenSnapshot, String>,
    /// Set if the database of a service has failed: nobody knows what is in it.
    pub(in crate::node::workers) has_failed_database: bool,
}

/// A snapshot that is durable.
pub(in crate::node::workers) struct WrittenSnapshot {
    pub(in crate::node::workers) size_bytes: u64,
    /// The processor time that reading the state took, if the machine was made from an earlier snapshot and the log.
    pub(in crate::node::workers) read_time: Option<Duration>,
    /// The new checkpoint of a service, and the state whose changes it has.
    pub(in crate::node::workers) committed: Option<(Arc<Checkpoint>, State)>,
}

impl SnapshotTask {
    /// Makes the snapshot. Takes as long as restoring the state twice and writing it once, or as writing and reading it if
    /// there is a view.
    pub(in crate::node::workers) fn run(mut self) -> SnapshotResult {
        let mut has_failed_database = false;
        let result = match self.frozen.take() {
            Some(frozen) => frozen.commit(&self.source, &mut has_failed_database).map_err(|error| error.to_string()),
            None => self.make(),
        };
        SnapshotResult { meta: self.meta, restore_count: self.restore_count, result, has_failed_database }
    }

    /// Whether it commits the changes of a service.
    pub(in crate::node::workers) fn is_commit(&self) -> bool {
        self.frozen.is_some()
    }

    /// Returns the result for the case that the task panics.
    pub(in crate::node::workers) fn panicked(&self) -> SnapshotResult {
        let result = Err("making the snapshot panicked: a defect of zraft; the node's log tells more".to_owned());
        let has_failed_database = self.is_commit();
        SnapshotResult { meta: self.meta.clone(), restore_count: self.restore_count, result, has_failed_database }
    }

    fn make(&mut self) -> Result<WrittenSnapshot, String> {
        if let Some(viewed) = self.viewed.take() {
            return self.write_viewed(viewed);
        }
        let written = match self.captured.take() {
            Some(captured) => self.write_captured(captured)?,
            None => self.write_from_log()?,
        };
        self.source.verify_snapshot(&self.meta).map_err(|error| error.to_string())?;
        Ok(written)
    }

    fn write_viewed(&self, viewed: ViewedState) -> Result<WrittenSnapshot, String> {
        self.check_none_exists()?;
        let size_bytes = self.source.write_viewed(&viewed).map_err(|failure| failure.to_string())?;
        // The old state need not stay in memory any longer.
        drop(viewed);
        let verified = if size_bytes <= MAX_PROVEN_BYTES {
            self.source.verify_snapshot(&self.meta)
        } else {
            self.source.verify_checksums(&self.meta)
        };
        verified.map_err(|error| error.to_string())?;
        Ok(WrittenSnapshot { size_bytes, read_time: None, committed: None })
    }

    fn write_captured(&self, captured: CapturedState) -> Result<WrittenSnapshot, String> {
        self.check_none_exists()?;
        let size_bytes = self.source.write_captured(captured).map_err(|error| error.to_string())?;
        Ok(WrittenSnapshot { size_bytes, read_time: None, committed: None })
    }

    /// Makes a machine from the previous snapshot and the log, and writes its state. The machine is dropped before the
    /// snapshot is verified: two states may not fit into memory.
    fn write_from_log(&mut self) -> Result<WrittenSnapshot, String> {
        let is_from_snapshot = self.source.snapshot.is_some();
        let machine =
            self.target.replay(&mut self.source).map_err(|error: RunError<RebuildError>| error.to_string())?;
        let mut machine = machine.ok_or("another snapshot has replaced the log")?;
        self.check_none_exists()?;
        let start = processor_time();
        let written = self.source.write_snapshot(&mut machine, &self.meta);
        let size_bytes = written.map_err(|failure| failure.to_string())?;
        let read_time = is_from_snapshot.then(|| processor_time().saturating_sub(start));
        Ok(WrittenSnapshot { size_bytes, read_time, committed: None })
    }

    /// Fails if there is a snapshot of this entry: another node has sent it, and it must not be overwritten.
    fn check_none_exists(&self) -> Result<(), String> {
        match self.source.store.snapshots().open(self.source.incarnation, self.meta.position) {
            Err(StoreError::SnapshotMissing { .. }) => Ok(()),
            _ => Err("there is another snapshot of this entry".to_owned()),
        }
    }
}

impl FrozenState {
    /// Commits the changes, and gives space back if most of the file is free. Sets the flag if that has failed in the
    /// middle.
    fn commit(self, source: &RebuildSource, has_failed: &mut bool) -> Result<WrittenSnapshot, StoreError> {
        let Self { header, state, request_ids, before } = self;
        before.check_room(&state, &request_ids)?;
        *has_failed = true;
        let checkpoint = before.commit(&state, &header, &request_ids)?;
        let checkpoint = source.store.snapshots().shrink_state(source.incarnation, checkpoint, state.size_bytes())?;
        let size_bytes = checkpoint.size_bytes()?;
        *has_failed = false;
        Ok(WrittenSnapshot { size_bytes, read_time: None, committed: Some((Arc::new(checkpoint), state)) })
    }
}

/// Why no snapshot was written.
#[derive(Debug, thiserror::Error)]
pub(in crate::node) enum SnapshotFailure {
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

/// Writes the backend's part of a snapshot behind its header, and returns the size of the file in bytes. `before_chunk`
/// is called before each chunk.
pub(in crate::node) fn write_machine(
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
    pub(in crate::node::workers) fn write_snapshot(
        &self,
        machine: &mut Machine,
        meta: &SnapshotMeta,
    ) -> Result<u64, SnapshotFailure> {
        let writer = self.store.snapshots().create(self.incarnation, &snapshot_header(machine, meta))?;
        write_machine(machine, writer, &|| self.yield_if_background())
    }

    /// Writes a snapshot of a viewed state, and returns its size in bytes.
    fn write_viewed(&self, viewed: &ViewedState) -> Result<u64, SnapshotFailure> {
        let mut writer = self.store.snapshots().create(self.incarnation, &viewed.header)?;
        let mut reader = viewed.view.state().read_state().map_err(SnapshotFailure::Fault)?;
        while let Some(chunk) = reader.next_chunk(Machine::MAX_CHUNK_BYTES).map_err(SnapshotFailure::Fault)? {
            self.yield_if_background();
            writer.write(&chunk)?;
        }
        reader.close().map_err(SnapshotFailure::Fault)?;
        Ok(writer.finish()?.size_bytes)
    }

    /// Writes a snapshot of a captured state, and returns its size in bytes.
    fn write_captured(&self, captured: CapturedState) -> Result<u64, StoreError> {
        let mut writer = self.store.snapshots().create(self.incarnation, &captured.header)?;
        for chunk in &captured.chunks {
            self.yield_if_background();
            writer.write(chunk)?;
        }
        Ok(writer.finish()?.size_bytes)
    }

    /// Restores a machine from a written snapshot, and removes the snapshot if that fails. The log before a snapshot is
    /// deleted, so a snapshot that the backend cannot restore must never count.
    pub(in crate::node::workers) fn verify_snapshot(&self, meta: &SnapshotMeta) -> Result<(), RebuildError> {
        let restored = self.open_snapshot(meta).map(drop);
        self.keep_if_sound(meta, restored)
    }

    /// Reads a written snapshot again, and removes it if it is damaged.
    fn verify_checksums(&self, meta: &SnapshotMeta) -> Result<(), RebuildError> {
        let read = || {
            let mut reader = self.store.snapshots().open(self.incarnation, meta.position)?;
            while reader.next()?.is_some() {
                self.yield_if_background();
            }
            Ok(())
        };
        self.keep_if_sound(meta, read())
    }

    fn keep_if_sound(&self, meta: &SnapshotMeta, result: Result<(), RebuildError>) -> Result<(), RebuildError> {
        if result.is_err() {
            self.store.snapshots().remove_one(self.incarnation, meta.position)?;
        }
        result
    }
}
