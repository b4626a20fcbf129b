//! Writes and restores snapshots as a node does, and checks them.

use super::unordered;
use crate::backend::Restore;
use crate::{Backend, Origin, Snapshot};

/// The chunk sizes with which snapshots are tested, in bytes.
const CHUNK_BYTES: [usize; 3] = [7, 1000, 256 << 10];

/// Ends each message about what a hand-over loses.
pub(super) const LOSS: &str = "
Replicas and restarts keep the whole state, but an upgrade or an erasure would lose this. The usual causes are:
- a field that snapshots lack, as with `#[serde(skip)]`: store it, or rebuild it in a restore
- a global variable, such as a `static` counter: move it into the state";

/// Writes a snapshot of the state, and checks that its bytes do not depend on the chunk size.
pub(super) fn written<B: Snapshot>(backend: &B) -> Vec<u8> {
    let [first, rest @ ..] = CHUNK_BYTES.map(|max_bytes| written_in_chunks(backend, max_bytes));
    assert!(rest.iter().all(|bytes| are_alike(bytes, &first)), "the bytes of a snapshot depend on the chunk size");
    first
}

/// Writes a snapshot of a backend that has passed that check.
pub(super) fn written_once<B: Snapshot>(backend: &B) -> Vec<u8> {
    written_in_chunks(backend, CHUNK_BYTES[2])
}

fn written_in_chunks<B: Snapshot>(backend: &B, max_bytes: usize) -> Vec<u8> {
    let (mut reader, mut bytes) = (B::Reader::default(), Vec::new());
    while let Some(chunk) = backend.next_chunk(&mut reader, max_bytes) {
        let length = chunk.len();
        assert!((1..=max_bytes).contains(&length), "a chunk of {length} bytes where 1 to {max_bytes} were asked for");
        bytes.extend(chunk);
    }
    bytes
}

/// Restores the backend's snapshot, and checks that the result has the same values.
pub(super) fn restored<B: Backend>(backend: &B, config: &[u8]) -> B {
    let bytes = written(backend);
    let [first, ..] = CHUNK_BYTES.map(|chunk_bytes| {
        let restored: B = restore_own(&bytes, config, chunk_bytes);
        assert!(are_alike(&written(&restored), &bytes), "the restored state produces a different snapshot{LOSS}");
        restored
    });
    first
}

/// Restores another instance from a snapshot that was checked.
pub(super) fn copy_from<B: Backend>(snapshot: &[u8], config: &[u8]) -> B {
    restore_own(snapshot, config, CHUNK_BYTES[2])
}

/// Whether two snapshots have the same values, in any order.
pub(super) fn are_alike(one: &[u8], other: &[u8]) -> bool {
    one == other || unordered::of_snapshot(one) == unordered::of_snapshot(other)
}

fn restore_own<B: Backend>(snapshot: &[u8], config: &[u8], chunk_bytes: usize) -> B {
    // A node restores into a fresh instance. This resets at least the global variables that `init` sets.
    drop(B::init(config));

    let origin = Origin { version: B::VERSION.to_owned(), config: config.to_vec(), migration: None };
    let restored = restore_in_chunks(origin, snapshot, chunk_bytes);
    restored.unwrap_or_else(|error| panic!("the backend refused its own snapshot: {error}"))
}

/// Restores the snapshot of any build, from the shortest chunks.
pub(super) fn restore<B: Backend>(origin: Origin, snapshot: &[u8]) -> Result<B, String> {
    restore_in_chunks(origin, snapshot, CHUNK_BYTES[0])
}

fn restore_in_chunks<B: Backend>(origin: Origin, snapshot: &[u8], chunk_bytes: usize) -> Result<B, String> {
    let mut restore = Restore::begin(origin)?;
    snapshot.chunks(chunk_bytes).try_for_each(|chunk| restore.push(chunk.to_vec()))?;
    restore.finish()
}
