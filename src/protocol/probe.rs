//! What a node's probes report.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Maximum number of clusters that a summary names.
const MAX_NAMED: usize = 3;

/// The result of a probe of a node, for the node as a whole and for each of its clusters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ProbeResult {
    /// Why the probe fails; `None` if it passes.
    pub failure: Option<String>,
    /// The same for each cluster, by the name of its peer on the node.
    pub clusters: BTreeMap<String, Option<String>>,
}

impl ProbeResult {
    /// The result of a probe that passes only if it does for all clusters.
    #[must_use]
    pub fn of_all(clusters: BTreeMap<String, Option<String>>) -> Self {
        Self { failure: summary(&clusters), clusters }
    }

    /// The result without the clusters of these names. A failure of the node as a whole remains.
    #[must_use]
    pub fn excluding(&self, names: &[impl AsRef<str>]) -> Self {
        let mut clusters = self.clusters.clone();
        clusters.retain(|name, _| names.iter().all(|excluded| excluded.as_ref() != name));
        let is_due_to_clusters = self.failure == summary(&self.clusters);
        if is_due_to_clusters { Self::of_all(clusters) } else { Self { failure: self.failure.clone(), clusters } }
    }

    /// The result for one cluster, if the node has or should have a peer with this name.
    #[must_use]
    pub fn only(&self, name: &str) -> Option<Self> {
        Some(Self::of_all([(name.to_owned(), self.clusters.get(name)?.clone())].into()))
    }
}

/// Names the first few clusters that fail, with their reasons.
fn summary(clusters: &BTreeMap<String, Option<String>>) -> Option<String> {
    let mut failing = clusters.iter().filter_map(|(name, reason)| Some((name, reason.as_ref()?)));
    let mut parts: Vec<_> =
        failing.by_ref().take(MAX_NAMED).map(|(name, reason)| format!("{name}: {reason}")).collect();
    if let more @ 1.. = failing.count() {
        parts.push(format!("and {more} more clusters"));
    }
    (!parts.is_empty()).then(|| parts.join("; "))
}
