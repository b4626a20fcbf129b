//! A node's durable storage: one redb database with the logs of all its peers, and separate files for snapshots, the
//! states of services, and components. [`Store`] is the handle.
//!
//! | module | subject |
//! |---|---|
//! | `engine` | the write path: the queue, the writer thread and the [`StorageEngine`] |
//! | `log` | the log's files and indexes: the write-ahead log (WAL), the database, recovery |
//! | `snapshot` | the snapshot files of backends |
//! | `state` | the databases of services, and their [`Checkpoint`]s |
//! | `snapshot_dir` | [`Snapshots`], which presents both of these to Raft as snapshots |
//! | `backup` | a whole cluster in one file: [`BackupSource`] and [`BackupReader`] |
//! | `offline` | checking ([`StoreCheck`]) and changing ([`OfflineStore`]) the files of a stopped node |
//! | `rollback_detection` | detecting that the files were restored from an older copy |
//! | `disk` | file primitives for all of the above, behind the [`Disk`] trait |
//!
//! A write takes this path:
//!
//! 1. It waits in a queue until the writer thread takes it, together with all other queued operations.
//! 2. The engine encodes them as one *commit batch* and appends it to the WAL with one sync.
//! 3. The writer thread reports them to the [`DurableSink`].
//! 4. Later, a *flush* copies many batches at once from the WAL to the database.
//!
//! The writer purges old batches several at a time. In the same commit, it copies their live entries into its next
//! batch, so a peer that rarely writes does not pin the log of busy ones. When the disk is low on space,
//! [`Store::reclaim`] purges all old batches and compacts the file.
//!
//! Snapshot files and [`Components`] are created atomically. A snapshot belongs to its peer's log once a durable write
//! refers to it. Opening the store removes the snapshots that no peer refers to, except archived and partially received
//! ones.
//!
//! ```text
//! log_dir/log.redb                                     tables meta (version, node, manifest, offline_changes) and
//!                                                      rounds (seq -> batch)
//! log_dir/log.ahead                                    the WAL: batches that the database does not have yet
//! log_dir/head                                         the number of the newest batch, to detect that it was lost
//! log_dir/openings, openings-alone, openings-seen      see `rollback_detection`
//! log_dir/hints                                        where the clusters of former peers are
//! log_dir/fleet, chains, deletions                     other notes in the same format: see `hints`
//! log_dir/components/<digest>.wasm
//! snapshot_dir/node                                    the address of the node that owns the directory
//! snapshot_dir/<incarnation>/<index>-<term>.snap
//! snapshot_dir/<incarnation>/<index>-<term>-<size>-<checksum>.part    partially received
//! snapshot_dir/<incarnation>/state.redb                the state of a service, in place of a snapshot
//! snapshot_dir/<incarnation>/service                   empty: the peer runs a service
//! snapshot_dir/archive/<cluster>/<incarnation>/<index>-<term>.snap
//! ```
//!
//! Every read is verified against a checksum, including each database page. Damage, or a file that is missing beside
//! the others, is an error that names the file; the store never silently starts afresh. Only snapshots and states are
//! replaced automatically, and a [`Scrub`] searches them for damage. If a batch cannot be written, the writer stops and
//! acknowledges nothing more; only the next open reveals whether that batch is durable. A full disk is the exception:
//! the writer waits for space.

mod backup;
mod components;
mod disk;
mod engine;
mod error;
#[cfg(feature = "server")]
mod hints;
mod log;
mod offline;
mod options;
mod peer_dir;
mod record;
mod rollback_detection;
mod snapshot;
mod snapshot_dir;
mod snapshot_header;
mod startup;
mod state;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};

use bytes::Bytes;

pub use backup::{
    BackupEncoder, BackupError, BackupFile, BackupHeader, BackupLog, BackupPart, BackupReader, BackupSource,
    BackupWriteError, HeldLog, ReplayNotes,
};
pub use components::Components;
pub use disk::file_system::{Disk, DiskFile, SystemDisk};
pub use disk::preallocation::Preallocated;
pub use disk::space_wait::DiskSpace;
pub use engine::StorageEngine;
pub use engine::queue::{Completion, MAX_QUEUED_BYTES, Operation};
pub use engine::writer::DurableSink;
pub use error::StoreError;
#[cfg(feature = "server")]
pub(crate) use hints::HintFile;
#[cfg(feature = "server")]
pub(crate) use log::database::FILE_NAME as LOG_FILE;
pub use log::offline_changes::RecoveredPeer;
pub use log::read_only::ReadOnlyLog;
pub use log::recovery::StoredPeer;
pub use log::space_usage::PurgeLimits;
pub use offline::check::{CheckedLog, CheckedPeer, CheckedSnapshot, DamagedFile, SnapshotRole, StoreCheck};
#[cfg(feature = "server")]
pub(crate) use offline::directory_check::COMPILED_FOLDER;
pub use offline::directory_check::check_folders;
pub use offline::editing::{OfflineStore, PeerRecovery};
pub use options::StoreOptions;
pub use rollback_detection::{History, HistoryCheck, RollbackDetector, Seeds, SeenOpening, StoreId};
pub use snapshot::format::{MAX_BLOCK_BYTES, SnapshotIdentity};
pub use snapshot::receiver::SnapshotReceiver;
pub use snapshot::writer::{SnapshotFile, SnapshotWriter};
pub use snapshot_dir::reader::SnapshotReader;
pub use snapshot_dir::scrub::Scrub;
pub use snapshot_dir::snapshots::Snapshots;
pub use snapshot_header::SnapshotHeader;
pub use state::checkpoint::Checkpoint;
#[cfg(feature = "server")]
pub(crate) use state::database::DEFAULT_STATE_CACHE_BYTES;
pub use state::open::StateLoader;

#[doc(hidden)]
#[deprecated(note = "renamed to `Preallocated`")]
pub type FreshlyFilled<S> = Preallocated<S>;
#[doc(hidden)]
#[deprecated(note = "renamed to `StorageEngine`")]
pub type Journal = StorageEngine;
#[doc(hidden)]
#[deprecated(note = "renamed to `ReadOnlyLog`")]
pub type StoredLog = ReadOnlyLog;

use crate::raft::{Entry, LogRead, Write};
use crate::types::Incarnation;
use crate::util::histogram::Histogram;
use disk::lock::DirLocks;
use disk::space_wait::SpaceMonitor;
use engine::queue::WriteQueue;
use log::view::View;

/// A handle to a node's store. Clones share the store and can be used from any thread. Dropping the last clone closes
/// it.
#[derive(Clone)]
pub struct Store {
    shared: Arc<Shared>,
}

struct Shared {
    queue: Arc<WriteQueue>,
    view: Arc<View>,
    space_monitor: SpaceMonitor,
    snapshots: Snapshots,
    components: Components,
    recovered_peers: BTreeMap<Incarnation, RecoveredPeer>,
    sync_latencies: Arc<Histogram>,
    writer: Mutex<Option<JoinHandle<()>>>,
}

impl Store {
    /// Opens a node's store, or creates one for a new node, and returns its peers ordered by ID.
    ///
    /// Reads and verifies the whole log. A peer's snapshot is verified when its machine is restored.
    /// Removes unfinished files and snapshots that no peer refers to.
    ///
    /// # Errors
    /// A [`StoreError`] that says what the operator must do or what the disk has lost. The stored data is unchanged.
    pub fn open(options: StoreOptions, sink: Box<dyn DurableSink>) -> Result<(Self, Vec<StoredPeer>), StoreError> {
        Self::open_on(Arc::new(SystemDisk), options, sink, PurgeLimits::default())
    }

    fn open_on(
        disk: Arc<dyn Disk>,
        options: StoreOptions,
        sink: Box<dyn DurableSink>,
        purge_limits: PurgeLimits,
    ) -> Result<(Self, Vec<StoredPeer>), StoreError> {
        let dirs = [options.log_dir.as_path(), options.snapshot_dir.as_path()];
        dirs.iter().try_for_each(|dir| disk::files::create_dir(disk.as_ref(), dir))?;
        let locks = DirLocks::exclusive(&dirs)?;
        let (mut engine, peers) = StorageEngine::open(disk, &options, purge_limits)?;

        let queue = Arc::new(WriteQueue::default());
        let worker_queue = Arc::clone(&queue);
        let view = engine.view();
        let space_monitor = engine.space_monitor();
        space_monitor.space_wait.enable();
        engine.spawn_worker(move || worker_queue.interrupt())?;

        let snapshots = engine.snapshots();
        let components = engine.components();
        let sync_latencies = engine.sync_latencies();
        let recovered_peers = engine.recovered_peers().clone();

        // The writer thread holds the locks, so that they outlast its last write.
        let max_segment_bytes = options.max_segment_bytes;
        let writer_queue = Arc::clone(&queue);
        let thread = thread::Builder::new()
            .name("store-writer".to_owned())
            .spawn(move || {
                engine::writer::run(engine, max_segment_bytes, &writer_queue, sink);
                drop(locks);
            })
            .map_err(StoreError::io(&options.log_dir, "start the writer thread of"))?;

        let writer = Mutex::new(Some(thread));
        let shared =
            Shared { queue, view, space_monitor, snapshots, components, recovered_peers, sync_latencies, writer };
        Ok((Self { shared: Arc::new(shared) }, peers))
    }

    /// Adds a new peer together with its first write. Never blocks; [`Completion::Created`] reports when both are
    /// durable. Further writes for the peer can be queued immediately.
    pub fn create_peer(&self, incarnation: Incarnation, record: Bytes, bootstrap: Write) {
        self.shared.queue.push(Operation::Create { incarnation, record, bootstrap });
    }

    /// Removes a peer's log and record. Never blocks; [`Completion::Removed`] reports when that is durable. Later writes
    /// of the peer are dropped. Removing a peer that does not exist is not an error.
    ///
    /// The caller then [removes its snapshots](Snapshots::remove_or_warn). They can be on another disk, which must not
    /// hold up the log.
    pub fn remove_peer(&self, incarnation: Incarnation) {
        self.shared.queue.push(Operation::Remove(incarnation));
    }

    /// Makes a write of a peer durable, after all earlier requests. Never blocks; [`Completion::Written`] reports when
    /// it is done. A store that is closed or has failed drops the write.
    ///
    /// The store fails, and notifies the sink, if more than [`MAX_QUEUED_BYTES`] are queued or if the write is
    /// inconsistent with the peer's log. Both are caller errors.
    pub fn write(&self, incarnation: Incarnation, write: Write) {
        self.shared.queue.push(Operation::Write(incarnation, write));
    }

    /// Like [`write`](Self::write), for several peers. The writes share one sync if they fit in one batch.
    pub fn write_all(&self, writes: impl IntoIterator<Item = (Incarnation, Write)>) {
        self.shared.queue.push_all(writes.into_iter().map(|(incarnation, write)| Operation::Write(incarnation, write)));
    }

    /// Reads durable entries from the requested range. Returns at least one entry, and stops once their total size
    /// exceeds `max_bytes`. Blocks on the disk if they are not cached.
    ///
    /// # Errors
    /// [`StoreError::NotInLog`] when the log does not hold the first entry, [`StoreError::UnknownPeer`],
    /// [`StoreError::Closed`]; [`StoreError::CorruptBatch`] and [`StoreError::Database`] when the disk has lost it.
    pub fn read(&self, incarnation: Incarnation, read: &LogRead) -> Result<Vec<Entry>, StoreError> {
        self.shared.view.read(incarnation, read)
    }

    /// The snapshots of the node's peers.
    #[must_use]
    pub fn snapshots(&self) -> Snapshots {
        self.shared.snapshots.clone()
    }

    /// The components on the node.
    #[must_use]
    pub fn components(&self) -> Components {
        self.shared.components.clone()
    }

    /// Peers of this node that were recovered as single-member clusters, keyed by their former IDs.
    #[must_use]
    pub fn recovered_peers(&self) -> &BTreeMap<Incarnation, RecoveredPeer> {
        &self.shared.recovered_peers
    }

    /// How long it took to write and sync each commit batch.
    #[must_use]
    pub fn sync_latencies(&self) -> Arc<Histogram> {
        Arc::clone(&self.shared.sync_latencies)
    }

    /// Measures the free space for the log. This makes a system call, which can block.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub fn space(&self) -> Result<DiskSpace, StoreError> {
        self.shared.space_monitor.space()
    }

    /// Returns the disk space of purged entries to the file system. Never blocks. Call it only when the disk is low on
    /// space: a growing log will need the space again, and reads of old entries wait while the file is compacted.
    pub fn reclaim(&self) {
        self.shared.queue.push(Operation::Reclaim);
    }

    /// Makes all queued operations durable, reports them to the sink, and closes the files, for all handles. Blocks
    /// until it is done. If the disk is full it drops the queued operations, which were never acknowledged.
    pub fn close(self) {
        self.shared.close();
    }
}

impl Shared {
    fn close(&self) {
        self.queue.close();
        self.space_monitor.space_wait.cancel();
        self.snapshots.cancel_waiting_commits();
        let writer = self.writer.lock().expect("no thread panics while it holds the handle").take();
        // The sink may own the last handle. Then this runs on the writer thread, which cannot join itself.
        if let Some(writer) = writer.filter(|writer| writer.thread().id() != thread::current().id())
            && writer.join().is_err()
        {
            tracing::error!("the sink of the store panicked");
        }
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.close();
    }
}
