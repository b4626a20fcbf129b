//! The options of a node that [`Config`](super::Config) has no fields for.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::archive::Location;
use crate::config::archive_targets::TargetLocations;
use crate::types::NodeAddr;

/// Further options of a node, for [`Node::start_with`](crate::node::Node::start_with). Later versions add their options
/// here, which breaks no program.
#[derive(Clone, Debug)]
pub struct NodeOptions {
    pub(crate) archive_targets: TargetLocations,
    pub(crate) seed_nodes: BTreeSet<NodeAddr>,
    pub(crate) ready_grace: Duration,
}

impl Default for NodeOptions {
    fn default() -> Self {
        Self {
            archive_targets: TargetLocations::new(),
            seed_nodes: BTreeSet::new(),
            ready_grace: Duration::from_secs(10),
        }
    }
}

impl NodeOptions {
    /// Sets the places where clusters can keep their archives. Default: none.
    #[must_use]
    pub fn archive_targets(self, archive_targets: TargetLocations) -> Self {
        Self { archive_targets, ..self }
    }

    /// Sets the advertised addresses of other nodes. A node that starts without peers is ready only once they have said
    /// which clusters count on it. The list may include the node itself. Default: none.
    #[must_use]
    pub fn seed_nodes(self, nodes: impl IntoIterator<Item = NodeAddr>) -> Self {
        Self { seed_nodes: nodes.into_iter().collect(), ..self }
    }

    /// Sets how long a node that starts without peers waits for leaders to reach it. Default: 10 s.
    #[must_use]
    pub fn ready_grace(self, ready_grace: Duration) -> Self {
        Self { ready_grace, ..self }
    }

    /// Describes the archive targets that should be directories, and are not. Blocks on the file system.
    pub(crate) fn target_warnings(&self) -> Vec<String> {
        let warning = |(name, location): (_, &Location)| {
            let Location::Directory(path) = location else { return None };
            let advice = if path.to_string_lossy().contains(':') {
                "write a bucket as s3://bucket/prefix, and a network file system as its mount point"
            } else {
                "create or mount it"
            };
            (!path.is_dir())
                .then(|| format!("the archive target '{name}' is {location}, which is not a directory: {advice}"))
        };
        self.archive_targets.iter().filter_map(warning).collect()
    }

    /// What is probably a mistake, for the node with this address.
    pub(crate) fn warning(&self, node: &NodeAddr) -> Option<&'static str> {
        (self.seed_nodes.len() == 1 && self.seed_nodes.contains(node)).then_some(
            "seed_nodes names only this node, so with an empty disk it could report ready too early; add another node",
        )
    }
}
