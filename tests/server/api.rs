//! Tests the HTTP API for services and backends: the responses that clients get, and their isolation from each other.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use zraft::client::{Bincode, Codec, KvCommand, KvQuery};

use crate::harness::{Nodes, until};
use crate::http::{Answer, connect, metric, send};

/// Nodes that accept tokens, and the index of the running node that requests go to.
pub struct Api {
    pub nodes: Nodes,
    asked: usize,
}

impl Api {
    pub fn start(count: usize, settings: &str) -> Self {
        let mut nodes = Nodes::prepare(count);
        nodes.run_ok(&["cert", "token-key"]);
        let settings = format!("ready_grace_ms = 0\n{settings}");
        for number in 0..count {
            nodes.start_node_with(number, &Self::settings(&nodes, number, &settings));
        }
        Self { nodes, asked: 0 }
    }

    /// The settings of a node that serves HTTP and accepts tokens, followed by `more`.
    pub fn settings(nodes: &Nodes, number: usize, more: &str) -> String {
        format!("http_addr = \"{}\"\nhttp_token_keys = \"certs/token.pem\"\n{more}", nodes.address(number))
    }

    /// Returns the path of the example `board`, as a component.
    pub fn board(&self) -> String {
        let engine = include_bytes!("../../guests/dist/quickjs.wasm");
        let (component, path) = (
            zraft::wasm::with_script(engine, include_str!("../components/board.js")),
            self.nodes.folder().join("board.wasm"),
        );
        std::fs::write(&path, component).unwrap();
        path.display().to_string()
    }

    pub fn with_seats(count: usize, settings: &str) -> Self {
        let api = Self::start(count, settings);
        let peers: Vec<_> = api.nodes.peers("seats").iter().map(ToString::to_string).collect();
        let words = ["create", "--service", "seats"].into_iter().chain(peers.iter().map(String::as_str));
        api.nodes.run_ok(&words.collect::<Vec<_>>());
        api
    }

    pub fn address(&self) -> &str {
        self.nodes.address(self.asked).as_str()
    }

    pub fn token(&self, client: &str) -> String {
        self.nodes.run_ok(&["token", client])
    }

    /// Sends a request as alice. Each line in `headers` must end with a line break.
    fn send(&self, line: &str, headers: &str, body: &[u8]) -> Answer {
        let authorization = format!("authorization: Bearer {}\r\n", self.token("alice"));
        self.send_as(&authorization, line, headers, body)
    }

    pub fn send_as(&self, authorization: &str, line: &str, headers: &str, body: &[u8]) -> Answer {
        let (address, length) = (self.address(), body.len());
        let head = format!(
            "{line} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\ncontent-length: {length}\r\n\
             {authorization}{headers}\r\n"
        );
        let mut stream = connect(address);
        stream.write_all(head.as_bytes()).unwrap();
        // The node might respond before it has read the whole body.
        let _ = stream.write_all(body);
        Answer::read(stream)
    }

    fn call(&self, function: &str, arguments: &Value, headers: &str) -> Answer {
        self.send(&format!("POST /v1/seats/call/{function}"), headers, arguments.to_string().as_bytes())
    }

    pub fn query(&self, path: &str) -> Answer {
        self.send(&format!("GET /v1/seats/query/{path}"), "", b"")
    }
}

fn index(answer: &Answer) -> u64 {
    let line = answer.head.lines().find_map(|line| line.strip_prefix("zraft-index: "));
    line.unwrap_or_else(|| panic!("{}\n{}", answer.head, answer.body)).parse().unwrap()
}

#[test]
fn every_node_admits_anonymous_callers_as_soon_as_a_cluster_is_created() {
    let mut api = Api::start(3, "");
    assert_new_clusters_answer_at_every_node(&mut api, &["--anonymous", "read"], "");
}

/// Followers lag for only a moment, so this tries several clusters.
fn assert_new_clusters_answer_at_every_node(api: &mut Api, options: &[&str], authorization: &str) {
    let get = Bincode::encode(&KvQuery::Get { key: b"a".to_vec() }).unwrap();
    for name in ["a", "b", "c", "d", "e"] {
        api.nodes.create(name, "kv", options);

        // The first node leads, and a read there would give the followers time to catch up.
        for number in (0..3).rev() {
            api.asked = number;
            let answer = api.send_as(authorization, &format!("POST /v1/{name}/query"), "", &get);
            assert_eq!(answer.status, 200, "{}", answer.body);
        }
    }
}

#[test]
fn every_node_admits_the_users_of_an_issuer_as_soon_as_a_cluster_is_created() {
    let mut api = Api::start(3, "http_issuers.login = { issuer = \"login\", keys = \"certs/token.pem\" }");
    let token = api.nodes.run_ok(&["token", "alice", "--issuer", "login"]);
    assert_new_clusters_answer_at_every_node(&mut api, &[], &format!("authorization: Bearer {token}\r\n"));
}

#[test]
fn backends_take_bytes_from_whoever_the_access_list_lets_in() {
    let api = Api::start(1, "");
    api.nodes.create("kv", "kv", &[]);
    let put = Bincode::encode(&KvCommand::Put { key: b"a".to_vec(), value: b"1".to_vec() }).unwrap();
    let first = api.send("POST /v1/kv/write", "idempotency-key: \"one\"\r\n", &put);
    assert_eq!(first.status, 200, "{}", first.body);
    let again = api.send("POST /v1/kv/write", "idempotency-key: one\r\n", &put);
    assert_eq!(index(&first), index(&again), "it ran once");
    let other = Bincode::encode(&KvCommand::Put { key: b"b".to_vec(), value: b"1".to_vec() }).unwrap();
    let reused = api.send("POST /v1/kv/write", "idempotency-key: one\r\n", &other);
    assert_eq!((reused.status, &reused.json()["applied"]), (409, &json!("maybe")));
    assert_eq!(reused.json()["type"], "urn:zraft:problem:request-id-reused");
    let get = Bincode::encode(&KvQuery::Get { key: b"a".to_vec() }).unwrap();
    assert_eq!(api.send("POST /v1/kv/query", "", &get).status, 200);

    let unknown = api.send("POST /v1/other/query", "", &get);
    assert!(unknown.status == 404 && unknown.body.contains("no peer 'other'"), "{}", unknown.body);
    assert!(unknown.head.contains("cache-control: no-store"), "{}", unknown.head);
    let peer = api.nodes.peers("kv")[0].to_string();
    api.nodes.run_ok(&["access", &peer, "--default", "none", "--grant", "bob=read"]);
    let denied = api.send("POST /v1/kv/write", "", &put);
    assert_eq!((denied.status, &denied.json()["applied"]), (403, &json!("no")), "{}", denied.body);
    let bob = format!("authorization: Bearer {}\r\n", api.token("bob"));
    assert_eq!(api.send_as(&bob, "POST /v1/kv/query", "", &get).status, 200);
    assert_eq!(api.send_as(&bob, "POST /v1/kv/write", "", &put).status, 403);
}

#[test]
fn requests_that_no_well_behaved_client_sends_get_a_clear_answer() {
    let api = Api::start(1, "http_origins = \"https://app.example\"");
    api.nodes.create("kv", "kv", &[]);
    let query = |authorization: &str, headers: &str| api.send_as(authorization, "POST /v1/kv/query", headers, b"x");
    let token = api.token("alice");
    let known = format!("authorization: Bearer {token}\r\n");
    // An unsigned token, with the algorithm `none`.
    let unsigned = "eyJhbGciOiJub25lIn0.eyJzdWIiOiJhbGljZSIsImV4cCI6MzI1MDM2ODAwMDB9.";
    let cut = &token[..token.len() - 2];
    for (authorization, reason) in [
        (String::new(), "zraft token NAME"),
        ("authorization: Basic YTpi\r\n".to_owned(), "Bearer TOKEN"),
        (format!("authorization: Bearer {unsigned}\r\n"), "EdDSA"),
        (format!("authorization: Bearer {cut}\r\n"), "token"),
    ] {
        let answer = query(&authorization, "");
        assert!(answer.status == 401 && answer.head.contains("www-authenticate: bearer"), "{}", answer.head);
        assert_eq!(answer.head.contains("invalid_token"), authorization.contains("Bearer"), "{}", answer.head);
        assert!(answer.json()["detail"].as_str().unwrap().contains(reason), "{}", answer.body);
    }
    for (headers, status) in
        [("origin: https://evil.example\r\nsec-fetch-site: cross-site\r\n", 403), ("zraft-timeout-ms: soon\r\n", 400)]
    {
        assert_eq!(query(&known, headers).status, status, "{headers}");
    }
    let listed = query(&known, "origin: https://app.example\r\nsec-fetch-site: cross-site\r\n");
    assert!(listed.head.contains("access-control-allow-origin: https://app.example"), "{}", listed.head);
    let asks = "origin: https://app.example\r\naccess-control-request-method: POST\r\n";
    let preflight = api.send_as("", "OPTIONS /v1/kv/write", asks, b"");
    assert!(preflight.status == 200 && preflight.head.contains("idempotency-key"), "{}", preflight.head);

    let large = api.send("POST /v1/kv/write", "", &vec![b'x'; (1 << 20) + 1]);
    assert_eq!((large.status, &large.json()["applied"]), (413, &json!("no")));
    // Other clients are served while one request's body never arrives.
    let mut slow = connect(api.address());
    let head = format!("POST /v1/kv/query HTTP/1.1\r\nhost: {}\r\n{known}content-length: 9\r\n\r\nx", api.address());
    slow.write_all(head.as_bytes()).unwrap();
    assert_ne!(query(&known, "").status, 503);
    assert_eq!(Answer::read(slow).status, 408);
}

#[test]
fn connections_without_requests_make_room_for_others() {
    const IDLE: usize = 100;
    let api = Api::start(1, "http_max_connections = 16");
    let idle: Vec<TcpStream> = (0..IDLE).map_while(|_| TcpStream::connect(api.address()).ok()).collect();
    let address = api.address();
    let answer = send(address, &format!("GET /livez HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n"));
    assert_eq!(answer.status, 200, "beside {} idle connections", idle.len());
}

#[test]
fn functions_are_called_by_name_with_json() {
    let api = Api::with_seats(1, "");
    let held = api.call("hold", &json!(["rustconf", 2]), "");
    assert!(held.status == 200 && held.json()["id"].is_u64() && index(&held) > 0, "{}", held.body);
    assert_eq!(api.query("free?event=rustconf").json(), json!(98));
    assert_eq!(api.send("POST /v1/seats/query/free", "", br#"{"event":"rustconf"}"#).json(), json!(98));

    let refused = api.call("hold", &json!({ "event": "rustconf", "seats": 99 }), "");
    assert_eq!((refused.status, &refused.json()["applied"]), (422, &json!("no")), "{}", refused.body);
    assert!(refused.json()["error"].as_str().unwrap().contains("98 seats are free"), "{}", refused.body);
    assert_eq!(api.call("hold", &json!(["rustconf"]), "").status, 400);
    assert_eq!(api.call("hold", &json!(["rustconf", -1]), "").status, 400);
    let writes = api.query("hold?event=rustconf&seats=1");
    assert!(writes.status == 400 && writes.body.contains("as a command"), "{}", writes.body);
    let unknown = api.call("steal", &json!([]), "");
    assert!(unknown.status == 404 && unknown.body.contains("hold"), "{}", unknown.body);
    let document = api.send("GET /v1/seats/openapi.json", "", b"").json();
    assert!(document["openapi"].as_str().is_some_and(|version| version.starts_with("3.1")), "{document}");
}

#[test]
fn the_limit_of_a_call_applies_to_its_arguments_and_not_to_their_json() {
    let api = Api::with_seats(1, "");
    // Each character takes six bytes in JSON. The call reaches the service.
    let escaped = api.call("free", &json!(["\u{1}".repeat(300_000)]), "");
    assert_eq!((escaped.status, escaped.json()), (200, json!(100)));
    for bytes in [1 << 20, 2 << 20] {
        let large = api.call("free", &json!(["x".repeat(bytes)]), "");
        assert_eq!((large.status, &large.json()["applied"]), (413, &json!("no")), "{}", large.body);
    }
}

#[test]
fn a_revoked_client_no_longer_sees_the_functions() {
    let api = Api::with_seats(1, "");
    let statuses = || [api.send("GET /v1/seats/openapi.json", "", b"").status, api.query("steal").status];
    assert_eq!(statuses(), [200, 404]);
    api.nodes.run_ok(&["access", &api.nodes.peers("seats")[0].to_string(), "--default", "none"]);
    assert_eq!(statuses(), [403, 403]);
}

#[test]
fn a_call_without_a_key_is_not_sent_to_a_frozen_leader_that_was_replaced() {
    let mut api = Api::with_seats(3, "");
    let leader = api.nodes.leader("seats");
    api.asked = (leader + 1) % 3;
    let hold = json!(["rustconf", 2]);
    assert_eq!(api.call("hold", &hold, "").status, 200);
    api.nodes.pause(leader);
    let peers = api.nodes.peers("seats");
    until("the node knows of another leader", || {
        let status = api.nodes.status(&peers[api.asked]).unwrap_or_default();
        status["leader"].as_str().is_some_and(|known| known != peers[leader].to_string())
    });
    let answer = api.call("hold", &hold, "");
    assert_eq!(answer.status, 200, "{}", answer.body);
}

#[test]
fn a_call_runs_once_although_its_leader_is_killed_in_between() {
    let mut api = Api::with_seats(3, "");
    let leader = api.nodes.leader("seats");
    api.asked = (leader + 1) % 3;
    let hold = json!(["rustconf", 2]);
    let first = api.call("hold", &hold, "idempotency-key: one\r\n");
    assert_eq!(first.status, 200, "{}", first.body);
    api.nodes.kill(leader);
    let again = api.call("hold", &hold, "idempotency-key: one\r\n");
    assert_eq!((again.status, index(&again), &again.body), (200, index(&first), &first.body));
    assert_eq!(api.query("free?event=rustconf").json(), json!(98));
}

#[test]
fn a_live_query_tells_each_new_answer_and_begins_with_the_present_one() {
    let api = Api::with_seats(1, "");
    let watch = || {
        let (address, token) = (api.address(), api.token("alice"));
        let mut stream = connect(address);
        let line = format!("GET /v1/seats/query/free?event=a&access_token={token} HTTP/1.1");
        let head = format!("{line}\r\nhost: {address}\r\naccept: text/event-stream\r\nlast-event-id: 1\r\n\r\n");
        stream.write_all(head.as_bytes()).unwrap();
        let lines = BufReader::new(stream).lines().map(Result::unwrap);
        lines.filter_map(|line| line.strip_prefix("data: ").map(str::to_owned))
    };
    let mut answers = watch();
    assert_eq!(answers.next().unwrap(), "100");
    assert_eq!(api.call("hold", &json!(["a", 1]), "").status, 200);
    assert_eq!(answers.next().unwrap(), "99");
    assert_eq!(watch().next().unwrap(), "99");
}

/// A WebSocket that sends and receives text frames.
pub struct Socket(BufReader<TcpStream>);

impl Socket {
    pub fn open(api: &Api) -> Self {
        Self::open_as(api, "alice")
    }

    fn open_as(api: &Api, client: &str) -> Self {
        let (address, token) = (api.address(), api.token(client));
        let mut stream = connect(address);
        let head = format!(
            "GET /v1/seats/session HTTP/1.1\r\nhost: {address}\r\nconnection: upgrade\r\nupgrade: websocket\r\n\
             sec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
             sec-websocket-protocol: zraft, bearer.{token}\r\n\r\n"
        );
        stream.write_all(head.as_bytes()).unwrap();
        let mut reader = BufReader::new(stream);
        let mut lines = reader.by_ref().lines().map(Result::unwrap);
        assert!(lines.next().unwrap().contains(" 101 "));
        let headers: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
        assert!(headers.iter().any(|line| line == "sec-websocket-protocol: zraft"), "{headers:?}");
        Self(reader)
    }

    pub fn into_stream(self) -> TcpStream {
        self.0.into_inner()
    }

    pub fn frame(message: &Value) -> Vec<u8> {
        let text = message.to_string();
        let length = match u16::try_from(text.len()).unwrap() {
            short @ 0..126 => vec![0x80 | short as u8],
            long => [&[0x80 | 126], &long.to_be_bytes()[..]].concat(),
        };
        // A zero mask leaves the payload unchanged.
        [&[0x81], &length[..], &[0; 4], text.as_bytes()].concat()
    }

    fn send(&mut self, message: &Value) {
        self.0.get_mut().write_all(&Self::frame(message)).unwrap();
    }

    /// Closes the socket the way a browser does when its page is closed.
    fn close(mut self) {
        let [high, low] = 1001_u16.to_be_bytes();
        self.0.get_mut().write_all(&[0x88, 0x82, 0, 0, 0, 0, high, low]).unwrap();
    }

    /// Makes the first call on a socket and returns the session's ticket.
    fn open_session(&mut self, call: &Value) -> Value {
        self.send(call);
        let opened = self.receive();
        assert!(opened["session"] == "opened" && opened["timeout_ms"].is_u64(), "{opened}");
        let answer = self.receive();
        assert!(answer["id"] == call["id"] && answer["index"].is_u64(), "{answer}");
        opened["ticket"].clone()
    }

    fn receive(&mut self) -> Value {
        loop {
            let mut head = [0; 2];
            self.0.read_exact(&mut head).unwrap();
            let mut length = usize::from(head[1]);
            if length == 126 {
                let mut long = [0; 2];
                self.0.read_exact(&mut long).unwrap();
                length = u16::from_be_bytes(long).into();
            }
            let mut text = vec![0; length];
            self.0.read_exact(&mut text).unwrap();
            if head[0] == 0x81 {
                return serde_json::from_slice(&text).unwrap();
            }
        }
    }
}

#[test]
fn presence_ends_when_its_socket_is_closed() {
    let api = Api::with_seats(1, "");
    let mut watcher = Socket::open(&api);
    watcher.send(&json!({ "id": 1, "live": "present", "arguments": ["a"] }));
    assert_eq!(watcher.receive()["result"], 0);
    let mut visitor = Socket::open(&api);
    visitor.open_session(&json!({ "id": "x", "call": "here", "arguments": ["a"] }));
    assert_eq!(watcher.receive()["result"], 1);
    let closed = Instant::now();
    visitor.close();
    assert_eq!(watcher.receive()["result"], 0);
    assert!(closed.elapsed() < Duration::from_secs(5), "it has not waited for the session to expire");

    watcher.send(&json!({ "id": 1, "cancel": true }));
    assert_eq!(watcher.receive(), json!({ "id": 1, "cancelled": true }));
    watcher.open_session(&json!({ "id": 2, "call": "here", "arguments": ["b"] }));
    watcher.send(&json!({ "id": 3, "call": "hold", "arguments": ["a", 0] }));
    assert_eq!(watcher.receive()["error"]["status"], 422);
    watcher.send(&json!({ "id": 4, "query": "free", "arguments": ["a"] }));
    assert_eq!(watcher.receive(), json!({ "id": 4, "result": 100 }));
}

#[test]
fn a_session_goes_on_at_another_node_when_its_socket_is_lost() {
    let mut api = Api::with_seats(3, "");
    api.asked = (api.nodes.leader("seats") + 1) % 3;
    let mut socket = Socket::open(&api);
    let ticket = socket.open_session(&json!({ "id": 1, "call": "here", "arguments": ["a"], "answered": 0 }));
    let refused = json!({ "id": 2, "call": "steal", "answered": 1 });
    let hold = json!({ "id": 3, "call": "hold", "arguments": ["a", 2], "answered": 1 });
    socket.send(&refused);
    assert_eq!(socket.receive()["error"]["applied"], "no");
    socket.send(&hold);
    let first = socket.receive();
    drop(socket);

    // Pretend that the answers to the last two calls were lost.
    api.asked = (api.asked + 1) % 3;
    let resume = json!({ "id": 4, "resume": ticket, "calls": 3, "answered": 1 });
    let mut eve = Socket::open_as(&api, "eve");
    eve.send(&resume);
    assert_eq!(eve.receive()["error"]["status"], 403, "a session belongs to whoever has opened it");
    let mut socket = Socket::open(&api);
    socket.send(&resume);
    assert_eq!(socket.receive(), json!({ "id": 4, "result": null }));
    socket.send(&refused);
    assert_eq!(socket.receive()["error"]["applied"], "no", "the log says so");
    socket.send(&hold);
    assert_eq!(socket.receive(), first, "it has run once");
    assert_eq!(api.query("free?event=a").json(), json!(98));
    assert_eq!(api.query("present?event=a").json(), json!(1));

    socket.close();
    until("the session has ended", || api.query("present?event=a").json() == json!(0));
    let mut late = Socket::open(&api);
    late.send(&resume);
    assert_eq!(late.receive()["error"]["status"], 410);
}

#[test]
fn presence_ends_soon_after_a_client_has_vanished() {
    let api = Api::with_seats(1, "");
    let mut socket = Socket::open(&api);
    socket.open_session(&json!({ "id": 1, "call": "here", "arguments": ["a"] }));
    drop(socket);
    assert_eq!(api.query("present?event=a").json(), json!(1), "the client may come back");
    until("the session has expired", || api.query("present?event=a").json() == json!(0));
}

#[test]
fn calls_sessions_and_live_queries_reach_the_nodes_own_peer_without_quic() {
    let api = Api::with_seats(1, "");
    assert_eq!(api.call("hold", &json!(["a", 1]), "").status, 200);
    assert_eq!(api.query("free?event=a").json(), json!(99));
    let mut socket = Socket::open(&api);
    socket.open_session(&json!({ "id": 1, "call": "here", "arguments": ["a"] }));
    socket.send(&json!({ "id": 2, "live": "free", "arguments": ["a"] }));
    assert_eq!(socket.receive()["result"], 99);
    let connections = || metric(api.address(), "connections{kind=\"client\"}");
    until("the connections of the command line have closed, and there is no other", || connections() == Some(0.0));
}
