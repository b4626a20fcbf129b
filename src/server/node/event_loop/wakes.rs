//! The wake-up schedule of quiescent leaders whose components have a deadline.

use std::collections::{BTreeMap, BTreeSet};

use crate::types::Incarnation;

/// Wake-up times by the wall clock, in milliseconds since the Unix epoch.
#[derive(Default)]
pub(in crate::server::node) struct Wakes {
    by_time: BTreeSet<(u64, Incarnation)>,
    of_peers: BTreeMap<Incarnation, u64>,
}

impl Wakes {
    /// Sets the time at which a peer must wake, or cancels its wake-up.
    pub(in crate::server::node) fn set(&mut self, peer: Incarnation, at_ms: Option<u64>) {
        if let Some(before_ms) = self.of_peers.remove(&peer) {
            self.by_time.remove(&(before_ms, peer));
        }
        if let Some(at_ms) = at_ms {
            self.of_peers.insert(peer, at_ms);
            self.by_time.insert((at_ms, peer));
        }
    }

    /// Removes and returns the peers that are due.
    pub(in crate::server::node) fn take_due(&mut self, now_ms: u64) -> Vec<Incarnation> {
        let mut due = Vec::new();
        while let Some((_, peer)) = self.by_time.first().copied().filter(|(at_ms, _)| *at_ms <= now_ms) {
            self.set(peer, None);
            due.push(peer);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_peer_wakes_once_at_its_latest_time() {
        let mut wakes = Wakes::default();
        let [a, b, c] = [1, 2, 3].map(Incarnation);
        [(a, Some(30)), (b, Some(20)), (c, Some(10)), (a, Some(20)), (c, None)]
            .into_iter()
            .for_each(|(peer, at_ms)| wakes.set(peer, at_ms));
        assert_eq!(wakes.take_due(19), []);
        assert_eq!(wakes.take_due(20), [a, b]);
        assert!(wakes.by_time.is_empty() && wakes.of_peers.is_empty());
    }
}
