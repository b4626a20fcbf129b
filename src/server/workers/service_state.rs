//! Moves the states of services between machines, databases and snapshots.

use std::sync::Arc;

use bytes::Bytes;

use crate::machine::{Factory, Machine, RequestIdChanges, SnapshotHead, StartError};
use crate::raft::{Configuration, SnapshotMeta};
use crate::service::{Base, State, read_entries};
use crate::store::{Checkpoint, SnapshotHeader, Snapshots, StoreError};
use crate::types::{ClusterId, Incarnation, Index};

/// Returns the header for a checkpoint of a machine, and the changes to the stored request IDs since entry `stored_at`.
pub(crate) fn checkpoint_header(
    machine: &Machine,
    meta: SnapshotMeta,
    stored_at: Index,
) -> (SnapshotHeader, RequestIdChanges) {
    let (host, request_ids) = machine.split_host_part(stored_at);
    let (cluster, backend, chain) = (machine.cluster(), machine.component(), machine.chain());
    (SnapshotHeader { cluster, meta, backend, chain, host }, request_ids)
}

/// Why a snapshot could not be imported into a database.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ImportError {
    /// The snapshot cannot be read, or is incomplete.
    #[error(transparent)]
    Snapshot(StartError),
    /// The database cannot be written.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl From<ImportError> for StartError {
    fn from(error: ImportError) -> Self {
        match error {
            ImportError::Snapshot(error) => error,
            ImportError::Store(error) => Self::Source(error.to_string()),
        }
    }
}

/// Streams a snapshot into a peer's database.
pub(crate) fn import(
    snapshots: &Snapshots,
    peer: Incarnation,
    head: &SnapshotHead,
    chunks: &mut dyn FnMut() -> Result<Option<Bytes>, String>,
) -> Result<Arc<Checkpoint>, ImportError> {
    let (mut loader, mut failure) = (snapshots.load_state(peer)?, None);
    let mut insert = |key, value| loader.insert(key, value).map_err(|error| failure.insert(error).to_string());
    let read = read_entries(chunks, &mut insert);
    read.map_err(|error| failure.map_or(ImportError::Snapshot(error), ImportError::Store))?;
    let (host, request_ids) = head.host.split();
    request_ids.added().try_for_each(|(key, value)| loader.insert_request_id(key, value))?;
    let SnapshotHead { cluster, backend, chain, .. } = *head;
    Ok(Arc::new(loader.finish(&SnapshotHeader { cluster, meta: head.meta.clone(), backend, chain, host })?))
}

/// Restores a machine from a checkpoint. `head` is the checkpoint's head, including all request IDs.
pub(crate) fn machine_at(
    checkpoint: &Arc<Checkpoint>,
    head: SnapshotHead,
    factory: &Factory,
) -> Result<Machine, StartError> {
    let state = State::of_base(Arc::clone(checkpoint) as Arc<dyn Base>);
    let state = state.map_err(|error| StartError::Source(error.to_string()))?;
    Machine::restore_service(head, factory, state)
}

/// Creates the database for a new machine, and switches the machine to reading its state from there. Returns `None` if
/// it does not run a service.
pub(crate) fn create(
    snapshots: &Snapshots,
    peer: Incarnation,
    machine: &mut Machine,
) -> Result<Option<Arc<Checkpoint>>, StoreError> {
    let (position, time_ms) = (machine.applied(), machine.time_ms());
    let meta = SnapshotMeta { position, time_ms, configuration: Configuration::default() };
    let (header, request_ids) = checkpoint_header(machine, meta, Index::ZERO);
    let Some(state) = machine.service_state() else { return Ok(None) };
    let mut loader = snapshots.load_state(peer)?;
    state.freeze();
    loader.insert_frozen(state)?;
    request_ids.added().try_for_each(|(key, value)| loader.insert_request_id(key, value))?;
    let checkpoint = Arc::new(loader.finish(&header)?);
    state.committed(Arc::clone(&checkpoint) as Arc<dyn Base>);
    Ok(Some(checkpoint))
}

/// Commits the changes of a service's machine as a checkpoint of `cluster`. A full disk is an error, after which the
/// database must be abandoned.
pub(crate) fn commit(
    before: &Checkpoint,
    machine: &mut Machine,
    cluster: ClusterId,
    meta: SnapshotMeta,
) -> Result<Arc<Checkpoint>, StoreError> {
    let (header, request_ids) = checkpoint_header(machine, meta, before.request_ids_stored_at());
    let Some(state) = machine.service_state() else {
        return Err(StoreError::State("the machine runs no service".to_owned()));
    };
    state.freeze();
    let checkpoint =
        Arc::new(before.commit_without_waiting(state, &SnapshotHeader { cluster, ..header }, &request_ids)?);
    state.committed(Arc::clone(&checkpoint) as Arc<dyn Base>);
    Ok(checkpoint)
}

/// Frees a potentially large state on another thread. Freeing a million entries takes a tenth of a second.
pub(crate) fn drop_elsewhere(state: State) {
    // If the thread cannot be spawned, the state is freed here.
    let _ = std::thread::Builder::new().name("zraft-free".to_owned()).spawn(move || drop(state));
}
