//! Tests what `zraft status` reports for a cluster that is in use.

use std::time::Duration;

use serde_json::{Value, json};
use zraft::client::{KvSession, Session};
use zraft::types::PeerId;

use crate::harness::{Nodes, runtime, until, until_some};

#[test]
fn a_leader_reports_lagging_followers_sessions_triggers_and_its_snapshot() {
    // The leader must stay, also on a busy machine.
    const SETTINGS: &str = "election_timeout_ms = 3000";
    let mut nodes = Nodes::prepare(3);
    (0..3).for_each(|number| nodes.start_node_with(number, SETTINGS));
    nodes.create("kv", "kv", &["--max-log-count", "20", "--kept-log-count", "2"]);
    let leader = nodes.leader("kv");
    let peers = nodes.peers("kv");
    let (leads, away) = (&peers[leader], &peers[(leader + 1) % 3]);
    runtime().block_on(async {
        let (session, _notices) =
            Session::connect(nodes.client(), peers.clone(), Duration::from_secs(60)).await.unwrap();
        let kv = KvSession::new(session);
        kv.watch("watched").await.unwrap();
        let before = nodes.status_of(leads);
        assert_eq!((&before["sessions"], &before["triggers"]), (&json!(1), &json!(1)), "{before}");
        assert_eq!((&before["joining"], &before["leaving"], &before["refused"]), (&json!([]), &json!([]), &json!(0)));
        // The trigger ends with its connection, which the blocking waits below can starve.
        let text = nodes.run_ok(&["status", &leads.to_string()]);
        assert!(text.contains("sessions 1  triggers 1"), "{text}");

        nodes.kill((leader + 1) % 3);
        for number in 0..30 {
            kv.put("a", number.to_string()).await.unwrap();
        }
        let status = until_some("a snapshot is taken, and the running follower is up to date", || {
            let status = nodes.status(leads)?;
            let is_equal = |follower: &Value| follower["peer"] == away.to_string() || follower["behind"] == 0;
            let are_equal = status["followers"].as_array()?.iter().all(is_equal);
            (are_equal && status["snapshot"].as_u64()? > 0 && !status["snapshot_bytes"].is_null()).then_some(status)
        });
        let (last, size) = (status["last"].as_u64().unwrap(), status["snapshot_bytes"].as_u64().unwrap());
        assert!(size > 0 && status["snapshot_time_ms"].as_u64().unwrap() > 1_700_000_000_000, "{status}");
        let followers = status["followers"].as_array().unwrap();
        assert_eq!(followers.len(), 2, "{status}");
        for follower in followers {
            let (matched, behind) = (follower["matched"].as_u64().unwrap(), follower["behind"].as_u64().unwrap());
            assert_eq!(matched + behind, last, "{status}");
            assert_eq!(behind >= 30, follower["peer"] == away.to_string(), "{status}");
            assert!(follower["differs"].is_null(), "{status}");
        }
        let (chain, applied) = (status["chain"].as_str().unwrap(), &status["applied"]);
        let text = until_some("the node misses the follower", || {
            let text = nodes.run_ok(&["status", &leads.to_string()]);
            text.contains("SILENT").then_some(text)
        });
        for expected in [
            format!("applied {applied}  chain {}…", &chain[..16]),
            format!("snapshot at {}, ", status["snapshot"]),
            format!("follower {away}  SILENT, last heard "),
            " s ago".to_owned(),
        ] {
            assert!(text.contains(&expected), "{expected}: {text}");
        }
        let other = nodes.status_of(&peers[(leader + 2) % 3]);
        assert_eq!((&other["followers"], &other["triggers"]), (&json!([]), &json!(0)), "it does not lead");
    });
    nodes.start_node_with((leader + 1) % 3, SETTINGS);
    until("the restarted follower has caught up", || {
        let Some(status) = nodes.status(&peers[nodes.leader("kv")]) else { return false };
        let followers = status["followers"].as_array().unwrap();
        let agrees = |follower: &Value| follower["behind"] == 0 && follower["agrees"] == status["last"];
        followers.len() == 2 && followers.iter().all(agrees)
    });
}

/// A quiescent cluster exchanges no messages, so its leader cannot notice a missing follower. The leader's node does.
#[test]
fn a_follower_that_is_down_is_not_shown_as_up_to_date() {
    const SETTINGS: &str = "election_timeout_ms = 2000";
    let mut nodes = Nodes::prepare(3);
    (0..3).for_each(|number| nodes.start_node_with(number, SETTINGS));
    nodes.create("kv", "kv", &[]);
    let leader = nodes.leader("kv");
    let away = (leader + 1) % 3;
    let peers = nodes.peers("kv");
    let follower = |nodes: &Nodes| {
        let status = nodes.status(&peers[leader])?;
        let followers = status["followers"].as_array()?;
        let follower = followers.iter().find(|follower| follower["peer"] == peers[away].to_string())?.clone();
        (status["asleep"] == true).then_some(follower)
    };
    let present = until_some("the cluster is quiescent", || follower(&nodes));
    assert_eq!((&present["silent"], &present["behind"]), (&json!(false), &json!(0)), "{present}");
    nodes.kill(away);
    let missed = until_some("it is missed", || follower(&nodes).filter(|follower| follower["silent"] == true));
    assert!(missed["silent_ms"].as_u64().unwrap() >= 2000, "{missed}");
    let text = nodes.run_ok(&["status", nodes.address(leader).as_str()]);
    assert!(text.contains(&format!("follower {}  SILENT, last heard ", peers[away])), "{text}");
    assert!(text.contains(&format!("WARNING: {} has been silent for ", nodes.address(away))), "{text}");
    assert!(text.contains(&format!(" on {}", std::env::consts::ARCH)), "{text}");
    nodes.start_node_with(away, SETTINGS);
    until("it is heard again", || follower(&nodes).is_some_and(|follower| follower["silent"] == false));
}

#[test]
fn a_node_reports_whether_it_rolls_back_instances() {
    let mut nodes = Nodes::prepare(2);
    nodes.start_node_with(0, "");
    nodes.start_node_with(1, "rollback = false");
    let [on, off] = [0, 1].map(|number| nodes.address(number).to_string());
    assert!(nodes.run_ok(&["status", &on]).contains("instances of services: reset after each call"));
    assert!(nodes.run_ok(&["status", &off]).contains("fresh for each call, because the setting `rollback` is off"));
    let status = |node: &str| serde_json::from_str::<Value>(&nodes.run_ok(&["status", "--json", node])).unwrap();
    assert_eq!([&on, &off].map(|node| status(node)["rollback"].clone()), [json!(true), json!(false)]);
}

#[test]
fn a_client_can_compare_hash_chains_but_does_not_learn_them() {
    let nodes = Nodes::start(2);
    nodes.create_kv_on("t", &[0, 1], &[]);
    let seen_by_client = |peer: &PeerId| {
        let status = nodes.run_ok(&["status", "--json", &peer.to_string(), "--as", "alice"]);
        serde_json::from_str::<Value>(&status).unwrap()["peers"][0].clone()
    };
    let (actual, seen) = until_some("no entry has come in between", || {
        let actual = nodes.until_equal("t").remove(0);
        let seen: Vec<_> = nodes.peers("t").iter().map(seen_by_client).collect();
        seen.iter().all(|it| it["applied"] == actual["applied"]).then_some((actual, seen))
    });
    assert_eq!(seen[0]["chain"], seen[1]["chain"]);
    assert_ne!(seen[0]["chain"], actual["chain"]);
}
