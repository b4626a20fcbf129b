//! Tracks nodes that respond, but not on their snapshot port, for the warnings of `zraft status`. This happens when a
//! firewall only opens the `listen` port, and it prevents new peers from ever receiving their state.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::types::NodeAddr;

/// How long a warning lasts after the last attempt. While a snapshot is needed, attempts are more frequent than this.
const WARN_FOR: Duration = Duration::from_secs(60);

/// Maximum number of nodes with a warning.
const MAX_NODES: usize = 64;

/// The blocked ports, with the time of the last attempt. Clones share the state.
#[derive(Clone, Default)]
pub(super) struct BlockedPorts {
    by_node: Arc<Mutex<BTreeMap<NodeAddr, (NodeAddr, Instant)>>>,
}

impl BlockedPorts {
    /// Records whether a node responds on its snapshot port.
    pub(super) fn record(&self, node: &NodeAddr, port: &NodeAddr, is_blocked: bool, now: Instant) {
        let mut by_node = self.by_node.lock().unwrap_or_else(PoisonError::into_inner);
        by_node.retain(|_, (_, at)| now.saturating_duration_since(*at) < WARN_FOR);
        if !is_blocked {
            by_node.remove(node);
        } else if by_node.len() < MAX_NODES || by_node.contains_key(node) {
            by_node.insert(node.clone(), (port.clone(), now));
        }
    }

    pub(super) fn warnings(&self, now: Instant) -> Vec<String> {
        let by_node = self.by_node.lock().unwrap_or_else(PoisonError::into_inner);
        let recent = by_node.iter().filter(|(_, (_, at))| now.saturating_duration_since(*at) < WARN_FOR);
        recent.map(|(node, (port, _))| warning(node, port)).collect()
    }
}

/// Formats the warning for a blocked port.
pub(super) fn warning(node: &NodeAddr, port: &NodeAddr) -> String {
    format!(
        "{node} cannot receive snapshots: it does not answer at its port for them, {port}/udp; open that port in the \
         firewall or container, and fix its number with the setting snapshot_listener_addr"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_names_the_port_and_clears_when_it_responds_or_attempts_stop() {
        let (ports, start) = (BlockedPorts::default(), Instant::now());
        let [node, port] = ["h:7400", "h:41234"].map(|address| address.parse().unwrap());
        ports.record(&node, &port, true, start);
        assert!(ports.warnings(start)[0].contains("h:41234/udp"));
        assert!(ports.warnings(start + WARN_FOR).is_empty());
        ports.record(&node, &port, false, start);
        assert!(ports.warnings(start).is_empty());
    }
}
