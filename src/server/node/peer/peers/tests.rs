use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;
use crate::raft::{Config, PersistentState};
use crate::replica::Replica;
use crate::server::node::messages::wire::tests::spec;
use crate::server::node::peer::MachineGauges;
use crate::server::node::peer::lifecycle::tests::random_transition;

const OLD: Incarnation = Incarnation(1);
const NEW: Incarnation = Incarnation(2);

/// Fewer than there are peers, so that these compete for them.
const NAMES: [&str; 3] = ["a", "b", "c"];

fn peer(incarnation: Incarnation, name: &str) -> HostedPeer {
    let spec = spec(1, &[&format!("{name}@h:1")]);
    let (_, record) = spec.records_on(&"h:1".parse().unwrap()).next().unwrap();
    let replica = Replica::new(incarnation, Config::default(), spec.settings, PersistentState::default(), 50, 0);
    HostedPeer::new(record, replica, Some(spec.component), MachineGauges::default())
}

fn rolled_back(incarnation: Incarnation, name: &str) -> HostedPeer {
    let mut peer = peer(incarnation, name);
    peer.replica.mark_rolled_back();
    peer
}

/// The peers of a node that has just started.
fn restored<const N: usize>(found: [HostedPeer; N]) -> Peers {
    let mut peers = Peers::new(found.iter().map(|peer| peer.replica.raft().id()), Instant::now());
    for peer in found {
        let outdated = peers.insert(peer.replica.raft().id(), peer);
        assert!(!outdated.catalog, "a partial catalog is not published");
    }
    peers
}

#[test]
fn a_peer_that_is_removed_or_blocked_no_longer_counts_as_starting() {
    let mut peers = restored([peer(OLD, "a"), peer(NEW, "b")]);
    assert_eq!(peers.starting_count(), 2);

    assert!(peers.remove(OLD, Instant::now()).is_some());
    assert_eq!(peers.starting_count(), 1);
    peers.machine_changed(OLD, Transition::Started, Instant::now());
    assert_eq!(peers.starting_count(), 1, "a late event changes nothing");

    peers.machine_changed(NEW, Transition::LacksSpace("full".to_owned()), Instant::now());
    assert_eq!(peers.starting_count(), 0);
}

#[test]
fn a_rolled_back_peer_holds_its_name_only_without_a_replacement() {
    for found in [[rolled_back(OLD, "a"), peer(NEW, "a")], [peer(NEW, "a"), rolled_back(OLD, "a")]] {
        let mut peers = restored(found);
        assert_eq!(peers.holder_of("a"), Some(NEW));
        assert!(peers.remove(NEW, Instant::now()).is_some());
        assert_eq!(peers.holder_of("a"), Some(OLD));
    }
}

#[test]
fn a_leftover_is_listed_until_another_peer_takes_its_name() {
    let mut peers = restored([peer(OLD, "a")]);
    assert!(peers.set_standing(OLD, Standing::Nameless).is_some());
    assert_eq!(peers.set_standing(OLD, Standing::Isolated), None);
    assert_eq!(peers.holder_of("a"), None);
    assert_eq!(peers.listed()["a"], OLD);

    peers.begin_creation(NEW, "a");
    assert_eq!(peers.listed()["a"], NEW);
    assert!(peers.set_standing(OLD, Standing::Member).is_some());
    assert_eq!(peers.holder_of("a"), Some(NEW));
}

#[test]
fn any_sequence_of_transitions_keeps_the_invariants_and_reports_what_it_outdates() {
    for seed in 0..200 {
        let mut run = Run::new(seed);
        for _ in 0..100 {
            let members = run.those(|peer| !peer.is_leftover());
            let holders = NAMES.map(|name| run.peers.holder_of(name));
            let outdated = run.step().unwrap_or_default();
            run.check_sets();
            run.check_names();

            assert!(outdated.catalog || members == run.those(|peer| !peer.is_leftover()), "seed {seed}");
            for (name, before) in NAMES.into_iter().zip(holders) {
                let holder = run.peers.holder_of(name);
                // A peer has no admission until it is hosted.
                let is_due = holder != before && holder.is_none_or(|holder| run.peers.contains(&holder));
                assert!(!is_due || outdated.admission.as_deref() == Some(name), "seed {seed}");
            }
        }
    }
}

/// A seeded sequence of transitions.
struct Run {
    seed: u64,
    rng: ChaCha8Rng,
    peers: Peers,
    creating: BTreeSet<Incarnation>,
}

fn name_of(incarnation: Incarnation) -> &'static str {
    NAMES[incarnation.0 as usize % NAMES.len()]
}

impl Run {
    fn new(seed: u64) -> Self {
        let peers = restored([1, 2, 3, 4].map(Incarnation).map(|found| peer(found, name_of(found))));
        Self { seed, rng: ChaCha8Rng::seed_from_u64(seed), peers, creating: BTreeSet::new() }
    }

    fn step(&mut self) -> Option<Outdated> {
        let Self { rng, peers, creating, .. } = self;
        let chosen = Incarnation(rng.random_range(1..=7));
        let name = name_of(chosen);
        if creating.remove(&chosen) {
            return Some(match rng.random_range(0..4) {
                0 => peers.cancel_creation(chosen, name),
                1 => peers.insert(chosen, rolled_back(chosen, name)),
                _ => peers.insert(chosen, peer(chosen, name)),
            });
        }

        // The first of these also reach peers that are gone.
        match rng.random_range(0..10) {
            0 => return peers.remove(chosen, Instant::now()).map(|(_, outdated)| outdated),
            1 => return peers.set_standing(chosen, Standing::Member),
            2 => return peers.set_standing(chosen, Standing::Nameless),
            3 => return peers.set_standing(chosen, Standing::Isolated),
            4..7 => {
                let state = peers.get(&chosen).map_or(&MachineState::Starting, HostedPeer::machine_state);
                let transition = random_transition(rng, state);
                peers.machine_changed(chosen, transition, Instant::now());
            }
            _ if peers.is_quiescent(&chosen) => peers.activate(chosen),
            _ if peers.contains(&chosen) => peers.quiesce(chosen, 0),
            _ => {
                creating.insert(chosen);
                peers.begin_creation(chosen, name);
            }
        }
        None
    }

    fn those(&self, is_wanted: impl Fn(&HostedPeer) -> bool) -> Vec<Incarnation> {
        self.peers.iter().filter(|(_, peer)| is_wanted(peer)).map(|(incarnation, _)| *incarnation).collect()
    }

    fn check_sets(&mut self) {
        let seed = self.seed;
        let mut visited = Vec::new();
        self.peers.for_each_active(|incarnation, _| visited.push(incarnation));
        self.peers.for_each_quiescent(|incarnation, _| visited.push(incarnation));
        visited.sort_unstable();
        assert_eq!(visited, self.those(|_| true), "seed {seed}");

        let starting = self.those(|peer| peer.machine_state().is_starting());
        assert_eq!(self.peers.starting_count(), starting.len() as u64, "seed {seed}");
        let leftovers: Vec<_> = self.peers.leftovers().map(|peer| peer.replica.raft().id()).collect();
        assert_eq!(leftovers, self.those(HostedPeer::is_leftover), "seed {seed}");
    }

    fn check_names(&self) {
        let seed = self.seed;
        for name in NAMES {
            let members = self.those(|peer| peer.record.peer.name() == name && !peer.is_leftover());
            match self.peers.holder_of(name) {
                Some(holder) => assert!(members.contains(&holder) || self.creating.contains(&holder), "seed {seed}"),
                None => assert_eq!(members, [], "seed {seed}"),
            }
        }
    }
}
