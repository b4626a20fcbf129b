//! Where the clusters of this node's former peers are, or that they were deleted.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::client::survey::Findings;
use crate::protocol::location::{Location, Presence};
use crate::types::{ClusterId, NodeAddr, PeerId};

/// Maximum number of former peers to remember. Those of deleted clusters are forgotten first, then the oldest.
const MAX_DEPARTURES: usize = 4096;

/// How long a former peer is remembered, in milliseconds.
const KEPT_MS: u64 = 30 * 86_400_000;

/// After this time, in milliseconds, no answer from before a removal is on its way any more.
const SETTLED_MS: u64 = 30_000;

/// The former peers, by name and cluster. A peer of a deleted cluster can return after its name was reused.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Departures(BTreeMap<(String, ClusterId), Departure>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Departure {
    location: Location,
    /// In milliseconds since the Unix epoch.
    at_ms: u64,
}

impl Departures {
    /// The latest peer that had this name.
    pub(crate) fn get(&self, name: &str) -> Option<&Location> {
        let named = self.0.range((name.to_owned(), ClusterId(0))..=(name.to_owned(), ClusterId(u128::MAX)));
        named
            .map(|(_, departure)| departure)
            .max_by_key(|departure| departure.at_ms)
            .map(|departure| &departure.location)
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Location> {
        self.0.values().map(|departure| &departure.location)
    }

    /// The former peers whose clusters continue elsewhere.
    pub(crate) fn moved(&self) -> impl Iterator<Item = &Location> {
        self.all().filter(|location| location.presence == Presence::Left)
    }

    pub(crate) fn add(&mut self, location: Location, wall_ms: u64) {
        assert!(matches!(location.presence, Presence::Left | Presence::Deleted), "the peer is gone");
        self.0.insert((location.peer.name().to_owned(), location.cluster), Departure { location, at_ms: wall_ms });
        if self.0.len() > MAX_DEPARTURES
            && let Some((oldest, _)) =
                self.0.iter().min_by_key(|(_, it)| (it.location.presence == Presence::Left, it.at_ms))
        {
            self.0.remove(&oldest.clone());
        }
    }

    pub(crate) fn remove(&mut self, name: &str, cluster: ClusterId) {
        self.0.remove(&(name.to_owned(), cluster));
    }

    /// Replaces addresses according to a map from old to new.
    pub(crate) fn readdress(&mut self, addresses: &BTreeMap<NodeAddr, NodeAddr>) {
        let moved = |peer: &PeerId| peer.on(addresses.get(peer.node()).unwrap_or(peer.node()).clone());
        for Departure { location, .. } in self.0.values_mut() {
            location.peer = moved(&location.peer);
            location.members = location.members.iter().map(moved).collect();
            location.leader = location.leader.as_ref().map(moved);
        }
    }

    /// Follows the clusters that a survey has `asked` for, since they might move again or be deleted.
    pub(crate) fn update(&mut self, asked: &BTreeSet<ClusterId>, findings: &Findings, wall_ms: u64) {
        self.0.retain(|_, Departure { location, at_ms }| {
            let is_asked = location.presence == Presence::Left && asked.contains(&location.cluster);
            let age_ms = wall_ms.saturating_sub(*at_ms);
            // The peer has joined again, and then this node's files were rolled back.
            let counts_on_peer = |view: &Location| view.is_current() && view.members.contains(&location.peer);
            let is_outdated = age_ms >= SETTLED_MS && findings.latest(location.cluster).is_some_and(counts_on_peer);
            age_ms < KEPT_MS && !is_outdated && (!is_asked || follow(location, findings))
        });
    }
}

/// Updates the location of a former peer. Returns false if there is no trace of its cluster any more.
fn follow(location: &mut Location, findings: &Findings) -> bool {
    let is_news = |view: &&Location| view.is_current() || view.index > location.index;
    match findings.latest(location.cluster) {
        Some(view) if view.presence == Presence::Deleted => {
            *location = Location { peer: location.peer.clone(), ..view.clone() };
            return true;
        }
        latest if let Some(view) = latest.filter(is_news).filter(|view| view.members != location.members) => {
            *location = Location { peer: location.peer.clone(), presence: Presence::Left, ..view.clone() };
        }
        _ => {}
    }
    let exists = findings.of(location.cluster).any(|view| view.incarnation().is_some());
    exists || location.nodes().any(|node| !findings.answered.contains(node))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::survey::testing::findings;
    use crate::protocol::location::testing::{CURRENT, UNCONFIRMED, location};

    #[test]
    fn a_former_peer_follows_its_cluster_until_that_is_gone() {
        let left = |members| Some(location(1, 'a', Presence::Left, members));
        let after = |findings, wall_ms| {
            let mut departures = Departures::default();
            departures.add(left("bc").unwrap(), 0);
            departures.update(&[ClusterId(1)].into(), &findings, wall_ms);
            departures.get("t").cloned()
        };
        assert_eq!(after(findings([location(1, 'd', CURRENT, "de")], "b"), 0), left("de"));
        assert_eq!(after(findings([location(1, 'f', UNCONFIRMED, "af")], "bc"), 0), left("bc"));
        assert_eq!(after(findings([], "b"), 0), left("bc"));
        assert_eq!(after(findings([], "b"), KEPT_MS), None);
        assert_eq!(after(findings([], ""), 0), None);
        let deleted = after(findings([location(1, 'b', Presence::Deleted, "bc")], "c"), 0);
        assert_eq!(deleted, Some(location(1, 'a', Presence::Deleted, "bc")));
    }
}
