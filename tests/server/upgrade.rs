//! Tests backend upgrades: under load, with nodes down, and to backends that refuse the state.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use zraft::client::{KvCommand, KvExpected, KvReply, MembershipError, Session, SessionOptions};
use zraft::codec;
use zraft::feature_level::FeatureLevel;
use zraft::protocol::{MAX_MIGRATION_BYTES, RequestError, UpgradeRefusal};
use zraft::types::{Digest, PeerId};

use crate::harness::{KV, MAX_WAIT, MAX_WORK, Nodes, runtime, until};

const COUNTER: &[u8] = include_bytes!("../../guests/dist/counter.wasm");
const MINIMAL: &str = include_str!("../components/minimal.wat");
const FINISH: &str = r#"(func (export "finish") (param i32) (result i32) (i32.const 1024))"#;

/// Returns the kv backend with a custom section appended, which changes its digest but not its behaviour.
pub fn kv_with(note: u8) -> Vec<u8> {
    // A custom section consists of its ID, its size, its length-prefixed name, and its content.
    [KV, &[0, 3, 1, b'n', note]].concat()
}

/// The pause between the writes of a [`Count`]. Without it, they would take all the CPU time that other tests leave.
const PACE: Duration = Duration::from_millis(10);

/// A session that increments a counter. Each write succeeds only if every earlier one ran exactly once. It also records
/// the latency of the slowest write.
pub struct Count {
    is_over: Arc<AtomicBool>,
    longest_ms: Arc<AtomicU64>,
    done: Arc<AtomicU64>,
    counting: JoinHandle<u64>,
}

impl Count {
    pub fn start(nodes: &Nodes, peers: &[PeerId]) -> Self {
        let (is_over, longest_ms, done) =
            (Arc::<AtomicBool>::default(), Arc::<AtomicU64>::default(), Arc::<AtomicU64>::default());
        let (has_ended, longest, counted) = (Arc::clone(&is_over), Arc::clone(&longest_ms), Arc::clone(&done));
        let (runtime, peers) = (runtime(), peers.to_vec());
        let client = {
            let _inside = runtime.enter();
            nodes.client()
        };
        // Use a dedicated thread, so that the test does not delay the writes.
        let counting = std::thread::spawn(move || {
            runtime.block_on(async move {
                let options = SessionOptions { request_timeout: MAX_WAIT, ..SessionOptions::default() };
                let connecting = Session::connect_with(client, peers, MAX_WAIT, options);
                let (session, _notices) = connecting.await.unwrap();
                let mut count = 0_u64;
                while !has_ended.load(Ordering::Relaxed) {
                    let digits = |number: u64| number.to_string().into_bytes();
                    let expected = if count == 0 { KvExpected::Absent } else { KvExpected::Value(digits(count)) };
                    let new = Some(digits(count + 1));
                    let command = KvCommand::CompareAndSet { key: b"count".to_vec(), expected, new };
                    let asked = Instant::now();
                    let reply = session.write(codec::encode(&command)).await.unwrap().reply;
                    longest.fetch_max(asked.elapsed().as_millis().try_into().unwrap(), Ordering::Relaxed);
                    assert!(matches!(codec::decode(&reply).unwrap(), KvReply::Written { .. }), "write {count}");
                    count += 1;
                    counted.store(count, Ordering::Relaxed);
                    tokio::time::sleep(PACE).await;
                }
                session.close().await.unwrap();
                count
            })
        });
        Self { is_over, longest_ms, done, counting }
    }

    /// Returns the highest write latency since the last call, in milliseconds.
    pub fn take_longest(&self) -> u64 {
        self.longest_ms.swap(0, Ordering::Relaxed)
    }

    /// Waits until `writes` more writes have completed.
    pub fn more(&self, writes: u64) {
        let enough = self.done.load(Ordering::Relaxed) + writes;
        until("more writes are done", || self.done.load(Ordering::Relaxed) >= enough);
    }

    pub fn end(self) -> u64 {
        self.is_over.store(true, Ordering::Relaxed);
        self.counting.join().unwrap()
    }
}

/// Waits until these peers run `component` and have identical states.
pub fn until_on(nodes: &Nodes, peers: &[PeerId], component: Digest) {
    until("all replicas run the component and are equal", || {
        let all: Option<Vec<_>> = peers.iter().map(|peer| nodes.status(peer)).collect();
        all.is_some_and(|all| {
            let is_on = |status: &serde_json::Value| {
                let place = (&status["applied"], &status["chain"]) == (&all[0]["applied"], &all[0]["chain"]);
                status["backend"] == component.to_string() && place && status["applied"] == status["last"]
            };
            all.iter().all(is_on)
        })
    });
}

pub fn write_component(nodes: &Nodes, name: &str, bytes: &[u8]) -> String {
    let path = nodes.folder().join(name);
    std::fs::write(&path, bytes).unwrap();
    path.to_str().unwrap().to_owned()
}

/// Takes over 20 s, because it writes before, during and after an upgrade, and then waits for a peer to catch up.
#[test]
fn an_upgrade_under_load_loses_and_repeats_no_write_and_reaches_a_node_that_was_down() {
    let mut nodes = Nodes::start(4);
    let peers = nodes.peers("kv");
    let words: Vec<_> = peers[..3].iter().map(ToString::to_string).collect();
    let words: Vec<_> = words.iter().map(String::as_str).collect();
    nodes.run_ok(&[&["create", "--backend", "kv", "--max-log-count", "200"], &words[..]].concat());
    let [second, third] = [kv_with(2), kv_with(3)];
    let files = [write_component(&nodes, "2.wasm", &second), write_component(&nodes, "3.wasm", &third)];
    let count = Count::start(&nodes, &peers[..3]);
    count.more(300);
    let usual_ms = count.take_longest();
    let upgraded = nodes.run_ok(&["upgrade", words[1], "--backend", &files[0]]);
    assert!(upgraded.contains(&Digest::of(&second).to_string()), "{upgraded}");
    count.more(100);
    println!("longest wait for a write: {usual_ms} ms before, {} ms across the upgrade", count.take_longest());
    assert!(nodes.run_ok(&["upgrade", words[1], "--backend", &files[0]]).contains("already"));

    // One node is down during the next upgrade.
    let away = (nodes.leader("kv") + 1) % 3;
    nodes.kill(away);
    nodes.run_ok(&["upgrade", words[(away + 1) % 3], "--backend", &files[1]]);
    count.more(100);
    nodes.start_node(away);
    until_runs(&nodes, &peers[away], Digest::of(&third));
    nodes.until_logged(away, "asking a node for a component that is missing here");
    // From now on, snapshots come from the new backend.
    count.more(500);
    println!("longest wait for a write: {} ms, with a node killed and an upgrade", count.take_longest());
    let count = count.end();
    until_on(&nodes, &peers[..3], Digest::of(&third));

    // A new peer gets what it needs, and all nodes can restart from their own files.
    let all = peers.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    nodes.run_ok(&["members", words[0], "--from", &words.join(","), "--set", &all]);
    until_on(&nodes, &peers, Digest::of(&third));
    (0..4).for_each(|number| nodes.kill(number));
    (0..4).for_each(|number| nodes.start_node(number));
    until_on(&nodes, &peers, Digest::of(&third));
    for peer in &peers {
        assert_eq!(nodes.run_ok(&["kv", "get", &peer.to_string(), "count"]), count.to_string());
    }
}

/// Waits until a peer runs `component`. It might still have entries to apply.
pub fn until_runs(nodes: &Nodes, peer: &PeerId, component: Digest) {
    until("the peer runs the component", || {
        nodes.status(peer).is_some_and(|status| status["backend"] == component.to_string())
    });
}

#[test]
fn if_a_backend_does_not_accept_the_state_all_replicas_keep_the_old_one() {
    let nodes = Nodes::start(3);
    nodes.create("kv", "kv", &[]);
    let peers = nodes.peers("kv");
    let peer = peers[0].to_string();
    nodes.run_ok(&["kv", "put", &peer, "a", "1"]);
    let dies = wat::parse_str(MINIMAL.replace(FINISH, &FINISH.replace("(i32.const 1024)", "unreachable"))).unwrap();
    let file = write_component(&nodes, "dies.wasm", &dies);
    // Without a trial, the replicas find out.
    for options in [&[][..], &["--skip-trial"]] {
        let said = nodes.run_err(1, &[&["upgrade", &peer, "--backend", &file], options].concat());
        assert!(said.contains("trap") && said.contains("keeps the old component"), "{said}");
    }
    let all_say = |what: &str| {
        until("all replicas say so", || {
            let says = |peer: &PeerId| nodes.run_ok(&["status", &peer.to_string()]).contains(what);
            peers.iter().all(says)
        });
    };
    all_say("NOT UPGRADED");
    until_on(&nodes, &peers, Digest::of(KV));

    // A backend can also refuse the state by returning an error.
    let refused = runtime()
        .block_on(async { nodes.client().admin(peers.clone()).upgrade_untried(COUNTER.into(), None, MAX_WORK).await });
    let is_refusal = |error: &MembershipError| {
        matches!(error, MembershipError::Failed(RequestError::NotUpgraded(UpgradeRefusal::Refused(_))))
    };
    assert!(refused.as_ref().is_err_and(is_refusal), "{refused:?}");
    until_on(&nodes, &peers, Digest::of(KV));
    nodes.run_ok(&["kv", "put", &peer, "b", "2"]);
    assert_eq!(nodes.run_ok(&["kv", "get", &peers[2].to_string(), "a"]), "1");
    // A backend that accepts the state replaces the old one.
    let takes = write_component(&nodes, "takes.wasm", &kv_with(2));
    nodes.run_ok(&["upgrade", &peer, "--backend", &takes]);
    until_on(&nodes, &peers, Digest::of(&kv_with(2)));
    assert_eq!(nodes.run_ok(&["kv", "get", &peers[2].to_string(), "b"]), "2");
    all_say("since entry");
}

#[test]
fn an_impossible_upgrade_changes_nothing() {
    let nodes = Nodes::start(3);
    nodes.create("kv", "kv", &[]);
    let peers = nodes.peers("kv");
    let peer = peers[0].to_string();
    let not = write_component(&nodes, "not.wasm", b"nothing");
    let said = nodes.run_err(1, &["upgrade", &peer, "--backend", &not]);
    assert!(said.contains("it is not WebAssembly") && said.contains("nothing was changed"), "{said}");
    let large = write_component(&nodes, "large.wasm", &[KV, &vec![0; 64 << 20]].concat());
    assert!(nodes.run_err(1, &["upgrade", &peer, "--backend", &large]).contains("at most 67108864 bytes"));
    nodes.run_err(2, &["upgrade", &peer, "--backend", "/nowhere.wasm"]);
    let next = write_component(&nodes, "2.wasm", &kv_with(2));
    let much = vec![b'm'; MAX_MIGRATION_BYTES + 1];
    let too_much =
        runtime().block_on(async { nodes.client().upgrade(&peers[0], KV.into(), Some(much.into()), MAX_WORK).await });
    assert!(too_much.is_err_and(|error| error.to_string().contains("262144 bytes")));
    let absent = format!("other@{}", nodes.address(0));
    assert!(nodes.run_err(5, &["upgrade", &absent, "--backend", &next]).contains("there is no peer"));
    let alice = ["upgrade", &peer, "--backend", &next, "--as", "alice"];
    assert!(nodes.run_err(1, &alice).contains("admin certificate"));

    // The upgrade does not begin unless a quorum has the component.
    let leader = nodes.leader("kv");
    let others: Vec<_> = (0..3).filter(|number| *number != leader).collect();
    others.iter().for_each(|number| nodes.pause(*number));
    let late = ["upgrade", &peers[leader].to_string(), "--backend", &next, "--timeout-ms", "8000"];
    let failed = nodes.zraft(&late);
    assert!(matches!(failed.status.code(), Some(1 | 3 | 4)), "{failed:?}");
    others.iter().for_each(|number| nodes.resume(*number));
    until_on(&nodes, &peers, Digest::of(KV));
    let status = nodes.status_of(&peers[0]);
    assert_eq!(status["upgrade"], serde_json::Value::Null);
}

#[test]
fn an_upgrade_holds_only_for_the_component_that_it_was_planned_for() {
    let nodes = Nodes::start(1);
    let build = |note| [wat::parse_str(MINIMAL).unwrap(), vec![0, 3, 1, b'n', note]].concat();
    nodes.create("app", &write_component(&nodes, "1.wasm", &build(1)), &[]);
    runtime().block_on(async {
        let admin = nodes.client().admin(nodes.peers("app"));
        let upgrade = |note| admin.upgrade_from(Digest::of(&build(1)), build(note).into(), None, MAX_WORK);
        assert!(upgrade(2).await.unwrap().is_some());

        let late = upgrade(3).await;
        let Err(MembershipError::Failed(RequestError::NotUpgraded(refusal))) = late else { panic!("{late:?}") };
        assert_eq!(refusal, UpgradeRefusal::Changed { now: Digest::of(&build(2)) });
        assert_eq!(upgrade(2).await.unwrap(), None, "a retry succeeds");
    });
}

/// Followers report that they have applied an upgrade only with their next reply to the leader.
#[test]
fn the_members_can_change_just_after_an_upgrade() {
    let nodes = Nodes::start(3);
    let build = |note| [wat::parse_str(MINIMAL).unwrap(), vec![0, 3, 1, b'n', note]].concat();
    nodes.create("app", &write_component(&nodes, "1.wasm", &build(1)), &[]);
    let peers = nodes.peers("app");

    runtime().block_on(async {
        let admin = nodes.client().admin(peers.clone());
        assert!(admin.upgrade(build(2).into(), None, MAX_WORK).await.unwrap().is_some());
        admin.set_new_conf(&peers[..2], &peers, MAX_WORK).await.unwrap();
        assert_eq!(admin.get_conf(MAX_WORK).await.unwrap().peers.len(), 2);
    });
}

#[test]
fn the_plan_names_what_breaks_clients_and_a_flag_refuses_it() {
    let nodes = Nodes::start(1);
    nodes.create("app", "seats", &[]);
    let peer = nodes.peers("app")[0].to_string();
    let upgrade = ["upgrade", &peer, "--service", "tests/components/catalog-2.wasm"];
    let refusal = nodes.run_err(1, &[&upgrade[..], &["--deny-breaking"]].concat());
    assert!(refusal.contains("hold: the function is removed"), "{refusal}");
    let plan = nodes.run_ok(&[&upgrade[..], &["--dry-run"]].concat());
    assert!(plan.contains("breaks clients of hold: the function is removed"), "{plan}");
}

#[test]
fn a_stream_that_begins_anew_breaks_clients() {
    let nodes = Nodes::start(1);
    nodes.create("app", "tests/components/courier.wasm", &[]);
    let peer = nodes.peers("app")[0].to_string();
    let upgrade = ["upgrade", &peer, "--service", "tests/components/courier-2.wasm", "--deny-breaking"];
    let refusal = nodes.run_err(1, &upgrade);
    assert!(refusal.contains("items: the stream begins anew") && !refusal.contains("notes"), "{refusal}");
}

#[test]
fn an_upgrade_that_loses_timers_says_so() {
    let nodes = Nodes::start(1);
    let timers = r#"(func (export "zraft:backend/timers@0.1.0#next") (result i32) (i32.const 60000))
        (func (export "zraft:backend/timers@0.1.0#due") (param i64 i64) (result i32) unreachable))"#;
    let core = include_str!("../components/core.wat").trim_end().strip_suffix(')').unwrap();
    let mut module = wat::parse_str(core.to_owned() + timers).unwrap();
    let without = write_component(&nodes, "without.wasm", &module);

    // The same module has timers once it describes its world.
    let contract = include_str!("../../wit/zraft.wit").replace("export machine;", "export machine; export timers;");
    let mut resolve = wit_parser::Resolve::new();
    let package = resolve.push_source("zraft.wit", &contract).unwrap();
    let world = resolve.select_world(&[package], None).unwrap();
    wit_component::embed_component_metadata(&mut module, &resolve, world, wit_component::StringEncoding::UTF8).unwrap();
    let with = write_component(&nodes, "with.wasm", &module);

    let lost = "the old backend has timers and the new one has none";
    let check = nodes.zraft(&["component", "check", &without, "--from", &with, "--steps", "1"]);
    assert!(String::from_utf8_lossy(&check.stdout).contains(lost), "{check:?}");

    nodes.create("jobs", &with, &[]);
    let peer = nodes.peers("jobs")[0].to_string();
    let ignored = "nodes ignore the export `timers`";
    assert!(!nodes.run_ok(&["status", &peer]).contains(ignored));
    assert!(nodes.run_ok(&["upgrade", &peer, "--backend", &without]).contains(lost));
    assert!(nodes.run_ok(&["status", &peer]).contains(ignored));
    nodes.until_logged(0, lost);
    nodes.until_logged(0, ignored);
}

/// Simulates a rolling upgrade of zraft itself, in which one node is temporarily downgraded again.
#[test]
fn a_feature_of_a_newer_zraft_waits_until_the_last_node_runs_it() {
    const OLD: &str = "feature_level = 1";
    let mut nodes = Nodes::prepare(3);
    (0..3).for_each(|number| nodes.start_node_with(number, OLD));
    nodes.create("kv", "kv", &[]);
    let peers = nodes.peers("kv");
    let level = |nodes: &Nodes, peer: &PeerId| nodes.status(peer).map(|status| status["feature_level"].clone());
    let count = Count::start(&nodes, &peers);
    let restart = |nodes: &mut Nodes, number: usize, settings: &str| {
        count.more(50);
        assert!(nodes.terminate(number));
        nodes.start_node_with(number, settings);
        count.more(50);
        until("the node has caught up", || {
            let leads = nodes.status(&peers[nodes.leader("kv")]);
            leads.is_some_and(|leads| {
                leads["followers"].as_array().unwrap().iter().all(|follower| !follower["feature_level"].is_null())
            })
        });
    };
    restart(&mut nodes, 0, "");
    restart(&mut nodes, 0, OLD);
    restart(&mut nodes, 0, "");
    restart(&mut nodes, 1, "");
    let second = kv_with(2);
    let file = write_component(&nodes, "2.wasm", &second);
    let leader = peers[nodes.leader("kv")].to_string();
    let complaint = nodes.run_err(1, &["upgrade", &leader, "--backend", &file]);
    assert!(complaint.contains("feature level 2") && complaint.contains(&peers[2].to_string()), "{complaint}");
    assert!(peers.iter().all(|peer| level(&nodes, peer) == Some(1.into())));

    restart(&mut nodes, 2, "");
    until("all have the new level", || {
        peers.iter().all(|peer| level(&nodes, peer) == Some(FeatureLevel::NEWEST.0.into()))
    });
    nodes.run_ok(&["upgrade", &leader, "--backend", &file]);
    let longest = count.take_longest();
    let counted = count.end();
    until_on(&nodes, &peers, Digest::of(&second));
    println!("{counted} writes, the longest of which waited {longest} ms");
}
