//! Writes and restores snapshots as a node does, and checks them.

use crate::backend::Restore;
use crate::{Backend, Origin, Snapshot};

/// The chunk sizes with which snapshots are tested, in bytes.
const CHUNK_BYTES: [usize; 3] = [7, 1000, 256 << 10];

/// Ends each message about a run that differs from the original.
pub(super) const CAUSES: &str = "
Replicas of this backend would diverge, or change at a restart. The usual causes are:
- the order of a `HashMap` or `HashSet`: use a `BTreeMap` or `BTreeSet`
- a field that snapshots lack, as with `#[serde(skip)]`: store it, or rebuild it in a restore
- a global variable, such as a `static` counter: move it into the state
- a query that changes the state: do that in a command
The system's clock and random numbers also cause this, but only in tests.";

/// Writes a snapshot of the state, and checks that its bytes do not depend on the chunk size.
pub(super) fn written<B: Snapshot>(backend: &B) -> Vec<u8> {
    let cut = |max_bytes| {
        let (mut reader, mut bytes) = (B::Reader::default(), Vec::new());
        while let Some(chunk) = backend.next_chunk(&mut reader, max_bytes) {
            let length = chunk.len();
            assert!(
                (1..=max_bytes).contains(&length),
                "a chunk of {length} bytes where 1 to {max_bytes} were asked for"
            );
            bytes.extend(chunk);
        }
        bytes
    };
    let [first, rest @ ..] = CHUNK_BYTES.map(cut);
    assert!(rest.iter().all(|bytes| *bytes == first), "the bytes of a snapshot depend on the chunk size");
    first
}

/// Restores the backend's snapshot, and checks that the result is the same state.
pub(super) fn restored<B: Backend>(backend: &B, config: &[u8]) -> B {
    let bytes = written(backend);
    // A node restores into a fresh instance. This resets at least the global variables that `init` sets.
    drop(B::init(config));

    let origin = Origin { version: B::VERSION.to_owned(), config: config.to_vec(), migration: None };
    let [first, ..] = CHUNK_BYTES.map(|chunk_bytes| {
        let restored: Result<B, String> = restore_in_chunks(origin.clone(), &bytes, chunk_bytes);
        let restored = restored.unwrap_or_else(|error| panic!("the backend refused its own snapshot: {error}"));
        assert!(written(&restored) == bytes, "the restored state produces a different snapshot{CAUSES}");
        restored
    });
    first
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
