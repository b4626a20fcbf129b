//! Tests snapshots that no correct node would send, over real QUIC. The node discards them, and the cluster loses
//! nothing.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use zraft::client::Client;
use zraft::codec;
use zraft::protocol::{PeerFailure, PeerStatus};
use zraft::raft::{Configuration, Envelope, Message, SnapshotMeta};
use zraft::replica::PeerMessage;
use zraft::store::SnapshotIdentity;
use zraft::transport::{Connection, Protocol, Upload, UploadResponse, send_bulk, start_upload};
use zraft::types::{ClusterId, Incarnation, Index, LogPosition, NodeAddr, PeerId, Term};

use crate::harness::{MAX_WAIT, Nodes, runtime};
use crate::hostile_clients::memory;
use crate::hostile_peers::{
    FAR, Mallory, PeerFrame, assert_unharmed, leader_first, number_of, prepare, status, until, until_members,
};

/// Options that make peers take snapshots early.
const OPTIONS: [&str; 4] = ["--max-log-count", "5", "--min-log-percent", "0"];
const SNAPSHOT_SUFFIX: &str = ".snap";
/// The test announces a snapshot of a few hundred bytes, then sends up to this many. The node must not keep them.
const ENDLESS_BYTES: usize = 256 << 20;
const CHUNK_BYTES: usize = 1 << 20;
const MAX_GROWTH_BYTES: u64 = 64 << 20;

/// The requests and replies of bulk transfers, as in `node::messages::wire`.
#[derive(Serialize)]
enum BulkRequest {
    WhereSnapshots,
}

#[derive(Debug, Deserialize)]
#[expect(dead_code, reason = "some fields are only printed")]
enum BulkReply {
    Done,
    Failed(Vec<PeerFailure>),
    Refused(String),
    SnapshotsAt(NodeAddr),
}

#[derive(Serialize)]
struct SnapshotOffer {
    frame: PeerFrame,
    identity: SnapshotIdentity,
}

/// A complete snapshot file.
struct SnapshotFile {
    bytes: Vec<u8>,
    identity: SnapshotIdentity,
}

fn snapshot_dir(nodes: &Nodes, of: &PeerStatus) -> PathBuf {
    nodes.data(number_of(nodes, &of.peer)).join("snapshots").join(format!("{:016x}", of.incarnation.0))
}

fn names_in(dir: &Path) -> Vec<String> {
    std::fs::read_dir(dir).unwrap().map(|file| file.unwrap().file_name().into_string().unwrap()).collect()
}

fn parts_in(dir: &Path) -> usize {
    names_in(dir).iter().filter(|name| name.ends_with(".part")).count()
}

/// Reads the newest snapshot of a peer whose node is down.
fn snapshot_of(nodes: &Nodes, peer: &PeerStatus) -> SnapshotFile {
    let dir = snapshot_dir(nodes, peer);
    let position = |name: &str| {
        let (index, term) = name.strip_suffix(SNAPSHOT_SUFFIX)?.split_once('-')?;
        Some(LogPosition::new(Term(term.parse().ok()?), Index(index.parse().ok()?)))
    };
    let newest = names_in(&dir).into_iter().filter_map(|name| Some((position(&name)?, name)));
    let (position, name) = newest.max().expect("the peer has a snapshot");
    let bytes = std::fs::read(dir.join(name)).unwrap();
    let identity = SnapshotIdentity::of(position, bytes.len() as u64, &bytes).unwrap();
    SnapshotFile { bytes, identity }
}

/// Connects to the address at which a node receives snapshots.
async fn connect(mallory: &Mallory, to: &PeerId) -> Connection {
    let bulk = mallory.endpoint.connect(to.node(), Protocol::Bulk).await.unwrap();
    let request = codec::encode(&BulkRequest::WhereSnapshots);
    let reply = send_bulk(&bulk, &request, &[][..], 0).await.unwrap();
    let BulkReply::SnapshotsAt(at) = codec::decode(&reply).unwrap() else { panic!("the node names no address") };
    mallory.endpoint.connect_at(to.node(), &at, Protocol::Snapshot).await.unwrap()
}

async fn offer_as(
    connection: &Connection,
    cluster: ClusterId,
    (from, to): (Incarnation, Incarnation),
    identity: SnapshotIdentity,
) -> UploadResponse {
    let meta =
        SnapshotMeta { position: identity.position, time_ms: 1, configuration: Configuration::of(BTreeMap::new()) };
    let envelope = Envelope { from, to, term: Term(FAR), message: Message::Snapshot { meta } };
    let frame = PeerFrame { cluster, message: PeerMessage { envelope, piggyback: None }, is_disk_full: false };
    start_upload(connection, &codec::encode(&SnapshotOffer { frame, identity })).await.unwrap()
}

/// Extracts the reason from a refusal.
fn refusal(reply: &[u8]) -> String {
    match codec::decode(reply).unwrap() {
        BulkReply::Refused(reason) => reason,
        other => panic!("the snapshot was not refused: {other:?}"),
    }
}

fn declined(answer: UploadResponse) -> String {
    match answer {
        UploadResponse::Replied(reply) => refusal(&reply),
        UploadResponse::Wanted(_) => panic!("the node wants the snapshot"),
    }
}

fn wanted(answer: UploadResponse) -> Upload {
    match answer {
        UploadResponse::Wanted(upload) => upload,
        UploadResponse::Replied(reply) => panic!("the snapshot is refused: {}", refusal(&reply)),
    }
}

/// Waits until a peer has a snapshot.
async fn until_snapshot(client: &Client, nodes: &Nodes, peer: &PeerId) -> PeerStatus {
    until("there is a snapshot", async || {
        nodes.run_ok(&["kv", "put", &peer.to_string(), "a", "before"]);
        let status = status(client, peer).await;
        (status.snapshot > Index::ZERO).then_some(status)
    })
    .await
}

#[test]
fn a_snapshot_of_a_peer_that_is_no_member_is_refused_before_any_of_it_is_stored() {
    let (mut nodes, peers) = prepare(1, &OPTIONS);
    runtime().block_on(async {
        let client = nodes.client();
        let all = leader_first(&client, &peers).await;
        let (leader, follower) = (&all[0], &all[2]);
        let (cluster, other) = (leader.cluster, ClusterId(leader.cluster.0 ^ 1));
        let (from, to) = (follower.incarnation, leader.incarnation);
        until_snapshot(&client, &nodes, &follower.peer).await;
        let refused = async || status(&client, &leader.peer).await.refused;

        // Mallory's own node has no peer of the cluster.
        let mallory = Mallory::with_the_key_of(&nodes, 3);
        let position = LogPosition::new(Term(FAR), Index(FAR));
        let any = SnapshotIdentity { position, size_bytes: 1 << 20, checksum: 0 };
        let connection = connect(&mallory, &leader.peer).await;
        let cases = [
            (cluster, to, "lives on another node, or has left the cluster"),
            (other, to, "of another cluster"),
            (cluster, Incarnation(1), "does not live here"),
        ];
        for (cluster, to, why) in cases {
            let before = refused().await;
            let reason = declined(offer_as(&connection, cluster, (from, to), any).await);
            assert!(reason.contains(why), "{reason}");
            let is_counted = to == leader.incarnation;
            assert_eq!(refused().await, before + u64::from(is_counted), "{why}");
        }
        assert_eq!(parts_in(&snapshot_dir(&nodes, leader)), 0);

        // The node accepts the same offer if it comes from the node that hosts that peer.
        nodes.kill(number_of(&nodes, &follower.peer));
        let mallory = Mallory::with_the_key_of(&nodes, number_of(&nodes, &follower.peer));
        let connection = connect(&mallory, &leader.peer).await;
        wanted(offer_as(&connection, cluster, (from, to), any).await).give_up();

        // Once that peer has left the cluster, the offer is refused.
        let rest = [leader.peer.clone(), all[1].peer.clone()];
        client.set_new_conf(&rest[0], &rest, &peers, MAX_WAIT).await.unwrap();
        for peer in &rest {
            let target = until_members(&client, peer, rest.len()).await;
            let connection = connect(&mallory, peer).await;
            let reason = declined(offer_as(&connection, cluster, (from, target.incarnation), any).await);
            assert!(reason.contains(cases[0].2), "{reason}");
        }
        assert_unharmed(&nodes, &rest);
    });
}

#[test]
fn a_snapshot_that_differs_from_its_announcement_or_never_ends_leaves_nothing() {
    let (mut nodes, peers) = prepare(0, &OPTIONS);
    runtime().block_on(async {
        let client = nodes.client();
        let all = leader_first(&client, &peers).await;
        let (leader, liar) = (&all[0], &all[2]);
        until_snapshot(&client, &nodes, &liar.peer).await;
        nodes.kill(number_of(&nodes, &liar.peer));
        let SnapshotFile { bytes, identity } = snapshot_of(&nodes, liar);
        let mallory = Mallory::with_the_key_of(&nodes, number_of(&nodes, &liar.peer));
        let connection = connect(&mallory, &leader.peer).await;
        let dir = snapshot_dir(&nodes, leader);
        let offer = async |identity| {
            offer_as(&connection, leader.cluster, (liar.incarnation, leader.incarnation), identity).await
        };

        // No disk has that much space.
        let reason = declined(offer(SnapshotIdentity { size_bytes: u64::MAX / 2, ..identity }).await);
        assert!(reason.contains("no room"), "{reason}");

        let mut flipped = bytes.clone();
        flipped[bytes.len() / 2] ^= 1;
        let longer = [&bytes[..], &[0]].concat();
        let (position, size_bytes, checksum) = (identity.position, identity.size_bytes, identity.checksum);
        let later = LogPosition { index: position.index.next(), ..position };
        let lies = [
            (flipped, identity, "checksum"),
            (bytes.clone(), SnapshotIdentity { checksum: checksum ^ 1, ..identity }, "not the announced one"),
            (bytes.clone(), SnapshotIdentity { position: later, ..identity }, "it is the snapshot"),
            (longer, SnapshotIdentity { size_bytes: size_bytes + 1, ..identity }, "something follows its end"),
            (vec![0x5a; bytes.len()], identity, "does not begin like a snapshot"),
        ];
        for (sent, identity, why) in lies {
            let mut upload = wanted(offer(identity).await);
            assert_eq!(upload.from(), 0, "nothing is kept of earlier uploads");
            upload.send(sent.into()).await.unwrap();
            let reason = refusal(&upload.finish().await.unwrap());
            assert!(reason.contains(why), "{reason}");
            assert_eq!(parts_in(&dir), 0, "{why}");
        }

        // The transfer of a truncated file could be resumed, so one such file is kept per peer.
        for cut in [bytes.len() / 2, bytes.len() - 1] {
            let mut upload = wanted(offer(identity).await);
            upload.send(Bytes::copy_from_slice(&bytes[..cut])).await.unwrap();
            upload.finish().await.unwrap_err();
            assert!(parts_in(&dir) <= 1);
        }

        // The node stops reading an endless upload and discards it.
        let before = memory(&nodes, number_of(&nodes, &leader.peer));
        let endless = async {
            let mut upload = wanted(offer(SnapshotIdentity { checksum: checksum ^ 1, ..identity }).await);
            let mut sent_bytes = 0;
            while sent_bytes < ENDLESS_BYTES && upload.send(vec![0; CHUNK_BYTES].into()).await.is_ok_and(|more| more) {
                sent_bytes += CHUNK_BYTES;
            }
            sent_bytes
        };
        let sent_bytes = timeout(MAX_WAIT, endless).await.expect("the upload ends");
        assert!(sent_bytes < ENDLESS_BYTES, "all of it was read");
        let grown = memory(&nodes, number_of(&nodes, &leader.peer)).saturating_sub(before);
        assert!(grown < MAX_GROWTH_BYTES, "the node has grown by {grown} bytes");

        drop((connection, mallory));
        assert_unharmed(&nodes, &[all[0].peer.clone(), all[1].peer.clone()]);
        let kept: u64 =
            names_in(&dir).iter().map(|name| std::fs::metadata(dir.join(name)).map_or(0, |file| file.len())).sum();
        assert!(kept < CHUNK_BYTES as u64, "{kept} bytes are kept");
    });
    // When the member's real node is back, all three peers converge.
    let number = (0..3).find(|number| nodes.status(&peers[*number]).is_none()).unwrap();
    nodes.start_node(number);
    nodes.until_equal("kv");
    assert_unharmed(&nodes, &peers);
}
