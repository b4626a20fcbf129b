//! Tests membership changes on a cluster that is in use, and the rejection of invalid changes.

use std::collections::BTreeSet;
use std::net::UdpSocket;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::task::JoinHandle;
use zraft::client::{
    Kv, KvCommand, KvExpected, KvReply, KvSession, LightSession, MembershipError, Session, SessionOptions,
};
use zraft::codec;
use zraft::protocol::{ChangeRefusal, MAX_DATA_BYTES};
use zraft::types::PeerId;

use crate::harness::{MAX_WAIT, MAX_WORK, Nodes, runtime, until, until_some};
use crate::load::put_surely;

/// Creates a cluster on the first `count` nodes. Returns its peer IDs for all nodes.
fn create_on(nodes: &Nodes, count: usize) -> Vec<PeerId> {
    let peers = nodes.peers("kv");
    let words: Vec<_> = peers[..count].iter().map(ToString::to_string).collect();
    nodes.run_ok(&[&["create", "--backend", "kv"], &words.iter().map(String::as_str).collect::<Vec<_>>()[..]].concat());
    peers
}

fn list(peers: &[PeerId]) -> String {
    peers.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

fn members(nodes: &Nodes, peer: &PeerId) -> Value {
    serde_json::from_str(&nodes.run_ok(&["members", "--json", &peer.to_string()])).unwrap()
}

fn leader_among(nodes: &Nodes, peers: &[PeerId]) -> usize {
    let leads = |peer: &PeerId| nodes.status(peer).is_some_and(|status| status["role"] == "leader");
    until_some("there is a leader", || peers.iter().position(leads))
}

/// Waits until these peers have identical states.
fn until_equal(nodes: &Nodes, peers: &[PeerId]) {
    until("the peers are equal", || {
        let all: Option<Vec<_>> = peers.iter().map(|peer| nodes.status(peer)).collect();
        all.is_some_and(|all| {
            let state = |status: &Value| (status["applied"].clone(), status["chain"].clone());
            all.iter().all(|status| state(status) == state(&all[0]) && status["applied"] == status["last"])
        })
    });
}

/// Waits until a node has removed its peer and all of the peer's files.
fn until_gone(nodes: &Nodes, number: usize) {
    let names = |dir: &str| nodes.data(number).join(dir).read_dir().map_or(0, Iterator::count);
    until("the peer is gone", || nodes.run_ok(&["status", nodes.address(number).as_str()]).contains("no peers"));
    // One file in the snapshot directory remains. It records the directory's owner.
    until("its files are gone", || (names("components"), names("compiled"), names("snapshots")) == (0, 0, 1));
}

/// A session that increments a counter. Each write succeeds only if every earlier one ran exactly once.
struct Load {
    is_over: Arc<AtomicBool>,
    counting: JoinHandle<u64>,
}

impl Load {
    async fn start(nodes: &Nodes, peers: &[PeerId]) -> Self {
        Self::start_from(nodes, peers, 0).await
    }

    /// Continues the count of another load.
    async fn start_from(nodes: &Nodes, peers: &[PeerId], first: u64) -> Self {
        let options = SessionOptions { request_timeout: MAX_WAIT, ..SessionOptions::default() };
        let session = Session::connect_with(nodes.client(), peers.to_vec(), Duration::from_secs(20), options).await;
        let (session, _notices) = session.unwrap();
        let is_over = Arc::new(AtomicBool::new(false));
        let has_ended = Arc::clone(&is_over);
        let counting = tokio::spawn(async move {
            let mut count = first;
            while !has_ended.load(Ordering::Relaxed) {
                let digits = |number: u64| number.to_string().into_bytes();
                let expected = if count == 0 { KvExpected::Absent } else { KvExpected::Value(digits(count)) };
                let new = Some(digits(count + 1));
                let command = KvCommand::CompareAndSet { key: b"count".to_vec(), expected, new };
                let reply = session.write(codec::encode(&command)).await.unwrap().reply;
                assert!(matches!(codec::decode(&reply).unwrap(), KvReply::Written { .. }), "write {count}");
                count += 1;
            }
            session.close().await.unwrap();
            count
        });
        Self { is_over, counting }
    }

    /// Stops the load and checks that these peers have the full count.
    async fn end(self, nodes: &Nodes, peers: &[PeerId]) -> u64 {
        self.is_over.store(true, Ordering::Relaxed);
        let count = self.counting.await.unwrap();
        for peer in peers {
            // A peer that has just joined might have to catch up before it answers.
            let read = || nodes.zraft(&["kv", "get", &peer.to_string(), "count"]);
            let read = until_some("the peer answers", || Some(read()).filter(|output| output.status.success()));
            assert_eq!(String::from_utf8(read.stdout).unwrap().trim_end(), count.to_string());
        }
        count
    }
}

#[test]
fn three_peers_become_five_and_three_others_while_clients_write() {
    let nodes = Nodes::start(5);
    let peers = create_on(&nodes, 3);
    runtime().block_on(async {
        let load = Load::start(&nodes, &peers[..3]).await;
        let admin = nodes.client();
        admin.set_new_conf(&peers[1], &peers, &peers[..3], MAX_WORK).await.unwrap();
        let now = admin.get_conf(&peers[4], MAX_WAIT).await.unwrap();
        assert!(now.is_stable());
        assert_eq!(now.peers.len(), 5);
        // The leader might be among the removed peers. The session and the change must both survive that.
        admin.set_new_conf(&peers[0], &peers[2..], &peers, MAX_WORK).await.unwrap();
        assert_eq!(admin.get_conf(&peers[2], MAX_WAIT).await.unwrap().peers.len(), 3);
        let count = load.end(&nodes, &peers[2..]).await;
        assert!(count > 0);
    });
    until_equal(&nodes, &peers[2..]);
    until_gone(&nodes, 0);
    until_gone(&nodes, 1);
}

#[test]
fn every_peer_is_replaced_one_after_another_while_clients_write() {
    let nodes = Nodes::start(4);
    let peers = create_on(&nodes, 3);
    runtime().block_on(async {
        let load = Load::start(&nodes, &peers[..3]).await;
        let admin = nodes.client();
        let mut now = peers[..3].to_vec();
        // Each step adds a peer on the free node and frees another node, so peer names return with new replica IDs.
        for step in 0..4 {
            let (leaves, joins) = (peers[step % 4].clone(), peers[(step + 3) % 4].clone());
            let new: Vec<_> = now.iter().filter(|peer| **peer != leaves).cloned().chain([joins.clone()]).collect();
            admin.set_new_conf(&now[1], &new, &now, MAX_WORK).await.unwrap();
            now = new;
        }
        let set = |peers: &[PeerId]| peers.iter().cloned().collect::<BTreeSet<_>>();
        assert_eq!(set(&now), set(&peers[..3]), "a full turn");
        load.end(&nodes, &now).await;
        until_equal(&nodes, &now);
    });
    until_gone(&nodes, 3);
}

#[test]
fn a_dead_peer_is_replaced_and_removes_itself_when_it_comes_back() {
    let mut nodes = Nodes::start(4);
    let peers = create_on(&nodes, 3);
    nodes.kill(2);
    nodes.run_ok(&["kv", "put", &peers[0].to_string(), "a", "1"]);
    let new = [peers[0].clone(), peers[1].clone(), peers[3].clone()];
    let arguments = ["members", "--json", &peers[0].to_string(), "--set", &list(&new), "--from", &list(&peers[..3])];
    nodes.run_ok(&arguments);
    assert_eq!(nodes.run_ok(&["kv", "get", &peers[3].to_string(), "a"]), "1");
    // Retrying the change has no effect.
    nodes.run_ok(&arguments);
    let before = nodes.status_of(&new[leader_among(&nodes, &new)]);
    nodes.start_node(2);
    until_gone(&nodes, 2);
    let after = nodes.status_of(&new[leader_among(&nodes, &new)]);
    assert_eq!((&before["term"], &before["leader"]), (&after["term"], &after["leader"]), "no peer was disturbed");
}

#[test]
fn a_removed_leader_transfers_leadership_and_is_deleted() {
    let nodes = Nodes::start(3);
    let peers = create_on(&nodes, 3);
    let leader = leader_among(&nodes, &peers);
    let rest: Vec<_> = (0..3).filter(|number| *number != leader).map(|number| peers[number].clone()).collect();
    nodes.run_ok(&["kv", "put", &peers[0].to_string(), "a", "1"]);
    nodes.run_ok(&["members", &peers[leader].to_string(), "--set", &list(&rest), "--from", &list(&peers)]);
    until_gone(&nodes, leader);
    nodes.run_ok(&["kv", "put", &rest[0].to_string(), "a", "2"]);
    assert_eq!(nodes.run_ok(&["kv", "get", &rest[1].to_string(), "a"]), "2");
    runtime().block_on(async {
        // A client that still has the old list finds the other peers.
        let session = LightSession::new(nodes.client(), peers.clone());
        session.write(codec::encode(&KvCommand::Put { key: b"a".to_vec(), value: b"3".to_vec() })).await.unwrap();
        // A client that knows only the removed peer is redirected.
        let session = LightSession::new(nodes.client(), vec![peers[leader].clone()]);
        assert_eq!(Kv::new(session).get("a").await.unwrap().unwrap().value, b"3");
        assert_eq!(nodes.client().get_conf(&peers[leader], MAX_WAIT).await.unwrap().peers.len(), 2);
    });
}

/// A paused leader is replaced and removed. When it resumes, it is no longer a member.
#[test]
fn a_paused_leader_is_replaced_and_does_no_harm_when_it_resumes() {
    let nodes = Nodes::start(4);
    let peers = create_on(&nodes, 3);
    runtime().block_on(async {
        let load = Load::start(&nodes, &peers[..3]).await;
        let admin = nodes.client();
        let leader = leader_among(&nodes, &peers[..3]);
        let rest: Vec<_> = (0..3).filter(|number| *number != leader).map(|number| peers[number].clone()).collect();
        nodes.pause(leader);
        let new = [&rest[..], &peers[3..]].concat();
        admin.set_new_conf(&rest[0], &new, &peers[..3], MAX_WORK).await.unwrap();
        let writes = load.end(&nodes, &rest).await;
        assert!(writes > 0);
        let load = Load::start_from(&nodes, &new, writes).await;
        nodes.resume(leader);
        let now = admin.get_conf(&new[0], MAX_WAIT).await.unwrap();
        assert!(!now.peers.contains(&peers[leader]), "{now:?}");
        until_gone(&nodes, leader);
        load.end(&nodes, &new).await;
        until_equal(&nodes, &new);
    });
}

/// The new peers must find it, although it does not know them.
#[test]
fn a_peer_that_was_down_during_a_change_is_found_by_the_new_ones() {
    let mut nodes = Nodes::start(5);
    let peers = create_on(&nodes, 3);
    nodes.run_ok(&["kv", "put", &peers[0].to_string(), "a", "1"]);
    nodes.kill(2);
    nodes.run_ok(&["members", &peers[0].to_string(), "--set", &list(&peers[2..]), "--from", &list(&peers[..3])]);
    until_gone(&nodes, 0);
    until_gone(&nodes, 1);
    nodes.kill(0);
    nodes.kill(1);
    nodes.start_node(2);
    nodes.run_ok(&["kv", "put", &peers[3].to_string(), "a", "2"]);
    until_equal(&nodes, &peers[2..]);
    // Its vote counts, so the cluster survives the loss of one of the three.
    let leader = 2 + leader_among(&nodes, &peers[2..]);
    nodes.kill(leader);
    let left = list(&peers[2..].iter().filter(|peer| **peer != peers[leader]).cloned().collect::<Vec<_>>());
    nodes.run_ok(&["kv", "put", &left, "a", "3"]);
}

#[test]
fn an_invalid_change_is_refused_and_changes_nothing() {
    let mut nodes = Nodes::start(5);
    let peers = create_on(&nodes, 3);
    let any = peers[0].to_string();
    let (three, four) = (list(&peers[..3]), list(&peers[..4]));
    leader_among(&nodes, &peers[..3]);
    until("the leader has committed something", || members(&nodes, &peers[0])["stable"] == true);

    let complaint = nodes.run_err(1, &["members", &any, "--set", &four, "--from", &list(&peers[..2])]);
    assert!(complaint.contains("not the expected ones"), "{complaint}");
    for peer in &peers[..3] {
        assert!(complaint.contains(&peer.to_string()), "the present peers are named: {complaint}");
    }
    let complaint = nodes.run_err(1, &["members", "--as", "alice", &any, "--set", &four, "--from", &three]);
    assert!(complaint.contains("admin access"), "{complaint}");
    nodes.run_err(2, &["members", &any, "--set", &four]);
    let complaint = nodes.run_err(1, &["members", &any, "--set", &format!("{three},{any}"), "--from", &three]);
    assert!(complaint.contains("named twice"), "{complaint}");
    nodes.run_err(5, &["members", &peers[3].to_string()]);

    // One of the two new peers cannot be created. The error names it, and the other one is cleaned up.
    nodes.kill(4);
    let complaint = nodes.run_err(1, &["members", &any, "--set", &list(&peers), "--from", &three]);
    assert!(
        complaint.contains(&format!("{}: ", peers[4])) && !complaint.contains(&format!("{}: ", peers[3])),
        "{complaint}"
    );
    until_gone(&nodes, 3);
    let now = members(&nodes, &peers[0]);
    assert_eq!((&now["peers"].as_array().unwrap().len(), &now["stable"]), (&3, &json!(true)));
    // A refused change does not block later ones.
    nodes.run_ok(&["members", &any, "--set", &four, "--from", &three]);
}

#[test]
fn one_of_two_changes_at_the_same_time_is_refused() {
    let mut nodes = Nodes::prepare(5);
    (0..3).for_each(|number| nodes.start_node(number));
    let peers = create_on(&nodes, 3);
    // Start these nodes only now, so that they do not get the precompiled component.
    (3..5).for_each(|number| nodes.start_node(number));
    leader_among(&nodes, &peers[..3]);
    until("the leader has committed something", || members(&nodes, &peers[0])["stable"] == true);
    runtime().block_on(async {
        let (one, other) = (nodes.client(), nodes.client());
        let second = [&peers[..3], &peers[4..]].concat();
        let (first, second) = tokio::join!(
            one.set_new_conf(&peers[0], &peers[..4], &peers[..3], MAX_WORK),
            other.set_new_conf(&peers[1], &second, &peers[..3], MAX_WORK),
        );
        let (refused, added, other) = match (first, second) {
            (Ok(()), Err(error)) => (error, &peers[3], &peers[4]),
            (Err(error), Ok(())) => (error, &peers[4], &peers[3]),
            neither => panic!("{neither:?}"),
        };
        // Whichever change won, the other one is cleaned up.
        let is_expected =
            |refusal: &ChangeRefusal| matches!(refusal, ChangeRefusal::InProgress | ChangeRefusal::PeersChanged { .. });
        assert!(matches!(&refused, MembershipError::NotChanged(refusal) if is_expected(refusal)), "{refused}");
        assert!(one.get_conf(&peers[0], MAX_WAIT).await.unwrap().peers.contains(added));
        let number = peers.iter().position(|peer| peer == other).unwrap();
        until_gone(&nodes, number);
    });
}

/// Changes the members of a cluster of one peer, and returns while the new peers are catching up.
async fn begin_slow_change(nodes: &Nodes, only: &PeerId, new: Vec<PeerId>) -> JoinHandle<Result<(), MembershipError>> {
    let kv = nodes.kv("kv");
    // Write enough data that the new peer takes a while to catch up.
    for number in 0..64 {
        kv.put(format!("large {number}"), vec![b'x'; MAX_DATA_BYTES - 100]).await.unwrap();
    }

    let admin = nodes.client().admin(vec![only.clone()]);
    let (changing, old) = (admin.clone(), [only.clone()]);
    let change = tokio::spawn(async move { changing.set_new_conf(&new, &old, MAX_WORK).await });
    let joining = async {
        while admin.get_conf(MAX_WAIT).await.unwrap().joining.is_empty() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(MAX_WORK, joining).await.expect("the new peer learns");
    change
}

#[test]
fn replace_withdraws_an_earlier_attempt_whose_new_node_has_died() {
    let mut nodes = Nodes::start(3);
    let peers = create_on(&nodes, 1);
    runtime().block_on(async {
        begin_slow_change(&nodes, &peers[0], peers[1..2].to_vec()).await;
        nodes.kill(1);
    });

    let [old, dead, new] = [0, 1, 2].map(|number| nodes.address(number).as_str());
    let repeated = nodes.zraft(&["replace", old, "--via", old, "--with", dead, "--timeout-ms", "1"]);
    assert!(!String::from_utf8_lossy(&repeated.stdout).contains("another change"), "{repeated:?}");
    let replaced = nodes.zraft(&["replace", old, "--via", old, "--with", new, "--timeout-ms", "180000"]);
    assert_eq!(members(&nodes, &peers[2])["peers"], json!([peers[2].to_string()]), "{replaced:?}");
}

#[test]
fn a_change_whose_new_peer_does_not_catch_up_can_be_withdrawn() {
    let mut nodes = Nodes::start(2);
    let peers = create_on(&nodes, 1);
    runtime().block_on(async {
        let admin = nodes.client();
        let change = begin_slow_change(&nodes, &peers[0], peers.clone()).await;
        nodes.kill(1);
        let now = admin.get_conf(&peers[0], MAX_WAIT).await.unwrap();
        assert_eq!((&now.peers[..], &now.joining[..]), (&peers[..1], &peers[1..]));
        let other = admin.set_new_conf(&peers[0], &peers[1..], &peers[..1], MAX_WORK).await.unwrap_err();
        assert!(matches!(other, MembershipError::NotChanged(ChangeRefusal::InProgress)), "{other}");
        nodes.kv("kv").put("meanwhile", "all goes on").await.unwrap();
        admin.set_new_conf(&peers[0], &peers[..1], &peers[..1], MAX_WORK).await.unwrap();
        let overtaken = change.await.unwrap().unwrap_err();
        assert!(matches!(overtaken, MembershipError::NotChanged(ChangeRefusal::Overtaken { .. })), "{overtaken}");
        assert!(admin.get_conf(&peers[0], MAX_WAIT).await.unwrap().is_stable());
        // When its node is back, the peer of the withdrawn change is removed.
        nodes.start_node(1);
        until_gone(&nodes, 1);
        admin.set_new_conf(&peers[0], &peers, &peers[..1], MAX_WORK).await.unwrap();
    });
}

/// Neither clients nor a new leader wait for the new peer.
#[test]
fn a_change_survives_a_paused_new_peer_and_a_new_leader_while_clients_write() {
    let nodes = Nodes::start(4);
    let peers = create_on(&nodes, 3);
    runtime().block_on(async {
        let admin = nodes.client();
        // The first read at a peer waits for a copy of the large state.
        let options = SessionOptions { request_timeout: MAX_WORK, ..SessionOptions::default() };
        let kv = Kv::new(LightSession::with_options(nodes.client(), peers[..3].to_vec(), options));
        // Write enough data that the new peer takes a while to catch up.
        for number in 0..64 {
            put_surely(&kv, format!("large {number}"), vec![b'x'; MAX_DATA_BYTES - 100]).await;
        }
        let load = Load::start(&nodes, &peers[..3]).await;
        let written = async || {
            let entry = kv.get("count").await.unwrap();
            entry.map_or(0, |entry| String::from_utf8(entry.value.to_vec()).unwrap().parse::<u64>().unwrap())
        };
        let until_more_is_written = async || {
            let before = written().await;
            let more = async {
                while written().await < before + 10 {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            };
            tokio::time::timeout(MAX_WORK, more).await.expect("clients are served");
        };
        let (changing, all, old) = (nodes.client(), peers.clone(), peers[..3].to_vec());
        let change = tokio::spawn(async move { changing.set_new_conf(&old[0], &all, &old, MAX_WORK).await });
        let joining = async {
            while admin.get_conf(&peers[0], MAX_WAIT).await.unwrap().joining.is_empty() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(MAX_WORK, joining).await.expect("the new peer learns");
        nodes.pause(3);
        until_more_is_written().await;
        let leader = leader_among(&nodes, &peers[..3]);
        let status = nodes.status_of(&peers[leader]);
        assert_eq!((&status["joining"], &status["leaving"]), (&json!([peers[3].to_string()]), &json!([])), "{status}");
        let followers = status["followers"].as_array().unwrap();
        let learner = followers.iter().find(|follower| follower["peer"] == peers[3].to_string()).unwrap();
        assert!(learner["behind"].as_u64().unwrap() > 0, "{status}");

        nodes.pause(leader);
        until_more_is_written().await;
        let rest: Vec<_> = (0..3).filter(|number| *number != leader).map(|number| peers[number].clone()).collect();
        let now = admin.get_conf(&rest[0], MAX_WAIT).await.unwrap();
        assert_eq!((&now.joining[..], now.peers.len()), (&peers[3..], 3), "the next leader continues the change");
        nodes.resume(leader);
        nodes.resume(3);
        let done = async {
            while !admin.get_conf(&rest[0], MAX_WAIT).await.is_ok_and(|now| now.is_stable() && now.peers.len() == 4) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(MAX_WORK, done).await.expect("the change goes through");
        // The client might have received an error, since the leader changed.
        let _ = change.await.unwrap();
        until_more_is_written().await;
        assert!(load.end(&nodes, &peers).await > 0);
    });
    until_equal(&nodes, &peers);
}

/// The new peer receives the full state, including sessions and their ephemeral data.
#[test]
fn a_peer_that_joins_after_the_log_was_compacted_gets_a_snapshot() {
    let nodes = Nodes::start(2);
    let peers = nodes.peers("kv");
    let first = peers[0].to_string();
    nodes.run_ok(&["create", "--backend", "kv", "--max-log-count", "20", "--kept-log-count", "2", &first]);
    runtime().block_on(async {
        let (session, _notices) = Session::connect(nodes.client(), vec![peers[0].clone()], MAX_WAIT).await.unwrap();
        let kv = KvSession::new(session);
        kv.put_ephemeral("lock", "mine").await.unwrap();
        for number in 0..60 {
            kv.put("a", number.to_string()).await.unwrap();
        }
        until("the log is compacted", || nodes.status_of(&peers[0])["first"].as_u64().unwrap() > 1);
        nodes.client().set_new_conf(&peers[0], &peers, &peers[..1], MAX_WORK).await.unwrap();
        nodes.client().set_new_conf(&peers[0], &peers[1..], &peers, MAX_WORK).await.unwrap();
        until_gone(&nodes, 0);
        assert_eq!(nodes.run_ok(&["kv", "get", &peers[1].to_string(), "lock"]), "mine");
        assert_eq!(nodes.run_ok(&["kv", "get", &peers[1].to_string(), "a"]), "59");
    });
}

#[test]
fn an_empty_state_is_sent_as_a_snapshot_too() {
    let nodes = Nodes::start(2);
    let peers = nodes.peers("kv");
    let first = peers[0].to_string();
    nodes.run_ok(&["create", "--backend", "kv", "--max-log-count", "5", "--kept-log-count", "0", &first]);
    for _ in 0..4 {
        nodes.run_ok(&["kv", "put", &first, "a", "1"]);
        nodes.run_ok(&["kv", "del", &first, "a"]);
    }
    until("the log is compacted", || nodes.status_of(&peers[0])["first"].as_u64().unwrap() > 1);
    nodes.run_ok(&["members", &first, "--set", &list(&peers), "--from", &first]);
    let second = peers[1].to_string();
    assert_eq!(nodes.run_ok(&["kv", "list", &second]), "");
    until_equal(&nodes, &peers);
    assert!(nodes.status_of(&peers[1])["first"].as_u64().unwrap() > 1, "it came as a snapshot");
}

/// A peer without its files does not answer, since it has forgotten what it acknowledged. Membership changes replace
/// it.
#[test]
fn a_peer_that_has_lost_its_files_is_replaced_by_membership_changes() {
    let mut nodes = Nodes::start(3);
    let peers = create_on(&nodes, 3);
    nodes.run_ok(&["kv", "put", &peers[0].to_string(), "a", "1"]);
    nodes.kill(2);
    std::fs::remove_dir_all(nodes.data(2)).unwrap();

    // Before the node is back, because the leader would then replace the peer by itself.
    let (any, all, two) = (peers[0].to_string(), list(&peers), list(&peers[..2]));
    nodes.run_ok(&["members", &any, "--set", &two, "--from", &all]);
    nodes.start_node(2);
    nodes.run_err(5, &["status", &peers[2].to_string()]);

    nodes.run_ok(&["members", &any, "--set", &all, "--from", &two]);
    until_equal(&nodes, &peers);
    assert_eq!(nodes.run_ok(&["kv", "get", &peers[2].to_string(), "a"]), "1");
}

/// Simulates a firewall that opens only the `listen` port.
#[test]
fn a_blocked_port_for_snapshots_is_named() {
    let mut nodes = Nodes::prepare(2);
    let blocked = UdpSocket::bind("127.0.0.1:0").unwrap();
    let port = blocked.local_addr().unwrap();
    nodes.start_node(0);
    nodes.start_node_with(1, &format!("snapshot_advertised_addr = \"{port}\""));
    // Both nodes are running, so they get the precompiled component. Otherwise the change could time out while the
    // second node compiles.
    let peers = nodes.peers("kv");
    let first = peers[0].to_string();
    nodes.run_ok(&["create", "--backend", "kv", "--max-log-count", "5", "--kept-log-count", "0", &first]);
    (0..8).for_each(|_| drop(nodes.run_ok(&["kv", "put", &first, "a", "1"])));
    until("the log is compacted", || nodes.status_of(&peers[0])["first"].as_u64().unwrap() > 1);
    let change = ["members", &first, "--set", &list(&peers), "--from", &first, "--timeout-ms", "3000"];
    let unfinished = nodes.run_err(3, &change);
    assert!(unfinished.contains("`zraft status` of the leader's node"), "{unfinished}");
    until("the port is named", || {
        nodes.run_ok(&["status", nodes.address(0).as_str()]).contains(&format!("at its port for them, {port}/udp"))
    });
}
