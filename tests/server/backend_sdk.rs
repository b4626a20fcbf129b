//! Tests what a backend of the SDK gets from nodes and commands, and a backend on a WebSocket. The components are built
//! for `wasm32-unknown-unknown`, where the standard library can print nothing.

use data_encoding::BASE64;
use serde_json::{Value, json};
use zraft::client::Session;

use crate::api::Api;
use crate::chaos::work::http::{Endpoint, Socket};
use crate::harness::{MAX_WAIT, Nodes, runtime, until};

const BOOK: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/components/book.wasm");

fn order(side: &str, price: u32) -> Value {
    json!({ "place": { "side": side, "price": price, "size": 1 } })
}

fn arguments(message: &Value) -> Value {
    json!([BASE64.encode(message.to_string().as_bytes())])
}

async fn ask(socket: &mut Socket, message: Value) -> Value {
    socket.send(message.to_string()).await.unwrap();
    socket.receive().await.unwrap()
}

fn reply(answer: &Value) -> Value {
    let result = answer["result"].as_str().unwrap_or_else(|| panic!("{answer}"));
    serde_json::from_slice(&BASE64.decode(result.as_bytes()).unwrap()).unwrap()
}

#[test]
fn commands_act_as_users_and_show_what_the_backend_logs() {
    let Api { nodes, .. } = &Api::start(1, "");
    nodes.create("book", BOOK, &[]);
    let peer = &nodes.peers("book")[0].to_string();
    let [sell, buy] = [order("sell", 7), order("buy", 9)].map(|order| order.to_string());
    assert!(nodes.run_err(1, &["write", peer, &sell]).contains("only users can trade"));
    for (user, order) in [("ann", &sell), ("ann", &sell), ("bob", &buy)] {
        nodes.run_ok(&["write", peer, "--user", user, order]);
    }
    let trade = |line: &str| line.contains("bob trades 1 at 7 with ann");
    until("the trade is logged", || nodes.run_ok(&["logs", peer]).lines().any(trade));

    runtime().block_on(async {
        let (session, _notices) = Session::connect(nodes.client(), nodes.peers("book"), MAX_WAIT).await.unwrap();
        session.close().await.unwrap();
    });

    let backup = &nodes.folder().join("book.backup").display().to_string();
    nodes.run_ok(&["backup", peer, backup]);
    let calls = nodes.run_ok(&["replay", backup]);
    assert!(calls.contains("session-end"), "the end of a session is listed though it has reported no key: {calls}");
    let mine = |user| nodes.run_ok(&["replay", backup, "--user", user, "--query", r#""mine""#]);
    assert_eq!(mine("bob"), "[]");
    assert_ne!(mine("ann"), mine("bob"));
    nodes.run_err(2, &["replay", backup, "--user", "ann"]);

    let inspection = nodes.run_ok(&["component", "inspect", BOOK]);
    assert!(!inspection.contains("not used"), "{inspection}");
}

#[test]
fn ten_thousand_timers_that_are_due_at_once_all_run_and_block_no_command() {
    let nodes = Nodes::start(1);
    nodes.create("reminders", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/components/reminders.wasm"), &[]);
    let peer = &nodes.peers("reminders")[0].to_string();
    let set = |texts: &[String], at_ms: u64| {
        nodes.run_ok(&["write", peer, &json!({ "set": { "texts": texts, "at_ms": at_ms } }).to_string()])
    };

    // Their events exceed what one call may emit.
    nodes.run_ok(&["settings", peer, "--timers", "off"]);
    let texts: Vec<_> = (0..10_000).map(|number| format!("{number:x>100}")).collect();
    for part in texts.chunks(1000) {
        set(part, 1);
    }
    assert_eq!(set(&["before".to_owned()], u64::MAX / 2), "10001");

    nodes.run_ok(&["settings", peer, "--timers", "on"]);
    set(&["meanwhile".to_owned()], u64::MAX / 2);
    until("all have rung", || nodes.run_ok(&["query", peer, "null"]) == "2");
    assert_eq!(nodes.run_ok(&["events", peer, "rung"]).lines().count(), texts.len());
}

#[test]
fn a_component_says_whether_its_upgrades_are_strict() {
    for (name, is_strict) in [("reminders", true), ("book", true), ("bank", false)] {
        let component = std::fs::read(format!("{}/tests/components/{name}.wasm", env!("CARGO_MANIFEST_DIR"))).unwrap();
        // A custom section of 23 bytes: a name of 21, and one byte of data.
        let section = [&b"\0\x17\x15zraft-strict-upgrades"[..], &[u8::from(is_strict)]].concat();
        assert!(component.windows(section.len()).any(|bytes| bytes == section), "{name}");
    }
}

#[test]
fn a_panic_has_its_place_and_its_message() {
    let bank = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/components/bank.wasm");
    let refusal = Nodes::prepare(1).run_err(1, &["component", "inspect", bank, "--config", "panic"]);
    assert!(refusal.contains("bank/src/lib.rs:") && refusal.contains("the vault is open"), "{refusal}");
}

#[test]
fn a_service_of_that_target_reports_its_panics_too() {
    let nodes = Nodes::start(1);
    nodes.create("ledger", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/components/ledger-unknown.wasm"), &[]);
    let peer = &nodes.peers("ledger")[0].to_string();
    nodes.run_err(1, &["call", peer, "archive", "0", "1", &u32::MAX.to_string()]);
    until("the panic is logged", || nodes.run_ok(&["logs", peer]).contains("capacity overflow"));
}

#[test]
fn a_query_over_http_is_refused_as_a_stream_of_events() {
    let api = Api::start(1, "");
    api.nodes.create("book", BOOK, &[]);
    let authorization = format!("authorization: Bearer {}\r\n", api.token("ann"));
    let status = |headers| api.send_as(&authorization, "POST /v1/book/query", headers, br#""top""#).status;
    assert_eq!([status(""), status("accept: text/event-stream\r\n")], [200, 406]);
}

#[test]
fn a_socket_has_the_commands_queries_and_triggers_of_a_backend() {
    let api = Api::start(1, "");
    api.nodes.create("book", BOOK, &[]);
    let at = |user| Endpoint {
        address: api.address().to_owned(),
        cluster: "book",
        token: api.token(user),
        timeout: MAX_WAIT,
    };
    let write = |id: u32, command: &Value| json!({ "id": id, "call": "write", "arguments": arguments(command), "ephemeral": true });
    let top = |ask: Option<u32>| json!({ "bid": null, "ask": ask });

    runtime().block_on(async {
        let (mut screen, mut ann) = (at("bob").socket().await.unwrap(), at("ann").socket().await.unwrap());
        let live = json!({ "id": 1, "live": "query", "arguments": arguments(&json!("top")) });
        assert_eq!(reply(&ask(&mut screen, live).await), top(None));
        let refused = ask(&mut screen, json!({ "id": 2, "live": "query", "arguments": [""] })).await;
        assert_eq!((&refused["error"]["status"], &refused["ended"]), (&json!(422), &json!(true)), "{refused}");

        let misnamed = json!({ "id": 0, "call": "place", "arguments": [] });
        assert_eq!(ask(&mut ann, misnamed.clone()).await["error"]["status"], 404);
        assert!(ask(&mut ann, write(1, &order("sell", 7))).await["session_id"].is_u64());
        let id = reply(&ann.receive().await.unwrap())["id"].clone();
        assert_eq!(reply(&screen.receive().await.unwrap()), top(Some(7)));
        let mine = ask(&mut ann, json!({ "id": 2, "query": "query", "arguments": arguments(&json!("mine")) })).await;
        assert_eq!(reply(&mine), json!([id]));
        let cancel = json!({ "id": 3, "call": "write", "arguments": arguments(&json!({ "cancel": { "id": 0 } })) });
        let refused = ask(&mut ann, cancel).await;
        assert_eq!(
            (&refused["error"]["status"], &refused["error"]["detail"]),
            (&json!(422), &json!("you have no order 0"))
        );

        // Within the session no entry can stand for that call, so the session ends, and the order with it.
        ann.send(misnamed.to_string()).await.unwrap();
        assert!(ann.receive().await.unwrap_err().starts_with("1002"));
        assert_eq!(reply(&screen.receive().await.unwrap()), top(None));
    });
}

#[test]
fn an_invalid_call_ends_a_socket_whose_earlier_calls_wait_for_an_acknowledgement() {
    let api = Api::start(1, "");
    api.nodes.create("book", BOOK, &["--max-unacknowledged", "2"]);
    let ann =
        Endpoint { address: api.address().to_owned(), cluster: "book", token: api.token("ann"), timeout: MAX_WAIT };

    runtime().block_on(async {
        let mut socket = ann.socket().await.unwrap();
        for id in 1..=5 {
            let function = if id < 5 { "write" } else { "place" };
            let call = json!({ "id": id, "call": function, "arguments": arguments(&order("sell", 7)), "answered": 0 });
            socket.send(call.to_string()).await.unwrap();
        }
        let end = loop {
            if let Err(end) = socket.receive().await {
                break end;
            }
        };
        assert!(end.starts_with("1002") || end.contains("keeps no more answers"), "{end}");
    });
}
