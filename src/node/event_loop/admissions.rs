//! Keeps the [admissions](crate::node::messages::admissions) of this node's peers up to date.

use crate::access::ANONYMOUS;
use crate::node::event_loop::state::EventLoop;
use crate::types::Incarnation;

impl EventLoop {
    /// Publishes a peer's admission if its component or its access list has changed.
    pub(super) fn publish_admission(&mut self, incarnation: Incarnation) {
        let Some(peer) = self.peers.get(&incarnation) else { return };
        let (name, component, access) = (peer.record.peer.name(), peer.component(), peer.replica.access());
        let version = (component, access.set_at);
        if self.admission_versions.get(&incarnation) != Some(&version) && self.by_name.get(name) == Some(&incarnation) {
            self.admission_versions.insert(incarnation, version);
            self.admissions.publish(name, component, access.list.of(ANONYMOUS).is_some());
        }
    }

    /// Follows the release of a name, which another peer might have taken over.
    pub(super) fn republish_admission(&mut self, name: &str) {
        let Some(&owner) = self.by_name.get(name) else { return self.admissions.remove(name) };
        self.admission_versions.remove(&owner);
        self.publish_admission(owner);
    }
}
