//! The clusters that count on a peer whose files this node has lost.
//!
//! Only evidence removes a cluster from here, never silence: a node that is cut off must not become ready.

use std::collections::{BTreeMap, BTreeSet};

use crate::client::survey::Findings;
use crate::protocol::location::{Location, Presence};
use crate::types::{ClusterId, NodeAddr};

/// Maximum number of clusters to track. Further ones are noticed again when there is room.
const MAX_CLUSTERS: usize = 16_384;

pub(crate) struct MissingPeers {
    node: NodeAddr,
    clusters: BTreeMap<ClusterId, Claim>,
}

/// The evidence that a cluster counts on this node.
enum Claim {
    /// A leader on that node has sent a message for an unknown peer. Messages carry no names.
    Message(NodeAddr),
    /// Another node's view, which has members on this node.
    View(Location),
}

impl MissingPeers {
    pub(crate) fn new(node: NodeAddr) -> Self {
        Self { node, clusters: BTreeMap::new() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.clusters.is_empty()
    }

    pub(crate) fn contains(&self, cluster: ClusterId) -> bool {
        self.clusters.contains_key(&cluster)
    }

    pub(crate) fn clusters(&self) -> impl Iterator<Item = ClusterId> {
        self.clusters.keys().copied()
    }

    /// The clusters whose names are not known yet, with the nodes of their leaders.
    pub(crate) fn unnamed(&self) -> impl Iterator<Item = (ClusterId, &NodeAddr)> {
        self.clusters.iter().filter_map(|(cluster, claim)| match claim {
            Claim::Message(leader) => Some((*cluster, leader)),
            Claim::View(_) => None,
        })
    }

    /// The peers that the other clusters count on, if `is_wanted` selects their names. Some might exist by now.
    pub(crate) fn locations(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<Location> {
        let mut locations = Vec::new();
        for claim in self.clusters.values() {
            let Claim::View(view) = claim else { continue };
            for peer in view.members.iter().filter(|peer| *peer.node() == self.node && is_wanted(peer.name())) {
                locations.push(Location { peer: peer.clone(), presence: Presence::Missing, ..view.clone() });
            }
        }
        locations
    }

    /// Records that a leader has sent a message for a peer that does not exist.
    pub(crate) fn heard_from_leader(&mut self, cluster: ClusterId, leader: &NodeAddr) {
        if self.clusters.len() < MAX_CLUSTERS {
            self.clusters.entry(cluster).or_insert_with(|| Claim::Message(leader.clone()));
        }
    }

    /// Applies a survey that has `asked` for these clusters, and for all that have a member on this node. `has_peer`
    /// says whether the node has a cluster's peer of a name, and whether that has caught up.
    pub(crate) fn update(
        &mut self,
        asked: &BTreeSet<ClusterId>,
        findings: &Findings,
        has_peer: impl Fn(ClusterId, &str) -> Option<bool>,
    ) {
        let clusters: BTreeSet<_> = asked.iter().chain(findings.clusters.keys()).copied().collect();
        for cluster in clusters {
            let counting = counting_view(findings, cluster);
            let here = counting.into_iter().flat_map(|view| &view.members);
            let here = here.filter(|peer| *peer.node() == self.node);
            let peers: Vec<_> = here.map(|peer| has_peer(cluster, peer.name())).collect();

            let is_tracked = self.contains(cluster);
            // A new peer is discarded again if the change that adds it fails.
            let is_missing = peers.contains(&None) || is_tracked && peers.contains(&Some(false));
            if let Some(view) = counting.filter(|_| is_missing) {
                if is_tracked || self.clusters.len() < MAX_CLUSTERS {
                    self.clusters.insert(cluster, Claim::View(view.clone()));
                }
            } else if asked.contains(&cluster) && self.is_conclusive(cluster, findings) {
                self.clusters.remove(&cluster);
            }
        }
    }

    /// Whether no node that has failed to answer could know better.
    fn is_conclusive(&self, cluster: ClusterId, findings: &Findings) -> bool {
        if findings.latest(cluster).is_some_and(Location::is_current) {
            return true;
        }

        // A former member that was deleted by force records a deletion too, but with outdated members.
        let deletion = findings.deletion(cluster);
        self.clusters.get(&cluster).is_none_or(|claim| match claim {
            Claim::Message(leader) => findings.answered.contains(leader),
            Claim::View(view) => {
                deletion.is_some_and(|deletion| deletion.is_as_recent_as(view))
                    || view.nodes().all(|node| findings.answered.contains(node))
            }
        })
    }
}

/// The latest view of a cluster, if any of its members still exists. That view can be the record of a former member,
/// which alone counts on nobody.
fn counting_view(findings: &Findings, cluster: ClusterId) -> Option<&Location> {
    let latest = findings.latest(cluster).filter(|_| findings.deletion(cluster).is_none())?;
    let is_member = |view: &Location| view.incarnation().is_some() && (view == latest || latest.includes(view));
    findings.of(cluster).any(is_member).then_some(latest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::survey::testing::findings;
    use crate::protocol::location::testing::{CURRENT, UNCONFIRMED, location, peer};
    use crate::types::Index;

    /// Whether a peer that node `a` was missing is still missing after these findings.
    fn stays_missing(later: &Findings, has_peer: Option<bool>) -> bool {
        let mut missing = MissingPeers::new(peer('a').node().clone());
        missing.update(&BTreeSet::new(), &findings([location(1, 'b', UNCONFIRMED, "abc")], ""), |_, _| None);
        assert_eq!(missing.locations(|_| true), [location(1, 'a', Presence::Missing, "abc")]);
        missing.update(&[ClusterId(1)].into(), later, |_, _| has_peer);
        !missing.is_empty()
    }

    #[test]
    fn a_peer_is_missing_until_its_replacement_has_caught_up() {
        let unchanged = findings([location(1, 'b', CURRENT, "abc")], "");
        assert_eq!([None, Some(false), Some(true)].map(|peer| stays_missing(&unchanged, peer)), [true, true, false]);
    }

    #[test]
    fn silence_and_outdated_views_prove_nothing() {
        assert!(stays_missing(&findings([], "b"), None));
        assert!(stays_missing(&findings([location(1, 'd', UNCONFIRMED, "def")], "bc"), None));

        let outdated_deletion = Location { index: Index(1), ..location(1, 'd', Presence::Deleted, "bcd") };
        assert!(stays_missing(&findings([outdated_deletion], "bc"), None));
    }

    #[test]
    fn the_record_of_a_former_member_counts_while_one_of_its_members_exists() {
        let last_peer = location(1, 'b', UNCONFIRMED, "abc");
        let with_record = |members| {
            let record = Location { index: Index(9), ..location(1, 'd', Presence::Left, members) };
            stays_missing(&findings([last_peer.clone(), record], ""), None)
        };
        assert_eq!(["abc", "abe", "bef", "aef"].map(with_record), [true, true, false, false]);
    }

    #[test]
    fn a_cluster_that_has_moved_or_is_gone_counts_on_nothing() {
        let outdated = location(1, 'b', UNCONFIRMED, "abc");
        assert!(!stays_missing(&findings([outdated.clone(), location(1, 'd', CURRENT, "def")], "c"), None));
        assert!(!stays_missing(&findings([outdated, location(1, 'c', Presence::Deleted, "abc")], ""), None));
        assert!(!stays_missing(&findings([], ""), None));

        let with_earlier_snapshot = Location { index: Index(1), ..location(1, 'c', Presence::Deleted, "abc") };
        assert!(!stays_missing(&findings([with_earlier_snapshot.clone()], "b"), None));
        assert!(!stays_missing(&findings([with_earlier_snapshot, location(1, 'b', UNCONFIRMED, "abc")], ""), None));
    }
}
