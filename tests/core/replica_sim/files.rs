//! A node's snapshot files, and the rebuilding of its machine from them.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;

use bytes::Bytes;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use zraft::machine::{ComponentSource, Factory, Fault, HostPart, Machine, Rebuild, SnapshotHead};
use zraft::raft::{Entry, LogRead, LogReadPurpose, MemStorage, SnapshotMeta};
use zraft::settings::Budgets;
use zraft::types::{Digest, HashChain, Index, LogPosition};

use super::backend::Factories;
use super::node::Plan;

/// A snapshot file.
#[derive(Clone)]
pub struct File {
    /// Whether a diverged machine wrote it.
    pub is_diverged: bool,
    head: SnapshotHead,
    chunks: Vec<Bytes>,
}

impl File {
    /// Returns the component that wrote the snapshot.
    pub fn component(&self) -> Digest {
        self.head.backend
    }

    /// Writes a snapshot of the machine, with the position and configuration in `meta`.
    pub fn write(meta: &SnapshotMeta, machine: &mut Machine, is_diverged: bool) -> Self {
        let mut chunks = Vec::new();
        let mut sink = |chunk| {
            chunks.push(chunk);
            Ok(())
        };
        machine.write_snapshot(&mut sink).expect("numbers can be written");
        let mut head = machine.snapshot_head(meta.clone());
        head.host = HostPart::decode(&head.host.encode()).expect("a host part as it was written");
        Self { is_diverged, head, chunks }
    }

    /// Returns the snapshot's index and the hash chain at that index.
    pub fn at(&self) -> (Index, HashChain) {
        (self.head.meta.position.index, self.head.chain)
    }

    pub fn size_bytes(&self) -> u64 {
        let chunks = self.chunks.iter().map(Bytes::len).sum::<usize>();
        (self.head.host.encode().len() + chunks) as u64
    }

    pub fn open(&self, factory: &Factories, components: &BTreeSet<Digest>) -> Machine {
        assert!(components.contains(&self.head.backend), "a snapshot is kept and its backend is not");
        let (factory, mut chunks) = (factory.of(self.head.backend), self.chunks.iter().cloned());
        Machine::restore(self.head.clone(), &factory, &mut || Ok(chunks.next())).expect("numbers can be restored")
    }
}

/// The node's files, from which its machine is rebuilt.
pub struct NodeFiles<'a> {
    pub plan: &'a Plan,
    pub factory: &'a Factories,
    pub disk: &'a MemStorage,
    pub files: &'a BTreeMap<LogPosition, File>,
    pub components: &'a BTreeSet<Digest>,
    pub from: &'a Option<SnapshotMeta>,
    /// Gives each replay other batches.
    pub rng: &'a mut ChaCha8Rng,
}

impl ComponentSource for NodeFiles<'_> {
    fn factory(&mut self, component: Digest, budgets: Budgets) -> Result<Factory, Fault> {
        assert!(self.components.contains(&component), "the machine is given an entry whose backend is missing");
        Ok(self.factory.for_entry(component, budgets))
    }
}

impl Rebuild for NodeFiles<'_> {
    type Error = Infallible;

    fn begin(&mut self) -> Result<Machine, Infallible> {
        Ok(match self.from {
            Some(meta) => self.files[&meta.position].open(self.factory, self.components),
            None => Machine::start(self.plan.genesis.clone(), &self.first()).expect("numbers start"),
        })
    }

    fn entries(&mut self, from: Index, to: Index) -> Result<Option<Vec<Entry>>, Infallible> {
        let read = LogRead { purpose: LogReadPurpose::Apply, from, to, max_bytes: self.rng.random_range(1..600) };
        Ok(Some(self.disk.read(&read)).filter(|entries| !entries.is_empty()))
    }
}

impl NodeFiles<'_> {
    fn first(&self) -> Factory {
        self.factory.of(self.plan.genesis.component)
    }
}
