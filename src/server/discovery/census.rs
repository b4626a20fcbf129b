//! Decides when a node that started without peers knows which ones it should have.
//!
//! It cannot tell a new installation from a lost disk, nor a dead node from one that it is cut off from. So each seed
//! node must answer, and so must each node that an answer names as a member or as connected. It also waits for a grace
//! period, in which the nodes that count on it connect to it. Without seed nodes, that is all that it can do.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::client::survey::Findings;
use crate::types::NodeAddr;

pub(crate) struct Census {
    /// The nodes that must answer. A name of several stands for itself until the fleet has found them.
    seeds: BTreeSet<NodeAddr>,
    grace: Duration,
    obstacle: Obstacle,
}

/// Why a census is not complete.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Obstacle {
    #[error("it is asking the other nodes")]
    Asking,
    #[error("it waits {} ms for their leaders to reach it (ready_grace_ms)", .0.as_millis())]
    Grace(Duration),
    #[error("{error}; if any of {nodes} is gone for good, remove it with `zraft drain`, and from seed_nodes")]
    SilentSeed { nodes: String, error: String },
    #[error("{error}; if {node} is gone for good, move its peers with `zraft replace`")]
    SilentMember { node: NodeAddr, error: String },
}

impl Census {
    pub(crate) fn new(seeds: BTreeSet<NodeAddr>, grace: Duration) -> Self {
        Self { seeds, grace, obstacle: Obstacle::Asking }
    }

    pub(crate) fn seeds(&self) -> &BTreeSet<NodeAddr> {
        &self.seeds
    }

    pub(crate) fn has_grace(&self) -> bool {
        !self.grace.is_zero()
    }

    pub(crate) fn set_seeds(&mut self, seeds: BTreeSet<NodeAddr>) {
        self.seeds = seeds;
    }

    /// Returns whether a survey of all nodes completes the census. It began when the node had been running for `uptime`.
    pub(crate) fn is_completed_by(&mut self, findings: &Findings, uptime: Duration) -> bool {
        let Some(obstacle) = self.obstacle_in(findings, uptime) else {
            if self.is_unconfirmed(findings) {
                tracing::warn!(
                    "the node has been without peers and has heard from no other node, so it takes itself for new and \
                     reports ready; if it has lost its disk, stop no other node, and set seed_nodes so that it can tell"
                );
            }
            return true;
        };
        self.obstacle = obstacle;
        false
    }

    /// Why the node is not ready.
    pub(crate) fn reason(&self) -> String {
        format!("the node has been without peers, and does not know yet which clusters count on it: {}", self.obstacle)
    }

    /// The same, if an operator might have to act.
    pub(crate) fn warning(&self) -> Option<String> {
        (!matches!(self.obstacle, Obstacle::Asking | Obstacle::Grace(_))).then(|| self.reason())
    }

    /// Whether no other node has confirmed that this one is new. A grace period of zero declares it new.
    fn is_unconfirmed(&self, findings: &Findings) -> bool {
        let is_alone = findings.answered.len() <= 1 && findings.member_nodes.is_empty();
        is_alone && self.seeds.is_empty() && !self.grace.is_zero()
    }

    fn obstacle_in(&self, findings: &Findings, uptime: Duration) -> Option<Obstacle> {
        let unanswered = self.seeds.difference(&findings.answered);
        if let Some(node) = unanswered.clone().next().cloned() {
            let nodes = unanswered.map(NodeAddr::as_str).collect::<Vec<_>>().join(", ");
            return Some(match findings.failed.get(&node) {
                Some(error) => Obstacle::SilentSeed { nodes, error: error.to_string() },
                None => Obstacle::Asking,
            });
        }
        if uptime < self.grace {
            return Some(Obstacle::Grace(self.grace));
        }
        if self.seeds.is_empty() {
            return None;
        }
        let is_needed = |node| findings.member_nodes.contains(node) || findings.known_nodes.contains(node);
        let (node, error) = findings.failed.iter().find(|(node, _)| is_needed(*node))?;
        Some(Obstacle::SilentMember { node: node.clone(), error: error.to_string() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::survey::testing::{findings, nodes};

    const GRACE: Duration = Duration::from_secs(10);

    fn obstacle(seeds: &str, [answered, failed, members]: [&str; 3], uptime: Duration) -> Option<Obstacle> {
        let findings = Findings { answered: nodes(answered), member_nodes: nodes(members), ..findings([], failed) };
        Census::new(nodes(seeds), GRACE).obstacle_in(&findings, uptime)
    }

    #[test]
    fn no_amount_of_waiting_replaces_an_answer() {
        assert!(matches!(obstacle("bc", ["b", "c", ""], Duration::MAX), Some(Obstacle::SilentSeed { .. })));
        assert!(matches!(obstacle("b", ["b", "c", "bc"], Duration::MAX), Some(Obstacle::SilentMember { .. })));
        assert!(matches!(obstacle("z", ["b", "", "b"], Duration::MAX), Some(Obstacle::Asking)));
        assert_eq!(obstacle("b", ["bc", "d", "bc"], GRACE), None);

        let known_to_a_seed = Findings { known_nodes: nodes("d"), ..findings([], "d") };
        assert!(!Census::new(nodes("b"), GRACE).is_completed_by(&known_to_a_seed, Duration::MAX));
    }

    #[test]
    fn a_node_warns_if_only_silence_makes_it_ready() {
        let warns = |seeds, answered, members| {
            let findings = Findings { answered: nodes(answered), member_nodes: nodes(members), ..findings([], "") };
            Census::new(nodes(seeds), GRACE).is_unconfirmed(&findings)
        };
        assert!(warns("", "a", ""));
        assert!(!warns("", "ab", "") && !warns("", "a", "a") && !warns("b", "b", ""));
    }

    #[test]
    fn the_grace_period_applies_with_and_without_seeds() {
        for (seeds, survey) in [("", ["b", "c", "bc"]), ("bc", ["bc", "", ""])] {
            assert_eq!(obstacle(seeds, survey, GRACE / 2), Some(Obstacle::Grace(GRACE)));
            assert_eq!(obstacle(seeds, survey, GRACE), None);
        }
    }
}
