//! Tests calls over HTTP, events, requests to outside APIs, and webhooks.

use data_encoding::HEXLOWER;
use ring::hmac;
use serde_json::Value;
use zraft_test_support::http::{Answer, send};

use crate::harness::{Nodes, until, until_some};

const SECRET: &str = "qZ7vK2xW9jRb4TfYm8Lc";

/// Starts the service `courier` on one node, whose own HTTP listener stands in for the outside API. Also returns the peer.
fn start() -> (Nodes, String) {
    let mut nodes = Nodes::prepare(1);
    nodes.run_ok(&["cert", "token-key"]);
    std::fs::write(nodes.folder().join("github.secret"), format!("# production\n{SECRET}\n")).unwrap();
    let address = nodes.address(0);
    let settings = format!(
        "http_addr = '{address}'
        http_token_keys = 'certs/token.pem'
        endpoints.carrier = {{ url = 'http://{address}', clusters = ['courier'] }}
        webhooks.github = {{ scheme = 'github', secret_file = 'github.secret', clusters = ['courier'] }}"
    );
    nodes.start_node_with(0, &settings);
    nodes.create("courier", "tests/components/courier.wasm", &[]);
    let peer = nodes.list("courier", &[0]);
    (nodes, peer)
}

fn post(nodes: &Nodes, path: &str, headers: &str, body: &str) -> Answer {
    let address = nodes.address(0).as_str();
    let head = format!("POST /v1/courier/{path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n{headers}");
    send(address, &format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len()))
}

#[test]
fn calls_over_http_run_once_for_each_key_and_emit_events_in_order() {
    let (nodes, peer) = start();
    let token = nodes.run_ok(&["token", "alice"]);
    for id in [1, 2, 1, 3] {
        let headers = format!("authorization: Bearer {token}\r\nidempotency-key: note-{id}");
        let answer = post(&nodes, "call/note", &headers, &format!(r#"[{id}, "hello"]"#));
        assert_eq!(answer.status, 200, "{}", answer.body);
    }

    let events = nodes.run_ok(&["events", &peer, "notes", "--json"]);
    let ids: Vec<_> = events.lines().map(|line| line.parse::<Value>().unwrap()["event"]["id"].take()).collect();
    assert_eq!(ids, [1, 2, 3]);
}

#[test]
fn the_response_of_an_outside_api_reaches_its_handler_once() {
    let (nodes, peer) = start();
    nodes.run_ok(&["call", &peer, "ship-with", "7", "GET", "/livez", "[]"]);

    let query = || nodes.run_ok(&["query", &peer, "outcome", "7"]).parse().ok().filter(Value::is_object);
    let outcome = until_some("the handler has run", query);
    assert_eq!([&outcome["status"], &outcome["runs"]], [200, 1]);
}

#[test]
fn a_webhook_needs_a_signature_with_the_secret_and_not_with_its_comment() {
    let (nodes, peer) = start();
    let deliver = |id: &str, secret: &str| {
        let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()), b"{}");
        let signature = HEXLOWER.encode(signature.as_ref());
        let headers = format!("x-hub-signature-256: sha256={signature}\r\nx-github-delivery: {id}");
        post(&nodes, "webhooks/github", &headers, "{}").status
    };
    let is_handled = |id| nodes.run_ok(&["query", &peer, "delivery", id]) != "null";

    assert_eq!(deliver("forged", "# production"), 401);
    assert_eq!(deliver("real", SECRET), 204);
    until("the handler has run", || is_handled("real"));
    assert!(!is_handled("forged"));
}
