//! Tests nodes with valid certificates that send messages no correct node would send, over real QUIC. The messages are
//! refused and logged, and the cluster loses nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use tokio::time::{sleep, timeout};
use zraft::client::Client;
use zraft::codec;
use zraft::feature_level::FeatureLevel;
use zraft::protocol::PeerStatus;
use zraft::raft::{AppendReply, Configuration, Entry, Envelope, Message, Payload, SnapshotMeta};
use zraft::replica::{PeerMessage, Piggyback, Report};
use zraft::transport::{Credentials, Endpoint, PeerLink, TlsFiles};
use zraft::types::{ClusterId, HashChain, Incarnation, Index, LogPosition, NodeAddr, PeerId, Term};

use crate::harness::{MAX_WAIT, Nodes, runtime};

/// A term and index that no cluster reaches on its own.
pub const FAR: u64 = 1_000_000;
const REFUSED: &str = "refused a message of a peer";

/// The messages between nodes, as in `node::messages::wire`.
#[derive(Serialize)]
enum NodeFrame {
    Peer(PeerFrame),
}

#[derive(Serialize)]
pub struct PeerFrame {
    pub cluster: ClusterId,
    pub message: PeerMessage,
    pub is_disk_full: bool,
}

/// An attacker with the key of a node.
pub struct Mallory {
    pub endpoint: Endpoint,
    links: BTreeMap<NodeAddr, PeerLink>,
}

impl Mallory {
    pub fn with_the_key_of(nodes: &Nodes, number: usize) -> Self {
        let stem = nodes.address(number).as_str().replace(':', "-");
        let credentials = Credentials::load(&TlsFiles::in_folder(&nodes.certs(), &stem)).unwrap();
        Self { endpoint: Endpoint::client(credentials).unwrap(), links: BTreeMap::new() }
    }

    fn send(&mut self, to: &PeerId, cluster: ClusterId, envelope: Envelope, piggyback: Option<Piggyback>) {
        let endpoint = self.endpoint.clone();
        let link = self.links.entry(to.node().clone()).or_insert_with(|| PeerLink::spawn(endpoint, to.node().clone()));
        let frame = PeerFrame { cluster, message: PeerMessage { envelope, piggyback }, is_disk_full: false };
        link.send(true, codec::encode(&NodeFrame::Peer(frame)).into());
    }
}

/// Starts a cluster of three peers, and prepares `others` more nodes without starting them.
pub fn prepare(others: usize, options: &[&str]) -> (Nodes, Vec<PeerId>) {
    let mut nodes = Nodes::prepare(3 + others);
    (0..3).for_each(|number| nodes.start_node(number));
    let peers = nodes.peers("kv");
    let names: Vec<_> = peers[..3].iter().map(ToString::to_string).collect();
    let create = ["create", "--backend", "kv", &names[0], &names[1], &names[2]];
    nodes.run_ok(&[&create, options].concat());
    nodes.run_ok(&["kv", "put", &names[0], "a", "before"]);
    (nodes, peers[..3].to_vec())
}

pub async fn status(client: &Client, peer: &PeerId) -> PeerStatus {
    // The connection might still be to an earlier process of the node.
    let node = until("the node answers", async || client.status(peer.node()).await.ok()).await;
    let found = node.peers.iter().find(|status| status.peer == *peer);
    found.unwrap_or_else(|| panic!("there is no {peer}: {node:?}")).clone()
}

/// Waits until a peer knows that its cluster has this many members.
pub async fn until_members(client: &Client, peer: &PeerId, members: usize) -> PeerStatus {
    until("the peer knows of the change", async || {
        let status = status(client, peer).await;
        let is_done = status.members.len() == members && status.leaving.is_empty() && status.commit == status.last;
        is_done.then_some(status)
    })
    .await
}

/// Retries `attempt` until it succeeds, since links drop messages that they cannot send.
pub async fn until<T>(what: &str, mut attempt: impl AsyncFnMut() -> Option<T>) -> T {
    let attempts = async {
        loop {
            if let Some(found) = attempt().await {
                return found;
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(MAX_WAIT, attempts).await.unwrap_or_else(|_| panic!("gave up waiting until {what}"))
}

/// Returns the status of all peers, with the leader's first.
pub async fn leader_first(client: &Client, peers: &[PeerId]) -> Vec<PeerStatus> {
    until("there is a leader", async || {
        let mut all = Vec::new();
        for peer in peers {
            all.push(status(client, peer).await);
        }
        let leader = all.iter().position(|status| status.leader.as_ref() == Some(&status.peer))?;
        all.swap(0, leader);
        Some(all)
    })
    .await
}

pub fn number_of(nodes: &Nodes, peer: &PeerId) -> usize {
    nodes.peers("kv").iter().position(|other| other == peer).unwrap()
}

fn lines_with(nodes: &Nodes, peer: &PeerId, words: &str) -> usize {
    nodes.log(number_of(nodes, peer)).lines().filter(|line| line.contains(words)).count()
}

/// Returns messages that raise the term of any peer that accepts them.
fn messages_of_a_far_term() -> Vec<Message> {
    let last = LogPosition::new(Term(FAR), Index(FAR));
    vec![
        Message::HeartbeatReply { round: 0 },
        Message::Vote { last, appointed: true },
        Message::Heartbeat { commit: Index::ZERO, round: 1 },
        Message::Append { prev: LogPosition::ZERO, entries: Vec::new(), commit: Index::ZERO },
        Message::TimeoutNow,
    ]
}

pub fn assert_unharmed(nodes: &Nodes, peers: &[PeerId]) {
    let any = peers.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    assert_eq!(nodes.run_ok(&["kv", "get", &any, "a"]), "before");
    nodes.run_ok(&["kv", "put", &any, "b", "after"]);
    assert_eq!(nodes.run_ok(&["kv", "get", &any, "b"]), "after");
    for peer in peers {
        assert!(!nodes.log(number_of(nodes, peer)).contains("panicked"));
    }
}

#[test]
fn messages_with_a_wrong_cluster_sender_or_receiver_change_nothing() {
    let (mut nodes, peers) = prepare(1, &[]);
    runtime().block_on(async {
        let client = nodes.client();
        let all = leader_first(&client, &peers).await;
        let (leader, follower) = (&all[0], &all[1]);
        let mut mallory = Mallory::with_the_key_of(&nodes, 3);
        let far = |from, to, message| Envelope { from, to, term: Term(FAR), message };
        let (from, to) = (follower.incarnation, leader.incarnation);
        let (cluster, other) = (leader.cluster, ClusterId(leader.cluster.0 ^ 1));
        for message in messages_of_a_far_term() {
            for (cluster, from) in [(other, from), (other, Incarnation(7)), (cluster, from)] {
                let before = status(&client, &leader.peer).await.refused;
                until("the message is refused", async || {
                    mallory.send(&leader.peer, cluster, far(from, Incarnation(1), message.clone()), None);
                    mallory.send(&leader.peer, cluster, far(from, to, message.clone()), None);
                    sleep(Duration::from_millis(10)).await;
                    (status(&client, &leader.peer).await.refused > before).then_some(())
                })
                .await;
            }
        }
        nodes.until_logged(number_of(&nodes, &leader.peer), REFUSED);
        for peer in &peers {
            assert!(status(&client, peer).await.term < Term(FAR), "{peer} has accepted it");
        }
        assert_unharmed(&nodes, &peers);
        // The same message is accepted from the follower's own node, since it could be genuine.
        let follower_number = number_of(&nodes, &follower.peer);
        nodes.kill(follower_number);
        let mut mallory = Mallory::with_the_key_of(&nodes, follower_number);
        until("the message is accepted", async || {
            mallory.send(&leader.peer, cluster, far(from, to, Message::HeartbeatReply { round: 0 }), None);
            (status(&client, &leader.peer).await.term >= Term(FAR)).then_some(())
        })
        .await;
    });
}

#[test]
fn messages_of_a_removed_peer_are_refused_even_with_its_key() {
    let (mut nodes, peers) = prepare(0, &[]);
    runtime().block_on(async {
        let client = nodes.client();
        let all = leader_first(&client, &peers).await;
        let (rest, gone) = ([all[0].peer.clone(), all[1].peer.clone()], &all[2]);
        client.set_new_conf(&rest[0], &rest, &peers, MAX_WAIT).await.unwrap();
        let number = number_of(&nodes, &gone.peer);
        nodes.kill(number);
        let refuse_all = async |nodes: &Nodes| {
            let mut mallory = Mallory::with_the_key_of(nodes, number);
            for peer in &rest {
                let target = until_members(&client, peer, rest.len()).await;
                for message in messages_of_a_far_term() {
                    let before = status(&client, peer).await.refused;
                    until("the message is refused", async || {
                        let (from, to, message) = (gone.incarnation, target.incarnation, message.clone());
                        let envelope = Envelope { from, to, term: Term(FAR), message };
                        mallory.send(peer, target.cluster, envelope, None);
                        sleep(Duration::from_millis(10)).await;
                        let status = status(&client, peer).await;
                        assert!(status.term < Term(FAR), "{peer} has accepted it");
                        (status.refused > before).then_some(())
                    })
                    .await;
                }
            }
            assert_unharmed(nodes, &rest);
        };
        refuse_all(&nodes).await;
        // They still refuse the messages after a restart.
        for peer in &rest {
            let number = number_of(&nodes, peer);
            nodes.kill(number);
            nodes.start_node(number);
        }
        refuse_all(&nodes).await;
    });
}

#[test]
fn impossible_messages_of_a_member_are_refused_and_nothing_is_lost() {
    let (mut nodes, peers) = prepare(0, &[]);
    runtime().block_on(async {
        let client = nodes.client();
        let all = leader_first(&client, &peers).await;
        let number = number_of(&nodes, &all[2].peer);
        nodes.kill(number);
        let living = [all[0].peer.clone(), all[1].peer.clone()];
        let now = leader_first(&client, &living).await;
        let (leader, cluster, liar) = (&now[0], now[0].cluster, all[2].incarnation);
        let (leads, to) = (&leader.peer, leader.incarnation);
        let mut mallory = Mallory::with_the_key_of(&nodes, number);

        // Report a state that differs from the majority's.
        until("the leader sees the difference", async || {
            let status = status(&client, leads).await;
            let applied = Some((status.applied, HashChain(0)));
            let level = FeatureLevel::NEWEST;
            let report = Piggyback::Report(Report { applied, mark: None, retry: None, needs_after: None, level });
            let message = Message::HeartbeatReply { round: 0 };
            mallory.send(leads, cluster, Envelope { from: liar, to, term: status.term, message }, Some(report));
            let of_liar = status.followers.into_iter().find(|follower| follower.peer == all[2].peer)?;
            of_liar.machine?.differs
        })
        .await;
        assert!(nodes.run_ok(&["status", &leads.to_string()]).contains("DIFFERS from entry"));

        let entry = |term, index, payload| Entry { term: Term(term), index: Index(index), time_ms: 1, payload };
        let append = |prev, entries| Message::Append { prev, entries, commit: Index::ZERO };
        let term = status(&client, leads).await.term.0;
        let last = LogPosition::new(Term(term), Index(u64::MAX));
        let unsound = Payload::Membership(Box::default());
        let beyond = Index(FAR);
        let first = LogPosition::new(Term(1), Index(1));
        // Another peer leads in this term. In a later term, the sender itself could be the leader.
        let lies = [
            (u64::MAX, append(LogPosition::ZERO, Vec::new()), "a term or index that no cluster reaches"),
            (term, Message::Heartbeat { commit: Index(u64::MAX), round: 1 }, "a term or index that no cluster reaches"),
            (term, Message::Vote { last, appointed: true }, "a term or index that no cluster reaches"),
            (FAR, append(first, vec![entry(1, 9, Payload::Noop)]), "entries with gaps"),
            (FAR, append(first, vec![entry(FAR + 1, 2, Payload::Noop)]), "of a later term than the message"),
            (FAR, append(first, vec![entry(1, 2, unsound)]), "a configuration that no leader makes"),
            (term, Message::AppendReply(AppendReply::Accepted { matched: beyond }), "an answer to what was never sent"),
            (term, Message::Heartbeat { commit: Index::ZERO, round: 1 }, "a second leader in the term"),
            (FAR, Message::Heartbeat { commit: beyond, round: 1 }, "the commit of an entry that was never sent"),
            (FAR, append(first, vec![entry(FAR, 2, Payload::Noop)]), "contradicts the committed entry 2"),
        ];
        for (term, message, why) in lies {
            let before = status(&client, leads).await.refused;
            until(why, async || {
                let message = message.clone();
                mallory.send(leads, cluster, Envelope { from: liar, to, term: Term(term), message }, None);
                sleep(Duration::from_millis(10)).await;
                (status(&client, leads).await.refused > before && lines_with(&nodes, leads, why) > 0).then_some(())
            })
            .await;
        }
        // A snapshot without its file would leave the peer without a state.
        until("the connection is closed", async || {
            let position = LogPosition::new(Term(FAR), Index(FAR));
            let configuration = Configuration::of(BTreeMap::from([(liar, all[2].peer.clone())]));
            let message = Message::Snapshot { meta: SnapshotMeta { position, time_ms: 1, configuration } };
            mallory.send(leads, cluster, Envelope { from: liar, to, term: Term(FAR), message }, None);
            sleep(Duration::from_millis(10)).await;
            (lines_with(&nodes, leads, "without the file") > 0).then_some(())
        })
        .await;
        drop(mallory);
        assert_unharmed(&nodes, &living);
    });
    // When the member's real node is back, all three peers converge.
    let number = (0..3).find(|number| nodes.status(&peers[*number]).is_none()).unwrap();
    nodes.start_node(number);
    nodes.until_equal("kv");
    assert_unharmed(&nodes, &peers);
}
