//! Tests that election timeouts are randomized so that split votes are rare (thesis section 3.4).

use std::collections::BTreeSet;

use zraft::raft::{ConfigValues, Envelope, MemStorage, Message, Write};
use zraft::types::Incarnation;

use crate::peer::{Peer, configuration};

const PEERS: u64 = 5;
const ROUNDS: usize = 1000;

/// A member of a five-peer cluster that receives no messages. Each `PreVote` that it sends marks the end of one
/// election timeout.
struct IsolatedPeer(Peer);

impl IsolatedPeer {
    fn start(seed: u64) -> Self {
        let mut disk = MemStorage::default();
        disk.write(&Write::bootstrap(configuration(PEERS), 0)).unwrap();
        let mut peer = Peer::start(Incarnation(1), &ConfigValues::default(), disk, seed);
        peer.pump();
        Self(peer)
    }

    /// Returns the number of ticks until the next `PreVote`, first as a follower and later as an unanswered candidate.
    fn timeout(&mut self) -> u32 {
        let is_pre_vote = |envelope: &Envelope| matches!(envelope.message, Message::PreVote { .. });
        let peer = &mut self.0;
        peer.outbox.clear();
        let mut sends_after_tick = |_: &u32| {
            peer.raft.tick(0);
            peer.pump();
            peer.outbox.iter().any(is_pre_vote)
        };
        (1..100).find(&mut sends_after_tick).expect("it sends `PreVote` in the end")
    }
}

/// Returns the percentage of rounds in which several peers tie for the first timeout.
fn conflicts(mut round: impl FnMut() -> Vec<u32>) -> usize {
    let conflict = |timeouts: Vec<u32>| {
        let first = timeouts.iter().min().copied();
        timeouts.into_iter().filter(|timeout| Some(*timeout) == first).count() > 1
    };
    (0..ROUNDS).filter(|_| conflict(round())).count() * 100 / ROUNDS
}

#[test]
fn timeouts_are_spread_from_one_to_two_election_timeouts() {
    let election = ConfigValues::default().election_ticks;
    let all: BTreeSet<_> = (election..2 * election).collect();
    let of_followers: BTreeSet<_> = (0..ROUNDS as u64).map(|seed| IsolatedPeer::start(seed).timeout()).collect();
    assert_eq!(of_followers, all);
    let mut candidate = IsolatedPeer::start(1);
    let of_candidates: BTreeSet<_> = (0..ROUNDS).map(|_| candidate.timeout()).collect();
    assert_eq!(of_candidates, all);
}

/// With ten possible timeouts and five peers, one peer times out before all others in 77 % of the rounds.
#[test]
fn one_peer_mostly_times_out_first() {
    let mut next = 0;
    let followers = conflicts(|| {
        next += PEERS;
        (next..next + PEERS).map(|seed| IsolatedPeer::start(seed).timeout()).collect()
    });
    assert!((15..30).contains(&followers), "{followers} % of the rounds of followers");
    let mut peers: Vec<_> = (1..=PEERS).map(IsolatedPeer::start).collect();
    let candidates = conflicts(|| peers.iter_mut().map(IsolatedPeer::timeout).collect());
    assert!((15..30).contains(&candidates), "{candidates} % of the rounds of candidates");
}
