//! Gives disk space back after large deletions from the state of a service, and after slow backups.
//!
//! redb uses the pages of deleted entries again, but the file stays as large as it was, and only a database that nobody
//! reads can be compacted. So the entries are copied into a new file, which takes the place of the old one. That happens on
//! the thread that commits changes. Calls continue until their changes fill the memory, and the old file stays readable.
//!
//! A file is copied after a commit if its entries take no more than a quarter of the most that they took in it. Then the
//! copy writes less than what was deleted.
//!
//! A backup or an export keeps the pages of its checkpoint from being used again, so the file grows by all that is written
//! meanwhile. It is also copied once it has grown in that way by the size of its entries. The reader keeps the old file, which
//! grows no further and is freed when the reader ends.
//!
//! The header and the rows of request IDs count as entries here.
//!
//! Small files stay, and so do all while the disk lacks room for the copy.

use std::sync::Arc;

use crate::service::{Base, BaseReader};
use crate::store::state::database::{Checkpoint, StateDatabase};
use crate::store::{StateLoader, StoreError};

/// Smaller files are not copied.
const MIN_FILE_BYTES: u64 = 16 << 20;

/// A file is copied once its entries took so many times more than they do now.
const MIN_RATIO: u64 = 4;

/// A file is also copied if it is so many times as long as its entries, whatever the cause. Rewriting all entries again and
/// again makes it up to twelve times as long, with its sparse end.
const MAX_FILE_RATIO: u64 = 16;

/// Copies the latest checkpoint of a peer if most of its file is free, and returns the one to go on with. `begin` begins the
/// copy of a database.
///
/// # Errors
/// [`StoreError`] if nobody knows which file is the peer's. If the copy fails before that, the old file stays.
pub(in crate::store) fn shrink(
    checkpoint: Checkpoint,
    entries_bytes: u64,
    begin: impl FnOnce(&Arc<StateDatabase>) -> Result<StateLoader, StoreError>,
) -> Result<Checkpoint, StoreError> {
    let checkpoint = Arc::new(checkpoint);
    let copied = || {
        if !is_due(&checkpoint, entries_bytes + checkpoint.request_ids_bytes() + checkpoint.header().host.len() as u64)?
        {
            return Ok(None);
        }
        let mut loader = begin(checkpoint.database())?;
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
    // The copy takes up to twice the size of the entries. The log needs room as well.
    let needed_bytes = 3 * entries_bytes + MIN_FILE_BYTES;
    Ok(file_bytes >= MIN_FILE_BYTES && checkpoint.free_bytes()? >= needed_bytes)
}

fn copy(checkpoint: &Arc<Checkpoint>, loader: &mut StateLoader) -> Result<Checkpoint, StoreError> {
    let mut reader = BaseReader::new(Arc::clone(checkpoint) as Arc<dyn Base>);
    while let Some(entries) = reader.next_entries().map_err(|reason| checkpoint.reject(&reason))? {
        entries.into_iter().try_for_each(|(key, value)| loader.insert(key, value))?;
        // Others may wait for the processor.
        std::thread::yield_now();
    }
    for row in checkpoint.request_id_rows().map_err(|reason| checkpoint.reject(&reason))? {
        let (key, value) = row.map_err(|reason| checkpoint.reject(&reason))?;
        loader.insert_request_id(key, value)?;
    }
    loader.complete(checkpoint.header())
}
