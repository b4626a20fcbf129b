//! Which other nodes revoke other certificates than this one. A client that one node refuses could use such a node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use crate::protocol::RevokedSerials;
use crate::types::NodeAddr;

/// How long lists may differ while a new one is handed out. Kubernetes takes up to 90 s to update a mounted Secret.
const ROLLOUT_GRACE: Duration = Duration::from_secs(120);

/// The nodes whose lists differed when they were last asked. Bounded by the nodes that are connected.
#[derive(Default)]
pub(crate) struct DifferingLists(BTreeMap<NodeAddr, Difference>);

struct Difference {
    theirs: RevokedSerials,
    first_seen: Instant,
    last_seen: Instant,
}

impl DifferingLists {
    /// Records a node's answer. `theirs` is `None` if it runs a version that does not say.
    pub(crate) fn answered(
        &mut self,
        node: &NodeAddr,
        theirs: Option<RevokedSerials>,
        own: RevokedSerials,
        now: Instant,
    ) {
        let earlier = self.0.remove(node);
        if let Some(theirs) = theirs.filter(|theirs| *theirs != own) {
            let first_seen = earlier.map_or(now, |earlier| earlier.first_seen);
            self.0.insert(node.clone(), Difference { theirs, first_seen, last_seen: now });
        }
    }

    /// Forgets the nodes that are gone, and those whose list this node has by now.
    pub(crate) fn retain(&mut self, nodes: &BTreeSet<NodeAddr>, own: RevokedSerials) {
        self.0.retain(|node, difference| nodes.contains(node) && difference.theirs != own);
    }

    /// One warning for each node whose list has differed for longer than a rollout takes.
    pub(crate) fn warnings(&self, own: RevokedSerials) -> Vec<String> {
        let lasting = self.0.iter().filter(|(_, it)| it.last_seen.duration_since(it.first_seen) >= ROLLOUT_GRACE);
        let warning = |(node, difference): (&NodeAddr, &Difference)| {
            format!(
                "the revocation list of {node} differs from this node's (revoked there: {}, here: {}), so one of them \
                 admits a revoked certificate: give all nodes the same crl.pem",
                difference.theirs.count, own.count
            )
        };
        lasting.map(warning).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Digest;

    #[test]
    fn only_a_difference_that_outlasts_a_rollout_is_reported() {
        let [old, new] = [1, 2].map(|count: u64| RevokedSerials { count, digest: Digest::of(&count.to_be_bytes()) });
        let node: NodeAddr = "h:7400".parse().unwrap();
        let (start, mut lists) = (Instant::now(), DifferingLists::default());
        let mut warnings_after = |theirs, graces: u32| {
            lists.answered(&node, theirs, new, start + ROLLOUT_GRACE * graces);
            lists.warnings(new)
        };

        assert!(warnings_after(Some(old), 0).is_empty());
        assert!(warnings_after(Some(new), 1).is_empty());
        assert!(warnings_after(Some(old), 2).is_empty(), "another rollout");
        assert!(warnings_after(Some(old), 3).concat().contains("h:7400 differs from this node's (revoked there: 1"));
        assert!(warnings_after(None, 4).is_empty(), "an earlier version");

        warnings_after(Some(old), 5);
        assert_eq!(warnings_after(Some(old), 6).len(), 1);
        lists.retain(&BTreeSet::new(), new);
        assert!(lists.warnings(new).is_empty(), "the node is gone");
    }
}
