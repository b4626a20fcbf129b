//! The storage engine: makes operations durable, one commit batch at a time.
//!
//! One sync makes a whole batch durable. Usually that is a WAL sync; a large batch goes straight to the database.
//! Whenever a purge (the deletion of the oldest batches) is due, the batches that are only in the WAL are also
//! *flushed* to the database, one row each.
//!
//! Database transactions commit in one phase, because two phases would sync twice. redb detects a torn commit by its
//! checksums and rolls back to the previous commit. The WAL still holds the batches of a flush that is rolled back.

pub(super) mod queue;
pub(super) mod writer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;

use super::disk::file_system::Disk;
use super::disk::files;
use super::disk::redb_file::catch_panics;
use super::disk::space_wait::{SpaceMonitor, SpaceWait};
use super::log::database::{self, Flush};
use super::log::flusher::Flusher;
use super::log::format::{self, BatchBuilder, Damage, Header};
use super::log::high_water_mark::{HighWaterMark, HighWaterMarkFile};
use super::log::manifest;
use super::log::recovery::{self, Peer, Recovered, stored_peers};
use super::log::space_usage::{PurgeLimits, SpaceUsage};
use super::log::view::{Change, CommittedTo, View};
use super::log::wal::Wal;
use super::snapshot_dir::services::adopt_checkpoints;
use super::{Components, RecoveredPeer, Snapshots, StoreError, StoreOptions, StoredPeer, startup};
use crate::raft::{Entry, LogRead, PersistentState, Write};
use crate::types::{Incarnation, Index};
use crate::util::fault_injection::{self, Bug};
use crate::util::histogram::Histogram;
use queue::{Completion, Operation};

/// The store without its threads; all calls block. [`Store`](crate::store::Store) runs an engine on a writer thread,
/// and simulations call one directly.
///
/// A commit updates `peers` before its batch is durable, but updates `view`, which readers use, only afterwards. So the
/// two fields agree between commits, but may disagree after an error.
pub struct StorageEngine {
    flusher: Flusher,
    wal: Wal,
    head: HighWaterMarkFile,
    space_monitor: SpaceMonitor,
    snapshots: Snapshots,
    components: Components,
    view: Arc<View>,
    peers: BTreeMap<Incarnation, Peer>,
    space_usage: SpaceUsage,
    purge_limits: PurgeLimits,
    /// The number of the newest batch in the database.
    last_flushed: u64,
    /// The number of batches and of bytes written since a purge was last considered.
    since_purge: (u64, u64),
    /// Set while disk space is being reclaimed: batches up to this one are purged without waiting for new writes.
    reclaimed_through: Option<u64>,
    /// Bytes purged since the database was last compacted.
    purged_bytes: u64,
    recovered_peers: BTreeMap<Incarnation, RecoveredPeer>,
    sync_latencies: Arc<Histogram>,
}

/// A batch that is being built.
struct CommitBatch {
    builder: BatchBuilder,
    changes: Vec<Change>,
    completions: Vec<Completion>,
}

/// Work that remains once a batch is durable and its completions have been reported.
#[must_use]
pub(super) struct FollowUp {
    /// The newest batch, to record in the high-water mark file.
    newest: Option<HighWaterMark>,
    /// Set if a flush is due. That flush also deletes the batches up to this number from the database.
    purged_through: Option<u64>,
}

/// A planned purge: the oldest batches to delete, and the entries in them that must be kept.
struct Purge {
    through: u64,
    moved: BTreeMap<Incarnation, Vec<(Index, Vec<u8>)>>,
}

impl StorageEngine {
    /// Opens the files of a node as [`Store::open`](crate::store::Store::open) does, on any disk.
    ///
    /// # Errors
    /// A [`StoreError`] that says what the operator must do or what the disk has lost. The stored data is unchanged.
    pub fn open(
        disk: Arc<dyn Disk>,
        options: &StoreOptions,
        purge_limits: PurgeLimits,
    ) -> Result<(Self, Vec<StoredPeer>), StoreError> {
        let space_wait = Arc::new(SpaceWait::default());
        let path = database::path_in(&options.log_dir);
        let (database, Recovered { peers, groups, space_usage, wal: mut found, changes }) =
            catch_panics(&path, || {
                let database = startup::open_database(&disk, options, &space_wait, &path)?;
                let recovered = recovery::recover(disk.as_ref(), &database, &path)?;
                Ok((database, recovered))
            })?;

        // The amount of free space in the file is unknown, so the whole file counts as purged.
        let purged_bytes = files::size_bytes(disk.as_ref(), &path)?.unwrap_or_default();
        let head = HighWaterMarkFile::open(disk.as_ref(), &options.log_dir)?;
        let mut flusher = Flusher::new(database, path.clone(), purge_limits);

        // A killed process may have left batches in the WAL that were never synced. These batches must be durable
        // before any file that they have made obsolete is removed. The batches stay in the WAL if possible, because on
        // a full disk the database has no space for them.
        let resumed = match found.last() {
            Some((last, _)) => Wal::resume(disk.as_ref(), &options.log_dir, &space_wait, purge_limits, *last)?,
            None => None,
        };
        let to_database = if resumed.is_none() { std::mem::take(&mut found) } else { Vec::new() };
        let (table, last_flushed) = flusher.apply_flush(&Flush { batches: to_database, purged_through: 0 })?;
        let (wal, first) = match resumed {
            Some(resumed) => resumed,
            None => (Wal::open(disk.as_ref(), &options.log_dir, &space_wait, purge_limits)?, 0),
        };
        manifest::complete(&flusher.database(), &path, &head, wal.size_bytes())?;

        // Flush the batches in the other half of the WAL now, before that half is reused. The batches in the current
        // half count towards the thresholds that trigger the next flush.
        let (older, newer): (Vec<_>, Vec<_>) = found.iter().cloned().partition(|(seq, _)| *seq < first);
        let since_purge = (newer.len() as u64, newer.iter().map(|(_, batch)| batch.len() as u64).sum());
        flusher.submit(Flush { batches: older, purged_through: 0 })?;

        // The checkpoint of a service can be newer than the snapshot that its log refers to.
        let mut stored = stored_peers(&peers, &changes);
        adopt_checkpoints(disk.as_ref(), &options.snapshot_dir, &mut stored)?;
        let snapshot_of = |peer: &StoredPeer| peer.restored.snapshot.as_ref().map(|meta| meta.position);
        let referring: Vec<_> = stored.iter().map(|peer| (peer.incarnation, snapshot_of(peer))).collect();
        let snapshots =
            Snapshots::open_dir(Arc::clone(&disk), &options.snapshot_dir, &referring, options.snapshot_backup_count)?;
        startup::claim_snapshot_dir(&disk, options)?;
        let components = Components::open(Arc::clone(&disk), &options.log_dir)?;

        let view = Arc::new(View::new(path, table, groups, found));
        let space_monitor = SpaceMonitor { disk, log_dir: options.log_dir.clone(), space_wait };
        let engine = Self {
            flusher,
            wal,
            head,
            space_monitor,
            snapshots,
            components,
            view,
            peers,
            space_usage,
            purge_limits,
            last_flushed,
            since_purge,
            reclaimed_through: None,
            purged_bytes,
            recovered_peers: changes.recovered,
            sync_latencies: Arc::default(),
        };
        Ok((engine, stored))
    }

    /// Makes operations durable atomically. An empty list does not touch the disk unless a purge is due.
    ///
    /// # Errors
    /// After a [`StoreError`], drop the engine. Only reopening it reveals which of the operations are durable.
    pub fn commit(&mut self, operations: Vec<Operation>) -> Result<Vec<Completion>, StoreError> {
        let (completions, follow_up) = self.make_durable(operations)?;
        self.follow_up(follow_up)?;
        for completion in &completions {
            if let Completion::Removed(incarnation) = completion {
                self.snapshots.remove_or_warn(*incarnation);
            }
        }
        Ok(completions)
    }

    /// The part of [`commit`](Self::commit) that callers wait for. Call [`follow_up`](Self::follow_up) before
    /// committing more operations.
    pub(super) fn make_durable(
        &mut self,
        operations: Vec<Operation>,
    ) -> Result<(Vec<Completion>, FollowUp), StoreError> {
        let seq = self.space_usage.next_seq();
        let mut batch = CommitBatch::new(seq);
        let is_synced = is_synced(seq, &operations);

        // Wait for the previous flush: a purge reads the database, and the next flush starts where that flush ends.
        let is_due = self.purge_is_due();
        if is_due {
            self.wait_for_flush()?;
        }
        let purge = if is_due { self.plan_purge()? } else { None };
        if let Some(purge) = &purge {
            self.write_moved(purge, &mut batch);
        }

        for operation in operations {
            self.add(operation, &mut batch)?;
        }
        let CommitBatch { builder, changes, completions } = batch;
        if builder.is_empty() && purge.is_none() {
            return Ok((completions, FollowUp { newest: None, purged_through: None }));
        }

        let bytes = Bytes::from(builder.finish());
        let size = bytes.len() as u32;
        let (batches, size_bytes) = if is_due { (0, 0) } else { self.since_purge };
        self.since_purge = (batches + 1, size_bytes + u64::from(size));

        let purged_through = purge.map_or(0, |purge| purge.through);
        let began = Instant::now();
        let committed_to = self.write_batch(seq, bytes, purged_through, is_synced)?;
        self.sync_latencies.observe(began.elapsed());

        // Readers see the batch only now that it is durable.
        let is_in_wal = matches!(committed_to, CommittedTo::Wal(_));
        self.space_usage.add_batch(size);
        self.view.advance(seq, committed_to, &changes, &mut self.space_usage);
        self.purged_bytes += self.space_usage.purge(purged_through);

        // If the batch went to the database, `write_batch` has already advanced the high-water mark and switched to the
        // other half of the WAL.
        let newest = HighWaterMark { batch: seq, last_flushed: self.last_flushed };
        let follow_up = FollowUp {
            newest: (is_in_wal && is_synced).then_some(newest),
            purged_through: (is_in_wal && is_due).then_some(purged_through),
        };
        Ok((completions, follow_up))
    }

    /// Does the work that remains after [`make_durable`](Self::make_durable).
    pub(super) fn follow_up(&mut self, FollowUp { newest, purged_through }: FollowUp) -> Result<(), StoreError> {
        if let Some(newest) = newest {
            self.head.advance(newest);
        }
        if let Some(purged_through) = purged_through {
            self.flusher.submit(self.next_flush(purged_through)?)?;
            self.wal.switch_half();
        }
        self.continue_reclaiming()
    }

    /// Reclaims disk space, as [`Store::reclaim`](crate::store::Store::reclaim) does.
    ///
    /// # Errors
    /// The same errors as [`commit`](Self::commit).
    pub fn reclaim(&mut self) -> Result<(), StoreError> {
        self.commit(vec![Operation::Reclaim])?;
        while self.is_reclaiming() {
            self.commit(Vec::new())?;
        }
        Ok(())
    }

    /// Whether disk space is being reclaimed. If so, a commit has work to do even without operations.
    pub(super) fn is_reclaiming(&self) -> bool {
        self.reclaimed_through.is_some()
    }

    /// Ends the reclaiming of space once nothing is left to purge. Then compacts the database, if that frees more bytes
    /// than remain in the log. The cost of a compaction grows with the bytes that remain.
    fn continue_reclaiming(&mut self) -> Result<(), StoreError> {
        let Some(through) = self.reclaimed_through else { return Ok(()) };
        if self.space_usage.has_any(through) && self.space_usage.purgeable(self.purge_limits).is_some() {
            return Ok(());
        }

        self.reclaimed_through = None;
        let (log_bytes, _) = self.space_usage.size_and_dead_bytes();
        if self.purged_bytes < log_bytes + self.purge_limits.every_bytes {
            return Ok(());
        }

        self.purged_bytes = 0;
        self.wait_for_flush()?;
        self.flusher.compact(&self.view, self.last_flushed)
    }

    /// Reads durable entries, as [`Store::read`](crate::store::Store::read) does.
    ///
    /// # Errors
    /// The same errors as [`Store::read`](crate::store::Store::read).
    pub fn read(&self, incarnation: Incarnation, read: &LogRead) -> Result<Vec<Entry>, StoreError> {
        self.view.read(incarnation, read)
    }

    /// The snapshots of the node's peers.
    #[must_use]
    pub fn snapshots(&self) -> Snapshots {
        self.snapshots.clone()
    }

    /// The components on the node.
    #[must_use]
    pub fn components(&self) -> Components {
        self.components.clone()
    }

    /// Peers of this node that were recovered as single-member clusters.
    pub(super) fn recovered_peers(&self) -> &BTreeMap<Incarnation, RecoveredPeer> {
        &self.recovered_peers
    }

    /// How long it took to write and sync each commit batch.
    pub(super) fn sync_latencies(&self) -> Arc<Histogram> {
        Arc::clone(&self.sync_latencies)
    }

    /// Closes the files. Everything is already durable, so an error only leaves more work for the next open.
    pub fn close(mut self) {
        let settled = self.flush_all();
        self.view.close();
        self.head.close();
        let path = self.flusher.path().to_owned();
        if let Err(error) = settled.and_then(|()| self.flusher.close()) {
            tracing::warn!(path = %path.display(), %error, "cannot close the log cleanly; the next start repairs it");
        }
    }

    /// Starts the thread that flushes batches to the database. If a flush fails, the thread calls `failed`, and
    /// [`wait_for_flush`](Self::wait_for_flush) returns the error.
    pub(super) fn spawn_worker(&mut self, failed: impl FnOnce() + Send + 'static) -> Result<(), StoreError> {
        self.flusher.spawn_worker(failed)
    }

    /// Returns a monitor that reports the free disk space and whether writes are waiting for space.
    pub(super) fn space_monitor(&self) -> SpaceMonitor {
        self.space_monitor.clone()
    }

    pub(super) fn view(&self) -> Arc<View> {
        Arc::clone(&self.view)
    }

    /// Makes a batch durable in the WAL, or in the database if it does not fit in the WAL. Afterwards, batches up to
    /// `purged_through` are no longer needed.
    fn write_batch(
        &mut self,
        seq: u64,
        bytes: Bytes,
        purged_through: u64,
        is_synced: bool,
    ) -> Result<CommittedTo, StoreError> {
        if self.wal.accepts(&bytes) {
            self.wal.append(seq, &bytes, is_synced)?;
            return Ok(CommittedTo::Wal(bytes));
        }

        // The database must have no gaps, so the same transaction also stores the batches that are only in the WAL.
        self.wait_for_flush()?;
        let mut flush = self.next_flush(purged_through)?;
        flush.batches.push((seq, bytes));
        let (table, last_flushed) = self.flusher.apply_flush(&flush)?;
        self.last_flushed = last_flushed;
        self.head.advance(HighWaterMark { batch: seq, last_flushed });
        self.wal.switch_half();
        Ok(CommittedTo::Database(table))
    }

    /// Waits for the last flush to finish. If the flush failed, returns its error; its batches are then still in the
    /// WAL.
    pub(super) fn wait_for_flush(&mut self) -> Result<(), StoreError> {
        if let Some((table, through)) = self.flusher.wait_for_flush()? {
            self.last_flushed = through;
            self.view.apply_flush(table, through);
        }
        Ok(())
    }

    /// Flushes all batches that are only in the WAL.
    fn flush_all(&mut self) -> Result<(), StoreError> {
        self.wait_for_flush()?;
        self.flusher.submit(self.next_flush(0)?)?;
        self.wait_for_flush()?;
        self.head.advance(HighWaterMark { batch: self.last_flushed, last_flushed: self.last_flushed });
        Ok(())
    }

    /// Collects the batches that are only in the WAL. The previous flush must have finished.
    fn next_flush(&self, purged_through: u64) -> Result<Flush, StoreError> {
        let batches = self.view.batches()?.into_wal().into_iter().collect();
        Ok(Flush { batches, purged_through })
    }

    /// Adds an operation to the batch and applies it to the state of its peer.
    ///
    /// A write to an unknown peer is dropped, because the peer may have been removed while the write was queued.
    fn add(&mut self, operation: Operation, batch: &mut CommitBatch) -> Result<(), StoreError> {
        match operation {
            Operation::Create { incarnation, record, bootstrap } => {
                if self.peers.contains_key(&incarnation) {
                    let reason = "it exists already".to_owned();
                    return Err(StoreError::WrongWrite { incarnation, reason });
                }

                let mut peer = Peer { record: record.clone(), restored: PersistentState::default() };
                batch.create(incarnation, record);
                batch.write(incarnation, &mut peer, bootstrap)?;
                self.peers.insert(incarnation, peer);
                batch.completions.push(Completion::Created(incarnation));
            }
            Operation::Remove(incarnation) => {
                if self.peers.remove(&incarnation).is_some() {
                    batch.builder.record(incarnation, &Header::Remove, 0);
                    batch.changes.push(Change::Removed { incarnation });
                }
                batch.completions.push(Completion::Removed(incarnation));
            }
            Operation::Write(incarnation, write) => {
                if let Some(peer) = self.peers.get_mut(&incarnation) {
                    let token = write.token;
                    batch.write(incarnation, peer, write)?;
                    batch.completions.push(Completion::Written(incarnation, token));
                }
            }
            Operation::Reclaim => self.reclaimed_through = Some(self.reclaimable_through()),
        }
        Ok(())
    }

    /// The last batch to purge in order to reclaim space; 0 when the purge would free too little.
    fn reclaimable_through(&self) -> u64 {
        let (_, dead_bytes) = self.space_usage.size_and_dead_bytes();
        if dead_bytes < self.purge_limits.every_bytes { 0 } else { self.space_usage.next_seq() - 1 }
    }

    /// Whether a purge and a flush are due.
    fn purge_is_due(&self) -> bool {
        let (batches, bytes) = self.since_purge;
        let is_due = batches >= self.purge_limits.every_batches || bytes >= self.purge_limits.every_bytes;
        is_due || self.is_reclaiming()
    }

    /// Chooses the batches to delete and reads the entries in them that are still needed.
    fn plan_purge(&self) -> Result<Option<Purge>, StoreError> {
        let Some((through, live_bytes)) = self.space_usage.purgeable(self.purge_limits) else { return Ok(None) };
        let mut purge = Purge { through, moved: BTreeMap::new() };
        let batches = self.view.batches()?;
        let mut found_bytes = 0;
        for seq in self.space_usage.live_batches(through) {
            found_bytes += self.collect_live(seq, batches.get(self.flusher.path(), seq)?.bytes(), &mut purge)?;
        }
        assert_eq!(found_bytes, live_bytes, "a purge through batch {through} would lose live data");
        Ok(Some(purge))
    }

    /// Adds the live entries and peer states of batch `seq` to `purge`. Returns how many bytes they take in the batch.
    fn collect_live(&self, seq: u64, row: &[u8], purge: &mut Purge) -> Result<u64, StoreError> {
        let mut found_bytes = 0;
        for record in format::parse(seq, row).map_err(|damage| self.damaged(seq, damage))? {
            let incarnation = record.incarnation;
            let holds_state = record.header.holds_state();
            if holds_state && self.space_usage.has_header(incarnation, seq) {
                found_bytes += u64::from(record.header_bytes);
                purge.moved.entry(incarnation).or_default();
            }

            // An entry is live if the view still locates it in this batch. Entries that an earlier purge has moved can
            // have gaps in their indexes, so each run of consecutive entries is looked up separately.
            let runs = record.entries.chunk_by(|entry, next| entry.index.next() == next.index);
            let present = runs.flat_map(|run| self.view.locations(incarnation, run[0].index, run[run.len() - 1].index));
            for ((entry, location), present) in record.entries.iter().zip(record.locations).zip(present) {
                if present == Some(location) {
                    let bytes = location.slice(row).expect("the entry was just parsed from there");
                    found_bytes += bytes.len() as u64;
                    purge.moved.entry(incarnation).or_default().push((entry.index, bytes.to_vec()));
                }
            }
        }
        Ok(found_bytes)
    }

    /// Starts the new batch with the entries and peer states that a purge must keep.
    fn write_moved(&self, purge: &Purge, batch: &mut CommitBatch) {
        assert!(batch.builder.is_empty(), "moved states precede the writes of their batch");
        for (&incarnation, entries) in &purge.moved {
            let peer = &self.peers[&incarnation];
            let header = Header::moved(peer.record.clone(), peer.restored.clone());
            let size_bytes = batch.builder.record(incarnation, &header, entries.len());
            let moved = |(index, bytes): &(Index, Vec<u8>)| (*index, batch.builder.moved_entry(bytes));
            let entries = entries.iter().map(moved).collect();
            batch.changes.push(Change::State { incarnation, size_bytes });
            batch.changes.push(Change::Moved { incarnation, entries });
        }
    }

    fn damaged(&self, seq: u64, damage: Damage) -> StoreError {
        database::damaged(self.flusher.path(), seq, damage)
    }
}

/// Whether a batch is synced before its completions are reported. This is always true, except with the injected fault
/// [`Bug::AckBeforeFsync`]. That fault affects the batches that hold nothing but entries, terms and votes: only one in
/// `FAULTY_SYNC_EVERY` of them is synced. Batches with any other content are always synced, because the log cannot be
/// reopened without them.
fn is_synced(seq: u64, operations: &[Operation]) -> bool {
    const FAULTY_SYNC_EVERY: u64 = 64;
    let holds_only_raft_state = |operation: &Operation| match operation {
        Operation::Write(_, write) => write.snapshot.is_none() && write.discard_through.is_none(),
        Operation::Create { .. } | Operation::Remove(_) | Operation::Reclaim => false,
    };
    let skips_sync = fault_injection::is_injected(Bug::AckBeforeFsync) && operations.iter().all(holds_only_raft_state);
    !skips_sync || seq.is_multiple_of(FAULTY_SYNC_EVERY)
}

impl CommitBatch {
    fn new(seq: u64) -> Self {
        Self { builder: BatchBuilder::new(seq), changes: Vec::new(), completions: Vec::new() }
    }

    fn create(&mut self, incarnation: Incarnation, record: Bytes) {
        let size_bytes = self.builder.record(incarnation, &Header::Create { record }, 0);
        self.changes.push(Change::State { incarnation, size_bytes });
    }

    fn write(&mut self, incarnation: Incarnation, peer: &mut Peer, write: Write) -> Result<(), StoreError> {
        check_base(&peer.restored, &write)
            .and_then(|()| peer.restored.replay(&write).map_err(|error| error.to_string()))
            .map_err(|reason| StoreError::WrongWrite { incarnation, reason })?;
        let Write { token: _, hard_state, snapshot, discard_through, truncate_from, entries } = write;
        let header = Header::Write { hard_state, snapshot, discard_through, truncate_from };
        self.builder.record(incarnation, &header, entries.len());
        self.builder.reserve(&entries);
        let appended = entries.iter().map(|entry| self.builder.entry(entry)).collect();
        let discard = discard_through.map(|base| base.index);
        let last = peer.restored.last;
        self.changes.push(Change::Written { incarnation, discard, truncate: truncate_from, appended, last });
        Ok(())
    }
}

/// Checks that the base of a log does not move backwards, which would leave a hole in the log.
fn check_base(restored: &PersistentState, write: &Write) -> Result<(), String> {
    match write.discard_through {
        Some(base) if base.index < restored.base.index => {
            Err(format!("the log already begins after {}, it cannot go back to {base}", restored.base))
        }
        _ => Ok(()),
    }
}
