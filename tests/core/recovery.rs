//! Simulates disaster recovery: a cluster is recovered from one peer's disk, and then its former members come back.
//!
//! As on real nodes, the recovered peer's node drops messages addressed to its former ID, and eventually notifies their
//! sender that the cluster was recovered without it. Until then, former members can form a majority among themselves.
//! Nothing that they do may reach the recovered cluster, and a former member must detect any acknowledged entries that
//! the recovered cluster lacks.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use zraft::raft::{ConfigValues, Envelope, LogOutline, MemStorage, Write};
use zraft::types::{Incarnation, Index, Term};

use crate::peer::{Peer, configuration, peers};
use crate::sample::Seeds;

const SEEDS: Seeds = Seeds { name: "RECOVERY", sample: 60, whole: 300 };
/// The ID of the recovered peer. Peers that join it get the following IDs.
const RECOVERED: Incarnation = Incarnation(100);
/// The recovered cluster must have its new members within this many steps.
const MAX_STEPS: u64 = 5000;

/// The disk from which the cluster was recovered.
struct Recovery {
    former: Incarnation,
    outline: LogOutline,
    log: BTreeMap<Index, Term>,
}

struct Cluster {
    rng: ChaCha8Rng,
    values: ConfigValues,
    peers: BTreeMap<Incarnation, Peer>,
    network: Vec<Envelope>,
    /// Peers that are cut off.
    cut_off: BTreeSet<Incarnation>,
    now: u64,
    /// The committed entries of the former cluster and of the recovered one.
    committed: [BTreeMap<Index, Term>; 2],
    recovery: Option<Recovery>,
}

fn is_recovered(id: Incarnation) -> bool {
    id >= RECOVERED
}

impl Cluster {
    fn new(seed: u64) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let count = if rng.random() { 3 } else { 5 };
        let values = ConfigValues { election_ticks: 10, heartbeat_ticks: 2, ..ConfigValues::default() };
        let start = |id: u64| {
            let mut disk = MemStorage::default();
            disk.write(&Write::bootstrap(configuration(count), 0)).unwrap();
            (Incarnation(id), Peer::start(Incarnation(id), &values, disk, seed * 10 + id))
        };
        let peers = (1..=count).map(start).collect();
        let (network, cut_off, committed) = (Vec::new(), BTreeSet::new(), Default::default());
        Self { rng, peers, values, network, cut_off, now: 0, committed, recovery: None }
    }

    fn step(&mut self) {
        self.now += 1;
        for id in self.peers.keys().copied().collect::<Vec<_>>() {
            let peer = self.peers.get_mut(&id).unwrap();
            peer.raft.tick(self.now);
            if self.rng.random_bool(0.2) {
                let _ = peer.raft.propose(vec![Bytes::from_static(b"data")], self.now);
            }
            self.settle(id);
        }
        for envelope in std::mem::take(&mut self.network) {
            match self.rng.random_range(0..10) {
                0 => {}
                1..4 => self.network.push(envelope),
                _ => self.deliver(envelope),
            }
        }
    }

    /// Performs all work that a peer requests, and records the entries that it commits.
    fn settle(&mut self, id: Incarnation) {
        let peer = self.peers.get_mut(&id).unwrap();
        loop {
            peer.pump();
            let mut is_done = !peer.persist_one() & !peer.read_one();
            for entry in peer.work_one().into_iter().flatten() {
                is_done = false;
                let before = self.committed[usize::from(is_recovered(id))].insert(entry.index, entry.term);
                assert!(before.is_none_or(|term| term == entry.term), "{id} has another entry {}", entry.index);
            }
            if is_done {
                break;
            }
        }
        self.network.append(&mut peer.outbox);
    }

    fn deliver(&mut self, envelope: Envelope) {
        let Envelope { from, to, .. } = envelope;
        if self.cut_off.contains(&from) || self.cut_off.contains(&to) {
            return;
        }
        assert!(is_recovered(from) || !is_recovered(to), "a former member reaches the recovered cluster: {envelope:?}");
        if self.recovery.as_ref().is_some_and(|recovery| recovery.former == to) {
            if self.rng.random_bool(0.2) {
                self.tell(from);
            }
            return;
        }
        if let Some(peer) = self.peers.get_mut(&to) {
            peer.raft.step(envelope, self.now);
            self.settle(to);
        }
    }

    /// Notifies a former member that the cluster was recovered without it.
    fn tell(&mut self, id: Incarnation) {
        // New members ignore the notification. See `HostedPeer::is_from_before`.
        if !is_recovered(id) {
            self.peers.get_mut(&id).unwrap().raft.exclude();
            self.settle(id);
            self.check_missing(id);
        }
    }

    /// Asserts that a former member detects every committed entry in its log that the recovered cluster lacks.
    fn check_missing(&self, id: Incarnation) {
        let (Recovery { outline, log, .. }, peer) = (self.recovery.as_ref().unwrap(), &self.peers[&id]);
        let first = peer.raft.first_missing_in(outline);
        for entry in peer.disk.entries() {
            let is_committed = self.committed[0].get(&entry.index) == Some(&entry.term);
            if is_committed && log.get(&entry.index) != Some(&entry.term) {
                assert!(first.is_some_and(|first| first <= entry.index), "{id} overlooks entry {}", entry.index);
            }
        }
    }

    /// Stops all peers, recovers one as a single-peer cluster, and restarts the others.
    fn recover(&mut self) {
        let former = self.peers.keys().copied().choose(&mut self.rng).unwrap();
        let mut disk = self.peers.remove(&former).unwrap().disk;
        let log = disk.entries().map(|entry| (entry.index, entry.term)).collect();
        self.recovery = Some(Recovery { former, outline: LogOutline::of(disk.state()), log });
        disk.write(&Write::recovery(disk.state(), RECOVERED, peers([RECOVERED.0])[&RECOVERED].clone())).unwrap();
        self.network.clear();
        self.cut_off.clear();
        for peer in self.peers.values_mut() {
            peer.restart(&self.values, self.rng.random());
        }
        self.start(RECOVERED, disk);
    }

    fn start(&mut self, id: Incarnation, disk: MemStorage) {
        self.peers.insert(id, Peer::start(id, &self.values, disk, self.rng.random()));
    }

    /// Returns whether the recovered cluster has three members and is making progress.
    fn has_grown(&self) -> bool {
        self.peers.values().any(|peer| {
            let (raft, configuration) = (&peer.raft, peer.raft.configuration());
            let is_settled = configuration.is_settled() && configuration.voters.len() == 3;
            is_recovered(peer.id) && raft.is_leader() && is_settled && raft.commit() > raft.configuration_index()
        })
    }
}

fn run(seed: u64) -> [bool; 2] {
    let mut cluster = Cluster::new(seed);
    for _ in 0..8 {
        let count = cluster.rng.random_range(0..3);
        cluster.cut_off = cluster.peers.keys().copied().sample(&mut cluster.rng, count).into_iter().collect();
        (0..60).for_each(|_| cluster.step());
    }
    cluster.recover();
    (0..cluster.rng.random_range(0..200)).for_each(|_| cluster.step());
    let joining = [RECOVERED.0 + 1, RECOVERED.0 + 2];
    joining.into_iter().for_each(|id| cluster.start(Incarnation(id), MemStorage::default()));
    let has_grown = (0..MAX_STEPS).any(|_| {
        let recovered = cluster.peers.get_mut(&RECOVERED).unwrap();
        let _ = recovered.raft.propose_membership(peers(RECOVERED.0..=RECOVERED.0 + 2), cluster.now);
        cluster.step();
        cluster.has_grown() && cluster.peers.values().all(|peer| is_recovered(peer.id) || peer.raft.is_excluded())
    });
    assert!(has_grown, "after {MAX_STEPS} steps");
    let former: Vec<_> = cluster.peers.keys().copied().filter(|id| !is_recovered(*id)).collect();
    former.iter().for_each(|id| cluster.check_missing(*id));
    let outline = &cluster.recovery.as_ref().unwrap().outline;
    let has_missing = |id: &Incarnation| cluster.peers[id].raft.first_missing_in(outline).is_some();
    [former.iter().any(has_missing), former.iter().any(|id| !has_missing(id))]
}

#[test]
fn former_members_neither_disturb_a_recovered_cluster_nor_forget_what_it_lacks() {
    let mut seen = [0, 0];
    for seed in SEEDS.range() {
        let found = std::panic::catch_unwind(|| run(seed)).unwrap_or_else(|panic| {
            eprintln!("seed {seed} failed");
            std::panic::resume_unwind(panic)
        });
        seen = [seen[0] + u64::from(found[0]), seen[1] + u64::from(found[1])];
    }
    assert!(seen.iter().all(|count| *count > 0), "members with missing entries, and without: {seen:?}");
}
