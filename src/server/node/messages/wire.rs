//! What nodes send each other, and the record that a node stores for each of its peers.
//!
//! - [`NodeFrame`]: small messages on the link between two nodes.
//! - [`BulkRequest`] and [`BulkReply`]: requests that can carry a component, each on its own connection.
//! - [`SnapshotOffer`]: the header of a snapshot transfer.
//!
//! `codec` encodes these types without field names or versions, so any change to them changes the bytes. The tests in
//! `tests::formats` detect that, and explain what to do.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::access::AccessList;
use crate::codec::{self, DecodeError};
use crate::machine::{Command, Genesis};
use crate::protocol::PeerFailure;
use crate::raft::{Configuration, LogOutline, SnapshotMeta, Write, WriteToken};
use crate::replica::PeerMessage;
use crate::settings::Settings;
use crate::store::{SeenOpening, SnapshotIdentity, StoredPeer};
use crate::transport::Protocol;
use crate::types::{ClusterId, Digest, Incarnation, Index, LogPosition, NodeAddr, PeerId, Term};

/// Maximum length of a failure reason. The reasons of all peers must fit into one reply.
const MAX_REASON_CHARS: usize = 1000;

/// A message on the link between two nodes. Add new variants at the end, and record their protocol version in
/// [`NodeFrame::since`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "nearly all are of the large kind")]
pub(in crate::server::node) enum NodeFrame {
    /// A message from one peer to another.
    Peer(PeerFrame),
    /// A request or reply about whether a peer is still a member: see `peer::removal_check`.
    RemovalCheck(RemovalCheckFrame),
    /// The sender is alive, and shares a quiescent cluster with the receiver: see `event_loop::quiescence`.
    Alive {
        /// Identifies the sender's process: random at each start.
        life: u64,
        /// As in [`PeerFrame`].
        is_disk_full: bool,
    },
    /// The receiver's files lack an opening that the sender has seen: see `crate::server::store_histories`.
    Outdated(SeenOpening),
    /// The time on the sender's own clock: see `clocks`.
    Clock {
        /// In milliseconds since the Unix epoch.
        wall_ms: u64,
    },
    /// The sender's CPU architecture: see `telemetry::architectures`.
    Architecture(String),
    /// The sender's peer leads the cluster of `to`, and has archived its log up to `index`. Only sent in clusters with an
    /// archive, whose feature level ensures that the receiver knows it.
    Archived {
        /// The receiving peer.
        to: Incarnation,
        /// The last archived entry.
        index: Index,
    },
}

impl NodeFrame {
    /// The version of the protocol that introduced this message. It is not sent on connections of older versions.
    pub(in crate::server::node) fn since(&self) -> Protocol {
        match self {
            Self::RemovalCheck(RemovalCheckFrame { content: RemovalCheck::Recovered { .. }, .. }) => Protocol::Peer,
            Self::Peer(_) | Self::RemovalCheck(_) | Self::Alive { .. } => Protocol::PeerV1,
            Self::Outdated(_) | Self::Clock { .. } | Self::Architecture(_) | Self::Archived { .. } => Protocol::Peer,
        }
    }
}

/// A message from one peer to another.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::server::node) struct PeerFrame {
    pub(in crate::server::node) cluster: ClusterId,
    pub(in crate::server::node) message: PeerMessage,
    /// Whether the disk of the sender's node is full: see `safety::disk_space`.
    pub(in crate::server::node) is_disk_full: bool,
}

impl PeerFrame {
    /// Returns the snapshot that the message announces, if any. Such a message is useless without the snapshot's file,
    /// so it travels in the header of the transfer.
    pub(in crate::server::node) fn snapshot(&self) -> Option<LogPosition> {
        match &self.message.envelope.message {
            crate::raft::Message::Snapshot { meta } => Some(meta.position),
            _ => None,
        }
    }
}

/// A request or reply about whether a peer is still a member of its cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::server::node) struct RemovalCheckFrame {
    pub(in crate::server::node) cluster: ClusterId,
    pub(in crate::server::node) from: Incarnation,
    /// Equal to `from` if the request is for whichever peer leads the cluster on the receiving node. Older versions
    /// ignore such requests.
    pub(in crate::server::node) to: Incarnation,
    pub(in crate::server::node) content: RemovalCheck,
}

/// The content of a removal check.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::server::node) enum RemovalCheck {
    /// Asks whether the sender is still a member.
    OpenRequest,
    /// The receiver is not a member of the cluster. The sender is its leader.
    Left {
        /// The sender's term.
        term: Term,
    },
    /// The cluster was recovered from the sender's files, without the receiver.
    Recovered {
        /// The term in which the recovered cluster began.
        term: Term,
        /// The log with which it began.
        log: LogOutline,
    },
}

/// The header of a bulk transfer. The body is a component, or empty.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::server::node) enum BulkRequest {
    /// Asks for the address at which this node receives snapshots. No body.
    WhereSnapshots,
    /// Prepares this node's peers of a cluster: compiles and test-starts the component in the body, and reserves the
    /// peers' names for a while (`event_loop::reservations`).
    Prepare(Box<ClusterSpec>),
    /// Starts the peers that were prepared under this [`ClusterSpec::id`]. No body.
    Start(Incarnation),
    /// Deletes these peers, prepared or started. No body.
    Discard(Vec<Incarnation>),
    /// Compiles and test-starts the component in the body, which the cluster runs or is about to be upgraded to. The
    /// node keeps it for a while (`event_loop::reservations`), and then for as long as a peer's files need it.
    Component(Genesis),
    /// Asks for the named component. The receiver sends it in a [`Component`](Self::Component) request. No body.
    WantComponent(Genesis),
}

/// The reply to a bulk transfer.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::server::node) enum BulkReply {
    /// The request succeeded.
    Done,
    /// The request failed because of these peers. Nothing has changed.
    Failed(Vec<PeerFailure>),
    /// The request was refused for this reason.
    Refused(String),
    /// The address at which the node receives snapshots.
    SnapshotsAt(NodeAddr),
}

/// The header of a snapshot transfer. The body is the snapshot's file.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::server::node) struct SnapshotOffer {
    /// The message that the peer gets once the file is stored.
    pub(in crate::server::node) frame: PeerFrame,
    /// Identifies the file, so an interrupted transfer can be resumed.
    pub(in crate::server::node) identity: SnapshotIdentity,
}

/// The peers to be created: all peers of a new cluster, or those that join an existing one. All nodes get the same
/// specification.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::server::node) struct ClusterSpec {
    pub(in crate::server::node) cluster: ClusterId,
    pub(in crate::server::node) peers: Vec<(Incarnation, PeerId)>,
    pub(in crate::server::node) component: Digest,
    pub(in crate::server::node) config: Bytes,
    pub(in crate::server::node) settings: Settings,
    /// The access list of a new cluster. Peers that join a cluster get it with the state.
    pub(in crate::server::node) access: AccessList,
    /// When the cluster was created, in milliseconds since the Unix epoch. It is the time of the first entry.
    pub(in crate::server::node) time_ms: u64,
    /// Set for peers that join a cluster, and for those of a cluster that is created from a backup.
    pub(in crate::server::node) introduction: Option<Introduction>,
    /// The snapshot that the first peer starts from. Only that peer's node, which coordinates the creation, has it.
    #[serde(skip)]
    pub(in crate::server::node) base: Option<SnapshotMeta>,
}

impl ClusterSpec {
    pub(in crate::server::node) fn genesis(&self) -> Genesis {
        Genesis {
            cluster: self.cluster,
            component: self.component,
            config: self.config.clone(),
            settings: self.settings,
        }
    }

    /// Whether these are all the peers of their cluster, which means that it is new or restored from a backup.
    pub(in crate::server::node) fn is_new_cluster(&self) -> bool {
        let is_among_these = |member: &Incarnation| self.contains_any(&[*member]);
        self.introduction.iter().flat_map(|introduction| introduction.peers.keys()).all(is_among_these)
    }

    /// The records of the peers on a node.
    pub(in crate::server::node) fn records_on<'a>(
        &'a self,
        node: &'a NodeAddr,
    ) -> impl Iterator<Item = (Incarnation, PeerRecord)> + 'a {
        let here = self.peers.iter().filter(move |(_, peer)| peer.node() == node);
        here.map(|(incarnation, peer)| {
            let introduction = self.introduction.clone();
            (*incarnation, PeerRecord { peer: peer.clone(), genesis: self.genesis(), introduction })
        })
    }

    /// The first write of a peer: a new cluster's configuration and its access list. A peer that joins a cluster begins
    /// with an empty log, and gets all entries from the leader.
    pub(in crate::server::node) fn bootstrap(&self, peer: Incarnation) -> Write {
        if let Some(base) = self.base.as_ref().filter(|_| self.id() == Some(peer)) {
            return Write::from_snapshot(base.clone());
        }
        if self.introduction.is_some() {
            return Write::new(WriteToken::default());
        }
        let peers = Write::bootstrap(Configuration::of(self.peers.iter().cloned().collect()), self.time_ms);
        if self.access == AccessList::default() {
            return peers;
        }
        let command = Command::SetAccess { by: None, expected: Index::ZERO, list: self.access.clone() };
        peers.and_command(command.encode())
    }

    /// Identifies these peers on their nodes until they have started: the replica ID of the first.
    pub(in crate::server::node) fn id(&self) -> Option<Incarnation> {
        self.peers.first().map(|(incarnation, _)| *incarnation)
    }

    pub(in crate::server::node) fn incarnations(&self) -> Vec<Incarnation> {
        self.peers.iter().map(|(incarnation, _)| *incarnation).collect()
    }

    pub(in crate::server::node) fn contains_any(&self, incarnations: &[Incarnation]) -> bool {
        self.peers.iter().any(|(incarnation, _)| incarnations.contains(incarnation))
    }

    pub(in crate::server::node) fn nodes(&self) -> BTreeSet<NodeAddr> {
        self.peers.iter().map(|(_, peer)| peer.node().clone()).collect()
    }

    /// Returns a failure with this reason for each peer on a node.
    pub(in crate::server::node) fn failures_on(&self, node: &NodeAddr, reason: &str) -> Vec<PeerFailure> {
        let here = self.peers.iter().filter(|(_, peer)| peer.node() == node);
        let reason = shorten_reason(reason);
        here.map(|(_, peer)| PeerFailure { peer: peer.clone(), reason: reason.clone() }).collect()
    }
}

/// Truncates a reason to [`MAX_REASON_CHARS`].
pub(in crate::server::node) fn shorten_reason(reason: &str) -> String {
    reason.chars().take(MAX_REASON_CHARS).collect()
}

/// What a node stores for each of its peers. The store sees only bytes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerRecord {
    /// The peer's name, and this node.
    pub peer: PeerId,
    /// What its cluster was created with.
    pub genesis: Genesis,
    /// Set for a peer that joined an existing cluster.
    pub introduction: Option<Introduction>,
}

impl PeerRecord {
    pub(in crate::server::node) fn encode(&self) -> Bytes {
        codec::encode(self).into()
    }

    /// Decodes the record of a stored peer, and applies any node address changes made since it was written.
    pub(in crate::server::node) fn read(stored: &StoredPeer) -> Result<Self, DecodeError> {
        let mut record: Self = codec::decode(&stored.record)?;
        let moved = &stored.restored.moved;
        let others = record.introduction.iter_mut().flat_map(|introduction| &mut introduction.peers);
        for (incarnation, peer) in others.chain([(&stored.incarnation, &mut record.peer)]) {
            if let Some(node) = moved.get(incarnation) {
                *peer = peer.on(node.clone());
            }
        }
        Ok(record)
    }
}

/// What a joining peer initially knows about its cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Introduction {
    /// The term of the leader that requested the peer's creation.
    pub term: Term,
    /// The members at that time, and the peers that join together with this one.
    pub peers: BTreeMap<Incarnation, PeerId>,
}

#[cfg(test)]
pub(in crate::server::node) mod tests {
    use super::*;
    use crate::access::Access;
    use crate::protocol::{MAX_CONFIG_BYTES, MAX_PEERS};
    use crate::raft::{Entry, Payload};
    use crate::transport::MAX_BULK_HEADER_BYTES;

    /// A new cluster with these peers, whose incarnations count from 1.
    pub fn spec(cluster: u128, peers: &[&str]) -> ClusterSpec {
        ClusterSpec {
            cluster: ClusterId(cluster),
            peers: peers.iter().zip(1..).map(|(peer, id)| (Incarnation(id), peer.parse().unwrap())).collect(),
            component: Digest::of(&cluster.to_le_bytes()),
            config: Bytes::new(),
            settings: crate::settings::Settings::default(),
            access: AccessList::default(),
            time_ms: 7,
            introduction: None,
            base: None,
        }
    }

    #[test]
    fn each_node_creates_its_own_peers_with_the_same_first_entries() {
        let spec = spec(1, &["a@h:1", "b@h:2", "c@h:1"]);
        let names = |node: &str| -> Vec<String> {
            let node = node.parse().unwrap();
            spec.records_on(&node).map(|(_, record)| record.peer.name().to_owned()).collect()
        };
        assert_eq!((names("h:1"), names("h:2")), (vec!["a".to_owned(), "c".to_owned()], vec!["b".to_owned()]));
        assert_eq!(spec.nodes().len(), 2);
        assert_eq!(spec.failures_on(&"h:1".parse().unwrap(), "why").len(), 2);
        let Payload::Membership(configuration) = &spec.bootstrap(Incarnation(1)).entries[0].payload else { panic!() };
        assert_eq!(configuration.voters.len(), 3);
        assert_eq!(spec.bootstrap(Incarnation(2)).entries[0].time_ms, spec.time_ms);
    }

    #[test]
    fn the_access_list_is_in_the_log_of_a_new_cluster_before_the_first_write() {
        let open = spec(1, &["a@h:1"]);
        assert_eq!(open.bootstrap(Incarnation(1)).entries.len(), 1);
        let list = AccessList { default: None, ..AccessList::default() };
        let closed = ClusterSpec { access: list.clone(), ..open };
        let Write { entries, hard_state, .. } = closed.bootstrap(Incarnation(1));
        let [_, Entry { index: Index(2), payload: Payload::Data(data), .. }] = &entries[..] else {
            panic!("{entries:?}")
        };
        assert_eq!(Command::decode(data), Ok(Command::SetAccess { by: None, expected: Index::ZERO, list }));
        assert_eq!(hard_state.map(|state| state.commit), Some(Index(2)), "committed like the configuration");
    }

    #[test]
    fn only_the_first_peer_begins_with_the_snapshot_of_a_backup_and_no_other_node_hears_of_it() {
        let position = LogPosition::new(Term(3), Index(9));
        let base = SnapshotMeta { position, time_ms: 7, configuration: Configuration::default() };
        let introduction = Some(Introduction { term: Term(3), peers: BTreeMap::new() });
        let spec = ClusterSpec { introduction, base: Some(base.clone()), ..spec(1, &["a@h:1", "b@h:2"]) };
        let mut begun = crate::raft::PersistentState::default();
        begun.replay(&spec.bootstrap(Incarnation(1))).unwrap();
        assert_eq!((begun.last_position(), begun.last_time_ms, begun.snapshot), (position, 7, Some(base)));
        assert_eq!((begun.hard_state.term, begun.hard_state.commit), (position.term, position.index));
        assert_eq!(spec.bootstrap(Incarnation(2)), Write::new(WriteToken::default()));
        let sent: ClusterSpec = codec::decode(&codec::encode(&spec)).unwrap();
        assert_eq!(sent, ClusterSpec { base: None, ..spec });
    }

    #[test]
    fn the_largest_specification_fits_into_the_header_of_a_transfer() {
        let longest = |name: &str| format!("{}@{}:65535", name.repeat(PeerId::MAX_NAME_LEN), "h".repeat(253));
        let names: Vec<_> =
            ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l", "m", "n", "o"].map(longest).into();
        let mut largest = spec(1, &names.iter().map(String::as_str).collect::<Vec<_>>());
        assert_eq!(largest.peers.len(), MAX_PEERS);
        largest.config = vec![0; MAX_CONFIG_BYTES].into();
        let name = |number: usize| format!("{number:0>width$}", width = AccessList::MAX_NAME_LEN);
        largest.access.named = (0..AccessList::MAX_NAMED).map(|number| (name(number), Access::Write)).collect();
        assert_eq!(largest.access.check(), Ok(()));
        let peers = largest.peers.iter().cloned().collect();
        largest.introduction = Some(Introduction { term: crate::types::Term(u64::MAX), peers });
        let size_bytes = codec::encode(&BulkRequest::Prepare(Box::new(largest))).len();
        assert!(size_bytes <= MAX_BULK_HEADER_BYTES, "{size_bytes}");
    }
}
