//! Runs a simulated host on the real store, over a simulated disk that can lose power.

use std::sync::Arc;

use bytes::Bytes;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use zraft::raft::{Entry, LogRead, LogReadPurpose, PersistentState, SnapshotMeta, Write};
use zraft::store::{Operation, PurgeLimits, SnapshotHeader, StorageEngine, StoreError, StoredPeer};
use zraft::types::{ClusterId, Digest, HashChain, Incarnation, Index, LogPosition, Term};

use crate::cuts::options;
use crate::disk::SimDisk;
use crate::peer::Machine;
use crate::sim::world::HostStore;

const LIMITS: PurgeLimits = PurgeLimits {
    every_batches: 8,
    every_bytes: 1 << 20,
    max_moved_bytes: 4_000,
    max_batches: 32,
    max_deleted_bytes: 16_000,
};
/// Maximum number of disk changes before a power cut. This is roughly two commit batches.
const MOST_CHANGES: u64 = 50;

pub struct Store {
    id: Incarnation,
    disk: SimDisk,
    rng: ChaCha8Rng,
    /// `None` while the host is down.
    engine: Option<StorageEngine>,
}

impl Store {
    /// Creates the store of a new peer.
    pub fn new(id: Incarnation, bootstrap: Write, seed: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut store = Self { id, disk: SimDisk::new(rng.random()), rng, engine: None };
        let mut engine = store.try_open().expect("there is power").0;
        let record = Bytes::from_static(b"a peer");
        engine.commit(vec![Operation::Create { incarnation: id, record, bootstrap }]).expect("there is power");
        store.engine = Some(engine);
        store
    }

    fn engine(&mut self) -> &mut StorageEngine {
        self.engine.as_mut().expect("the host is up")
    }

    fn try_open(&self) -> Result<(StorageEngine, Vec<StoredPeer>), StoreError> {
        StorageEngine::open(Arc::new(self.disk.clone()), &options(), LIMITS)
    }

    fn stop(&mut self) {
        self.engine = None;
        if self.rng.random_bool(0.8) { self.disk.cut() } else { self.disk.kill() }
    }

    fn operations(&self, writes: &[Write]) -> Vec<Operation> {
        writes.iter().map(|write| Operation::Write(self.id, write.clone())).collect()
    }
}

impl HostStore for Store {
    fn write(&mut self, writes: &[Write]) {
        let (id, operations) = (self.id, self.operations(writes));
        let completions = self.engine().commit(operations).expect("there is power");
        assert_eq!(completions.len(), writes.len());
        if let Some(snapshot) = writes.iter().rev().find_map(|write| write.snapshot.as_ref()) {
            let snapshots = self.engine().snapshots();
            snapshots.remove_before(id, snapshot.position).expect("there is power");
        }
    }

    fn read(&mut self, read: &LogRead) -> Vec<Entry> {
        let id = self.id;
        match self.engine().read(id, read) {
            Ok(entries) => entries,
            Err(StoreError::NotInLog { .. }) => Vec::new(),
            Err(error) => panic!("{error}"),
        }
    }

    fn save(&mut self, meta: &SnapshotMeta, machine: &Machine) {
        let (backend, chain) = (Digest::default(), HashChain::default());
        let header = SnapshotHeader { cluster: ClusterId(1), meta: meta.clone(), backend, chain, host: Bytes::new() };
        let id = self.id;
        let mut writer = self.engine().snapshots().create(id, &header).expect("there is power");
        writer.write(&encode(machine)).expect("there is power");
        writer.finish().expect("there is power");
    }

    fn load(&mut self, position: LogPosition) -> Machine {
        let id = self.id;
        let mut reader = self.engine().snapshots().open(id, position).expect("the snapshot is there");
        let machine = decode(&reader.next().expect("it is whole").expect("it is not empty"));
        assert_eq!(reader.next().expect("it is whole"), None);
        machine
    }

    fn crash(&mut self, writes: &[Write]) {
        self.disk.cut_after(self.rng.random_range(0..MOST_CHANGES));
        let batches: Vec<_> = writes.chunks(self.rng.random_range(1..4)).map(|batch| self.operations(batch)).collect();
        let engine = self.engine();
        // A commit fails once the power is off. The restart reveals how much of it is durable.
        let _ = batches.into_iter().try_for_each(|batch| engine.commit(batch).map(drop));
        self.stop();
    }

    fn restart(&mut self) -> (PersistentState, Vec<Entry>) {
        while self.rng.random_bool(0.3) {
            self.disk.cut_after(self.rng.random_range(0..MOST_CHANGES));
            self.engine = self.try_open().ok().map(|(engine, _)| engine);
            self.stop();
        }
        let (engine, peers) = self.try_open().expect("there is power");
        let [peer] = peers.as_slice() else { panic!("the only peer is not there: {peers:?}") };
        self.engine = Some(engine);
        let (from, to) = (peer.restored.base.index.next(), peer.restored.last);
        let all = LogRead { purpose: LogReadPurpose::Apply, from, to, max_bytes: usize::MAX };
        (peer.restored.clone(), self.read(&all))
    }
}

fn encode(machine: &Machine) -> Vec<u8> {
    let Machine { position, time_ms, digest } = machine;
    [position.term.0, position.index.0, *time_ms, *digest].iter().flat_map(|number| number.to_le_bytes()).collect()
}

fn decode(bytes: &[u8]) -> Machine {
    let mut numbers = bytes.chunks(8).map(|number| u64::from_le_bytes(number.try_into().expect("whole numbers")));
    let mut next = || numbers.next().expect("four numbers");
    Machine { position: LogPosition::new(Term(next()), Index(next())), time_ms: next(), digest: next() }
}
