//! Tests frozen leaders, whose connections stay open but silent. A long silence must quickly cause an election, and a
//! short one must not.

use std::collections::BTreeMap;

use bytes::Bytes;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use zraft::raft::{ConfigValues, Envelope, MemStorage, Message, Write};
use zraft::types::Incarnation;

use crate::peer::{Peer, configuration};
use crate::sample::is_whole;

fn seeds() -> u64 {
    if is_whole() { 100 } else { 30 }
}
/// The number of ticks that followers need to measure their leader's heartbeats.
const MEASURED_TICKS: u32 = 1500;

/// Three peers that replicate the way nodes do. Messages arrive in the tick in which they are sent.
struct Cluster {
    peers: BTreeMap<Incarnation, Peer>,
    frozen: Option<Incarnation>,
    rng: ChaCha8Rng,
    pre_votes: usize,
}

impl Cluster {
    /// Starts a cluster and runs it until it has a leader whose heartbeats the followers have measured.
    fn start(seed: u64) -> Self {
        let values = ConfigValues { is_quorum_first: true, ..ConfigValues::default() };
        let start = |id: u64| {
            let mut disk = MemStorage::default();
            disk.write(&Write::bootstrap(configuration(3), 0)).unwrap();
            (Incarnation(id), Peer::start(Incarnation(id), &values, disk, 10 * seed + id))
        };
        let peers = (1..=3).map(start).collect();
        let mut cluster = Self { peers, frozen: None, rng: ChaCha8Rng::seed_from_u64(seed), pre_votes: 0 };
        (0..MEASURED_TICKS).for_each(|_| cluster.tick());
        cluster.pre_votes = 0;
        cluster
    }

    fn leader(&self) -> Option<Incarnation> {
        let leads = |(id, peer): &(&Incarnation, &Peer)| Some(**id) != self.frozen && peer.raft.is_leader();
        self.peers.iter().find(leads).map(|(id, _)| *id)
    }

    /// Ticks all running peers, and sometimes performs a write.
    fn tick(&mut self) {
        if self.rng.random_bool(0.3) {
            self.write();
        }
        for (_, peer) in self.peers.iter_mut().filter(|(id, _)| Some(**id) != self.frozen) {
            peer.raft.tick(0);
        }
        self.deliver_all();
    }

    /// Commits an entry if there is a leader. Only one follower receives it before the next tick.
    fn write(&mut self) {
        if let Some(leader) = self.leader() {
            let peer = self.peers.get_mut(&leader).unwrap();
            peer.raft.propose(vec![Bytes::from_static(b"x")], 0).unwrap();
            self.deliver_all();
        }
    }

    fn deliver_all(&mut self) {
        loop {
            let mut sent: Vec<Envelope> = Vec::new();
            for (_, peer) in self.peers.iter_mut().filter(|(id, _)| Some(**id) != self.frozen) {
                peer.pump();
                while peer.persist_one() || peer.read_one() || peer.work_one().is_some() {
                    peer.pump();
                }
                sent.append(&mut peer.outbox);
            }
            if sent.is_empty() {
                return;
            }
            self.pre_votes += sent.iter().filter(|it| matches!(it.message, Message::PreVote { .. })).count();
            for envelope in sent.into_iter().filter(|envelope| Some(envelope.to) != self.frozen) {
                self.peers.get_mut(&envelope.to).unwrap().raft.step(envelope, 0);
            }
        }
    }

    /// Freezes the leader for `ticks` ticks.
    fn pause_leader(&mut self, ticks: u32) {
        self.frozen = Some(self.leader().expect("there is a leader"));
        (0..ticks).for_each(|_| self.tick());
        self.frozen = None;
    }

    /// Freezes the leader after a write, and returns the number of ticks until another peer is elected.
    fn ticks_until_next_leader(&mut self) -> u32 {
        self.write();
        self.frozen = Some(self.leader().expect("there is a leader"));
        let elected = (1..100).find(|_| {
            self.tick();
            self.leader().is_some()
        });
        elected.expect("another leader is elected")
    }
}

#[test]
fn a_frozen_leader_is_replaced_within_an_election_timeout() {
    let election = ConfigValues::default().election_ticks;
    let mut all: Vec<u32> = (0..seeds()).map(|seed| Cluster::start(seed).ticks_until_next_leader()).collect();
    all.sort_unstable();
    let (median, worst) = (all[all.len() / 2], all[all.len() - 1]);
    assert!(median < election && worst <= election + 2, "median {median}, worst {worst}: {all:?}");
}

#[test]
fn a_leader_that_comes_back_follows_the_next_one() {
    let mut cluster = Cluster::start(1);
    let old = cluster.leader().unwrap();
    cluster.ticks_until_next_leader();
    cluster.frozen = None;
    (0..5).for_each(|_| cluster.tick());
    let leaders: Vec<_> = cluster.peers.values().map(|peer| peer.raft.leader()).collect();
    assert!(leaders[0].is_some() && leaders[0] != Some(old), "{leaders:?}");
    assert!(leaders.iter().all(|leader| *leader == leaders[0]), "{leaders:?}");
}

/// Processes on busy nodes stall for 100 to 200 ms, which is up to four ticks.
#[test]
fn a_short_pause_of_the_leader_causes_no_election() {
    for seed in 0..seeds() {
        let mut cluster = Cluster::start(seed);
        for ticks in [1, 2, 3, 4, 4, 4] {
            cluster.pause_leader(ticks);
            (0..20).for_each(|_| cluster.tick());
        }
        assert_eq!(cluster.pre_votes, 0, "seed {seed}");
    }
}
