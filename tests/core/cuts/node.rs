//! A node that uses its store, loses power, and is checked after each restart.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use zraft::raft::{Write, WriteToken};
use zraft::store::{
    Disk, Operation, PurgeLimits, SnapshotHeader, SnapshotIdentity, Snapshots, StorageEngine, StoreError, StoreOptions,
    StoredPeer,
};
use zraft::types::{ClusterId, Digest, HashChain, Incarnation, Index, LogPosition, Term};

use super::model::{Model, Step, snapshot_meta};
use crate::disk::SimDisk;
use crate::peer::configuration;
use crate::sim::faults::Counts;

pub const LOG_DIR: &str = "/node/log";
const SNAPSHOT_DIR: &str = "/node/snapshots";
/// Maximum number of peers on the node at one time.
const MAX_PEERS: usize = 4;

pub fn options() -> StoreOptions {
    StoreOptions {
        log_dir: LOG_DIR.into(),
        snapshot_dir: SNAPSHOT_DIR.into(),
        node: "127.0.0.1:7400".parse().expect("an address"),
        cache_bytes: 64 << 10,
        max_segment_bytes: StoreOptions::DEFAULT_MAX_SEGMENT_BYTES,
        snapshot_backup_count: 0,
    }
}

#[derive(Clone)]
pub struct Node {
    pub disk: SimDisk,
    pub rng: ChaCha8Rng,
    pub counts: Counts,
    pub limits: PurgeLimits,
    /// The content that the store has acknowledged.
    pub model: Model,
    /// The content including the commit batch that was in progress when the power failed.
    in_doubt: Option<Model>,
    /// Another node, which sends snapshots to this one.
    leader: (SimDisk, Snapshots),
    components: BTreeSet<Digest>,
    component_in_doubt: Option<Digest>,
    next_peer: u64,
    /// The current activity, as the name under which a power cut during it is counted.
    doing: &'static str,
    /// The number of consecutive power cuts that hit the store while it was opening.
    failed_opens: usize,
    batches_since_purge: u64,
}

impl Node {
    pub fn new(seed: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let max_moved_bytes = [300, 3_000, 1 << 20][rng.random_range(0..3)];
        let limits = PurgeLimits {
            every_batches: 3,
            every_bytes: 4 << 10,
            max_moved_bytes,
            max_batches: 12,
            max_deleted_bytes: 8_000,
        };
        Self {
            disk: SimDisk::new(rng.random()),
            rng,
            counts: Counts::default(),
            limits,
            model: Model::default(),
            in_doubt: None,
            leader: leader(),
            components: BTreeSet::new(),
            component_in_doubt: None,
            next_peer: 1,
            doing: "cut while idle",
            failed_opens: 0,
            batches_since_purge: 0,
        }
    }

    /// Clones the node with a copy of its disk that uses a different random seed.
    pub fn fork(&self, seed: u64) -> Self {
        Self { disk: self.disk.fork(seed), ..self.clone() }
    }

    /// Opens and fully checks the store. Returns `None` if the power fails in the meantime.
    pub fn open(&mut self) -> Option<StorageEngine> {
        self.doing = ["cut while opening", "cut while opening again", "cut while opening for the third time"]
            [self.failed_opens.min(2)];
        self.batches_since_purge = 0;
        if self.snapshot_files().len() > self.model.snapshots().len() {
            self.counts.count("snapshots left over");
        }
        let opened = self.try_open();
        let engine = self.unless_off(opened)?;
        self.failed_opens = 0;
        Some(engine)
    }

    /// Opens the store and reads all of it. Panics if it differs from the model.
    pub fn try_open(&mut self) -> Result<StorageEngine, StoreError> {
        let (engine, stored) = StorageEngine::open(Arc::new(self.disk.clone()), &options(), self.limits)?;
        self.check(&engine, &stored)?;
        Ok(engine)
    }

    /// Converts a result to an `Option`, asserting that any error was caused by a power cut or a failed sync.
    fn unless_off<T>(&mut self, result: Result<T, StoreError>) -> Option<T> {
        match result {
            Ok(value) => Some(value),
            Err(error) => {
                let has_disk_failed = self.disk.went_off_at().is_some() || self.disk.has_failed_sync();
                assert!(has_disk_failed, "{error}, although the disk works, at: {}", self.doing);
                None
            }
        }
    }

    /// Cuts the power and restores it.
    pub fn cut(&mut self) {
        self.counts.count("power cut");
        self.counts.count(self.disk.went_off_at().unwrap_or("cut between two changes"));
        self.counts.count(self.doing);
        self.failed_opens += usize::from(self.doing.starts_with("cut while opening"));
        self.disk.cut();
    }

    /// Kills the process. The disk keeps all changes.
    pub fn kill(&mut self) {
        self.counts.count("killed");
        self.disk.kill();
    }

    fn check(&mut self, engine: &StorageEngine, stored: &[StoredPeer]) -> Result<(), StoreError> {
        if let Some(after) = self.in_doubt.take() {
            let is_kept = differs(stored, &after).is_none();
            self.counts.count(if is_kept { "commit batch in doubt: kept" } else { "commit batch in doubt: lost" });
            if is_kept {
                self.model = after;
            }
        }
        if let Some(difference) = differs(stored, &self.model) {
            panic!("the store has neither the acknowledged batches nor those and the next one: {difference}");
        }
        self.check_logs(engine)?;
        for (incarnation, position) in self.model.snapshots() {
            check_snapshot(&engine.snapshots(), incarnation, position)?;
        }
        self.check_leftovers();
        self.check_components(engine)
    }

    pub fn check_logs(&self, engine: &StorageEngine) -> Result<(), StoreError> {
        for (incarnation, peer) in &self.model.peers {
            match engine.read(*incarnation, &peer.whole_log()) {
                Ok(entries) => assert!(entries.iter().eq(peer.storage.entries()), "the log of {incarnation} differs"),
                Err(StoreError::NotInLog { .. }) if peer.storage.entries().next().is_none() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Asserts that the snapshot directory holds only the snapshots that peers refer to, plus at most one newer,
    /// partially received snapshot per peer.
    fn check_leftovers(&self) {
        if self.disk.went_off_at().is_none() {
            let expected: BTreeSet<_> = self.model.snapshots().into_iter().map(snapshot_path).collect();
            let (partial, whole): (BTreeSet<_>, _) =
                self.snapshot_files().into_iter().partition(|path| is_partial(path));
            assert_eq!(whole, expected, "the files of snapshots after opening");
            let known = self.model.peers.iter().filter_map(|(incarnation, peer)| {
                let snapshot = peer.storage.state().snapshot.as_ref().map(|meta| meta.position.index);
                self.partial_position(*incarnation).filter(|position| Some(position.index) > snapshot)
            });
            assert_eq!(known.count(), partial.len(), "useless partial snapshots: {partial:?}");
            let dirs = [SNAPSHOT_DIR.to_owned(), LOG_DIR.to_owned(), format!("{LOG_DIR}/components")];
            let is_left = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "tmp");
            assert!(
                !dirs.iter().flat_map(|dir| self.paths(dir.as_ref())).any(|path| is_left(&path)),
                "unfinished files"
            );
        }
    }

    /// Returns the position of the peer's partially received snapshot. There is at most one.
    fn partial_position(&self, incarnation: Incarnation) -> Option<LogPosition> {
        let directory = snapshot_path((incarnation, LogPosition::ZERO)).parent()?.to_owned();
        let name = self.paths(&directory).into_iter().find(|path| is_partial(path))?;
        let mut numbers = name.file_name()?.to_str()?.split('-').map(|number| number.parse().ok());
        let (index, term) = (numbers.next()??, numbers.next()??);
        Some(LogPosition::new(Term(term), Index(index)))
    }

    pub fn snapshot_files(&self) -> BTreeSet<PathBuf> {
        let directories = self.paths(SNAPSHOT_DIR.as_ref()).into_iter().filter(|path| self.disk.is_dir(path));
        directories.flat_map(|directory| self.paths(&directory)).collect()
    }

    fn paths(&self, dir: &Path) -> Vec<PathBuf> {
        self.disk.names(dir).unwrap_or_default().into_iter().map(|name| dir.join(name)).collect()
    }

    fn check_components(&mut self, engine: &StorageEngine) -> Result<(), StoreError> {
        let found: BTreeSet<Digest> = engine.components().list()?.into_iter().collect();
        if let Some(digest) = self.component_in_doubt.take() {
            match found.contains(&digest) {
                true => self.components.insert(digest),
                false => self.components.remove(&digest),
            };
        }
        assert_eq!(found, self.components, "the components after opening");
        found.iter().try_for_each(|digest| engine.components().get(*digest).map(drop))
    }

    /// Runs a process until the power fails, a sync fails, or the process stops for another reason.
    pub fn run_process(&mut self) {
        if self.rng.random_bool(0.3) {
            self.disk.cut_after(self.rng.random_range(0..40));
        }
        if self.rng.random_bool(0.2) {
            self.disk.fail_sync_after(self.rng.random_range(0..50));
        }
        let Some(mut engine) = self.open() else { return self.stop() };
        let most_changes = [10, 100, 400][self.rng.random_range(0..3)];
        self.disk.cut_after(self.rng.random_range(0..most_changes));
        for _ in 0..self.rng.random_range(0..30) {
            if self.act(&mut engine).is_none() {
                drop(engine);
                return self.stop();
            }
        }
        self.doing = "cut while idle";
        match self.rng.random_range(0..3) {
            0 => self.kill(),
            1 => {
                self.doing = "cut while closing";
                engine.close();
                self.cut();
            }
            _ => self.cut(),
        }
    }

    /// Stops a process in the middle of a change. Unless the power is cut, the next process also sees unsynced data.
    fn stop(&mut self) {
        let has_failed = self.disk.has_failed_sync();
        if has_failed {
            self.counts.count("stopped by a failed sync");
        }
        if self.rng.random_bool(if has_failed { 0.7 } else { 0.15 }) { self.kill() } else { self.cut() }
    }

    /// Performs one random action. Returns `None` if the power fails in the meantime.
    pub fn act(&mut self, engine: &mut StorageEngine) -> Option<()> {
        match self.rng.random_range(0..20) {
            0..2 if self.model.peers.len() < MAX_PEERS => self.create_peer(engine),
            2 => self.remove_peer(engine),
            3..5 => self.take_snapshot(engine),
            5 => self.receive_snapshot(engine),
            6 => self.abandon_snapshot(engine),
            7 => self.put_component(engine),
            8 => self.remove_component(engine),
            9 => {
                let checked = self.check_logs(engine);
                self.unless_off(checked)
            }
            _ => self.write(engine),
        }
    }

    /// Commits a batch of steps. The commit may fail only if the disk does.
    fn commit(&mut self, engine: &mut StorageEngine, doing: &'static str, steps: &[Step]) -> Option<()> {
        self.doing = doing;
        self.batches_since_purge += 1;
        if self.batches_since_purge > self.limits.every_batches {
            self.batches_since_purge = 1;
            self.doing = "cut while committing when a purge is due";
        }
        let mut after = self.model.clone();
        steps.iter().for_each(|step| after.apply(step).expect("steps fit each other"));
        let committed = engine.commit(steps.iter().map(Step::operation).collect());
        let Some(completions) = self.unless_off(committed) else {
            self.in_doubt = Some(after);
            return None;
        };
        assert_eq!(completions.len(), steps.len(), "all of the batch is acknowledged");
        self.model = after;
        Some(())
    }

    fn write(&mut self, engine: &mut StorageEngine) -> Option<()> {
        let steps = self.random_writes();
        if steps.is_empty() { self.create_peer(engine) } else { self.commit(engine, "cut while committing", &steps) }
    }

    fn random_writes(&mut self) -> Vec<Step> {
        let (mut after, mut steps) = (self.model.clone(), Vec::new());
        for _ in 0..self.rng.random_range(1..=4) {
            let Some(incarnation) = self.model.random_peer(&mut self.rng) else { break };
            let step = Step::Write(incarnation, after.peers[&incarnation].random_write(&mut self.rng));
            after.apply(&step).expect("a random write fits");
            steps.push(step);
        }
        steps
    }

    /// Generates a commit batch of random writes and applies it to the model.
    pub fn random_batch(&mut self) -> Vec<Operation> {
        let steps = self.random_writes();
        steps.iter().for_each(|step| self.model.apply(step).expect("a random write fits"));
        steps.iter().map(Step::operation).collect()
    }

    fn create_peer(&mut self, engine: &mut StorageEngine) -> Option<()> {
        let incarnation = Incarnation(self.next_peer);
        self.next_peer += 1;
        let step = Step::Create(incarnation, Write::bootstrap(configuration(1), 1_000));
        self.commit(engine, "cut while creating a peer", &[step])
    }

    fn remove_peer(&mut self, engine: &mut StorageEngine) -> Option<()> {
        let Some(incarnation) = self.model.random_peer(&mut self.rng) else { return Some(()) };
        self.commit(engine, "cut while removing a peer", &[Step::Remove(incarnation)])
    }

    fn take_snapshot(&mut self, engine: &mut StorageEngine) -> Option<()> {
        let Some(incarnation) = self.model.random_peer(&mut self.rng) else { return Some(()) };
        let peer = &self.model.peers[&incarnation];
        let Some(position) = peer.random_position(&mut self.rng) else { return Some(()) };
        let mut write = self.refer_to(position);
        // Sometimes keep the part of the log that the snapshot covers.
        write.discard_through = write.discard_through.filter(|_| self.rng.random_bool(0.7));
        self.doing = "cut while writing a snapshot";
        let written = write_snapshot(&engine.snapshots(), incarnation, position);
        self.unless_off(written)?;
        self.commit_snapshot(engine, incarnation, position, write)
    }

    /// Receives a snapshot from a leader, as the bytes of the leader's file.
    fn receive_snapshot(&mut self, engine: &mut StorageEngine) -> Option<()> {
        let Some(incarnation) = self.model.random_peer(&mut self.rng) else { return Some(()) };
        let peer = &self.model.peers[&incarnation];
        let ahead = peer.position_ahead(&mut self.rng);
        // The leader usually resumes a partially sent snapshot if it is still useful.
        let resumed = self.partial_position(incarnation).filter(|resumed| {
            resumed.index > peer.storage.state().last && resumed.term == ahead.term && self.rng.random_bool(0.8)
        });
        let position = resumed.unwrap_or(ahead);
        let (leaders_disk, leaders) = &self.leader;
        write_snapshot(leaders, incarnation, position).expect("a disk with power");
        let bytes = leaders_disk.content(&snapshot_path((incarnation, position)));
        leaders.remove(incarnation).expect("a disk with power");
        self.doing = "cut while receiving a snapshot";
        let piece_bytes = self.rng.random_range(100..2_000);
        let identity = SnapshotIdentity::of(position, bytes.len() as u64, &bytes).expect("a whole snapshot");
        let breaks_after = self.rng.random_bool(0.5).then(|| self.rng.random_range(0..bytes.len()));
        let receive = |upto: usize| {
            let mut receiver = engine.snapshots().receive(incarnation, identity)?;
            let from = receiver.received_bytes() as usize;
            assert!(from <= bytes.len(), "the receiver has no more than the whole snapshot");
            bytes[from.min(upto)..upto].chunks(piece_bytes).try_for_each(|piece| receiver.write(piece))?;
            Ok((receiver, from))
        };
        if let Some(upto) = breaks_after {
            let broken = receive(upto).map(drop);
            self.unless_off(broken)?;
        }
        let receive_all = || -> Result<usize, StoreError> {
            let (receiver, from) = receive(bytes.len())?;
            receiver.finish().map(|_| from)
        };
        let mut received = receive_all();
        if received.is_err() && self.disk.went_off_at().is_none() && self.disk.has_failed_sync() {
            // The leader sends the snapshot again.
            self.counts.count("snapshot received again after a failed sync");
            received = receive_all();
        }
        if self.unless_off(received)? > 0 {
            self.counts.count("snapshot received in several parts");
        }
        let write = Write { truncate_from: Some(position.index.next()), ..self.refer_to(position) };
        self.commit_snapshot(engine, incarnation, position, write)
    }

    fn refer_to(&mut self, position: LogPosition) -> Write {
        let snapshot = Some(snapshot_meta(position).into());
        Write { snapshot, discard_through: Some(position), ..Write::new(WriteToken(self.rng.random())) }
    }

    fn commit_snapshot(
        &mut self,
        engine: &mut StorageEngine,
        incarnation: Incarnation,
        position: LogPosition,
        write: Write,
    ) -> Option<()> {
        self.commit(engine, "cut while referring to a snapshot", &[Step::Write(incarnation, write)])?;
        self.doing = "cut while removing old snapshots";
        let removed = engine.snapshots().remove_before(incarnation, position);
        self.unless_off(removed)
    }

    /// Either starts a snapshot and abandons it, or finishes one that no peer will refer to.
    fn abandon_snapshot(&mut self, engine: &mut StorageEngine) -> Option<()> {
        let Some(incarnation) = self.model.random_peer(&mut self.rng) else { return Some(()) };
        let position = self.model.peers[&incarnation].position_ahead(&mut self.rng);
        self.doing = "cut while writing a snapshot";
        let header = header(incarnation, position);
        let begin = || engine.snapshots().create(incarnation, &header)?.write(&[7; 900]);
        let done = if self.rng.random() { begin() } else { write_snapshot(&engine.snapshots(), incarnation, position) };
        self.unless_off(done)
    }

    fn put_component(&mut self, engine: &mut StorageEngine) -> Option<()> {
        let bytes = vec![self.rng.random_range(0..4); 2_000];
        let digest = Digest::of(&bytes);
        self.doing = "cut while keeping a component";
        self.component_in_doubt = Some(digest).filter(|digest| !self.components.contains(digest));
        let put = engine.components().put(digest, &bytes);
        self.unless_off(put)?;
        self.component_in_doubt = None;
        self.components.insert(digest);
        Some(())
    }

    fn remove_component(&mut self, engine: &mut StorageEngine) -> Option<()> {
        let Some(digest) = self.components.first().copied() else { return Some(()) };
        self.doing = "cut while removing a component";
        self.component_in_doubt = Some(digest);
        let removed = engine.components().remove(digest);
        self.unless_off(removed)?;
        self.component_in_doubt = None;
        self.components.remove(&digest);
        Some(())
    }
}

/// Describes how the peers in the store differ from the model, if they do.
fn differs(stored: &[StoredPeer], model: &Model) -> Option<String> {
    let (found, expected): (Vec<_>, Vec<_>) =
        (stored.iter().map(|peer| peer.incarnation).collect(), model.peers.keys().copied().collect());
    if found != expected {
        return Some(format!("the peers {found:?} instead of {expected:?}"));
    }
    let wrong = stored
        .iter()
        .zip(model.peers.values())
        .find(|(found, expected)| found.record != expected.record || found.restored != *expected.storage.state())?;
    Some(format!("{:?} instead of {:?}", wrong.0, wrong.1.storage.state()))
}

fn is_partial(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "part")
}

fn snapshot_path((incarnation, position): (Incarnation, LogPosition)) -> PathBuf {
    Path::new(SNAPSHOT_DIR)
        .join(format!("{:016x}", incarnation.0))
        .join(format!("{}-{}.snap", position.index, position.term))
}

fn header(incarnation: Incarnation, position: LogPosition) -> SnapshotHeader {
    let host = Bytes::from(format!("{incarnation} at {position}"));
    let (backend, chain) = (Digest::of(b"backend"), HashChain(position.index.0.into()));
    SnapshotHeader { cluster: ClusterId(7), meta: snapshot_meta(position), backend, chain, host }
}

/// Returns the expected content of a peer's snapshot.
fn snapshot_data(incarnation: Incarnation, position: LogPosition) -> Vec<u8> {
    let size = [0, 10, 700, 5_000][(position.index.0 % 4) as usize];
    vec![(incarnation.0 + position.index.0 + position.term.0) as u8; size]
}

fn write_snapshot(snapshots: &Snapshots, incarnation: Incarnation, position: LogPosition) -> Result<(), StoreError> {
    let mut writer = snapshots.create(incarnation, &header(incarnation, position))?;
    writer.write(&snapshot_data(incarnation, position))?;
    writer.finish().map(drop)
}

fn check_snapshot(snapshots: &Snapshots, incarnation: Incarnation, position: LogPosition) -> Result<(), StoreError> {
    let mut reader = snapshots.open(incarnation, position)?;
    assert_eq!(*reader.header(), header(incarnation, position));
    let mut data = Vec::new();
    while let Some(block) = reader.next()? {
        data.extend_from_slice(&block);
    }
    assert_eq!(data, snapshot_data(incarnation, position), "the snapshot {position} of {incarnation}");
    Ok(())
}

fn leader() -> (SimDisk, Snapshots) {
    let disk = SimDisk::new(0);
    let (engine, _) =
        StorageEngine::open(Arc::new(disk.clone()), &options(), PurgeLimits::default()).expect("a disk with power");
    (disk, engine.snapshots())
}
