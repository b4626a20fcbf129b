//! Tests clusters whose syncs take longer than the election timeout. A tick stands for 50 ms.

use std::collections::BTreeMap;

use bytes::Bytes;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use zraft::raft::{ConfigValues, Envelope, MemStorage, Write};
use zraft::types::{Incarnation, Term};

use crate::peer::{Peer, configuration};
use crate::sample::is_whole;

const ELECTION_TICKS: u32 = 10;
/// Syncs of 0.6 s and of 2 s.
const SLOW_TICKS: [u32; 2] = [12, 40];
const HUNG_TICKS: u32 = 1_000_000;

/// A peer whose disk works like a node's: one sync at a time, for all the writes that preceded it.
struct Host {
    peer: Peer,
    sync_ticks: u32,
    sync: Option<RunningSync>,
}

struct RunningSync {
    writes: usize,
    ticks_left: u32,
}

impl Host {
    fn tick_disk(&mut self, is_shared: bool, rng: &mut ChaCha8Rng) {
        if let Some(sync) = &mut self.sync {
            sync.ticks_left -= 1;
        }
        if let Some(sync) = self.sync.take_if(|sync| sync.ticks_left == 0) {
            (0..sync.writes).for_each(|_| assert!(self.peer.persist_one()));
        }

        let writes = self.peer.writes.len();
        let is_wanted = writes > 0 || (is_shared && rng.random_bool(0.1));
        if is_wanted && self.sync.is_none() && self.sync_ticks > 0 {
            let ticks_left = self.sync_ticks + rng.random_range(0..=self.sync_ticks / 10);
            self.sync = Some(RunningSync { writes, ticks_left });
        }
    }

    fn work(&mut self) {
        let peer = &mut self.peer;
        peer.pump();
        while (self.sync_ticks == 0 && peer.persist_one()) || peer.read_one() || peer.work_one().is_some() {
            peer.pump();
        }
    }
}

/// Messages arrive in the tick in which they are sent.
struct Cluster {
    hosts: BTreeMap<Incarnation, Host>,
    rng: ChaCha8Rng,
    /// Whether other clusters keep the disks busy too.
    has_shared_disks: bool,
    write_probability: f64,
}

impl Cluster {
    fn new(count: u64, seed: u64) -> Self {
        let values = ConfigValues { is_quorum_first: true, election_ticks: ELECTION_TICKS, ..ConfigValues::default() };
        let start = |id: u64| {
            let mut disk = MemStorage::default();
            disk.write(&Write::bootstrap(configuration(count), 0)).unwrap();
            let peer = Peer::start(Incarnation(id), &values, disk, 10 * seed + id);
            (peer.id, Host { peer, sync_ticks: 0, sync: None })
        };
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        Self {
            hosts: (1..=count).map(start).collect(),
            has_shared_disks: rng.random(),
            write_probability: if rng.random() { 0.5 } else { 0.03 },
            rng,
        }
    }

    fn host(&mut self, id: Incarnation) -> &mut Host {
        self.hosts.get_mut(&id).unwrap()
    }

    fn slow_down_all(&mut self, sync_ticks: u32) {
        self.hosts.values_mut().for_each(|host| host.sync_ticks = sync_ticks);
    }

    fn leadership(&self) -> Option<(Term, Incarnation)> {
        let rafts = self.hosts.values().map(|host| &host.peer.raft);
        rafts.filter(|raft| raft.is_leader()).map(|raft| (raft.term(), raft.id())).max()
    }

    fn write(&mut self) {
        if let Some((_, leader)) = self.leadership() {
            self.host(leader).peer.raft.propose(vec![Bytes::from_static(b"x")], 0).unwrap();
            self.deliver_all();
        }
    }

    fn tick(&mut self) {
        if self.rng.random_bool(self.write_probability) {
            self.write();
        }
        // Nodes do not tick at the same instant.
        for id in Vec::from_iter(self.hosts.keys().copied()) {
            let host = self.hosts.get_mut(&id).unwrap();
            host.tick_disk(self.has_shared_disks, &mut self.rng);
            host.peer.raft.tick(0);
            self.deliver_all();
        }
    }

    fn deliver_all(&mut self) {
        loop {
            let mut sent: Vec<Envelope> = Vec::new();
            for host in self.hosts.values_mut() {
                host.work();
                sent.append(&mut host.peer.outbox);
            }
            if sent.is_empty() {
                return;
            }
            for envelope in sent {
                if let Some(host) = self.hosts.get_mut(&envelope.to) {
                    host.peer.raft.step(envelope, 0);
                }
            }
        }
    }

    /// Runs until a new leader is elected, and returns it.
    #[track_caller]
    fn elect_within(&mut self, ticks: u32) -> Incarnation {
        let before = self.leadership();
        for _ in 0..ticks {
            self.tick();
            if let Some((_, leader)) = self.leadership().filter(|now| Some(*now) > before) {
                return leader;
            }
        }
        panic!("no leader was elected in {ticks} ticks");
    }

    fn elect_on_fast_disks(&mut self) -> Incarnation {
        let leader = self.elect_within(2 * ELECTION_TICKS);
        self.tick();
        leader
    }

    /// Checks that the leader stays for ten syncs, and that all peers apply a write.
    #[track_caller]
    fn assert_serves(&mut self, sync_ticks: u32) {
        let (term, leader) = self.leadership().expect("there is a leader");
        self.write();
        let written = self.host(leader).peer.raft.last_index();

        (0..10 * sync_ticks).for_each(|_| self.tick());
        assert_eq!(self.leadership(), Some((term, leader)));
        assert!(self.hosts.values().all(|host| host.peer.machine.position.index >= written));
    }
}

/// Runs a scenario for each of these numbers of peers, each duration of a slow sync, and many seeds.
fn for_clusters_of(counts: &[u64], scenario: impl Fn(Cluster, u32)) {
    let seeds = if is_whole() { 60 } else { 8 };
    for &count in counts {
        for sync_ticks in SLOW_TICKS {
            for seed in 0..seeds {
                println!("{count} peers, {sync_ticks} ticks for a sync, seed {seed}");
                scenario(Cluster::new(count, seed), sync_ticks);
            }
        }
    }
}

#[test]
fn a_leader_stays_when_all_disks_become_slow() {
    for_clusters_of(&[1, 2, 3, 5], |mut cluster, sync_ticks| {
        cluster.elect_on_fast_disks();
        cluster.slow_down_all(sync_ticks);
        cluster.assert_serves(sync_ticks);
    });
}

#[test]
fn peers_that_start_on_slow_disks_elect_a_leader() {
    for_clusters_of(&[1, 2, 3, 5], |mut cluster, sync_ticks| {
        cluster.slow_down_all(sync_ticks);
        cluster.elect_within(12 * sync_ticks);
        cluster.assert_serves(sync_ticks);
    });
}

#[test]
fn a_lost_leader_is_replaced_on_slow_disks() {
    for_clusters_of(&[3, 5], |mut cluster, sync_ticks| {
        let leader = cluster.elect_on_fast_disks();
        cluster.slow_down_all(sync_ticks);
        (0..3 * sync_ticks).for_each(|_| cluster.tick());

        cluster.hosts.remove(&leader);
        cluster.elect_within(12 * sync_ticks);
        cluster.assert_serves(sync_ticks);
    });
}

#[test]
fn an_election_that_needs_one_slow_disk_waits_for_it_once() {
    for slow in 0..2 {
        for_clusters_of(&[3], |mut cluster, sync_ticks| {
            let leader = cluster.elect_on_fast_disks();
            cluster.hosts.remove(&leader);
            cluster.hosts.values_mut().nth(slow).unwrap().sync_ticks = sync_ticks;

            cluster.elect_within(2 * ELECTION_TICKS + 2 * sync_ticks);
            cluster.assert_serves(sync_ticks);
        });
    }
}

#[test]
fn an_election_does_not_wait_for_a_slow_disk_that_it_does_not_need() {
    for slow in 0..4 {
        for_clusters_of(&[5], |mut cluster, sync_ticks| {
            let leader = cluster.elect_on_fast_disks();
            cluster.hosts.remove(&leader);
            cluster.hosts.values_mut().nth(slow).unwrap().sync_ticks = sync_ticks;
            cluster.elect_within(ELECTION_TICKS + ELECTION_TICKS / 2);
        });
    }
}

#[test]
fn a_leader_with_the_only_slow_disk_steps_down_after_an_election_timeout() {
    for_clusters_of(&[3, 5], |mut cluster, sync_ticks| {
        let leader = cluster.elect_on_fast_disks();
        cluster.host(leader).sync_ticks = sync_ticks;
        cluster.write();
        (1..ELECTION_TICKS).for_each(|_| cluster.tick());

        assert_ne!(cluster.elect_within(ELECTION_TICKS / 2), leader, "its followers do not wait for their timeout");
    });
}

#[test]
fn a_leader_whose_disk_hangs_is_replaced_by_a_slow_peer() {
    for_clusters_of(&[3], |mut cluster, sync_ticks| {
        let leader = cluster.elect_on_fast_disks();
        cluster.slow_down_all(sync_ticks);
        cluster.host(leader).sync_ticks = HUNG_TICKS;
        cluster.write();
        assert_ne!(cluster.elect_within(20 * sync_ticks), leader);
    });
}

#[test]
fn a_candidate_whose_request_was_lost_does_not_wait_for_the_voters_disk() {
    for_clusters_of(&[2], |mut cluster, sync_ticks| {
        let [candidate, voter] = [1, 2].map(Incarnation);
        cluster.has_shared_disks = false;
        cluster.host(candidate).sync_ticks = 4 * sync_ticks;
        cluster.host(candidate).peer.raft.campaign_if_leaderless();
        cluster.deliver_all();

        let unreachable = cluster.hosts.remove(&voter).unwrap();
        (0..5 * sync_ticks).for_each(|_| cluster.tick());
        cluster.hosts.insert(voter, unreachable);
        cluster.elect_within(2 * ELECTION_TICKS);
    });
}
