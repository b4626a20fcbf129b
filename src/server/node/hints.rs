//! Reads and saves the files of hints: what `discovery` knows about former peers, the table of the `fleet`, the
//! `deletions`, recent hash chains of the peers, and the queries that their trials must repeat.
//!
//! No promise of Raft depends on a hint. So a damaged file is replaced, and a failed write is retried in the background.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::server::deletions::{Deletions, SavedDeletions};
use crate::server::discovery::hints::Hints;
use crate::server::fleet::{Fleet, Saved};
use crate::server::node::safety::replay::ServiceRecord;
use crate::server::workers::backend::serde_snapshots::defect::{ChainRecord, Defect};
use crate::server::workers::backend::trial::schedule::Witness;
use crate::store::HintFile;
use crate::types::Incarnation;
use crate::util::task;

/// The fleet's table changes with every name on every node, so it is written at most this often.
const FLEET_INTERVAL: Duration = Duration::from_secs(2);

/// The owner of the hints in one file.
pub(super) trait HintSource: Send + 'static {
    type Content: Serialize + Send + 'static;

    /// What the log calls the content.
    const SUBJECT: &'static str;

    /// The pause after a failed write, for example on a full disk.
    const RETRY_PAUSE: Duration;

    /// Waits until there is something to save. Returns false if there never will be.
    fn changed(&mut self) -> impl Future<Output = bool> + Send;

    /// Returns the content, which then counts as unchanged.
    fn latest(&mut self) -> Self::Content;

    /// Called once that content is durable.
    fn saved(&self) {}
}

/// Reads the hints of `discovery`, and starts a task that saves each value of the returned sender.
pub(super) fn open_discovery(file: HintFile, has_peers: bool) -> watch::Sender<Hints> {
    let mut hints = file.recover().map(Option::unwrap_or_default).unwrap_or_else(|_| {
        // The error itself would advise to restore the directory.
        tracing::warn!("the file `hints` cannot be read, and is replaced: clients of former peers are not redirected");
        Hints { may_lack_peers: true, ..Hints::default() }
    });
    hints.may_lack_peers |= !has_peers;

    // This must be durable before the first peer is created. A disk that is too full for it gets no peers either.
    let is_unsaved = hints.may_lack_peers && file.write(&hints).is_err();
    let (sender, mut receiver) = watch::channel(hints);
    if is_unsaved {
        receiver.mark_changed();
    }
    task::spawn(save(file, receiver));
    sender
}

/// Reads the table of the fleet.
pub(super) fn read_fleet(file: &HintFile) -> Saved {
    file.recover().map(Option::unwrap_or_default).unwrap_or_else(|_| {
        tracing::warn!("the file `fleet` cannot be read, and is replaced with what the other nodes know");
        Saved::default()
    })
}

/// Reads the deletions, and starts a task that saves each change.
pub(super) fn open_deletions(file: HintFile, has_peer: impl Fn(Incarnation) -> bool) -> Deletions {
    let mut saved = file.recover().map(Option::unwrap_or_default).unwrap_or_else(|_| {
        tracing::warn!("the file `deletions` cannot be read, and is replaced with what the other nodes know");
        SavedDeletions::default()
    });
    saved.leftovers.retain(|peer, _| has_peer(*peer));

    let deletions = Deletions::new(saved);
    task::spawn(save(file, DeletionSource { changes: deletions.changes(), deletions: deletions.clone(), version: 0 }));
    deletions
}

struct DeletionSource {
    deletions: Deletions,
    changes: watch::Receiver<u64>,
    /// That of the content which is being written.
    version: u64,
}

pub(super) type PeerRecords<R> = BTreeMap<Incarnation, R>;

/// A file with a record for some peers. Each kind has its own, since the formats are frozen.
pub(super) struct PeerFile<R> {
    /// Each new value is saved.
    records: watch::Sender<PeerRecords<R>>,
    saving: JoinHandle<()>,
}

impl PeerFile<ChainRecord> {
    pub(super) fn of_backends(hints: &HintFile) -> Self {
        Self::open(hints.of_chains(), |record| record.defect = record.defect.map(Defect::after_restart))
    }
}

impl PeerFile<ServiceRecord> {
    pub(super) fn of_services(hints: &HintFile) -> Self {
        Self::open(hints.of_service_chains(), |_| {})
    }
}

impl PeerFile<Witness> {
    pub(super) fn of_witnesses(hints: &HintFile) -> Self {
        Self::open(hints.of_witnesses(), |_| {})
    }
}

impl<R: Clone + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static> PeerFile<R> {
    /// How long a stopping node waits for the last write.
    const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

    fn open(file: HintFile, note_restart: fn(&mut R)) -> Self {
        let mut records: PeerRecords<R> = file.recover().map(Option::unwrap_or_default).unwrap_or_else(|_| {
            tracing::warn!(
                "{} cannot be read, and is replaced: the checks that need it are skipped",
                file.path().display()
            );
            PeerRecords::new()
        });
        records.values_mut().for_each(note_restart);

        let (records, changes) = watch::channel(records);
        Self { records, saving: task::spawn(save(file, changes)) }
    }

    pub(super) fn record_of(&self, peer: Incarnation) -> Option<R> {
        self.records.borrow().get(&peer).cloned()
    }

    /// Replaces the records. If they have changed, they are saved in the background.
    pub(super) fn update(&self, next: impl FnOnce(&PeerRecords<R>) -> PeerRecords<R>) {
        self.records.send_if_modified(|records| {
            let latest = next(records);
            std::mem::replace(records, latest) != *records
        });
    }

    pub(super) async fn close(mut self) {
        drop(self.records);
        if tokio::time::timeout(Self::CLOSE_TIMEOUT, &mut self.saving).await.is_err() {
            self.saving.abort();
        }
    }
}

/// Writes the file whenever its content has changed.
pub(super) async fn save<S: HintSource>(file: HintFile, mut source: S) {
    let mut is_failing = false;
    while is_failing || source.changed().await {
        let content = source.latest();
        let file = file.clone();
        let Ok(written) = task::spawn_blocking(move || file.write(&content)).await else { return };
        if let Err(error) = &written {
            if !is_failing {
                tracing::warn!(%error, "cannot record {}; retrying", S::SUBJECT);
            }
            tokio::time::sleep(S::RETRY_PAUSE).await;
        } else {
            source.saved();
        }
        is_failing = written.is_err();
    }
}

impl HintSource for watch::Receiver<Hints> {
    type Content = Hints;
    const SUBJECT: &'static str = "where former clusters are";
    const RETRY_PAUSE: Duration = Duration::from_secs(5);

    async fn changed(&mut self) -> bool {
        watch::Receiver::changed(self).await.is_ok()
    }

    fn latest(&mut self) -> Hints {
        self.borrow_and_update().clone()
    }
}

impl<R: Clone + Serialize + Send + Sync + 'static> HintSource for watch::Receiver<PeerRecords<R>> {
    type Content = PeerRecords<R>;
    const SUBJECT: &'static str = "the hash chains of the peers";
    const RETRY_PAUSE: Duration = Duration::from_secs(5);

    async fn changed(&mut self) -> bool {
        watch::Receiver::changed(self).await.is_ok()
    }

    fn latest(&mut self) -> PeerRecords<R> {
        self.borrow_and_update().clone()
    }
}

impl HintSource for DeletionSource {
    type Content = SavedDeletions;
    const SUBJECT: &'static str = "which clusters were deleted";
    const RETRY_PAUSE: Duration = Duration::from_secs(1);

    async fn changed(&mut self) -> bool {
        self.changes.changed().await.is_ok()
    }

    fn latest(&mut self) -> SavedDeletions {
        self.version = *self.changes.borrow_and_update();
        self.deletions.to_saved()
    }

    fn saved(&self) {
        self.deletions.mark_saved(self.version);
    }
}

impl HintSource for Fleet {
    type Content = Saved;
    const SUBJECT: &'static str = "the nodes of the fleet";
    const RETRY_PAUSE: Duration = FLEET_INTERVAL;

    async fn changed(&mut self) -> bool {
        loop {
            tokio::time::sleep(FLEET_INTERVAL).await;
            if self.has_unsaved_hints() {
                return true;
            }
        }
    }

    fn latest(&mut self) -> Saved {
        self.take_hints()
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;
    use tokio::time::Instant;

    use super::*;

    /// A source that changes once, and reports when each write begins. Its content is the number of the write.
    struct OneChange {
        writes: u32,
        began: mpsc::UnboundedSender<Instant>,
    }

    impl HintSource for OneChange {
        type Content = u32;
        const SUBJECT: &'static str = "a number";
        const RETRY_PAUSE: Duration = Duration::from_secs(7);

        async fn changed(&mut self) -> bool {
            self.writes == 0
        }

        fn latest(&mut self) -> u32 {
            self.began.send(Instant::now()).unwrap();
            self.writes += 1;
            self.writes
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_write_is_retried_after_a_pause_with_the_latest_content() {
        let dir = tempfile::tempdir().unwrap();
        let log_dir = dir.path().join("log");
        let file = HintFile::in_dir(&log_dir);
        let (began, mut writes) = mpsc::unbounded_channel();
        let saving = tokio::spawn(save(file.clone(), OneChange { writes: 0, began }));

        let first = writes.recv().await.unwrap();
        let second = writes.recv().await.expect("the directory is missing");
        assert!(second - first >= OneChange::RETRY_PAUSE);

        std::fs::create_dir(&log_dir).unwrap();
        saving.await.unwrap();
        assert_eq!(file.read().unwrap(), Some(2 + writes.len() as u32));
    }

    #[tokio::test]
    async fn a_node_without_peers_records_that_before_it_gets_one() {
        let dir = tempfile::tempdir().unwrap();
        let file = HintFile::in_dir(dir.path());
        let may_lack_peers = |has_peers| open_discovery(file.clone(), has_peers).borrow().may_lack_peers;
        assert!(!may_lack_peers(true));
        assert!(may_lack_peers(false));
        assert!(may_lack_peers(true), "it has restarted with some of its peers");
    }

    #[tokio::test]
    async fn damaged_files_are_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let file = HintFile::in_dir(dir.path());
        std::fs::write(file.path(), "damaged").unwrap();
        std::fs::write(file.of_fleet().path(), "damaged").unwrap();

        assert_eq!(read_fleet(&file.of_fleet()), Saved::default());
        open_discovery(file.clone(), true);
        assert_eq!(file.read().unwrap(), Some(Hints { may_lack_peers: true, ..Hints::default() }));
    }
}
