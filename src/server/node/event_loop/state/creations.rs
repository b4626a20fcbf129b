//! Tracks the peers that coordinators create on this node, until they are hosted or their removal is durable.
//!
//! A peer is first reserved (`reservations`), and then started, which creates its files. From its reservation until
//! it is hosted or discarded, it holds its name and its component without a gap.

use std::collections::{BTreeMap, BTreeSet};

use tokio::sync::oneshot;

use crate::protocol::{NodeRefusal, PeerFailure};
use crate::raft::Write;
use crate::server::node::event_loop::state::reservations::Reservations;
use crate::server::node::messages::wire::{ClusterSpec, PeerRecord};
use crate::types::{ClusterId, Digest, Incarnation, NodeAddr};

/// Tells a coordinator that its peers have started, or why they have not.
pub(in crate::server::node) type StartReply = oneshot::Sender<Result<(), String>>;

/// The peers of this node that are reserved, starting, or being discarded.
pub(in crate::server::node) struct Creations {
    node: NodeAddr,
    reservations: Reservations,
    starting: Vec<StartingPeers>,
    discards: Vec<Discard>,
}

/// Peers of one cluster whose files are being created.
struct StartingPeers {
    spec: ClusterSpec,
    /// The peers whose files are not durable yet.
    missing: BTreeMap<Incarnation, PeerRecord>,
    reply: StartReply,
}

/// A coordinator that waits until the removal of peers is durable.
struct Discard {
    /// Never empty.
    remaining: BTreeSet<Incarnation>,
    reply: oneshot::Sender<()>,
}

/// What keeps a node from taking any new peer.
#[derive(Clone, Copy, Default)]
pub(in crate::server::node) struct Restrictions {
    pub(in crate::server::node) is_disk_full: bool,
    pub(in crate::server::node) is_disk_hung: bool,
    pub(in crate::server::node) is_memory_full: bool,
    pub(in crate::server::node) is_drained: bool,
}

/// How the peers that are hosted or starting use a name.
#[derive(Default)]
pub(in crate::server::node) struct NameUse {
    pub(in crate::server::node) is_taken: bool,
    /// Whether a rolled-back peer has the name, and makes way for the new one.
    pub(in crate::server::node) is_replaced: bool,
    /// Why the peer that has the name does not serve.
    pub(in crate::server::node) limitation: Option<String>,
}

/// The first content of a peer's files.
pub(in crate::server::node) struct NewPeer {
    pub(in crate::server::node) incarnation: Incarnation,
    pub(in crate::server::node) record: PeerRecord,
    pub(in crate::server::node) bootstrap: Write,
}

/// A peer whose files are durable, and which the node must host.
pub(in crate::server::node) struct CreatedPeer {
    pub(in crate::server::node) peer: NewPeer,
    pub(in crate::server::node) is_new_cluster: bool,
    /// The coordinators whose peers have now all started. They get their replies after the node has published this one.
    pub(in crate::server::node) replies: Vec<StartReply>,
}

impl Creations {
    pub(in crate::server::node) fn new(node: NodeAddr) -> Self {
        Self { node, reservations: Reservations::default(), starting: Vec::new(), discards: Vec::new() }
    }

    /// Reserves all peers of `spec` that belong on this node, or none. The error lists those that cannot be created.
    pub(in crate::server::node) fn reserve(
        &mut self,
        spec: ClusterSpec,
        now_ms: u64,
        mut restrictions: Restrictions,
        name_use: impl Fn(&str) -> NameUse,
    ) -> Result<(), Vec<PeerFailure>> {
        let (mut conflicts, mut adds_peer) = (Vec::new(), false);
        for (_, peer) in spec.peers.iter().filter(|(_, peer)| *peer.node() == self.node) {
            let NameUse { is_taken, is_replaced, limitation } = name_use(peer.name());
            adds_peer |= !is_replaced;
            if is_taken || self.reservations.has_peer(peer) {
                let reason = NodeRefusal::NameTaken { name: peer.name(), limitation: limitation.as_deref() }.encode();
                conflicts.push(PeerFailure { peer: peer.clone(), reason });
            }
        }
        if !conflicts.is_empty() {
            return Err(conflicts);
        }

        // A repair needs no more memory than the peer had, and its cluster lacks a voter until then.
        restrictions.is_memory_full &= adds_peer;
        if let Some(reason) = self.refusal(restrictions) {
            return Err(spec.failures_on(&self.node, &reason));
        }
        self.reservations.add(spec, now_ms);
        Ok(())
    }

    /// Reserves a component for an upgrade.
    pub(in crate::server::node) fn keep_component(&mut self, cluster: ClusterId, component: Digest, now_ms: u64) {
        self.reservations.keep_component(cluster, component, now_ms);
    }

    /// Records that a component was reserved for a trial.
    pub(in crate::server::node) fn mark_tried(&mut self, cluster: ClusterId, component: Digest) {
        self.reservations.mark_tried(cluster, component);
    }

    /// Ends the reservation for an upgrade that has been applied.
    pub(crate) fn release_component(&mut self, cluster: ClusterId, component: Digest) {
        self.reservations.release_component(cluster, component);
    }

    /// Drops the reservations of the cluster's earlier changes.
    pub(in crate::server::node) fn discard_superseded(&mut self, spec: &ClusterSpec) {
        self.reservations.discard_superseded(spec);
    }

    /// Drops expired reservations, and returns whether there were any.
    pub(in crate::server::node) fn expire(&mut self, now_ms: u64) -> bool {
        self.reservations.expire(now_ms)
    }

    /// Starts reserved peers, and returns the files to create.
    pub(in crate::server::node) fn start(&mut self, id: Incarnation, reply: StartReply) -> Vec<NewPeer> {
        let Some(spec) = self.reservations.take(id) else {
            let _ = reply.send(Err("it was not prepared here, or too long ago".to_owned()));
            return Vec::new();
        };
        let missing: BTreeMap<_, _> = spec.records_on(&self.node).collect();
        let peers = missing.iter().map(|(incarnation, record)| NewPeer::of(&spec, *incarnation, record.clone()));
        let peers = peers.collect();
        self.starting.push(StartingPeers { spec, missing, reply });
        peers
    }

    /// Handles files that have become durable. Returns `None` if their peer was discarded meanwhile.
    pub(in crate::server::node) fn files_created(&mut self, incarnation: Incarnation) -> Option<CreatedPeer> {
        let starting = self.starting.iter_mut().find(|starting| starting.missing.contains_key(&incarnation))?;
        let record = starting.missing.remove(&incarnation).expect("the peer was just found");
        let peer = NewPeer::of(&starting.spec, incarnation, record);
        let is_new_cluster = starting.spec.is_new_cluster();

        let done = self.starting.extract_if(.., |starting| starting.missing.is_empty());
        Some(CreatedPeer { peer, is_new_cluster, replies: done.map(|done| done.reply).collect() })
    }

    /// Ends each creation that includes one of these peers. Returns the peers whose files were being created.
    pub(in crate::server::node) fn discard(
        &mut self,
        incarnations: &[Incarnation],
    ) -> BTreeMap<Incarnation, PeerRecord> {
        self.reservations.discard(incarnations);
        let discarded = self.starting.extract_if(.., |starting| starting.spec.contains_any(incarnations));
        discarded.flat_map(|starting| starting.missing).collect()
    }

    /// Replies once no restart can bring these peers back.
    pub(in crate::server::node) fn await_removal(&mut self, peers: BTreeSet<Incarnation>, reply: oneshot::Sender<()>) {
        if peers.is_empty() {
            let _ = reply.send(());
        } else {
            self.discards.push(Discard { remaining: peers, reply });
        }
    }

    /// Handles the removal of a peer that has become durable.
    pub(in crate::server::node) fn files_removed(&mut self, incarnation: Incarnation) {
        for discard in &mut self.discards {
            assert!(!discard.remaining.is_empty(), "a complete discard gets its reply at once");
            discard.remaining.remove(&incarnation);
        }
        for discard in self.discards.extract_if(.., |discard| discard.remaining.is_empty()) {
            let _ = discard.reply.send(());
        }
    }

    /// Whether a peer is reserved or starting.
    pub(in crate::server::node) fn contains(&self, incarnation: Incarnation) -> bool {
        self.specs().any(|spec| spec.contains_any(&[incarnation]))
    }

    /// The peers that are reserved or starting.
    pub(in crate::server::node) fn specs(&self) -> impl Iterator<Item = &ClusterSpec> {
        self.starting.iter().map(|starting| &starting.spec).chain(self.reservations.specs())
    }

    /// The components that must not be deleted, although no hosted peer might run them.
    pub(in crate::server::node) fn components(&self) -> impl Iterator<Item = Digest> {
        self.starting.iter().map(|starting| starting.spec.component).chain(self.reservations.components())
    }

    fn refusal(&self, restrictions: Restrictions) -> Option<String> {
        if restrictions.is_disk_full {
            Some("the disk of the node is full: make room there".to_owned())
        } else if restrictions.is_disk_hung {
            Some(format!("a disk of the node does not answer: `zraft status {}` names it", self.node))
        } else if restrictions.is_memory_full {
            let remedy = "choose another node, raise its memory limit, or move or delete clusters there";
            Some(format!("the memory of the node is full, so it takes no new peer: {remedy}"))
        } else if restrictions.is_drained {
            Some(format!("the node is drained: choose another, or run `zraft drain {} --cancel`", self.node))
        } else if self.reservations.is_full() {
            Some("too many clusters are being created or changed on this node; try again later".to_owned())
        } else {
            None
        }
    }
}

impl NewPeer {
    fn of(spec: &ClusterSpec, incarnation: Incarnation, record: PeerRecord) -> Self {
        Self { incarnation, record, bootstrap: spec.bootstrap(incarnation) }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;
    use crate::server::node::messages::wire::tests::spec;

    const A: Incarnation = Incarnation(1);
    const B: Incarnation = Incarnation(2);

    fn creations() -> Creations {
        Creations::new("h:1".parse().unwrap())
    }

    fn reserve(creations: &mut Creations, spec: ClusterSpec) -> Result<(), Vec<PeerFailure>> {
        creations.reserve(spec, 0, Restrictions::default(), |_| NameUse::default())
    }

    /// The peers `A` and `B` are on this node, and a third is elsewhere.
    fn reserved() -> Creations {
        let mut creations = creations();
        reserve(&mut creations, spec(1, &["a@h:1", "b@h:1", "c@h:2"])).unwrap();
        creations
    }

    /// Whether the peers are known and keep their component.
    fn holds(creations: &Creations) -> bool {
        assert_eq!(creations.components().count(), creations.specs().count());
        creations.contains(B)
    }

    #[test]
    fn a_coordinator_gets_its_reply_once_all_its_peers_here_are_durable() {
        let mut creations = reserved();
        assert!(holds(&creations));
        let (reply, _started) = oneshot::channel();
        let peers = creations.start(A, reply);
        assert_eq!(Vec::from_iter(peers.iter().map(|peer| peer.incarnation)), [A, B]);
        assert!(!creations.expire(u64::MAX) && holds(&creations), "only a reservation expires");

        let first = creations.files_created(B).unwrap();
        assert_eq!(first.peer.record.peer.name(), "b");
        assert!(first.is_new_cluster && first.replies.is_empty() && holds(&creations));
        assert_eq!(creations.files_created(A).unwrap().replies.len(), 1);
        assert!(!holds(&creations));
    }

    #[test]
    fn peers_whose_reservation_has_expired_or_was_discarded_do_not_start() {
        let mut expired = reserved();
        assert!(expired.expire(u64::MAX));
        let mut discarded = reserved();
        assert!(discarded.discard(&[B]).is_empty(), "there are no files yet");

        for mut creations in [expired, discarded] {
            let (reply, mut started) = oneshot::channel();
            assert!(creations.start(A, reply).is_empty() && !holds(&creations));
            assert!(started.try_recv().unwrap().is_err());
        }
    }

    #[test]
    fn a_discarded_peer_is_not_hosted_when_its_files_become_durable() {
        let mut creations = reserved();
        let (reply, mut started) = oneshot::channel();
        creations.start(A, reply);
        creations.files_created(A).unwrap();
        assert_eq!(Vec::from_iter(creations.discard(&[A]).into_keys()), [B]);
        assert!(creations.files_created(B).is_none() && !holds(&creations));
        assert_eq!(started.try_recv(), Err(TryRecvError::Closed));
    }

    #[test]
    fn a_discard_is_confirmed_once_all_its_removals_are_durable() {
        let mut creations = creations();
        let [mut none, mut one, mut both] = [&[][..], &[A], &[A, B]].map(|peers| {
            let (reply, removed) = oneshot::channel();
            creations.await_removal(peers.iter().copied().collect(), reply);
            removed
        });
        assert!(none.try_recv().is_ok() && one.try_recv().is_err());
        creations.files_removed(A);
        assert!(one.try_recv().is_ok() && both.try_recv().is_err());
        creations.files_removed(B);
        assert!(both.try_recv().is_ok());
    }

    #[test]
    fn a_name_that_is_reserved_or_taken_fails_the_whole_reservation() {
        let mut creations = reserved();
        let other = spec(2, &["b@h:1", "x@h:1", "y@h:1", "x@h:2"]);
        let name_use = |name: &str| NameUse { is_taken: name == "x", ..NameUse::default() };
        let failures = creations.reserve(other, 0, Restrictions::default(), name_use).unwrap_err();
        assert_eq!(Vec::from_iter(failures.iter().map(|failure| failure.peer.to_string())), ["b@h:1", "x@h:1"]);
        assert!(reserve(&mut creations, spec(3, &["y@h:1"])).is_ok());
    }

    #[test]
    fn a_node_whose_memory_is_full_still_replaces_a_rolled_back_peer() {
        let full = Restrictions { is_memory_full: true, ..Restrictions::default() };
        let name_use = |name: &str| NameUse { is_replaced: name == "x", ..NameUse::default() };
        assert!(creations().reserve(spec(2, &["x@h:1", "y@h:1"]), 0, full, name_use).is_err());
        assert!(creations().reserve(spec(2, &["x@h:1", "y@h:2"]), 0, full, name_use).is_ok());
    }

    #[test]
    fn a_node_that_is_full_drained_or_busy_takes_no_peers() {
        let mut creations = creations();
        let mut reserve = |number, restrictions| {
            let peers = vec![(Incarnation(number), format!("p{number}@h:1").parse().unwrap())];
            let spec = ClusterSpec { peers, ..spec(1, &[]) };
            creations.reserve(spec, 0, restrictions, |_| NameUse::default()).err().map(|all| all[0].reason.clone())
        };
        let drained = Restrictions { is_drained: true, ..Restrictions::default() };
        assert!(reserve(0, Restrictions { is_disk_hung: true, ..drained }).unwrap().contains("does not answer"));
        assert!(reserve(0, Restrictions { is_memory_full: true, ..drained }).unwrap().contains("memory"));
        assert!(reserve(0, Restrictions { is_disk_full: true, ..drained }).unwrap().contains("disk"));
        assert!(reserve(0, drained).unwrap().contains("drained"));
        assert!((0..1_000).find_map(|number| reserve(number, Restrictions::default())).unwrap().contains("too many"));
    }
}
