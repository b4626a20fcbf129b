//! Tests access lists, with clients that have their own certificates and a list that changes while they are connected.

use std::time::Duration;

use serde_json::Value;
use tokio::time::timeout;
use zraft::access::{Access, AccessControl, AccessDenied, AccessList, AccessListError, AccessRefusal};
use zraft::client::{
    Client, Ending, Kv, KvError, KvSession, LightSession, MembershipError, Notice, Notices, Session, SessionError,
    SessionFailure,
};
use zraft::protocol::{RequestError, TriggerReason};
use zraft::transport::{Credentials, TlsFiles};

use crate::harness::{MAX_WAIT, Nodes, runtime, until};

const SESSION_TIMEOUT: Duration = Duration::from_secs(20);

/// Starts nodes with a kv cluster, and issues certificates for bob and carol in addition to alice.
fn start(count: usize, options: &[&str]) -> Nodes {
    let nodes = Nodes::start(count);
    for name in ["bob", "carol"] {
        nodes.run_ok(&["cert", "client", name]);
    }
    nodes.create("kv", "kv", options);
    nodes
}

fn names(nodes: &Nodes) -> Vec<String> {
    nodes.peers("kv").iter().map(ToString::to_string).collect()
}

/// Creates a client with the certificate `name`. Must be called within a runtime.
fn client(nodes: &Nodes, name: &str) -> Client {
    Client::new(Credentials::load(&TlsFiles::in_folder(&nodes.certs(), name)).unwrap()).unwrap()
}

fn kv(nodes: &Nodes, name: &str) -> Kv {
    Kv::new(LightSession::new(client(nodes, name), nodes.peers("kv")))
}

async fn session(nodes: &Nodes, name: &str) -> Result<(KvSession, Notices), SessionFailure> {
    let (session, notices) = Session::connect(client(nodes, name), nodes.peers("kv"), SESSION_TIMEOUT).await?;
    Ok((KvSession::new(session), notices))
}

fn denied(client: &str, needed: Access) -> AccessDenied {
    AccessDenied { client: client.to_owned(), needed }
}

#[track_caller]
fn assert_denied<T: std::fmt::Debug>(result: Result<T, KvError>, client: &str, needed: Access) {
    let error = result.expect_err("access is denied");
    let expected = RequestError::AccessDenied(denied(client, needed));
    assert!(matches!(&error, KvError::Session(SessionError::Failed(error)) if *error == expected), "{error}");
}

fn list(nodes: &Nodes, peer: &str) -> Value {
    serde_json::from_str(&nodes.run_ok(&["access", "--json", peer])).unwrap()
}

#[test]
fn a_client_without_access_is_refused_everything_until_it_is_granted() {
    let nodes = start(3, &["--default-access", "none", "--grant", "alice=read"]);
    let peers = names(&nodes);
    nodes.run_ok(&["kv", "put", &peers[0], "a", "1"]);
    runtime().block_on(async {
        let bob = kv(&nodes, "bob");
        assert_denied(bob.put("a", "2").await, "bob", Access::Write);
        // Every peer checks reads against the same list.
        for peer in nodes.peers("kv") {
            let at = Kv::new(LightSession::new(client(&nodes, "bob"), vec![peer]));
            assert_denied(at.get("a").await, "bob", Access::Read);
        }
        let refused = session(&nodes, "bob").await.err().expect("access is denied");
        assert_eq!(refused, SessionFailure::Failed(RequestError::AccessDenied(denied("bob", Access::Read))));
    });
    let refusal = nodes.run_err(1, &["kv", "put", "--as", "bob", &peers[1], "a", "2"]);
    assert!(refusal.contains("client 'bob'") && refusal.contains("zraft access PEER --grant bob=write"), "{refusal}");
    for (peer, access) in peers.iter().zip(["read", "write", "read"]) {
        nodes.run_ok(&["access", peer, "--grant", &format!("bob={access}")]);
        nodes.run_ok(&["kv", "get", "--as", "bob", peer, "a"]);
        let code = i32::from(access == "read");
        let written = nodes.zraft(&["kv", "put", "--as", "bob", peer, "b", access]);
        assert_eq!(written.status.code(), Some(code), "with {access}");
    }
    assert_eq!(nodes.run_ok(&["kv", "get", &peers[0], "a"]), "1", "denied writes changed nothing");
    assert_eq!(nodes.run_ok(&["kv", "get", &peers[0], "b"]), "write");
    nodes.until_equal("kv");
}

#[test]
fn a_client_with_read_access_keeps_its_session_when_writes_are_denied() {
    let nodes = start(1, &["--default-access", "read"]);
    let peer = names(&nodes).remove(0);
    runtime().block_on(async {
        let (light, admin) = (kv(&nodes, "alice"), nodes.kv("kv"));
        assert_eq!(light.get("a").await.unwrap(), None);
        assert_denied(light.put("a", "1").await, "alice", Access::Write);
        let (kv, mut notices) = session(&nodes, "alice").await.unwrap();
        let watched = kv.watch("a").await.unwrap();
        for _ in 0..3 {
            let error = kv.put_ephemeral("a", "1").await.expect_err("access is denied");
            let expected = SessionFailure::Denied(denied("alice", Access::Write));
            assert!(matches!(&error, KvError::InSession(failure) if *failure == expected), "{error}");
        }
        assert_eq!(kv.get("a").await.unwrap(), None);
        nodes.run_ok(&["access", &peer, "--grant", "alice=write"]);
        kv.put("b", "1").await.expect("the same session may write now");
        admin.put("a", "2").await.unwrap();
        let fired = Notice::Fired { trigger: watched.trigger, reason: TriggerReason::DataChanged };
        assert_eq!(timeout(MAX_WAIT, notices.next()).await.unwrap(), Some(fired));
        kv.session().close().await.unwrap();
    });
}

#[test]
fn a_revocation_ends_sessions_and_their_triggers_and_no_later_write_is_applied() {
    let nodes = start(3, &[]);
    let peers = names(&nodes);
    nodes.run_ok(&["kv", "put", &peers[0], "a", "1"]);
    let runtime = runtime();
    runtime.block_on(async {
        let (kv, mut notices) = session(&nodes, "bob").await.unwrap();
        let (other, mut others) = session(&nodes, "alice").await.unwrap();
        let watched = [kv.watch("a").await.unwrap(), other.watch("a").await.unwrap()];
        let light = self::kv(&nodes, "bob");
        let (admin, peer) = (nodes.client(), nodes.peers("kv").remove(0));
        let AccessControl { mut list, set_at } = admin.access(&peer, MAX_WAIT).await.unwrap();
        (list.default, list.named) = (None, [("alice".to_owned(), Access::Write)].into());
        // Bob keeps writing while his access is revoked.
        let writing = async {
            let mut last = 0;
            for number in 1u64.. {
                match light.put("count", number.to_string()).await {
                    Ok(_) => last = number,
                    Err(KvError::Session(SessionError::Failed(error))) => {
                        assert_eq!(error, RequestError::AccessDenied(denied("bob", Access::Write)));
                        break;
                    }
                    Err(error) => panic!("{error}"),
                }
            }
            last
        };
        let revoking = async {
            for _ in 0..50 {
                self::kv(&nodes, "alice").get("a").await.unwrap();
            }
            let revoked_at = admin.set_access(&peer, &list, set_at, MAX_WAIT).await.unwrap();
            let entry = other.get("count").await.unwrap().expect("bob has written");
            (revoked_at, entry)
        };
        let (last, (revoked_at, entry)) = tokio::join!(writing, revoking);
        assert_eq!(entry.value, last.to_string().into_bytes(), "the last write came before the revocation");
        assert!(last > 0 && entry.index < revoked_at.0, "{entry:?}, revoked at {revoked_at}");

        let over = Ending::Refused(RequestError::AccessDenied(denied("bob", Access::Read)));
        let fired = |watched: &zraft::client::KvWatched, reason| Notice::Fired { trigger: watched.trigger, reason };
        let notices = async {
            let mut all = Vec::new();
            while let Some(notice) = notices.next().await {
                all.push(notice);
            }
            all
        };
        let received = timeout(MAX_WAIT, notices).await.unwrap();
        assert_eq!(received, [fired(&watched[0], TriggerReason::SessionExpired), Notice::Ended(over.clone())]);
        let error = kv.put("a", "2").await.expect_err("the session is over");
        assert!(matches!(&error, KvError::InSession(SessionFailure::Ended(ending)) if *ending == over), "{error}");

        other.put("a", "3").await.unwrap();
        let fired = fired(&watched[1], TriggerReason::DataChanged);
        assert_eq!(timeout(MAX_WAIT, others.next()).await.unwrap(), Some(fired), "other sessions go on");
        let stale = admin.set_access(&peer, &list, set_at, MAX_WAIT).await.unwrap_err();
        let changed = RequestError::AccessNotSet(AccessRefusal::Changed { now: revoked_at });
        assert!(matches!(&stale, MembershipError::Failed(error) if *error == changed), "{stale}");
    });
}

#[test]
fn the_list_survives_leader_changes_snapshots_and_restarts() {
    let mut nodes = start(3, &["--max-log-count", "5", "--kept-log-count", "0", "--min-log-percent", "0"]);
    let peers = names(&nodes);
    nodes.run_ok(&["access", &peers[2], "--default", "none", "--grant", "alice=write", "--grant", "carol=admin"]);
    let before = list(&nodes, &peers[0]);
    assert_eq!((&before["default"], &before["named"]["carol"]), (&Value::from("none"), &Value::from("admin")));
    let check = |nodes: &Nodes, peer: &str, value: &str| {
        nodes.run_ok(&["kv", "put", "--as", "alice", peer, "a", value]);
        assert_eq!(nodes.run_ok(&["kv", "get", "--as", "alice", peer, "a"]), value);
        nodes.run_err(1, &["kv", "put", "--as", "bob", peer, "a", "bob"]);
        nodes.run_err(1, &["kv", "get", "--as", "bob", peer, "a"]);
    };
    for to in &peers {
        nodes.run_ok(&["transfer", &peers[0], "--to", to]);
        check(&nodes, to, to);
    }
    let set_at = before["set_at"].as_u64().unwrap();
    let log_bounds = |nodes: &Nodes| {
        let all = nodes.peers("kv").into_iter().map(|peer| nodes.status_of(&peer));
        all.map(|status| (status["snapshot"].as_u64().unwrap(), status["first"].as_u64().unwrap())).collect::<Vec<_>>()
    };
    until("each peer's log begins after the list", || {
        nodes.run_ok(&["kv", "put", &peers[0], "more", "1"]);
        log_bounds(&nodes).into_iter().all(|(snapshot, first)| snapshot > set_at && first > set_at)
    });
    (0..3).for_each(|number| nodes.kill(number));
    (0..3).for_each(|number| nodes.start_node(number));
    check(&nodes, &peers[1], "after");
    assert_eq!(list(&nodes, &peers[1]), before);
    nodes.until_equal("kv");
}

#[test]
fn a_cluster_that_is_created_closed_is_never_open() {
    let nodes = Nodes::start(3);
    nodes.run_ok(&["cert", "client", "bob"]);
    let peers = nodes.peers("kv");
    let created = std::thread::scope(|scope| {
        let creating = scope.spawn(|| {
            nodes.create("kv", "kv", &["--default-access", "none", "--grant", "alice=write"]);
        });
        // Bob keeps trying from before the cluster exists until after it has been created.
        runtime().block_on(async {
            let bobs: Vec<_> = peers
                .iter()
                .map(|peer| Kv::new(LightSession::new(client(&nodes, "bob"), vec![peer.clone()])))
                .collect();
            let mut denials = 0;
            while !creating.is_finished() || denials < 10 {
                for bob in &bobs {
                    let error = bob.put("a", "bob").await.expect_err("it was never open");
                    denials += u32::from(error.to_string().contains("needs write access"));
                    let error = bob.get("a").await.expect_err("it was never open");
                    denials += u32::from(error.to_string().contains("needs read access"));
                }
            }
        });
        creating.join()
    });
    created.unwrap();
    let listed = list(&nodes, &peers[0].to_string());
    assert_eq!(
        listed,
        serde_json::json!({ "named": { "alice": "write" }, "default": "none", "anonymous": "none", "set_at": 2 })
    );
    nodes.run_err(5, &["kv", "get", "--as", "alice", &peers[0].to_string(), "a"]);
}

#[test]
fn only_an_admin_on_the_list_changes_the_cluster() {
    let nodes = start(3, &["--grant", "carol=admin"]);
    let peers = names(&nodes);
    let (all, two) = (peers.join(","), peers[..2].join(","));
    let change =
        |by: &'static str| ["members", "--as", by, &peers[0], "--from", &all, "--set", &two].map(str::to_owned);
    let run_err = |arguments: &[&str]| {
        let refusal = nodes.run_err(1, arguments);
        assert!(refusal.contains("admin access") && refusal.contains("'alice'"), "{arguments:?}: {refusal}");
    };
    let by_alice = change("alice");
    run_err(&by_alice.iter().map(String::as_str).collect::<Vec<_>>());
    run_err(&["transfer", "--as", "alice", &peers[0], "--to", &peers[1]]);
    run_err(&["delete", "--yes", "--as", "alice", &peers[0]]);
    run_err(&["access", "--as", "alice", &peers[0]]);
    run_err(&["access", "--as", "alice", &peers[0], "--grant", "alice=admin"]);
    runtime().block_on(async {
        // A client library can send requests that the `zraft` command would not.
        let (alice, peer) = (client(&nodes, "alice"), nodes.peers("kv").remove(0));
        let carol = client(&nodes, "carol");
        let AccessControl { list, set_at } = carol.access(&peer, MAX_WAIT).await.unwrap();
        let all_are_admins = AccessList { default: Some(Access::Admin), ..list.clone() };
        let refused = carol.set_access(&peer, &all_are_admins, set_at, MAX_WAIT).await.unwrap_err();
        let expected = RequestError::AccessNotSet(AccessRefusal::Invalid(AccessListError::AllAreAdmins));
        assert!(matches!(&refused, MembershipError::Failed(error) if *error == expected), "{refused}");
        let refused = alice.set_access(&peer, &list, set_at, MAX_WAIT).await.unwrap_err();
        let expected = RequestError::AccessDenied(denied("alice", Access::Admin));
        assert!(matches!(&refused, MembershipError::Failed(error) if *error == expected), "{refused}");
    });

    for to in &peers {
        assert_eq!(nodes.run_ok(&["transfer", "--as", "carol", &peers[0], "--to", to]), format!("{to} leads"));
    }
    let by_carol = change("carol");
    nodes.run_ok(&by_carol.iter().map(String::as_str).collect::<Vec<_>>());
    until("the third peer has left", || nodes.status(&nodes.peers("kv")[2]).is_none());
    let refused = nodes.run_err(1, &["create", "--as", "carol", "--backend", "kv", &format!("x@{}", nodes.address(0))]);
    assert!(refused.contains("admin certificate"), "{refused}");
    let refused = nodes.run_err(1, &["delete", "--yes", "--force", "--as", "carol", &peers[0]]);
    assert!(refused.contains("admin certificate"), "{refused}");
    nodes.run_ok(&["access", "--as", "carol", &peers[0], "--grant", "alice=admin", "--revoke", "carol"]);
    nodes.run_err(1, &["access", "--as", "carol", &peers[0]]);
    nodes.run_err(5, &["access", "--as", "alice", &peers[0], "--revoke", "carol"]);
    nodes.run_ok(&["delete", "--yes", "--as", "alice", &peers[0]]);
    nodes.run_err(5, &["status", &peers[0]]);
}
