//! The client's record of a session's triggers: armed on the current stream, or to be armed again on the next one.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::protocol::{MAX_WATCHED_BYTES, SessionRequest, TriggerId, is_keyless};
use crate::types::Index;

/// How often a query without keys is asked again while the leader is too old to fire its trigger.
pub(super) const POLL_INTERVAL_MS: u64 = 250;

/// The armed triggers.
///
/// - A trigger is here from the answer to its query until it fires or is disarmed, so it fires at most once.
/// - The total size of the watched keys has the same limit as on nodes, so that the next stream can take all triggers.
/// - A keyless trigger is not armed again, since the next leader might not know that kind. It fires instead.
#[derive(Debug, Default)]
pub(super) struct Watches {
    armed: BTreeMap<TriggerId, Watch>,
    /// Triggers to arm again on this stream.
    to_rearm: BTreeSet<TriggerId>,
    /// Triggers that are armed on the node and no longer wanted.
    to_disarm: BTreeSet<TriggerId>,
    /// Triggers that the client fires itself, with the time for that.
    to_fire: BTreeSet<(u64, TriggerId)>,
    size_bytes: usize,
}

#[derive(Debug)]
struct Watch {
    keys: Vec<Bytes>,
    since: Index,
    /// Its time in `to_fire`.
    fires_at_ms: Option<u64>,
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
        let watch = Watch { keys, since, fires_at_ms: None };
        let size_bytes = watch.size_bytes();
        if self.size_bytes + size_bytes > MAX_WATCHED_BYTES {
            self.to_disarm.insert(id);
            return false;
        }
        self.size_bytes += size_bytes;
        self.armed.insert(id, watch);
        true
    }

    /// Has the client fire an armed trigger at this time, unless the node does so earlier.
    pub(super) fn fire_at(&mut self, id: TriggerId, at_ms: u64) {
        let Some(watch) = self.armed.get_mut(&id) else { return };
        if let Some(before_ms) = watch.fires_at_ms.replace(at_ms) {
            self.to_fire.remove(&(before_ms, id));
        }
        self.to_fire.insert((at_ms, id));
    }

    /// The next trigger that the client must fire, and its time.
    pub(super) fn next_to_fire(&self) -> Option<(u64, TriggerId)> {
        self.to_fire.first().copied()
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
        if let Some(at_ms) = watch.fires_at_ms {
            self.to_fire.remove(&(at_ms, id));
        }
        self.size_bytes -= watch.size_bytes();
        Some(watch)
    }

    /// The stream has ended: all triggers must be armed again on the next one.
    pub(super) fn detached(&mut self) {
        self.to_disarm.clear();
        self.to_rearm = self.armed.keys().copied().collect();
        let keyless: Vec<_> = self.armed.iter().filter(|(_, it)| is_keyless(&it.keys)).map(|(id, _)| *id).collect();
        keyless.into_iter().for_each(|id| self.fire_at(id, 0));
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
        let Watch { keys, since, .. } = self.armed.get(&id)?;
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
