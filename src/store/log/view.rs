//! The readers' view of the log: the batches up to the newest durable one, and the matching index of entries.
//!
//! Readers hold the lock only while they copy locations and references to batches, and read the batches without it. The
//! writer takes it after each batch, to add the batch and update the index in one step, and after each flush. So a
//! location always leads to an existing batch, even while a purge moves entries, and no thread holds the lock while it
//! waits for a disk. A plain lock is enough, since it is held for microseconds and there is one writer.
//!
//! The database must have no readers during a compaction. A second lock enforces that: readers share it while they read
//! the database, and compaction takes it exclusively. The writer never takes it. Batches that are only in the WAL can
//! always be read from memory.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use bytes::Bytes;
use redb::AccessGuard;

use super::database::{self, BatchTable};
use super::entry_locations::EntryLocations;
use super::format::{self, Damage, Location};
use super::space_usage::SpaceUsage;
use crate::raft::{Entry, LogRead};
use crate::store::StoreError;
use crate::types::{Incarnation, Index};

/// Shared by the writer thread and all readers.
///
/// Invariants:
/// - The batches that are only in the WAL are the newest ones, without a gap.
/// - After each batch, the index has the same peers as the writer, and each log ends where the writer's state says.
pub(in crate::store) struct View {
    path: PathBuf,
    /// Shared by threads that read the database; exclusive while it is compacted.
    database_lock: RwLock<()>,
    current: RwLock<Current>,
}

struct Current {
    /// The batches in the database. `None` while it is compacted, and after the store was closed.
    table: Option<Arc<BatchTable>>,
    /// The batches that the database does not have yet.
    wal: BTreeMap<u64, Bytes>,
    groups: BTreeMap<Incarnation, EntryLocations>,
}

impl View {
    pub(in crate::store) fn new(
        path: PathBuf,
        table: BatchTable,
        groups: BTreeMap<Incarnation, EntryLocations>,
        wal: Vec<(u64, Bytes)>,
    ) -> Self {
        let current = Current { table: Some(Arc::new(table)), wal: wal.into_iter().collect(), groups };
        Self { path, database_lock: RwLock::default(), current: RwLock::new(current) }
    }

    /// Reads entries.
    pub(in crate::store) fn read(&self, incarnation: Incarnation, read: &LogRead) -> Result<Vec<Entry>, StoreError> {
        let database_guard = self.database_lock.try_read().ok();
        let (batches, locations) = self.locate(incarnation, read, database_guard.is_some())?;
        if database_guard.is_some() || batches.has_all(&locations) {
            return self.collect(&batches, locations, read);
        }

        // A compaction is in progress. A purge may move the entries during the wait, so they are located again.
        let _database_guard = self.database_lock.read().unwrap_or_else(PoisonError::into_inner);
        let (batches, locations) = self.locate(incarnation, read, true)?;
        self.collect(&batches, locations, read)
    }

    fn collect(
        &self,
        batches: &BatchReader,
        locations: Vec<Location>,
        read: &LogRead,
    ) -> Result<Vec<Entry>, StoreError> {
        let mut entries = Vec::with_capacity(locations.len());
        let mut size_bytes = 0;
        // Consecutive entries usually share a batch, which is then read once.
        let mut row = None;
        for (location, expected) in locations.into_iter().zip(read.from.0..) {
            let damaged = |reason: String| database::damaged(&self.path, location.seq, Damage::Content(reason));
            let value = match row.take() {
                Some((seq, value)) if seq == location.seq => value,
                _ => batches.get(&self.path, location.seq)?,
            };

            let bytes = location.slice(value.bytes()).ok_or_else(|| damaged("it is cut short".to_owned()))?;
            let entry = format::decode_entry(bytes).map_err(damaged)?;
            if entry.index != Index(expected) {
                return Err(damaged(format!("entry {} is in the place of {expected}", entry.index)));
            }

            row = Some((location.seq, value));
            size_bytes += entry.size_bytes();
            entries.push(entry);
            if size_bytes > read.max_bytes {
                break;
            }
        }
        Ok(entries)
    }

    /// The locations of the entries, and a reader for their batches. It includes the database only if
    /// `may_read_database`.
    fn locate(
        &self,
        incarnation: Incarnation,
        read: &LogRead,
        may_read_database: bool,
    ) -> Result<(BatchReader, Vec<Location>), StoreError> {
        let current = self.read_lock();
        let table = if may_read_database { Some(current.table()?) } else { None };
        let group = current.groups.get(&incarnation).ok_or(StoreError::UnknownPeer(incarnation))?;

        // Every entry counts at least its overhead, so no more entries than this are returned.
        let limit = read.max_bytes / Entry::OVERHEAD_BYTES + 1;
        let locations = group.range(read.from, read.to, limit);
        if locations.is_empty() {
            return Err(StoreError::NotInLog {
                incarnation,
                from: read.from,
                first: group.first(),
                last: group.last(),
            });
        }

        let batches = || locations.iter().map(|location| location.seq);
        let range = batches().min().unwrap_or_default()..=batches().max().unwrap_or_default();
        let wal = current.wal.range(range).map(|(seq, batch)| (*seq, batch.clone())).collect();
        Ok((BatchReader { table, wal }, locations))
    }

    /// Returns the current batches. Only the writer thread may call this, and not during a compaction.
    ///
    /// # Errors
    /// [`StoreError::Closed`].
    pub(in crate::store) fn batches(&self) -> Result<BatchReader, StoreError> {
        let current = self.read_lock();
        Ok(BatchReader { table: Some(current.table()?), wal: current.wal.clone() })
    }

    /// Returns the location of each entry from `from` to `to`, or `None` for an entry that is not in the log.
    pub(in crate::store) fn locations(
        &self,
        incarnation: Incarnation,
        from: Index,
        to: Index,
    ) -> Vec<Option<Location>> {
        let current = self.read_lock();
        let empty = EntryLocations::default();
        current.groups.get(&incarnation).unwrap_or(&empty).each(from, to).collect()
    }

    /// Adds the durable batch `seq`, and applies its changes to the index and the space usage.
    pub(in crate::store) fn advance(
        &self,
        seq: u64,
        place: CommittedTo,
        changes: &[Change],
        space_usage: &mut SpaceUsage,
    ) {
        assert_eq!(seq + 1, space_usage.next_seq(), "the view advances to the newest batch");

        let mut current = self.write_lock();
        debug_assert!(current.wal.last_key_value().is_none_or(|(last, _)| last + 1 == seq), "no batch is skipped");
        match place {
            CommittedTo::Wal(batch) => drop(current.wal.insert(seq, batch)),
            CommittedTo::Database(table) => current.apply_flush(table, seq),
        }
        for change in changes {
            current.apply(seq, change, space_usage);
        }
    }

    /// Records that the database has all batches up to `through`.
    pub(in crate::store) fn apply_flush(&self, table: BatchTable, through: u64) {
        self.write_lock().apply_flush(table, through);
    }

    /// Waits for all database readers to finish, runs `compact`, and publishes the table that it returns. New database
    /// readers wait in the meantime.
    pub(in crate::store) fn without_readers(
        &self,
        compact: impl FnOnce() -> Result<BatchTable, StoreError>,
    ) -> Result<(), StoreError> {
        let _exclusive = self.database_lock.write().unwrap_or_else(PoisonError::into_inner);
        self.write_lock().table = None;
        let table = compact()?;
        self.write_lock().table = Some(Arc::new(table));
        Ok(())
    }

    /// Releases the database.
    pub(in crate::store) fn close(&self) {
        self.write_lock().table = None;
    }

    fn read_lock(&self) -> RwLockReadGuard<'_, Current> {
        // If the writer panicked the store has stopped, and this data is only read.
        self.current.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write_lock(&self) -> RwLockWriteGuard<'_, Current> {
        self.current.write().unwrap_or_else(PoisonError::into_inner)
    }
}

/// How a batch changes the index of entries once it is durable.
#[derive(Debug)]
pub(in crate::store) enum Change {
    /// The batch holds the peer's whole state, in this many bytes.
    State { incarnation: Incarnation, size_bytes: u32 },
    /// The batch holds these moved entries.
    Moved { incarnation: Incarnation, entries: Vec<(Index, Location)> },
    /// A write, after which the peer's log ends at `last`.
    Written {
        incarnation: Incarnation,
        discard: Option<Index>,
        truncate: Option<Index>,
        appended: Vec<Location>,
        last: Index,
    },
    /// The peer was removed.
    Removed { incarnation: Incarnation },
}

/// Where a new batch was written.
pub(in crate::store) enum CommittedTo {
    /// To the WAL only.
    Wal(Bytes),
    /// To the database, with all batches before it.
    Database(BatchTable),
}

/// A point-in-time view of the batches.
pub(in crate::store) struct BatchReader {
    /// `None` if this reader is not allowed to read the database.
    table: Option<Arc<BatchTable>>,
    wal: BTreeMap<u64, Bytes>,
}

/// The bytes of a batch.
pub(in crate::store) enum BatchBytes<'a> {
    Wal(&'a Bytes),
    Stored(AccessGuard<'a, &'static [u8]>),
}

impl BatchReader {
    /// The batches that the database does not have yet.
    pub(in crate::store) fn into_wal(self) -> BTreeMap<u64, Bytes> {
        self.wal
    }

    /// Whether these locations can be read without the database.
    fn has_all(&self, locations: &[Location]) -> bool {
        locations.iter().all(|location| self.wal.contains_key(&location.seq))
    }

    /// Reads a batch of the log at `path`.
    pub(in crate::store) fn get(&self, path: &Path, seq: u64) -> Result<BatchBytes<'_>, StoreError> {
        match (self.wal.get(&seq), &self.table) {
            (Some(batch), _) => Ok(BatchBytes::Wal(batch)),
            (None, Some(table)) => database::batch(table, path, seq).map(BatchBytes::Stored),
            (None, None) => Err(StoreError::Closed),
        }
    }
}

impl BatchBytes<'_> {
    pub(in crate::store) fn bytes(&self) -> &[u8] {
        match self {
            Self::Wal(batch) => batch,
            Self::Stored(batch) => batch.value(),
        }
    }
}

impl Current {
    fn table(&self) -> Result<Arc<BatchTable>, StoreError> {
        self.table.clone().ok_or(StoreError::Closed)
    }

    fn apply_flush(&mut self, table: BatchTable, through: u64) {
        self.table = Some(Arc::new(table));
        self.wal = self.wal.split_off(&(through + 1));
    }

    fn apply(&mut self, seq: u64, change: &Change, space_usage: &mut SpaceUsage) {
        match change {
            Change::State { incarnation, size_bytes } => {
                self.groups.entry(*incarnation).or_default();
                space_usage.set_header(*incarnation, seq, *size_bytes);
            }
            Change::Moved { incarnation, entries } => {
                let group = self.groups.get_mut(incarnation).expect("only known peers are moved");
                group.relocate(entries, |location| space_usage.remove_entry(location));
                entries.iter().for_each(|(_, location)| space_usage.add_entry(*location));
            }
            Change::Written { incarnation, discard, truncate, appended, last } => {
                let group = self.groups.get_mut(incarnation).expect("only known peers are written");
                if let Some(base) = *discard {
                    group.discard_through(base, |location| space_usage.remove_entry(location));
                }
                if let Some(from) = *truncate {
                    group.truncate_from(from, |location| space_usage.remove_entry(location));
                }
                appended.iter().for_each(|location| space_usage.add_entry(*location));
                group.append(appended);
                assert_eq!(group.last(), *last, "the index ends where the log does");
            }
            Change::Removed { incarnation } => {
                let group = self.groups.remove(incarnation).expect("only known peers are removed");
                group.locations().for_each(|location| space_usage.remove_entry(location));
                space_usage.remove_header(*incarnation);
            }
        }
    }
}
