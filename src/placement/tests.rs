//! Stories, and a seeded simulation of a large fleet.

use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use super::*;

fn node(zone: usize) -> Node {
    Node { zone, architecture: 0, is_up: true, is_leaving: false, room_bytes: 1 << 50, peers: 0, leaders: 0 }
}

fn cluster(nodes: &[usize]) -> Cluster {
    Cluster {
        nodes: nodes.to_vec(),
        leader: nodes.first().copied(),
        size_bytes: 1 << 20,
        component: Digest::default(),
        component_bytes: 0,
        avoided: Vec::new(),
        unequipped: Vec::new(),
    }
}

#[test]
fn a_new_cluster_gets_the_emptiest_node_of_each_zone() {
    let mut nodes = [0, 0, 1, 1, 2, 2].map(node);
    nodes[0].peers = 1;
    nodes[2].room_bytes = LOW_ROOM_BYTES - 1;
    nodes[3].peers = 9;
    nodes[4].is_leaving = true;
    nodes[1].leaders = 1;
    assert_eq!(place(&nodes, 3, Zones::Spread, &[]), Ok(vec![5, 3, 1]));
}

#[test]
fn a_new_cluster_prefers_nodes_that_have_what_it_uses() {
    let mut nodes = [0, 0, 1, 2].map(node);
    nodes[1].peers = 9;
    nodes[1].leaders = 9;
    assert_eq!(place(&nodes, 1, Zones::Spread, &[0, 2, 3]), Ok(vec![1]));
    assert_eq!(place(&nodes, 3, Zones::Spread, &[0, 2]), Ok(vec![3, 1, 2]));
}

#[test]
fn too_few_nodes_or_zones_are_refused() {
    let mut nodes = [0, 0, 1].map(node);
    assert_eq!(place(&nodes, 3, Zones::Spread, &[]), Err(PlacementError::TooFewZones));
    assert_eq!(place(&nodes, 3, Zones::Ignore, &[]).map(|nodes| nodes.len()), Ok(3));

    let spoilers: [fn(&mut Node); 3] = [|it| it.is_up = false, |it| it.room_bytes = 0, |it| it.architecture = 1];
    for spoil in spoilers {
        nodes[2] = node(1);
        spoil(&mut nodes[2]);
        assert_eq!(place(&nodes, 3, Zones::Ignore, &[]), Err(PlacementError::TooFewNodes { needed: 3, usable: 2 }));
    }
}

#[test]
fn a_drain_names_what_blocks_it() {
    let mut nodes = [0, 1, 2, 0].map(node);
    nodes[2].is_leaving = true;
    let leaderless = Cluster { leader: None, ..cluster(&[2]) };
    let huge = Cluster { size_bytes: 1 << 50, ..cluster(&[2]) };
    let clusters = [cluster(&[0, 1, 2]), leaderless, huge, cluster(&[2])];

    let Plan { moves, blocked } = drain(&nodes, &clusters, Zones::Spread);
    assert_eq!(moves, [((3, 0), 3)]);
    assert_eq!(
        blocked,
        [((0, 2), PlacementError::TooFewZones), ((1, 0), PlacementError::NoLeader), ((2, 0), PlacementError::NoRoom)]
    );
    assert!(drain(&nodes, &clusters, Zones::Ignore).moves.contains(&((0, 2), 3)));
}

#[test]
fn a_component_takes_room_once_on_each_node() {
    let mut nodes = [0, 1].map(node);
    nodes[0].is_leaving = true;
    nodes[1].room_bytes = 100 << 20;
    let running = |name| Cluster { component: Digest::of(&[name]), component_bytes: 10 << 20, ..cluster(&[0]) };

    let Plan { moves, blocked } = drain(&nodes, &[1, 2, 1].map(running), Zones::Spread);
    assert_eq!(moves, [((0, 0), 1), ((2, 0), 1)]);
    assert_eq!(blocked, [((1, 0), PlacementError::NoRoom)]);
}

#[test]
fn a_peer_does_not_move_to_a_node_that_its_cluster_avoids() {
    let mut nodes = [0, 1, 2].map(node);
    nodes[0].is_leaving = true;
    for (avoided, other) in [(1, 2), (2, 1)] {
        let cluster = Cluster { avoided: vec![avoided], ..cluster(&[0]) };
        assert_eq!(drain(&nodes, &[cluster], Zones::Spread).moves, [((0, 0), other)]);
    }
}

#[test]
fn a_node_that_lacks_what_a_cluster_uses_is_the_last_choice() {
    let mut nodes = [0, 1, 2].map(node);
    let clusters = vec![Cluster { unequipped: vec![1], ..cluster(&[0]) }; 3];
    let targets = |plan: Plan| Vec::from_iter(plan.moves.into_iter().map(|(_, to)| to));
    assert_eq!(targets(rebalance(&nodes, &clusters, Zones::Spread)), [2]);

    nodes[0].is_leaving = true;
    assert_eq!(targets(drain(&nodes, &clusters, Zones::Spread)), [2; 3]);
    nodes[2].is_up = false;
    assert_eq!(targets(drain(&nodes, &clusters, Zones::Spread)), [1; 3]);
}

#[test]
fn a_rebalance_separates_zones_and_leaves_endangered_clusters_alone() {
    let mut nodes = [0, 0, 0, 1, 2, 0].map(node);
    nodes[5].is_up = false;
    let Plan { moves, .. } = rebalance(&nodes, &[cluster(&[0, 1, 2]), cluster(&[0, 1, 5])], Zones::Spread);
    assert_eq!(moves, [((0, 0), 3), ((0, 1), 4)]);
}

/// Nodes and clusters, on which plans are carried out.
struct Simulation {
    nodes: Vec<Node>,
    clusters: Vec<Cluster>,
}

impl Simulation {
    fn create(&mut self, replicas: usize) {
        let chosen = place(&self.nodes, replicas, Zones::Spread, &[]).unwrap();
        chosen.iter().for_each(|node| self.nodes[*node].peers += 1);
        self.nodes[chosen[0]].leaders += 1;
        self.clusters.push(cluster(&chosen));
        assert!(!self.has_zone_with_majority(self.clusters.len() - 1));
    }

    fn has_zone_with_majority(&self, cluster: usize) -> bool {
        let zones: Vec<_> = self.clusters[cluster].nodes.iter().map(|node| self.nodes[*node].zone).collect();
        zones.iter().any(|zone| 2 * zones.iter().filter(|other| *other == zone).count() > zones.len())
    }

    /// Carries out the first half of a plan, as an interrupted command does, and then new plans until one is empty.
    fn converge(&mut self, plan: fn(&[Node], &[Cluster], Zones) -> Plan) {
        let before: Vec<_> = self.nodes.iter().map(|node| node.peers).collect();
        let mut moved = 0;
        for round in 0.. {
            let Plan { mut moves, blocked } = plan(&self.nodes, &self.clusters, Zones::Spread);
            assert_eq!(blocked, []);
            if moves.is_empty() {
                break;
            }
            assert!(round < 3, "the plans do not converge");
            if round == 0 {
                moves.truncate(moves.len() / 2);
            }
            moved += moves.len();
            moves.into_iter().for_each(|(peer, to)| self.make_move(peer, to));
        }

        // No plan can reach these counts with fewer moves.
        let needed: usize = self.nodes.iter().zip(before).map(|(node, before)| before.saturating_sub(node.peers)).sum();
        assert!(needed > 0 && moved * 10 <= needed * 11, "{moved} moves, where {needed} were needed");
        assert!(self.nodes.iter().all(|node| !node.is_leaving || node.peers == 0));
    }

    fn make_move(&mut self, (cluster, position): (usize, usize), to: usize) {
        assert!(self.nodes[to].is_up && !self.nodes[to].is_leaving && !self.clusters[cluster].nodes.contains(&to));
        let from = std::mem::replace(&mut self.clusters[cluster].nodes[position], to);
        self.nodes[from].peers -= 1;
        self.nodes[to].peers += 1;
        assert!(!self.has_zone_with_majority(cluster));
    }

    /// The largest difference between two nodes of one zone.
    fn imbalance(&self) -> usize {
        let staying = || self.nodes.iter().filter(|node| !node.is_leaving);
        let below =
            |node: &Node| staying().filter(|it| it.zone == node.zone).map(|it| it.peers.abs_diff(node.peers)).max();
        staying().filter_map(below).max().unwrap()
    }
}

#[test]
#[ignore = "long: run by .ci/run campaigns"]
fn plans_for_100_nodes_and_10_000_clusters_converge_with_few_moves() {
    for (seed, zones) in [(1, 3), (2, 5)] {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut fleet =
            Simulation { nodes: (0..70).map(|number| node(number % zones)).collect(), clusters: Vec::new() };
        (0..10_000).for_each(|_| fleet.create(if random.random_ratio(1, 5) { 5 } else { 3 }));
        assert!(fleet.imbalance() <= 1);

        fleet.nodes.extend((0..30).map(|_| node(random.random_range(0..zones))));
        fleet.converge(rebalance);
        assert!(fleet.imbalance() <= 1, "{}", fleet.imbalance());

        for _ in 0..10 {
            let node = &mut fleet.nodes[random.random_range(0..100)];
            (node.is_leaving, node.is_up) = (true, random.random());
        }
        fleet.converge(drain);
    }
}
