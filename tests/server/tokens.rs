//! Tests bearer tokens: how a subject's name reaches the service, and keys that change or are unusable.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;

use data_encoding::BASE64URL_NOPAD;
use rustls::pki_types::SubjectPublicKeyInfoDer;
use rustls::pki_types::pem::PemObject as _;
use serde_json::{Value, json};

use crate::api::{Api, Socket};
use crate::chaos::work::journal;
use crate::harness::{Nodes, until, until_some};
use crate::http::{Answer, connect};

/// An issuer in addition to that of `http_token_keys`, with the same key.
const LOGIN: &str = "http_issuers.login = { issuer = \"login\", keys = \"certs/token.pem\" }";

fn send(nodes: &Nodes, number: usize, token: &str, (line, headers): (&str, &str), body: &str) -> Answer {
    let (address, length) = (nodes.address(number).as_str(), body.len());
    let head = format!("{line} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\ncontent-length: {length}\r\n");
    crate::http::send(address, &format!("{head}authorization: Bearer {token}\r\n{headers}\r\n{body}"))
}

/// Requests a cluster that does not exist. The status is 404 if the token is accepted.
fn probe(nodes: &Nodes, token: &str) -> Answer {
    send(nodes, 0, token, ("GET /v1/none/openapi.json", ""), "")
}

fn of_login(nodes: &Nodes, subject: &str) -> String {
    nodes.run_ok(&["token", subject, "--issuer", "login"])
}

#[test]
fn a_subject_keeps_its_own_name_in_access_lists_request_ids_and_services() {
    let api = Api::start(1, LOGIN);
    let (nodes, peer) = (&api.nodes, api.nodes.peers("board")[0].to_string());
    let subject = format!("{:x<255}", "auth0|it's a=b#");
    let (name, grant) = (format!("login#{subject}"), format!("login#{subject}=write"));
    let board = &api.board();
    nodes.run_ok(&["create", &peer, "--service", board, "--default-access", "read", "--grant", &grant]);
    let list: Value =
        serde_json::from_str(&nodes.run_ok(&["access", &peer, "--grant", "alice=write", "--json"])).unwrap();
    assert_eq!((&list["named"], &list["default"]), (&json!({ &name: "write", "alice": "write" }), &json!("read")));

    let line = ("POST /v1/board/call/add", "idempotency-key: one\r\n");
    let add = |token: &str| send(nodes, 0, token, line, r#"["hello", "yellow", 0, 0]"#);
    let of_default = format!("default#{subject}");
    for (token, client) in [
        (of_login(nodes, "alice"), "login#alice"),
        (of_login(nodes, "zraft://admin/admin"), "login#zraft://admin/admin"),
        (api.token(&subject), of_default.as_str()),
    ] {
        let denied = add(&token);
        assert!(denied.status == 403 && denied.body.contains(client), "{}", denied.body);
    }
    let token = of_login(nodes, &subject);
    let [first, again, other] = [&token, &token, &api.token("alice")].map(|token| add(token).json());
    assert!(first.is_u64() && first == again && other != first, "{first} {again} {other}");
    let notes = send(nodes, 0, &token, ("GET /v1/board/query/notes", ""), "").json();
    assert_eq!(json!([notes[0]["author"], notes[1]["author"], notes[2]]), json!([name, "alice", null]));

    let bare = nodes.run_err(2, &["access", &peer, "--grant", "auth0|1=read"]);
    assert!(bare.contains("ISSUER#SUBJECT"), "{bare}");
    nodes.run_err(2, &["cert", "client", "login#alice"]);
    nodes.run_ok(&["access", &peer, "--revoke", &name, "--default", "none"]);
    assert_eq!(send(nodes, 0, &token, ("GET /v1/board/query/notes", ""), "").status, 403);
}

#[test]
fn qualified_names_wait_for_their_feature_level() {
    let mut api = Api::start(1, &format!("feature_level = 5\n{LOGIN}"));
    // A service with a description needs that level itself.
    let file = api.nodes.folder().join("journal.wasm");
    std::fs::write(&file, journal::components().unwrap().0).unwrap();
    api.nodes.create("journal", file.to_str().unwrap(), &[]);
    let (peer, token) = (api.nodes.peers("journal")[0].to_string(), of_login(&api.nodes, "ann"));
    let read = |nodes: &Nodes, token: &str| send(nodes, 0, token, ("GET /v1/journal/query/read?journal=0", ""), "");
    assert_eq!(read(&api.nodes, &api.token("ann")).status, 200);
    let early = read(&api.nodes, &token);
    assert!(early.status == 503 && early.body.contains("needs feature level 6"), "{}", early.body);
    let grant = ["access", &peer, "--default", "none", "--grant", "login#ann=read"];
    assert!(api.nodes.run_err(1, &grant).contains("needs feature level 6"));

    api.nodes.kill(0);
    api.nodes.start_node_with(0, &format!("http_addr = \"{}\"\n{LOGIN}", api.nodes.address(0)));
    until("the subject is served", || read(&api.nodes, &token).status == 200);
    api.nodes.run_ok(&grant);
    assert_eq!(read(&api.nodes, &token).status, 200);
}

#[test]
fn a_replaced_key_ends_its_sockets_and_event_streams() {
    let api = Api::with_seats(1, "");
    let (address, token) = (api.address(), api.token("alice"));
    let mut events = connect(address);
    let head = format!("host: {address}\r\nconnection: close\r\naccept: text/event-stream\r\n");
    write!(events, "GET /v1/seats/query/free?event=a&access_token={token} HTTP/1.1\r\n{head}\r\n").unwrap();
    let mut events = BufReader::new(events).lines().map(Result::unwrap);
    assert!(events.any(|line| line == "data: 100"));

    let mut socket = Socket::open(&api).into_stream();
    api.nodes.run_ok(&["cert", "token-key", "--replace"]);
    let mut frames = Vec::new();
    socket.read_to_end(&mut frames).unwrap();
    assert!(frames.ends_with(b"the key that signed the token is no longer accepted"), "{frames:?}");
    assert!(events.take(100).any(|line| line == "0"), "the last chunk comes");
    assert_eq!(probe(&api.nodes, &token).status, 401);
    until("the new key is used", || probe(&api.nodes, &api.token("alice")).status == 404);
}

#[test]
fn a_node_starts_with_a_bad_key_file_and_a_silent_provider() {
    let mut nodes = Nodes::prepare(1);
    nodes.run_ok(&["cert", "token-key"]);
    let (file, silent) = (nodes.folder().join("keys"), TcpListener::bind("127.0.0.1:0").unwrap());
    std::fs::write(&file, "<html>301 Moved Permanently</html>").unwrap();
    let (address, provider) = (nodes.address(0).clone(), silent.local_addr().unwrap());
    let silent_issuer = format!("http_issuers.silent = {{ issuer = \"http://{provider}\" }}");
    nodes.start_node_with(
        0,
        &format!("http_addr = \"{address}\"\nready_grace_ms = 0\nhttp_token_keys = \"keys\"\n{LOGIN}\n{silent_issuer}"),
    );
    let token = nodes.run_ok(&["token", "alice"]);
    let refused = probe(&nodes, &token);
    assert!(refused.status == 401 && refused.body.contains("has no keys"), "{}", refused.body);
    assert_eq!(probe(&nodes, &of_login(&nodes, "ann")).status, 404);
    until("the log has the reason", || nodes.log(0).contains("neither a JSON Web Key Set"));
    let config = nodes.folder().join("node-0.toml");
    let check = ["config", "check", config.to_str().unwrap()];
    assert!(nodes.run_err(2, &check).contains("neither a JSON Web Key Set"));

    std::fs::copy(nodes.certs().join("token.pem"), &file).unwrap();
    until("the fixed file is used", || probe(&nodes, &token).status == 404);
    assert!(nodes.run_ok(&check).contains("http_issuers.\"silent\""));
}

#[test]
fn a_node_discovers_the_keys_of_an_issuer_and_requires_its_claims() {
    let mut nodes = Nodes::prepare(1);
    nodes.run_ok(&["cert", "token-key"]);
    let public = SubjectPublicKeyInfoDer::from_pem_file(nodes.certs().join("token.pem")).unwrap();
    let key = json!({ "kty": "OKP", "crv": "Ed25519", "x": BASE64URL_NOPAD.encode(&public[public.len() - 32..]) });
    let provider = TcpListener::bind("127.0.0.1:0").unwrap();
    let issuer = format!("http://{}", provider.local_addr().unwrap());
    // One document serves as the metadata and as the key set.
    let document = json!({ "issuer": issuer, "jwks_uri": format!("{issuer}/keys"), "keys": [key] });
    std::thread::spawn(move || {
        for mut stream in provider.incoming().map_while(Result::ok).take(20) {
            BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
            let _ = write!(stream, "HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{document}");
        }
    });
    let settings = format!(
        "http_addr = \"{}\"\nready_grace_ms = 0\n\
         [http_issuers.pool]\nissuer = \"{issuer}\"\nrequired_claims = {{ client_id = \"app\", level = 2 }}",
        nodes.address(0)
    );
    nodes.start_node_with(0, &settings);
    let sign = |app: &str| {
        nodes.run_ok(&["token", "ann", "--issuer", &issuer, "--minutes", "15", "--claim", app, "--claim", "level=2"])
    };
    let token = sign("client_id=app");
    let answer =
        until_some("the keys are fetched", || Some(probe(&nodes, &token)).filter(|answer| answer.status != 503));
    assert_eq!(answer.status, 404, "{}", answer.body);
    let refused = probe(&nodes, &sign("client_id=other"));
    assert!(refused.status == 401 && refused.body.contains("'client_id'"), "{}", refused.body);

    let claims = BASE64URL_NOPAD.decode(token.split('.').nth(1).unwrap().as_bytes()).unwrap();
    let claims: Value = serde_json::from_slice(&claims).unwrap();
    assert_eq!(claims["exp"].as_u64().unwrap() - claims["iat"].as_u64().unwrap(), 15 * 60);
    assert!(nodes.run_err(2, &["token", "ann", "--claim", "exp=1"]).contains("'exp' already"));
    assert!(nodes.run_err(2, &["token", "ann", "--minutes", "1", "--days", "1"]).contains("cannot be used with"));
}
