//! Keeps the [admissions](crate::server::http::admissions) of this node's peers up to date.

use tokio::sync::OnceCell;

use crate::access::ANONYMOUS;
use crate::server::http::admissions::Admission;
use crate::server::node::event_loop::state::EventLoop;
use crate::types::{Incarnation, Index};

impl EventLoop {
    /// Publishes a peer's admission if its component, access list or level has changed, or it has replayed its log.
    pub(super) fn publish_admission(&mut self, incarnation: Incarnation) {
        let Some(peer) = self.peers.get(&incarnation) else { return };
        let (name, component, access) = (peer.record.peer.name(), peer.component(), peer.replica.access());
        let (applied, _) = peer.replica.machine();
        // A peer that joins, or belongs to a restored cluster, begins without the access list.
        let is_empty = applied == Index::ZERO && peer.applies_entries();
        let is_replaying = is_empty || peer.is_replaying(self.readiness.is_starting(incarnation));
        let level = peer.replica.feature_level();
        // The log of a joining peer does not show the upgrades that it will get.
        let component = peer.check_has_joined().is_ok().then_some(component);
        let version = (component, access.set_at, level, is_replaying);
        if self.admission_versions.get(&incarnation) != Some(&version) && self.by_name.get(name) == Some(&incarnation) {
            self.admission_versions.insert(incarnation, version);
            let will_upgrade = is_replaying && peer.replica.raft().upgrades().iter().any(|(index, _)| *index > applied);
            let admits_anonymous = Some(access.list.of(ANONYMOUS).is_some()).filter(|admits| *admits || !is_replaying);
            let (cluster, component) = (peer.cluster(), component.filter(|_| !will_upgrade));
            self.admissions
                .publish(name, Admission { cluster, component, admits_anonymous, level, rules: OnceCell::new() });
        }
    }

    /// Follows the release of a name, which another peer might have taken over.
    pub(super) fn republish_admission(&mut self, name: &str) {
        let Some(&owner) = self.by_name.get(name) else { return self.admissions.remove(name) };
        self.admission_versions.remove(&owner);
        self.publish_admission(owner);
    }
}
