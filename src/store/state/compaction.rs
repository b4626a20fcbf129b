//! Reclaims disk space after large deletions from a service's state, and after slow backups.
//!
//! redb reuses the pages of deleted entries but does not shrink the file, and it can only compact a database that has
//! no readers. So the entries are copied into a new file, which replaces the old one. The copy runs on the commit
//! thread. Calls continue until their changes fill the memory budget, and the old file stays readable.
//!
//! A file is copied after a commit if its entries have shrunk to a quarter of their peak size or less. The copy then
//! writes less than was deleted.
//!
//! A backup or an export pins the pages of its checkpoint, so the file grows by everything that is written in the
//! meantime. A file is also copied once it has grown this way by the size of its entries. The reader keeps the old
//! file, which stops growing and is freed when the reader finishes.
//!
//! The header and the rows of request IDs count as entries here.
//!
//! Small files are never copied, and no file is copied while the disk lacks space for the copy.

use std::sync::Arc;

use super::checkpoint::Checkpoint;
use super::open::{OpenStates, StateLoader};
use crate::service::{Base, BaseReader};
use crate::store::StoreError;
use crate::types::Incarnation;

/// Smaller files are not copied.
const MIN_FILE_BYTES: u64 = 16 << 20;

/// A file is copied once the peak size of its entries is this many times their current size.
const MIN_RATIO: u64 = 4;

/// A file is also copied if it is this many times larger than its entries, whatever the cause. Repeatedly rewriting all
/// entries makes it up to twelve times larger, counting its sparse tail.
const MAX_FILE_RATIO: u64 = 16;

/// Copies a peer's latest checkpoint if most of its file is free space, and returns the checkpoint to continue with.
///
/// # Errors
/// A [`StoreError`] if it is unknown whether the old or the new file is now the peer's database. If the copy fails
/// earlier, the old file stays in use and no error is returned.
pub(in crate::store) fn shrink(
    states: &OpenStates,
    peer: Incarnation,
    checkpoint: Checkpoint,
    entries_bytes: u64,
) -> Result<Checkpoint, StoreError> {
    let checkpoint = Arc::new(checkpoint);
    let copied = || {
        if !is_due(&checkpoint, entries_bytes + checkpoint.request_ids_bytes() + checkpoint.header().host.len() as u64)?
        {
            return Ok(None);
        }
        let mut loader = states.load(peer, Some(checkpoint.database()))?;
        copy(&checkpoint, &mut loader).map(|copy| Some((copy, loader)))
    };

    match copied() {
        Ok(Some((copy, loader))) => {
            if loader.publish()? {
                return Ok(copy);
            }
        }
        Ok(None) => {}
        Err(error) => tracing::warn!(%error, "the state of a service could not be moved to a smaller file"),
    }
    Ok(Arc::into_inner(checkpoint).expect("the reader of the copy is gone"))
}

fn is_due(checkpoint: &Checkpoint, entries_bytes: u64) -> Result<bool, StoreError> {
    let is_mostly_deleted = checkpoint.peak_bytes() / MIN_RATIO >= entries_bytes;
    let was_pinned = checkpoint.pinned_bytes() >= entries_bytes.max(MIN_FILE_BYTES);
    let file_bytes = checkpoint.size_bytes()?;
    if !is_mostly_deleted && !was_pinned && file_bytes / MAX_FILE_RATIO < entries_bytes {
        return Ok(false);
    }
    // The copy takes up to twice the size of the entries, and the log needs space too.
    let needed_bytes = 3 * entries_bytes + MIN_FILE_BYTES;
    Ok(file_bytes >= MIN_FILE_BYTES && checkpoint.free_bytes()? >= needed_bytes)
}

fn copy(checkpoint: &Arc<Checkpoint>, loader: &mut StateLoader) -> Result<Checkpoint, StoreError> {
    let mut reader = BaseReader::new(Arc::clone(checkpoint) as Arc<dyn Base>);
    while let Some(entries) = reader.next_entries().map_err(|reason| checkpoint.reject(&reason))? {
        entries.into_iter().try_for_each(|(key, value)| loader.insert(key, value))?;
        // Other threads might be waiting for the CPU.
        std::thread::yield_now();
    }
    for row in checkpoint.request_id_rows().map_err(|reason| checkpoint.reject(&reason))? {
        let (key, value) = row.map_err(|reason| checkpoint.reject(&reason))?;
        loader.insert_request_id(key, value)?;
    }
    loader.complete(checkpoint.header())
}
