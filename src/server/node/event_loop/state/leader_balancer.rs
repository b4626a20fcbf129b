//! Spreads leaders over the nodes of a fleet.
//!
//! Each node counts its leaders once per interval, and publishes the count. It then hands at most one cluster to a node
//! that leads fewer.

use std::collections::{BTreeMap, BTreeSet};

use crate::types::{Incarnation, NodeAddr, Term};

/// A node hands over at most one leader in this time, in milliseconds.
const SPREAD_INTERVAL_MS: u64 = 1_000;

/// A node neither gives nor takes leaders until it has run for this long, in milliseconds.
const SETTLE_MS: u64 = 15_000;

/// Nor does it while more than this share of its peers has no leader.
const CALM_DIVISOR: usize = 10;

/// Decides which of this node's leaders may move. All times are in milliseconds since the node started.
#[derive(Default)]
pub(in crate::server::node) struct LeaderBalancer {
    next_count_ms: u64,
    /// The leaders at the last count.
    counted: BTreeSet<Leadership>,
    /// For each peer that an operator has made the leader, the term in which it stays.
    pinned: BTreeMap<Incarnation, Term>,
}

/// A local peer, and the term in which it leads.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::server::node) struct Leadership {
    pub(in crate::server::node) leader: Incarnation,
    pub(in crate::server::node) term: Term,
}

/// The state of this node at a count.
#[derive(Clone, Default)]
pub(in crate::server::node) struct NodeLoad {
    pub(in crate::server::node) leaders: BTreeSet<Leadership>,
    pub(in crate::server::node) peers: usize,
    /// How many of the peers know no leader.
    pub(in crate::server::node) leaderless: usize,
    /// Whether machines are still starting, or the node is stopping.
    pub(in crate::server::node) is_starting_or_stopping: bool,
    pub(in crate::server::node) has_disk_trouble: bool,
}

/// The result of a count.
pub(in crate::server::node) struct LeaderCount {
    pub(in crate::server::node) leaders: u64,
    /// Whether other nodes may hand clusters to this one.
    pub(in crate::server::node) may_lead: bool,
    movable: Vec<Incarnation>,
}

/// The transfer of one leadership. The fields are in the order in which they rank transfers, best first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::server::node) struct Handover<'a> {
    /// How many clusters `node` leads.
    load: u64,
    pub(in crate::server::node) leader: Incarnation,
    pub(in crate::server::node) successor: Incarnation,
    pub(in crate::server::node) node: &'a NodeAddr,
}

impl LeaderBalancer {
    /// Keeps a peer from handing over its cluster in this term.
    pub(in crate::server::node) fn pin(&mut self, peer: Incarnation, term: Term) {
        self.pinned.insert(peer, term);
    }

    pub(in crate::server::node) fn peer_removed(&mut self, peer: Incarnation) {
        self.pinned.remove(&peer);
    }

    pub(in crate::server::node) fn is_due(&self, now_ms: u64) -> bool {
        now_ms >= self.next_count_ms
    }

    /// Counts the leaders, and begins the next interval.
    pub(in crate::server::node) fn count(&mut self, now_ms: u64, load: NodeLoad) -> LeaderCount {
        assert!(self.is_due(now_ms), "leaders are counted once per interval");
        self.next_count_ms = now_ms + SPREAD_INTERVAL_MS;

        // Transfers would add to the elections that follow a large outage.
        let is_calm = load.leaderless <= 1 + load.peers / CALM_DIVISOR;
        let is_settled = is_calm && now_ms >= SETTLE_MS && !load.is_starting_or_stopping;

        let mut movable = Vec::new();
        if is_settled {
            // A new leader stays for an interval, in which the operator's transfer can pin it.
            let lasting = load.leaders.intersection(&self.counted);
            movable.extend(lasting.filter(|it| self.pinned.get(&it.leader) != Some(&it.term)).map(|it| it.leader));
        }
        self.counted = load.leaders;
        LeaderCount { leaders: self.counted.len() as u64, may_lead: is_settled && !load.has_disk_trouble, movable }
    }
}

impl LeaderCount {
    /// Chooses a transfer to the least loaded of the `lighter` nodes that can take over a cluster.
    ///
    /// `voters` lists the voters of a leader with their nodes. `is_possible` is called only as needed.
    pub(in crate::server::node) fn choose<'a, 'v, V: Iterator<Item = (Incarnation, &'v NodeAddr)>>(
        &self,
        lighter: &'a BTreeMap<NodeAddr, u64>,
        voters: impl Fn(Incarnation) -> V,
        is_possible: impl Fn(&Handover<'_>) -> bool,
    ) -> Option<Handover<'a>> {
        if lighter.is_empty() {
            return None;
        }
        let mut candidates = Vec::new();
        for &leader in &self.movable {
            for (successor, node) in voters(leader) {
                if let Some((node, &load)) = lighter.get_key_value(node) {
                    candidates.push(Handover { load, leader, successor, node });
                }
            }
        }
        candidates.sort_unstable();
        candidates.into_iter().find(|handover| is_possible(handover))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Incarnation = Incarnation(10);
    const B: Incarnation = Incarnation(20);

    /// A node with 20 peers, of which `A` leads in this term, and `B` in the first.
    fn load(term_of_a: u64) -> NodeLoad {
        let leaders = [Leadership { leader: A, term: Term(term_of_a) }, Leadership { leader: B, term: Term(1) }];
        NodeLoad { leaders: leaders.into(), peers: 20, ..NodeLoad::default() }
    }

    /// The second of two counts, which is at `now_ms`.
    fn second_count(now_ms: u64, load: NodeLoad) -> LeaderCount {
        let mut balancer = LeaderBalancer::default();
        balancer.count(0, load.clone());
        balancer.count(now_ms, load)
    }

    #[test]
    fn leaders_are_counted_once_per_interval() {
        let mut balancer = LeaderBalancer::default();
        assert_eq!(balancer.count(7, load(1)).leaders, 2);
        assert!(!balancer.is_due(6 + SPREAD_INTERVAL_MS) && balancer.is_due(7 + SPREAD_INTERVAL_MS));
    }

    #[test]
    fn a_node_neither_gives_nor_takes_leaders_until_it_is_settled() {
        let unsettled = [
            second_count(SETTLE_MS - 1, load(1)),
            second_count(SETTLE_MS, NodeLoad { leaderless: 4, ..load(1) }),
            second_count(SETTLE_MS, NodeLoad { is_starting_or_stopping: true, ..load(1) }),
        ];
        assert!(unsettled.iter().all(|count| !count.may_lead && count.movable.is_empty()));

        let settled = second_count(SETTLE_MS, NodeLoad { leaderless: 3, ..load(1) });
        assert!(settled.may_lead && settled.movable == [A, B]);
    }

    #[test]
    fn a_node_with_a_bad_disk_only_gives_leaders() {
        let count = second_count(SETTLE_MS, NodeLoad { has_disk_trouble: true, ..load(1) });
        assert!(!count.may_lead && count.movable == [A, B]);
    }

    #[test]
    fn a_new_leader_stays_for_an_interval_and_a_pinned_one_for_its_term() {
        let mut balancer = LeaderBalancer::default();
        let movable = |balancer: &mut LeaderBalancer, term_of_a| {
            balancer.count(SETTLE_MS.max(balancer.next_count_ms), load(term_of_a)).movable
        };
        assert!(movable(&mut balancer, 1).is_empty());
        assert_eq!(movable(&mut balancer, 1), [A, B]);
        balancer.pin(A, Term(1));
        assert_eq!(movable(&mut balancer, 1), [B]);
        assert_eq!(movable(&mut balancer, 2), [B]);
        assert_eq!(movable(&mut balancer, 2), [A, B]);

        balancer.peer_removed(A);
        assert!(balancer.pinned.is_empty());
    }

    #[test]
    fn the_least_loaded_node_with_a_voter_that_could_serve_takes_over() {
        // Voters 11 to 13 of `A`, and 21 to 23 of `B`, are on these nodes. The last is not lighter than this one.
        let nodes: [NodeAddr; 3] = ["x:1", "y:1", "z:1"].map(|node| node.parse().unwrap());
        let lighter = [(nodes[0].clone(), 5), (nodes[1].clone(), 3)].into();
        let count = second_count(SETTLE_MS, load(1));
        let successor = |is_healthy: fn(u64) -> bool| {
            let voters = |leader: Incarnation| (leader.0 + 1..).map(Incarnation).zip(&nodes);
            count.choose(&lighter, voters, |handover| is_healthy(handover.successor.0)).map(|it| it.successor.0)
        };
        assert_eq!(successor(|_| true), Some(12));
        assert_eq!(successor(|voter| voter != 12), Some(22));
        assert_eq!(successor(|voter| voter % 10 != 2), Some(11));
        assert_eq!(successor(|voter| voter % 10 == 3), None);
    }
}
