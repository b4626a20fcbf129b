//! Decides from a node's condition whether it is ready, and whether it should get requests.

use std::collections::BTreeMap;

use crate::protocol::ProbeResult;
use crate::protocol::location::Location;

/// Everything that the probes depend on.
#[derive(Default)]
pub(in crate::server::node) struct NodeCondition {
    /// The peers that have a name, by that name.
    pub(in crate::server::node) peers: BTreeMap<String, PeerCondition>,
    /// The peers that other nodes count on, and that do not exist.
    pub(in crate::server::node) missing: Vec<Location>,
    /// Why the node cannot name all the peers that it should have, if it cannot.
    pub(in crate::server::node) uncertainty: Option<String>,
    pub(in crate::server::node) is_stopping: bool,
    /// Whether another node of its fleet answers.
    pub(in crate::server::node) reaches_fleet: bool,
    /// Whether the cluster of a former peer continues elsewhere.
    pub(in crate::server::node) has_moved_clusters: bool,
}

/// What a local peer can do for clients.
pub(in crate::server::node) enum PeerCondition {
    BeingCreated,
    /// It cannot even serve reads, for this reason.
    Unavailable(String),
    /// It or its cluster cannot apply new writes, for this reason.
    ReadOnly(String),
    Ready,
}

/// The results of both probes.
pub(in crate::server::node) struct Probes {
    /// Whether every peer that the node should have exists, votes and has caught up.
    pub(in crate::server::node) ready: ProbeResult,
    /// Whether the node is of use to a load balancer: it reaches its fleet, one of its clusters serves at least
    /// reads, or it awaits its first.
    pub(in crate::server::node) serving: ProbeResult,
}

impl NodeCondition {
    pub(in crate::server::node) fn probe(&self) -> Probes {
        let ready = self.ready();
        Probes { serving: self.serving(&ready), ready }
    }

    fn ready(&self) -> ProbeResult {
        let peers = self.peers.iter().map(|(name, peer)| (name.clone(), peer.not_ready()));
        let mut clusters: BTreeMap<_, _> = peers.collect();
        clusters.extend(self.missing_clusters());

        let mut result = ProbeResult::of_all(clusters);
        result.failure = self.stopping().or_else(|| self.uncertainty.clone()).or(result.failure);
        result
    }

    fn serving(&self, ready: &ProbeResult) -> ProbeResult {
        // Requests go to the peer that exists, even if a lost one had its name.
        let mut clusters = self.missing_clusters();
        clusters.extend(self.peers.iter().map(|(name, peer)| (name.clone(), peer.not_serving())));

        let mut failure = ready.failure.clone();
        if self.reaches_fleet || clusters.values().any(Option::is_none) {
            failure = self.stopping();
        } else if self.has_moved_clusters && failure.is_none() {
            failure = Some("all its clusters have moved to other nodes".to_owned());
        }
        ProbeResult { failure, clusters }
    }

    fn stopping(&self) -> Option<String> {
        self.is_stopping.then(|| "the node is stopping".to_owned())
    }

    /// Returns why the cluster of each lost peer fails all probes.
    fn missing_clusters(&self) -> BTreeMap<String, Option<String>> {
        self.missing.iter().map(|lost| (lost.peer.name().to_owned(), Some(self.describe_missing(lost)))).collect()
    }

    fn describe_missing(&self, lost: &Location) -> String {
        let others: Vec<_> = lost.members.iter().filter(|it| **it != lost.peer).map(ToString::to_string).collect();
        let others = others.join(", ");
        let holder = self.peers.get(lost.peer.name());
        let next = if holder.is_some_and(|peer| !matches!(peer, PeerCondition::BeingCreated)) {
            format!(
                "another cluster has taken its name; find what is left of the first among {others} with `zraft list`, \
                 and move or delete it"
            )
        } else if lost.leader.is_some() {
            "its leader has not replaced it yet".to_owned()
        } else {
            format!("there is no leader among {others} to replace it")
        };
        format!("the files of its peer here are gone, and {next}")
    }
}

impl PeerCondition {
    /// Why the peer is not ready, if it is not.
    pub(in crate::server::node) fn not_ready(&self) -> Option<String> {
        match self {
            Self::BeingCreated => Some("its peer here is being created".to_owned()),
            Self::Unavailable(reason) | Self::ReadOnly(reason) => Some(reason.clone()),
            Self::Ready => None,
        }
    }

    fn not_serving(&self) -> Option<String> {
        match self {
            Self::BeingCreated | Self::Unavailable(_) => self.not_ready(),
            Self::ReadOnly(_) | Self::Ready => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::PeerCondition::{BeingCreated, ReadOnly, Ready, Unavailable};
    use super::*;
    use crate::protocol::location::Presence;
    use crate::protocol::location::testing::{location, peer};

    /// A node whose peers are named `t`, `u` and so on.
    fn node(peers: impl IntoIterator<Item = PeerCondition>) -> NodeCondition {
        NodeCondition { peers: ('t'..).map(String::from).zip(peers).collect(), ..NodeCondition::default() }
    }

    /// The names of the probes that pass.
    fn passing(node: NodeCondition) -> &'static str {
        let Probes { ready, serving } = node.probe();
        match (ready.failure, serving.failure) {
            (None, None) => "both",
            (None, Some(_)) => "ready",
            (Some(_), None) => "serving",
            (Some(_), Some(_)) => "none",
        }
    }

    #[test]
    fn a_node_is_ready_if_all_its_peers_are_and_serves_if_one_can_read() {
        assert_eq!(passing(node([Ready, Ready])), "both");
        assert_eq!(passing(node([Ready, BeingCreated])), "serving");
        assert_eq!(passing(node([ReadOnly("full".into())])), "serving");
        assert_eq!(passing(node([Unavailable("behind".into()), BeingCreated])), "none");
        assert_eq!(passing(NodeCondition { reaches_fleet: true, ..node([BeingCreated]) }), "serving");
    }

    #[test]
    fn an_empty_node_serves_only_while_it_awaits_its_first_cluster() {
        assert_eq!(passing(node([])), "both");
        assert_eq!(passing(NodeCondition { has_moved_clusters: true, ..node([]) }), "ready");
        assert_eq!(passing(NodeCondition { uncertainty: Some("asking".into()), ..node([]) }), "none");
        assert_eq!(passing(NodeCondition { uncertainty: Some("asking".into()), ..node([Ready]) }), "serving");
    }

    #[test]
    fn a_stopping_node_fails_both_probes_for_that_reason() {
        let uncertainty = Some("asking".to_owned());
        let probes = NodeCondition { is_stopping: true, reaches_fleet: true, uncertainty, ..node([Ready]) }.probe();
        assert_eq!(probes.ready.failure.as_deref(), Some("the node is stopping"));
        assert_eq!(probes.serving.failure, probes.ready.failure);
    }

    #[test]
    fn a_lost_peer_keeps_a_node_unready_even_if_another_serves_under_its_name() {
        let losing = |leader, node: NodeCondition| {
            let missing = vec![Location { leader, ..location(1, 'a', Presence::Missing, "abc") }];
            NodeCondition { missing, ..node }
        };
        assert_eq!(passing(losing(None, node([]))), "none");
        assert_eq!(passing(losing(None, node([Ready]))), "serving");

        let reason = |node: NodeCondition| node.probe().ready.clusters["t"].clone().unwrap();
        assert!(reason(losing(None, node([]))).ends_with("no leader among t@b:1, t@c:1 to replace it"));
        assert!(reason(losing(Some(peer('b')), node([BeingCreated]))).ends_with("has not replaced it yet"));
        assert!(reason(losing(None, node([Ready]))).contains("another cluster has taken its name"));
    }
}
