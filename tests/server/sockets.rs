//! Tests the guarantees of WebSocket sessions and request IDs, case by case. `chaos` tests them with random faults.

use bytes::Bytes;
use serde_json::{Value, json};
use tokio::time::Instant;
use zraft::client::{LightSession, NewCluster, Service};

use crate::api::Api;
use crate::chaos::work::http::{Endpoint, Socket};
use crate::chaos::work::journal::{self, CLUSTER};
use crate::harness::{MAX_WAIT, MAX_WORK, runtime, until};

/// Nodes with the service `journal`.
struct Journal {
    api: Api,
    other_build: Bytes,
}

impl Journal {
    async fn start(nodes: usize) -> Self {
        let (api, (build, other_build)) = (Api::start(nodes, ""), journal::components().unwrap());
        api.nodes.client().create(NewCluster::new(api.nodes.peers(CLUSTER), build)).await.unwrap();
        Self { api, other_build }
    }

    fn at(&self, node: usize) -> Endpoint {
        let (address, token) = (self.api.nodes.address(node).to_string(), self.api.token("alice"));
        Endpoint { address, cluster: CLUSTER, token, timeout: MAX_WAIT }
    }

    async fn upgrade(&self, build: Bytes) {
        let peer = &self.api.nodes.peers(CLUSTER)[0];
        self.api.nodes.client().upgrade(peer, build, None, MAX_WORK).await.unwrap();
    }

    fn restart_from_checkpoint(&mut self) {
        let nodes = &mut self.api.nodes;
        let peer = &nodes.peers(CLUSTER)[0];
        nodes.run_ok(&["settings", &peer.to_string(), "--max-log-count", "1"]);
        let is_saved = |status: Value| status["snapshot"] == status["applied"];
        until("there is a checkpoint", || nodes.status(peer).is_some_and(is_saved));
        nodes.kill(0);
        let http = format!("http_addr = \"{}\"\nhttp_token_keys = \"certs/token.pem\"", nodes.address(0));
        nodes.start_node_with(0, &http);
        nodes.leader(CLUSTER);
    }

    /// Opens a session whose first call appends 1 to an empty list. Returns the socket and the session's ticket.
    async fn session(&self, node: usize, list: u32) -> (Socket, Value) {
        let mut socket = self.at(node).socket().await.unwrap();
        let opened =
            ask(&mut socket, &json!({ "id": 1, "call": "append", "arguments": [list, 1], "answered": 0 })).await;
        assert_eq!(socket.receive().await.unwrap()["result"], 1, "{opened}");
        (socket, opened["ticket"].clone())
    }

    /// Resumes a session and returns the socket and the final answer. A busy machine can need several attempts.
    async fn resume(&self, node: usize, ticket: &Value, [answered, calls, epoch]: [u64; 3]) -> (Socket, Value) {
        let resume = json!({ "id": 0, "resume": ticket, "answered": answered, "calls": calls, "epoch": epoch });
        let deadline = Instant::now() + MAX_WAIT;
        loop {
            let mut socket = self.at(node).socket().await.unwrap();
            let answer = ask(&mut socket, &resume).await;
            if answer["error"]["status"] != 503 || Instant::now() > deadline {
                return (socket, answer);
            }
        }
    }

    async fn read(&self) -> Value {
        let mut socket = self.at(0).socket().await.unwrap();
        ask(&mut socket, &json!({ "id": 0, "query": "read", "arguments": [0] })).await["result"].clone()
    }
}

/// Builds a call whose ID is the value that it appends.
fn append(value: u64, answered: u64) -> Value {
    json!({ "id": value, "call": "append", "arguments": [0, value], "answered": answered })
}

/// Builds a malformed version of [`append`], which a node refuses.
fn spoiled(value: u64, answered: u64) -> Value {
    json!({ "id": value, "call": "append", "arguments": [], "answered": answered })
}

async fn ask(socket: &mut Socket, message: &Value) -> Value {
    socket.send(message.to_string()).await.unwrap();
    socket.receive().await.unwrap()
}

fn refusal(answer: &Value) -> (u64, &str) {
    let error = &answer["error"];
    error["status"].as_u64().zip(error["applied"].as_str()).unwrap_or_else(|| panic!("{answer}"))
}

#[test]
fn every_answer_to_a_call_is_the_one_in_the_log() {
    runtime().block_on(async {
        let journal = Journal::start(1).await;
        let (mut socket, ticket) = journal.session(0, 0).await;
        let half_an_emoji = r#"{"id": 4, "call": "append", "arguments": ["\ud83d"], "answered": 1}"#.to_owned();
        for message in [append(2, 1).to_string(), spoiled(3, 1).to_string(), half_an_emoji, append(5, 1).to_string()] {
            socket.send(message).await.unwrap();
        }
        let mut answers = Vec::new();
        for id in 2..=5 {
            answers.push(socket.receive().await.unwrap());
            assert_eq!(answers[id - 2]["id"], id, "no refusal overtakes a call");
        }
        assert_eq!([refusal(&answers[1]), refusal(&answers[2])], [(400, "no"); 2]);

        // Resend the calls, this time with the valid and malformed ones swapped.
        let (mut socket, _) = journal.resume(0, &ticket, [1, 5, 1]).await;
        assert_eq!(ask(&mut socket, &spoiled(2, 1)).await, answers[0]);
        assert_eq!(refusal(&ask(&mut socket, &append(3, 1)).await), (409, "no"));
        assert_eq!(refusal(&ask(&mut socket, &append(4, 1)).await), (409, "no"));
        assert_eq!(ask(&mut socket, &append(5, 1)).await, answers[3]);
        assert_eq!(journal.read().await, json!([1, 2, 5]));
    });
}

#[test]
fn a_client_whose_calls_wait_for_its_acknowledgement_is_made_to_resume() {
    runtime().block_on(async {
        let journal = Journal::start(1).await;
        let peer = journal.api.nodes.peers(CLUSTER)[0].to_string();
        journal.api.nodes.run_ok(&["settings", &peer, "--max-unacknowledged", "2"]);
        let (mut socket, ticket) = journal.session(0, 0).await;
        for value in 2..=4 {
            socket.send(append(value, 0).to_string()).await.unwrap();
        }
        assert_eq!(socket.receive().await.unwrap()["result"], 2);
        let end = socket.receive().await.unwrap_err();
        assert!(end.contains("keeps no more answers"), "{end}");

        let (mut socket, _) = journal.resume(0, &ticket, [2, 4, 1]).await;
        for value in 3..=4 {
            assert_eq!(ask(&mut socket, &append(value, 2)).await["result"], value);
        }
    });
}

#[test]
fn a_node_without_a_majority_refuses_no_call_and_sends_its_client_on() {
    runtime().block_on(async {
        let journal = Journal::start(3).await;
        let (mut socket, ticket) = journal.session(0, 0).await;
        let mut watcher = journal.at(0).socket().await.unwrap();
        assert_eq!(
            ask(&mut watcher, &json!({ "id": 1, "live": "read", "arguments": [0] })).await["result"],
            json!([1])
        );
        [1, 2].into_iter().for_each(|node| journal.api.nodes.pause(node));
        socket.send(spoiled(2, 1).to_string()).await.unwrap();
        for closed in <[_; 2]>::from(tokio::join!(socket.receive(), watcher.receive())) {
            assert!(matches!(&closed, Err(reason) if reason.starts_with("1013")), "{closed:?}");
        }
        [1, 2].into_iter().for_each(|node| journal.api.nodes.resume(node));
        let (mut socket, _) = journal.resume(1, &ticket, [1, 2, 1]).await;
        assert_eq!(refusal(&ask(&mut socket, &spoiled(2, 1)).await), (400, "no"));
        assert_eq!(ask(&mut socket, &append(3, 2)).await["result"], 2);
    });
}

#[test]
fn the_latest_attempt_to_resume_keeps_the_session() {
    runtime().block_on(async {
        let journal = Journal::start(1).await;
        let (mut first, ticket) = journal.session(0, 0).await;
        let (mut latest, _) = journal.resume(0, &ticket, [1, 1, 2]).await;
        assert!(first.receive().await.is_err());
        let (_, late) = journal.resume(0, &ticket, [1, 1, 1]).await;
        assert_eq!(refusal(&late), (409, "no"));
        assert_eq!(ask(&mut latest, &append(2, 1)).await["result"], 2);
        assert_eq!(ask(&mut latest, &json!({ "id": 0, "ping": true })).await, json!({ "id": 0, "result": null }));
        assert_eq!(latest.close().await, Ok(()), "the close frame is answered");
    });
}

#[test]
fn a_socket_with_a_new_token_outlives_the_key_of_its_old_one() {
    runtime().block_on(async {
        let journal = Journal::start(1).await;
        let [(mut renewed, _), (mut other, _)] = [journal.session(0, 0).await, journal.session(0, 1).await];
        let (nodes, keys) = (&journal.api.nodes, journal.api.nodes.certs().join("token.pem"));
        let next = nodes.folder().join("next");
        std::fs::create_dir(&next).unwrap();
        let with_next = |arguments: &[&str]| nodes.run_ok(&[arguments, &["--certs", next.to_str().unwrap()]].concat());
        with_next(&["cert", "token-key"]);
        let [old_key, next_key] = [&keys, &next.join("token.pem")].map(|file| std::fs::read_to_string(file).unwrap());
        let renewal = |client: &str| json!({ "id": 9, "token": with_next(&["token", client]) });
        assert_eq!(refusal(&ask(&mut renewed, &renewal("alice")).await), (401, "no"));

        let publish = |text: String| {
            std::fs::write(next.join("keys"), text).unwrap();
            std::fs::rename(next.join("keys"), &keys).unwrap();
        };
        publish(old_key + &next_key);
        let stranger = format!("authorization: Bearer {}\r\n", with_next(&["token", "bob"]));
        until("the node has both keys", || {
            journal.api.send_as(&stranger, "GET /v1/none/session", "", b"").status != 401
        });
        assert_eq!(refusal(&ask(&mut renewed, &renewal("bob")).await), (403, "no"));
        assert_eq!(ask(&mut renewed, &renewal("alice")).await, json!({ "id": 9, "result": null }));
        publish(next_key);
        let closed = other.receive().await;
        assert!(matches!(&closed, Err(reason) if reason.starts_with("1008")), "{closed:?}");
        assert_eq!(ask(&mut renewed, &append(2, 1)).await["result"], 2);
    });
}

#[test]
fn a_session_that_cannot_go_on_ends() {
    runtime().block_on(async {
        let journal = Journal::start(1).await;
        let (mut socket, ticket) = journal.session(0, 0).await;
        // The frame header alone shows the node that the message is too large.
        socket.send_head(3 << 20).await;
        let closed = socket.receive().await;
        assert!(matches!(&closed, Err(reason) if reason.starts_with("1009")), "{closed:?}");
        assert_eq!(refusal(&journal.resume(0, &ticket, [1, 2, 1]).await.1), (410, "no"));

        let mut socket = journal.at(0).socket().await.unwrap();
        let ticket = ask(&mut socket, &append(2, 0)).await["ticket"].clone();
        let (mut socket, _) = journal.resume(0, &ticket, [5, 5, 1]).await;
        socket.send(append(3, 5).to_string()).await.unwrap();
        let closed = socket.receive().await;
        assert!(matches!(&closed, Err(reason) if reason.starts_with("1002")), "{closed:?}");
        assert_eq!(refusal(&journal.resume(0, &ticket, [5, 6, 2]).await.1), (410, "no"));
    });
}

#[test]
fn a_client_that_has_missed_an_upgrade_gets_the_first_answer_of_a_repeated_call() {
    runtime().block_on(async {
        let journal = Journal::start(1).await;
        let nodes = &journal.api.nodes;
        let service = || Service::new(LightSession::new(nodes.client().clone(), nodes.peers(CLUSTER)));
        let stale = service().await.unwrap();
        journal.upgrade(journal.other_build.clone()).await;
        let first = service().await.unwrap().call("append", &json!([0, 7]), Some("a")).await.unwrap();
        let again = stale.call("append", &json!([0, 7]), Some("a")).await.unwrap();
        assert_eq!((again.index, again.result), (first.index, first.result));
    });
}

#[test]
fn a_repeated_call_gets_its_first_answer_after_an_upgrade_and_a_restart() {
    runtime().block_on(async {
        let mut journal = Journal::start(1).await;
        let (_, ticket) = journal.session(0, 0).await;
        // Only the first build accepts the second value.
        let calls = [(json!([1, 7]), 70), (json!([1, u64::MAX.to_string()]), 71)];
        for ((arguments, key), length) in calls.iter().zip(1..) {
            assert_eq!(journal.at(0).call("append", arguments, *key).await, Ok((200, json!(length))));
        }
        let (mut socket, _) = journal.resume(0, &ticket, [0, 1, 1]).await;
        journal.upgrade(journal.other_build.clone()).await;
        assert_eq!(ask(&mut socket, &append(1, 0)).await["result"], 1, "as a signed number it would be -1");

        // The next service has no such function, and after the restart the cluster knows about it only from a
        // checkpoint.
        for build in [None, Some(crate::chaos::work::expiry::component().unwrap())] {
            if let Some(build) = build {
                journal.upgrade(build).await;
                journal.restart_from_checkpoint();
            }
            // The retries come both before and after the new call, which makes the node fetch the new interface.
            for _ in 0..2 {
                for ((arguments, key), length) in calls.iter().zip(1..) {
                    assert_eq!(journal.at(0).call("append", arguments, *key).await, Ok((200, json!(length))));
                }
                let (status, _) = journal.at(0).call("append", &json!([1, 8]), 70).await.unwrap();
                assert!(matches!(status, 404 | 409), "other arguments get {status}");
                let (status, _) = journal.at(0).call("append", &calls[1].0, 72).await.unwrap();
                assert!(matches!(status, 400 | 404), "a new call by the former signature gets {status}");
            }
        }
        assert_eq!(journal.at(0).call("runs", &json!(["a"]), 72).await, Ok((200, json!(0))), "that key is still free");
    });
}
