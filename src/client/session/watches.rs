//! The client's record of a session's triggers: armed on the current stream, or to be armed again on the next one.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::protocol::{MAX_WATCHED_BYTES, SessionRequest, TriggerId};
use crate::types::Index;

/// The armed triggers.
///
/// - A trigger is here from the answer to its query until it fires or is disarmed, so it fires at most once.
/// - The total size of the watched keys has the same limit as on nodes, so that the next stream can take all triggers.
#[derive(Debug, Default)]
pub(super) struct Watches {
    armed: BTreeMap<TriggerId, Watch>,
    /// Triggers to arm again on this stream.
    to_rearm: BTreeSet<TriggerId>,
    /// Triggers that are armed on the node and no longer wanted.
    to_disarm: BTreeSet<TriggerId>,
    size_bytes: usize,
}

#[derive(Debug)]
struct Watch {
    keys: Vec<Bytes>,
    since: Index,
}

impl Watch {
    /// The size of a key besides its bytes, in a frame and in memory.
    const KEY_OVERHEAD_BYTES: usize = 8;

    fn size_bytes(&self) -> usize {
        self.keys.iter().map(|key| key.len() + Self::KEY_OVERHEAD_BYTES).sum()
    }
}

impl Watches {
    pub(super) fn len(&self) -> usize {
        self.armed.len()
    }

    /// Adds a trigger that the node has armed. Returns false, and disarms it, if the triggers would watch too much
    /// data.
    pub(super) fn arm(&mut self, id: TriggerId, keys: Vec<Bytes>, since: Index) -> bool {
        let watch = Watch { keys, since };
        let size_bytes = watch.size_bytes();
        if self.size_bytes + size_bytes > MAX_WATCHED_BYTES {
            self.to_disarm.insert(id);
            return false;
        }
        self.size_bytes += size_bytes;
        self.armed.insert(id, watch);
        true
    }

    /// Removes a trigger that has fired. Returns false if it was no longer wanted.
    pub(super) fn fired(&mut self, id: TriggerId) -> bool {
        self.to_disarm.remove(&id);
        self.remove(id).is_some()
    }

    /// Removes a trigger, and disarms it on the node if it is armed there.
    pub(super) fn disarm(&mut self, id: TriggerId) {
        let is_on_stream = !self.to_rearm.contains(&id);
        if self.remove(id).is_some() && is_on_stream {
            self.to_disarm.insert(id);
        }
    }

    /// Disarms the trigger of a failed query on the node.
    pub(super) fn disarm_on_node(&mut self, id: TriggerId) {
        self.to_disarm.insert(id);
    }

    fn remove(&mut self, id: TriggerId) -> Option<Watch> {
        self.to_rearm.remove(&id);
        let watch = self.armed.remove(&id)?;
        self.size_bytes -= watch.size_bytes();
        Some(watch)
    }

    /// The stream has ended: all triggers must be armed again on the next one.
    pub(super) fn detached(&mut self) {
        self.to_disarm.clear();
        self.to_rearm = self.armed.keys().copied().collect();
    }

    /// Removes and returns all triggers.
    pub(super) fn end(&mut self) -> Vec<TriggerId> {
        let armed = std::mem::take(self).armed;
        armed.into_keys().collect()
    }

    pub(super) fn has_to_send(&self) -> bool {
        !self.to_disarm.is_empty() || !self.to_rearm.is_empty()
    }

    /// Returns the next frame that arms or disarms a trigger.
    pub(super) fn send(&mut self) -> Option<SessionRequest> {
        if let Some(id) = self.to_disarm.pop_first() {
            return Some(SessionRequest::Disarm { id });
        }
        let id = self.to_rearm.pop_first()?;
        let Watch { keys, since } = self.armed.get(&id)?;
        Some(SessionRequest::Rearm { id, keys: keys.clone(), since: *since })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: TriggerId = TriggerId(1);

    fn armed() -> Watches {
        let mut watches = Watches::default();
        assert!(watches.arm(ID, vec![Bytes::from_static(b"key")], Index(5)));
        watches
    }

    #[test]
    fn a_trigger_is_armed_again_on_the_next_stream_as_of_its_answer() {
        let mut watches = armed();
        assert_eq!(watches.send(), None, "the query has already armed it");
        watches.detached();
        let rearm = SessionRequest::Rearm { id: ID, keys: vec![Bytes::from_static(b"key")], since: Index(5) };
        assert_eq!((watches.send(), watches.send()), (Some(rearm), None));
        assert!(watches.fired(ID) && !watches.fired(ID));
        watches.detached();
        assert!(!watches.has_to_send());
        assert_eq!(watches.size_bytes, 0);
    }

    #[test]
    fn a_disarmed_trigger_is_disarmed_on_the_node_if_it_is_armed_there() {
        let mut watches = armed();
        watches.disarm(ID);
        assert_eq!(watches.send(), Some(SessionRequest::Disarm { id: ID }));
        assert!(!watches.fired(ID), "it fired before the node disarmed it");
        let mut watches = armed();
        watches.detached();
        watches.disarm(ID);
        assert_eq!(watches.send(), None, "it is not armed on this stream");
    }

    #[test]
    fn a_trigger_beyond_the_size_limit_is_disarmed() {
        let mut watches = armed();
        let half = || vec![Bytes::from(vec![0; MAX_WATCHED_BYTES / 2])];
        assert!(watches.arm(TriggerId(2), half(), Index(6)));
        assert!(!watches.arm(TriggerId(3), half(), Index(6)));
        assert_eq!(watches.send(), Some(SessionRequest::Disarm { id: TriggerId(3) }));
        assert_eq!(watches.end(), [ID, TriggerId(2)]);
    }
}
