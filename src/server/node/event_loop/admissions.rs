//! Keeps the [admissions](crate::server::http::admissions) of this node's peers up to date.

use tokio::sync::OnceCell;

use crate::access::ANONYMOUS;
use crate::server::http::admissions::Admission;
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::peer::AdmissionVersion;
use crate::types::{Incarnation, Index};

impl EventLoop {
    /// Publishes a peer's admission if its component, access list or level has changed, or it has replayed its log.
    pub(super) fn publish_admission(&mut self, incarnation: Incarnation) {
        let Some(peer) = self.peers.get(&incarnation) else { return };
        let name = peer.record.peer.name();
        let component = peer.component();
        let access = peer.replica.access();
        let (applied, _) = peer.replica.machine();
        // A peer that joins, or belongs to a restored cluster, begins without the access list.
        let is_empty = applied == Index::ZERO && peer.applies_entries();
        let is_joining = peer.record.introduction.is_some() && !peer.has_caught_up() && peer.applies_entries();
        let is_replaying = is_empty || is_joining || peer.is_replaying();
        let level = peer.replica.feature_level();
        // The log of a joining peer does not show the upgrades that it will get.
        let component = peer.check_has_joined().is_ok().then_some(component);
        let version = Some(AdmissionVersion { component, access_set_at: access.set_at, level, is_replaying });
        if peer.admission_version != version && self.peers.holder_of(name) == Some(incarnation) {
            let will_upgrade = is_replaying && peer.replica.raft().upgrades().iter().any(|(index, _)| *index > applied);
            let admits_anonymous = Some(access.list.of(ANONYMOUS).is_some()).filter(|admits| *admits || !is_replaying);
            let cluster = peer.cluster();
            let component = if will_upgrade { None } else { component };
            self.admissions
                .publish(name, Admission { cluster, component, admits_anonymous, level, rules: OnceCell::new() });
            self.peers.get_mut(&incarnation).expect("the peer was just found").admission_version = version;
        }
    }

    /// Follows a name that has got a new holder, or has none any more.
    pub(super) fn republish_admission(&mut self, name: &str) {
        let Some(owner) = self.peers.holder_of(name) else { return self.admissions.remove(name) };
        if let Some(peer) = self.peers.get_mut(&owner) {
            peer.admission_version = None;
        }
        self.publish_admission(owner);
    }
}
