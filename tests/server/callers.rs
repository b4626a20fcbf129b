//! Tests who may call what: each kind of caller against each rule, on each way in. All of it runs on one cluster of the
//! service `gate`, and all requests go to the first node.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use bytes::Bytes;
use rustls::{ClientConnection, StreamOwned};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tokio_tungstenite::tungstenite::{self, ClientRequestBuilder, Message, WebSocket};
use zraft::access::Claims;
use zraft::client::{
    CallRefusal, Client, LightSession, Service, ServiceError, Session, SessionError, SessionFailure, SessionOptions,
};
use zraft::protocol::RequestError;
use zraft::transport::{Credentials, TlsFiles};

use crate::api::Api;
use crate::chaos::work::component;
use crate::harness::{MAX_WAIT, MAX_WORK, Nodes, runtime, until};
use crate::http::{Answer, tls};

#[derive(Clone, Copy, Debug)]
enum Who {
    Anonymous,
    Certificate(&'static str),
    /// A token of the subject `ann`, with this claim `role`.
    Token(Option<&'static str>),
}

const TLS: &str = "http_tls = \"on\"";

const ADMIN: Who = Who::Certificate("admin");
const CLERK: Who = Who::Token(Some("clerk"));
const GUEST: Who = Who::Token(Some("guest"));

/// The functions, named after those who may call them.
const FUNCTIONS: [&str; 5] = ["anybody", "users", "clerks", "admins", "host"];

/// The status that each caller gets for each function. The tokens share a subject, so only their claims differ.
const TABLE: [(Who, [u16; 5]); 6] = [
    (ADMIN, [200, 200, 200, 200, 403]),
    (CLERK, [200, 200, 200, 403, 403]),
    (GUEST, [200, 200, 403, 403, 403]),
    (Who::Token(None), [200, 200, 403, 403, 403]),
    (Who::Certificate("bob"), [200, 200, 403, 403, 403]),
    (Who::Anonymous, [200, 401, 401, 401, 403]),
];

#[test]
fn each_caller_is_let_in_by_the_rules_on_each_way() {
    let mut gate = Gate::start();
    anonymous_callers_need_their_own_entry(&gate);
    for leader in [0, 1] {
        gate.lead_from(leader);
        for (who, statuses) in TABLE {
            assert_eq!(gate.over_http(who), [statuses; 4], "{who:?} over HTTP, leader {leader}");
            assert_eq!(gate.over_socket(who), [statuses; 3], "{who:?} over a WebSocket, leader {leader}");
            assert_eq!(gate.over_quic(who), [statuses; 5], "{who:?} over QUIC, leader {leader}");
        }
        a_request_id_goes_by_the_name(&gate, &format!("retried-with-leader-{leader}"));
        a_session_has_the_claims_of_its_latest_token(&gate);
    }
    claims_are_bounded_and_cannot_be_forged(&gate);
    the_command_line_acts_as_a_user(&gate);
    an_upgrade_applies_to_open_streams(&gate);

    a_restarted_node_refuses_nobody_for_lack_of_its_log(&mut gate);

    let nodes = &mut gate.nodes;
    nodes.until_equal("gate");
    nodes.kill(0);
    let dump = nodes.run_ok(&["store", "dump", nodes.data(0).to_str().unwrap()]);
    assert!(dump.contains(r#"with claims {"role":["clerk"]}"#), "{dump}");
    assert!(!dump.contains("ann@example.com"), "the service does not use that claim");
}

#[test]
fn the_rules_hold_at_a_node_without_a_peer() {
    let mut nodes = Nodes::prepare(2);
    nodes.run_ok(&["cert", "token-key"]);
    let settings = format!("{TLS}\nseed_nodes = ['{}', '{}']", nodes.address(0), nodes.address(1));
    (0..2).for_each(|number| nodes.start_node_with(number, &Api::settings(&nodes, number, &settings)));
    until("they know each other", || !nodes.run_ok(&["nodes", "--nodes", nodes.address(1).as_str()]).contains("down"));
    let gate = Gate::on(nodes, &[1]);

    assert_eq!(gate.send(Who::Anonymous, "GET /v1/gate/query/anybody", "").status, 401);
    gate.run(&["access", "--anonymous", "write"]);
    until("they may write", || gate.send(Who::Anonymous, "POST /v1/gate/call/anybody", "").status == 200);
    for (who, statuses) in TABLE {
        assert_eq!(gate.over_http(who), [statuses; 4], "{who:?} over HTTP");
        assert_eq!(gate.over_socket(who), [statuses; 3], "{who:?} over a WebSocket");
    }
    a_session_has_the_claims_of_its_latest_token(&gate);
    an_upgrade_applies_to_open_streams(&gate);
}

fn anonymous_callers_need_their_own_entry(gate: &Gate) {
    let anonymous = |line: &str| gate.send(Who::Anonymous, line, "");
    let (closed, missing) = (anonymous("GET /v1/gate/query/anybody"), anonymous("GET /v1/none/query/anybody"));
    assert_eq!((closed.status, &closed.body), (401, &missing.body), "the default access is not for them");
    assert!(closed.head.contains("www-authenticate: bearer"), "{}", closed.head);

    assert!(gate.run(&["access", "--anonymous", "read"]).contains("anonymous callers read"));
    assert_eq!(anonymous("GET /v1/gate/query/anybody").status, 200, "as soon as the command has returned");
    assert_eq!(anonymous("POST /v1/gate/call/anybody").status, 401);
    assert_eq!(anonymous("POST /v1/gate/query/anybody?access_token=x").status, 401);
    assert_eq!(anonymous("GET /v1/gate/query/anybody?access_token=x").status, 401);

    let session = gate.socket(Who::Anonymous).ask(&json!({ "id": 1, "call": "anybody" }));
    assert!(session["error"]["status"] == 401 || session["closed"].is_number(), "{session}");
    let sessions = gate.nodes.status_of(&gate.nodes.peers("gate")[gate.nodes.leader("gate")])["sessions"].take();
    assert_eq!(sessions, 0, "a reader cannot write to the log");

    gate.run(&["access", "--anonymous", "write"]);
    until("they may write", || anonymous("POST /v1/gate/call/anybody").status == 200);
    assert_eq!(gate.send(Who::Anonymous, "POST /v1/gate/call/anybody", "idempotency-key: 1\r\n").status, 400);
}

fn a_request_id_goes_by_the_name(gate: &Gate, id: &str) {
    let call = |who| gate.send(who, "POST /v1/gate/call/clerks", &format!("idempotency-key: {id}\r\n"));
    let index = |answer: Answer| answer.head.lines().find(|line| line.starts_with("zraft-index")).unwrap().to_owned();
    assert_eq!(call(GUEST).json()["type"], "urn:zraft:problem:function-forbidden");
    assert_eq!(index(call(CLERK)), index(call(GUEST)), "the refusal left the ID unused, and a retry gets the reply");
    assert_eq!(call(Who::Certificate("bob")).status, 403, "the ID is not his");
    assert_eq!(call(Who::Anonymous).status, 401);
}

fn a_session_has_the_claims_of_its_latest_token(gate: &Gate) {
    let roles = json!({ "id": 1, "call": "roles" });
    let mut socket = gate.socket(CLERK);
    assert_eq!(socket.ask(&roles)["result"], json!(["clerk"]));
    assert_eq!(socket.ask(&json!({ "id": 2, "token": gate.token(Some("clerk")) })).get("error"), None);
    let ephemeral = socket.ask(&json!({ "id": 3, "call": "open", "ephemeral": true }));
    assert_eq!(ephemeral["error"]["type"], "urn:zraft:problem:not-ephemeral", "the same claims keep the socket");

    socket.send(&json!({ "id": 4, "token": gate.token(Some("guest")) }));
    socket.send(&roles);
    assert_eq!([socket.receive(), socket.receive()], [json!({ "id": 4, "result": null }), json!({ "closed": 1012 })]);
    let resume = json!({ "id": 0, "resume": socket.ticket, "calls": 3, "answered": 2 });
    let mut socket = gate.socket(GUEST);
    assert_eq!(socket.ask(&resume).get("error"), None);
    assert_eq!(socket.ask(&roles)["result"], json!(["guest"]));
}

fn claims_are_bounded_and_cannot_be_forged(gate: &Gate) {
    let many = format!("role={}", json!(Vec::from_iter((0..200).map(|group| format!("group-{group}")))));
    let status = |role, function| gate.with_claims(&[&many, role], function).status;
    assert_eq!(
        [status("role=clerk", "clerks"), status("role=guest", "clerks"), status("role=guest", "users")],
        [200, 403, 200]
    );
    let read = gate.with_claims(&[&many], "roles");
    assert!(read.body.contains("too large to read"), "{}", read.body);

    gate.runtime.block_on(async {
        let forged = gate.client(Who::Certificate("bob")).as_user("bob", claims(Some("clerk")));
        // A query uses the multiplexed stream, and the request for the interface a stream of its own.
        let query = gate.session(forged.clone()).query("").await.map(drop).map_err(ServiceError::from);
        for refused in [query, Service::new(gate.session(forged)).await.map(drop)] {
            let Err(ServiceError::Session(SessionError::Failed(error))) = refused else { panic!("{refused:?}") };
            assert!(matches!(error, RequestError::PermissionDenied { .. }), "{error}");
        }
    });
}

fn the_command_line_acts_as_a_user(gate: &Gate) {
    let roles = gate.run(&["call", "--user", "login#ann", "--claim", "role=a", "--claim", "role=7", "roles"]);
    assert_eq!(roles, r#"["a","7"]"#);
    assert_eq!(gate.run(&["query", "clerks", "--user", "ann", "--claim", "role=clerk"]), "0");
    let peer = gate.nodes.peers("gate")[0].to_string();
    assert!(gate.nodes.run_err(1, &["call", &peer, "clerks", "--user", "ann"]).contains("claim role is clerk"));
    assert!(gate.nodes.run_err(1, &["query", &peer, "users", "--anonymous"]).contains("no anonymous calls"));
}

/// The upgrade restricts `users` to callers with the claim `tenant`, and removes `former`.
fn an_upgrade_applies_to_open_streams(gate: &Gate) {
    let open = |who, function| {
        let mut events = gate.events(who, function).unwrap();
        assert_eq!(events.next(), Some(json!(0)));
        events
    };
    // All three share one run, which is the administrator's.
    let [mut admin, mut bob, mut clerk] = [ADMIN, Who::Certificate("bob"), CLERK].map(|who| open(who, "users"));
    let (mut former, mut socket) = (open(ADMIN, "former"), gate.socket(CLERK));
    assert_eq!(socket.ask(&json!({ "id": 1, "live": "users" }))["result"], 0);

    gate.runtime.block_on(async {
        gate.nodes.client().upgrade(&gate.nodes.peers("gate")[0], service(true), None, MAX_WORK).await.unwrap();
    });
    gate.run(&["call", "open"]);
    assert_eq!(admin.next(), Some(json!(1)));
    assert_eq!([bob.next(), bob.next()], [Some(json!(403)), None]);
    assert_eq!([former.next(), former.next()], [Some(json!(404)), None]);
    // Her token has the new claim, so she is not refused, but must reconnect.
    assert_eq!((clerk.next(), socket.receive()), (None, json!({ "closed": 1012 })));
    assert_eq!(gate.events(CLERK, "users").unwrap().next(), Some(json!(1)));
    assert_eq!(gate.send(CLERK, "POST /v1/gate/call/tenants", "").json(), json!(["acme"]));
    for no in ["tenant=0", "tenant=0.0", "tenant=False", "tenant={}"] {
        assert_eq!(gate.with_claims(&[no], "users").status, 403, "{no}");
    }
    let large = gate.with_claims(&[&format!("tenant={}", "x".repeat(Claims::MAX_BYTES))], "anybody");
    assert_eq!((large.status, &large.json()["type"]), (403, &json!("urn:zraft:problem:claims-too-large")));
}

fn a_restarted_node_refuses_nobody_for_lack_of_its_log(gate: &mut Gate) {
    let settings = [0, 1].map(|number| Api::settings(&gate.nodes, number, TLS));
    let statuses = |gate: &Gate| {
        [(Who::Anonymous, "anybody"), (CLERK, "users")]
            .map(|(who, function)| gate.send(who, &format!("GET /v1/gate/query/{function}"), "").status)
    };
    // Without a leader, the node cannot replay the access list and the upgrade.
    (0..2).for_each(|number| gate.nodes.kill(number));
    gate.nodes.start_node_with(0, &settings[0]);
    assert_eq!(statuses(gate), [503; 2]);
    gate.nodes.start_node_with(1, &settings[1]);
    until("both are served", || {
        let statuses = statuses(gate);
        assert!(!statuses.contains(&401) && !statuses.contains(&403), "{statuses:?}");
        statuses == [200; 2]
    });
}

fn service(is_upgraded: bool) -> Bytes {
    let users = if is_upgraded { json!({ "claim": { "name": "tenant" } }) } else { json!("users") };
    let clerks = json!({ "claim": { "name": "role", "values": ["clerk", "owner"] } });
    let query = |name: &str, callers: Value| json!({ "name": name, "kind": "query", "callers": callers });
    let mut functions = vec![query("users", users), query("clerks", clerks)];
    functions.extend(["anybody", "admins", "host"].map(|name| query(name, json!(name))));
    functions.extend(["roles", "tenants"].map(|name| query(name, json!("users"))));
    functions.push(json!({ "name": "open", "kind": "command", "callers": "users" }));
    functions.extend((!is_upgraded).then(|| query("former", json!("users"))));
    let description = json!({ "functions": functions, "raw": true }).to_string();
    let wat = include_str!("gate.wat").replace("LENGTH", &description.len().to_string());
    let wit = include_str!("gate.wit");
    let wit = if is_upgraded { wit.replace("former: func() -> u32;", "") } else { wit.to_owned() };
    component::service(&wit, &wat.replace("DESCRIPTION", &description.replace('"', "\\\""))).unwrap()
}

fn claims(role: Option<&str>) -> Claims {
    Claims(role.map(|role| ("role".to_owned(), vec![role.to_owned()])).into_iter().collect())
}

/// The status that HTTP has for this result of the Rust client.
fn status<E: std::fmt::Debug>(result: &Result<(), E>, refusal: fn(&E) -> Option<CallRefusal>) -> u16 {
    match result.as_ref().map_err(refusal) {
        Ok(()) => 200,
        Err(Some(CallRefusal::Unauthenticated)) => 401,
        Err(Some(CallRefusal::Forbidden { .. })) => 403,
        Err(_) => panic!("{result:?}"),
    }
}

type Stream = StreamOwned<ClientConnection, TcpStream>;

/// Two nodes that serve HTTPS, with the cluster `gate`.
struct Gate {
    nodes: Nodes,
    runtime: Runtime,
    tokens: Vec<(Option<&'static str>, String)>,
}

impl Gate {
    fn start() -> Self {
        Self::on(Api::start(2, TLS).nodes, &[0, 1])
    }

    fn on(nodes: Nodes, members: &[usize]) -> Self {
        nodes.run_ok(&["cert", "client", "bob"]);
        let file = nodes.folder().join("gate.wasm");
        std::fs::write(&file, service(false)).unwrap();
        nodes.run_ok(&["create", &nodes.list("gate", members), "--service", file.to_str().unwrap()]);
        let token = |role: Option<&'static str>| {
            let role_claim = format!("role={}", role.unwrap_or("null"));
            let claims = [&role_claim, "tenant=acme", "email=ann@example.com"].map(|claim| ["--claim", claim]);
            (role, nodes.run_ok(&[&["token", "ann"], claims.as_flattened()].concat()))
        };
        let tokens = [None, Some("guest"), Some("clerk")].map(token).into();
        Self { nodes, runtime: runtime(), tokens }
    }

    fn with_claims(&self, claims: &[&str], function: &str) -> Answer {
        let mut arguments = vec!["token", "ann"];
        arguments.extend(claims.iter().flat_map(|claim| ["--claim", claim]));
        let header = format!("authorization: Bearer {}\r\n", self.nodes.run_ok(&arguments));
        self.send(Who::Anonymous, &format!("GET /v1/gate/query/{function}"), &header)
    }

    fn token(&self, role: Option<&str>) -> &str {
        &self.tokens.iter().find(|(known, _)| *known == role).unwrap().1
    }

    /// Runs a command, with the cluster as its first argument.
    fn run(&self, words: &[&str]) -> String {
        let peer = self.nodes.peers("gate")[0].to_string();
        self.nodes.run_ok(&[&[words[0], &peer], &words[1..]].concat())
    }

    fn lead_from(&self, node: usize) {
        let peers = self.nodes.peers("gate");
        until("the node leads", || {
            self.nodes.leader("gate") == node
                || self
                    .nodes
                    .zraft(&["transfer", &peers[0].to_string(), "--to", &peers[node].to_string()])
                    .status
                    .success()
        });
    }

    /// The statuses of calls, queries, event streams, and retries with a request ID.
    fn over_http(&self, who: Who) -> [[u16; 5]; 4] {
        let call = |function, headers: &str| self.send(who, &format!("POST /v1/gate/call/{function}"), headers).status;
        let retry = |function| {
            let id = format!("idempotency-key: a retry of {function} {who:?}\r\n");
            call(function, &id);
            call(function, &id)
        };
        [
            FUNCTIONS.map(|function| call(function, "")),
            FUNCTIONS.map(|function| self.send(who, &format!("GET /v1/gate/query/{function}"), "").status),
            FUNCTIONS.map(|function| self.events(who, function).err().unwrap_or(200)),
            FUNCTIONS.map(retry),
        ]
    }

    /// The statuses of calls, queries and live queries.
    fn over_socket(&self, who: Who) -> [[u16; 5]; 3] {
        let mut socket = self.socket(who);
        ["call", "query", "live"].map(|way| {
            FUNCTIONS.map(|function| {
                let answer = socket.ask(&json!({ "id": function, way: function }));
                assert_eq!(answer["ended"] == true, way == "live" && answer["result"].is_null(), "{answer}");
                answer["error"]["status"].as_u64().map_or(200, |status| status as u16)
            })
        })
    }

    /// The statuses of calls, queries and live queries, and of calls and queries in a session.
    fn over_quic(&self, who: Who) -> [[u16; 5]; 5] {
        self.runtime.block_on(async {
            let (client, none) = (self.client(who), json!([]));
            let service = Service::new(self.session(client.clone())).await.unwrap();
            let (session, _) = Session::connect(client, self.nodes.peers("gate"), MAX_WAIT).await.unwrap();
            let mut statuses = [[0; 5]; 5];
            for (column, function) in FUNCTIONS.into_iter().enumerate() {
                let data = service.prepare(function, &none).unwrap().data;
                let light = [
                    service.call(function, &none, None).await.map(drop),
                    service.query(function, &none).await.map(drop),
                    service.live(function, &none).await.unwrap().next().await.map(drop),
                ];
                let in_session = [session.write(data.clone()).await.map(drop), session.query(data).await.map(drop)];
                let light = light.map(|result| status(&result, ServiceError::refusal));
                let in_session = in_session.map(|result| status(&result, SessionFailure::refusal));
                statuses.iter_mut().zip(light.into_iter().chain(in_session)).for_each(|(row, it)| row[column] = it);
            }
            session.close().await.unwrap();
            statuses
        })
    }

    /// QUIC has no tokens and no anonymous callers, so an administrator acts as those. Needs a runtime.
    fn client(&self, who: Who) -> Client {
        match who {
            Who::Anonymous => self.nodes.client().as_anonymous(),
            Who::Token(role) => self.nodes.client().as_user("ann", claims(role)),
            Who::Certificate(name) => {
                Client::new(Credentials::load(&TlsFiles::in_folder(&self.nodes.certs(), name)).unwrap()).unwrap()
            }
        }
    }

    fn session(&self, client: Client) -> LightSession {
        let options = SessionOptions { request_timeout: MAX_WAIT, attempt_timeout: MAX_WAIT, ..Default::default() };
        LightSession::with_options(client, self.nodes.peers("gate")[..1].to_vec(), options)
    }

    /// Returns a connection, and the header `Authorization` if the caller has a token.
    fn connect(&self, who: Who) -> (Stream, Option<String>) {
        let certificate = if let Who::Certificate(name) = who { Some(name) } else { None };
        let authorization =
            if let Who::Token(role) = who { Some(format!("Bearer {}", self.token(role))) } else { None };
        (tls(&self.nodes, &self.nodes.certs(), certificate), authorization)
    }

    fn request(&self, who: Who, line: &str, headers: &str) -> Stream {
        let (mut stream, authorization) = self.connect(who);
        let authorization = authorization.map(|value| format!("authorization: {value}\r\n")).unwrap_or_default();
        let head = format!("{line} HTTP/1.1\r\nhost: gate\r\nconnection: close\r\n{authorization}{headers}\r\n");
        stream.write_all(head.as_bytes()).unwrap();
        stream
    }

    fn send(&self, who: Who, line: &str, headers: &str) -> Answer {
        Answer::read(self.request(who, line, headers))
    }

    /// Starts an event stream, or returns the status of its refusal.
    fn events(&self, who: Who, function: &str) -> Result<Events, u16> {
        let stream = self.request(who, &format!("GET /v1/gate/query/{function}"), "accept: text/event-stream\r\n");
        let mut lines = BufReader::new(stream).lines();
        match lines.next().unwrap().unwrap().split(' ').nth(1).unwrap().parse().unwrap() {
            200 => Ok(Events(lines)),
            status => Err(status),
        }
    }

    fn socket(&self, who: Who) -> Socket {
        let (stream, authorization) = self.connect(who);
        let request = ClientRequestBuilder::new("ws://gate/v1/gate/session".parse().unwrap());
        let request = authorization.into_iter().fold(request, |request, it| request.with_header("authorization", it));
        let (socket, _) = tungstenite::client(request.with_sub_protocol("zraft.2"), stream).unwrap();
        Socket { socket, ticket: Value::Null }
    }
}

/// The answers in an event stream. A problem is represented by its status.
struct Events(std::io::Lines<BufReader<Stream>>);

impl Iterator for Events {
    type Item = Value;

    fn next(&mut self) -> Option<Value> {
        // The last chunk is empty. Comments keep a stream that should have ended from timing out.
        let mut lines = self.0.by_ref().take(24).map(Result::unwrap);
        let line = lines.find(|line| line == "0" || line.starts_with("data: ")).expect("an event or the end");
        let data: Value = serde_json::from_str(line.strip_prefix("data: ")?).unwrap();
        Some(data.get("status").unwrap_or(&data).clone())
    }
}

struct Socket {
    socket: WebSocket<Stream>,
    ticket: Value,
}

impl Socket {
    fn send(&mut self, message: &Value) {
        self.socket.send(Message::text(message.to_string())).unwrap();
    }

    /// Returns the next answer, or `{"closed": CODE}`.
    fn receive(&mut self) -> Value {
        let deadline = std::time::Instant::now() + MAX_WAIT;
        while std::time::Instant::now() < deadline {
            match self.socket.read().unwrap() {
                Message::Text(text) => match serde_json::from_str::<Value>(&text).unwrap() {
                    opened if opened["session"] == "opened" => self.ticket = opened["ticket"].clone(),
                    answer => return answer,
                },
                Message::Close(frame) => return json!({ "closed": frame.map(|frame| u16::from(frame.code)) }),
                _ => {}
            }
        }
        panic!("only pings have arrived");
    }

    fn ask(&mut self, message: &Value) -> Value {
        self.send(message);
        self.receive()
    }
}
