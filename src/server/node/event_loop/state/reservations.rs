//! Reservations: the names and components that this node holds for peers that are prepared but not yet started.
//!
//! All nodes of a cluster prepare before any of them starts its peers (`coordinator`). Reservations expire in case the
//! coordinator crashes in between.

use std::collections::BTreeMap;

use crate::server::node::messages::wire::{ClusterSpec, Introduction};
use crate::types::{ClusterId, Digest, Incarnation, PeerId};

/// How long a reservation lasts, in milliseconds: longer than the slowest node may take to prepare.
const RESERVED_MS: u64 = 360_000;

/// A change of members that is not prepared after this long might time out. Its component then stays for the next
/// attempt. Otherwise a busy node would delete what it has compiled too late, and never be in time.
const SLOW_MS: u64 = 30_000;

/// Maximum number of cluster creations and membership changes in preparation on a node.
const MAX_RESERVATIONS: usize = 64;

/// The reservations of a node.
#[derive(Default)]
pub(super) struct Reservations {
    /// Keyed by [`ClusterSpec::id`].
    specs: BTreeMap<Incarnation, Reservation>,
    /// Components for slow changes, and when their reservations expire.
    components: BTreeMap<Digest, u64>,
    /// Oldest first.
    uploads: Vec<Upload>,
}

/// A component that has arrived for an upgrade.
struct Upload {
    cluster: ClusterId,
    component: Digest,
    expires_ms: u64,
    /// Whether it was for a trial, whose upgrade uploads it again.
    is_tried: bool,
}

impl Upload {
    fn is(&self, cluster: ClusterId, component: Digest) -> bool {
        self.cluster == cluster && self.component == component
    }
}

struct Reservation {
    spec: ClusterSpec,
    expires_ms: u64,
}

impl Reservations {
    /// Reserves the names and the component of peers, if there are any.
    pub(super) fn add(&mut self, spec: ClusterSpec, now_ms: u64) {
        assert!(!self.is_full(), "a full node refuses further reservations");
        if let Some(id) = spec.id() {
            self.specs.insert(id, Reservation { spec, expires_ms: now_ms + RESERVED_MS });
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.specs.len() >= MAX_RESERVATIONS
    }

    /// Whether a peer's name is reserved.
    pub(super) fn has_peer(&self, peer: &PeerId) -> bool {
        self.specs.values().any(|reservation| reservation.spec.peers.iter().any(|(_, other)| other == peer))
    }

    pub(super) fn specs(&self) -> impl Iterator<Item = &ClusterSpec> {
        self.specs.values().map(|reservation| &reservation.spec)
    }

    /// The components that are reserved.
    pub(super) fn components(&self) -> impl Iterator<Item = Digest> + '_ {
        let uploads = self.uploads.iter().map(|upload| upload.component);
        self.specs().map(|spec| spec.component).chain(self.components.keys().copied()).chain(uploads)
    }

    /// Reserves a component for an upgrade. The number of uploads that fit into [`RESERVED_MS`] bounds these
    /// reservations.
    pub(super) fn keep_component(&mut self, cluster: ClusterId, component: Digest, now_ms: u64) {
        self.uploads.retain(|it| !(it.is_tried && it.is(cluster, component)));
        self.uploads.push(Upload { cluster, component, expires_ms: now_ms + RESERVED_MS, is_tried: false });
    }

    /// Lets the next upload of a component replace the latest reservation, which no applied upgrade will end.
    pub(super) fn mark_tried(&mut self, cluster: ClusterId, component: Digest) {
        if let Some(latest) = self.uploads.iter_mut().rfind(|it| it.is(cluster, component)) {
            latest.is_tried = true;
        }
    }

    /// Ends one reservation of a component. Any other belongs to an upgrade that might still be proposed.
    pub(super) fn release_component(&mut self, cluster: ClusterId, component: Digest) {
        if let Some(oldest) = self.uploads.iter().position(|it| it.is(cluster, component)) {
            self.uploads.remove(oldest);
        }
    }

    /// Removes and returns a reservation whose peers are about to start.
    pub(super) fn take(&mut self, id: Incarnation) -> Option<ClusterSpec> {
        Some(self.specs.remove(&id)?.spec)
    }

    /// Drops the reservations that include any of these peers.
    pub(super) fn discard(&mut self, incarnations: &[Incarnation]) {
        self.specs.retain(|_, reservation| !reservation.spec.contains_any(incarnations));
    }

    /// Drops the reservations of an earlier leader of the same cluster, and those of this leader's failed changes. The
    /// earlier coordinator might have crashed, or been unable to reach this node. If it still tries to start those
    /// peers, it gets an error that they were not prepared.
    pub(super) fn discard_superseded(&mut self, spec: &ClusterSpec) {
        let Some(Introduction { term, .. }) = &spec.introduction else { return };
        self.specs.retain(|_, reservation| {
            let is_earlier = reservation.spec.introduction.as_ref().is_some_and(|earlier| earlier.term <= *term);
            !(is_earlier && reservation.spec.cluster == spec.cluster)
        });
    }

    /// Drops expired reservations, and returns whether there were any.
    pub(super) fn expire(&mut self, now_ms: u64) -> bool {
        self.keep_components_of_slow_changes(now_ms);

        let specs = self.specs.extract_if(.., |_, reservation| reservation.expires_ms <= now_ms).count();
        let components = self.components.extract_if(.., |_, expires_ms| *expires_ms <= now_ms).count();
        let uploads = self.uploads.extract_if(.., |upload| upload.expires_ms <= now_ms).count();
        specs + components + uploads > 0
    }

    fn keep_components_of_slow_changes(&mut self, now_ms: u64) {
        for Reservation { spec, expires_ms } in self.specs.values() {
            let reserved_at_ms = expires_ms - RESERVED_MS;
            if now_ms >= reserved_at_ms + SLOW_MS && !spec.is_new_cluster() {
                let kept_until_ms = self.components.entry(spec.component).or_default();
                *kept_until_ms = (*kept_until_ms).max(*expires_ms);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::node::messages::wire::tests::spec;
    use crate::types::Term;

    #[test]
    fn a_reservation_holds_names_and_component_until_it_expires() {
        let mut reservations = Reservations::default();
        let spec = spec(1, &["kv@h:1", "kv@h:2"]);
        reservations.add(spec.clone(), 100);
        assert!(reservations.has_peer(&"kv@h:2".parse().unwrap()));
        assert!(!reservations.has_peer(&"kv@h:3".parse().unwrap()));
        assert!(!reservations.expire(100 + RESERVED_MS - 1));
        assert_eq!(reservations.components().collect::<Vec<_>>(), [spec.component]);
        assert!(reservations.expire(100 + RESERVED_MS));
        assert_eq!(reservations.components().count(), 0);
        assert_eq!(reservations.take(Incarnation(1)), None, "too late to start it");
    }

    #[test]
    fn a_later_leader_of_a_cluster_discards_the_reservations_of_earlier_ones() {
        let joining = |id: u64, cluster: u128, term: u64| {
            let introduction = Some(Introduction { term: Term(term), peers: BTreeMap::new() });
            let mut joining = ClusterSpec { introduction, ..spec(cluster, &["kv@h:1"]) };
            joining.peers[0].0 = Incarnation(id);
            joining
        };
        let new_cluster = ClusterSpec { peers: vec![(Incarnation(9), "new@h:1".parse().unwrap())], ..spec(1, &[]) };
        let mut reservations = Reservations::default();
        for spec in [joining(1, 1, 3), joining(2, 1, 5), joining(3, 2, 3), new_cluster] {
            reservations.add(spec, 0);
        }
        reservations.discard_superseded(&spec(1, &["kv@h:1"]));
        reservations.discard_superseded(&joining(4, 1, 4));
        let left: Vec<_> =
            [1, 2, 3, 9].into_iter().filter(|id| reservations.take(Incarnation(*id)).is_some()).collect();
        assert_eq!(left, [2, 3, 9], "those of a later leader, of another cluster and of a new one stay");
    }

    #[test]
    fn the_component_of_a_change_that_was_too_slow_stays_for_the_next_attempt() {
        let peers = BTreeMap::from([(Incarnation(9), "kv@h:2".parse().unwrap())]);
        let joining = ClusterSpec { introduction: Some(Introduction { term: Term(1), peers }), ..spec(1, &["kv@h:1"]) };

        for (failed_at_ms, kept) in [(SLOW_MS - 1, 0), (SLOW_MS, 1)] {
            let mut reservations = Reservations::default();
            reservations.add(joining.clone(), 0);
            reservations.expire(failed_at_ms);
            reservations.discard(&joining.incarnations());
            assert_eq!(reservations.components().count(), kept);

            reservations.expire(RESERVED_MS);
            assert_eq!(reservations.components().count(), 0);
        }
    }

    #[test]
    fn reservations_are_bounded() {
        let mut reservations = Reservations::default();
        for number in 0..MAX_RESERVATIONS as u64 {
            assert!(!reservations.is_full());
            let mut spec = spec(1, &["kv@h:1"]);
            spec.peers[0].0 = Incarnation(number);
            reservations.add(spec, 0);
        }
        assert!(reservations.is_full());
    }

    #[test]
    fn an_applied_upgrade_ends_only_its_own_reservation() {
        let mut reservations = Reservations::default();
        let component = Digest::of(b"build");
        for cluster in [1, 1, 2] {
            reservations.keep_component(ClusterId(cluster), component, 0);
        }
        for left in [2, 1, 1] {
            reservations.release_component(ClusterId(1), component);
            assert_eq!(reservations.components().count(), left);
        }
        assert!(reservations.expire(RESERVED_MS));
        assert_eq!(reservations.components().count(), 0);
    }
}
