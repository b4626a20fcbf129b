//! Measures what a node allocates for one request whose values are far larger in memory than on the wire.

use std::io::{BufRead as _, BufReader, Write as _};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use data_encoding::HEXLOWER;
use ring::hmac;
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::{self, ClientRequestBuilder, Message};
use zraft::client::{LightSession, Service};
use zraft::codec;
use zraft::interface::{self, Call};
use zraft::protocol::{
    DataItem, DataWrite, DataWritten, MAX_DATA_BYTES, MAX_WEBHOOK_BYTES, MultiplexedRequest, Request, SessionRequest,
    TriggerId,
};
use zraft::transport::{
    Credentials, Endpoint, FrameReader, FrameWriter, MultiplexedReader, MultiplexedWriter, Protocol, TlsFiles,
};
use zraft::types::Index;
use zraft_test_support::usage::Process;

use crate::api::Api;
use crate::chaos::work::component;
use crate::harness::{MAX_WORK, runtime};
use crate::http::{Answer, connect, get};

/// The bound that `docs/reference/limits.md` states.
const MAX_GROWTH_BYTES: u64 = 64 << 20;

const MAX_JSON_BYTES: usize = 2 * MAX_DATA_BYTES;

const PROBE_INTERVAL: Duration = Duration::from_millis(20);

/// The number of optional fields in a contact.
const FIELDS: usize = 250;

/// Empty contacts of this size exceed a call seven times. More could exhaust the machine if the bound were lost.
const EMPTY_CONTACTS_BYTES: usize = 90_000;

/// Each level takes 5 bytes as text, and over 600 in a tree.
const NESTED_OBJECTS: &str = r#"{"":{"":{"":{"":{"":{"":{"":{"":{"":0}}}}}}}}}"#;

const SECRET: &str = "a-secret-for-the-webhook";

/// Tags in the encoding of rows.
const END: u8 = 0;
const NONE: u8 = 2;
const SEQ: u8 = 18;
const MAP: u8 = 19;

const WIT: &str = "
    package test:contacts;
    interface api {
        record contact { FIELDS }
        record mark { set: bool }
        add: func(contacts: list<contact>);
        nest: func(bits: list<tuple<tuple<tuple<bool>>>>);
        marks: func(fails: bool, count: u32) -> result<list<mark>, list<mark>>;
    }
    world contacts {
        export zraft:service/description@0.1.0;
        export zraft:service/events@0.1.0;
        export api;
    }";

const WAT: &str = r#"
    (module
      (memory (export "memory") 64)
      (data (i32.const 64) "DESCRIPTION")
      (global $free (mut i32) (i32.const 0))
      (func (export "cabi_realloc") (param i32 i32 i32 i32) (result i32)
        (global.set $free (i32.add (global.get $free) (i32.const 0x100000)))
        (global.get $free))
      (func (export "test:contacts/api#add") (export "test:contacts/api#nest") (param i32 i32))
      (func (export "test:contacts/api#marks") (param $fails i32) (param $count i32) (result i32)
        (i32.store (i32.const 32) (local.get $fails))
        (i32.store (i32.const 36) (i32.const 0x100000))
        (i32.store (i32.const 40) (local.get $count))
        (i32.const 32))
      (func (export "zraft:service/events@0.1.0#timer") (param i32 i32 i32 i32))
      (func (export "zraft:service/events@0.1.0#session-ended") (param i64 i32 i32))
      (func (export "zraft:service/description@0.1.0#describe") (result i32)
        (i32.store (i32.const 32) (i32.const 64))
        (i32.store (i32.const 36) (i32.const LENGTH))
        (i32.const 32))
      (func (export "zraft:service/description@0.1.0#convert") (param i32 i32) (param $rows i32) (param $count i32)
        (result i32)
        (i32.store (i32.const 32) (local.get $rows))
        (i32.store (i32.const 36) (local.get $count))
        (i32.const 32))
      (func (export "zraft:service/description@0.1.0#index-keys") (param i32 i32 i32 i32) (result i32)
        unreachable))"#;

#[test]
fn arguments_in_a_body_or_a_url() {
    for (contacts, status) in
        [(array("{}", EMPTY_CONTACTS_BYTES), 413), (array(NESTED_OBJECTS, MAX_JSON_BYTES - 2), 400)]
    {
        let body = format!("[{contacts}]");
        for line in ["POST /v1/contacts/call/add", "POST /v1/contacts/query/add"] {
            let node = Node::start();
            assert_eq!(node.bounded(line, || node.send(line, "", &body)).status, status);
        }
    }

    let line = format!("GET /v1/contacts/query/add?contacts={}", array("{}", 15_000));
    for headers in ["", "accept: text/event-stream\r\n"] {
        let node = Node::start();
        assert_eq!(node.bounded("a URL", || node.send(&line, headers, "")).status, 413);
    }
}

/// A probe waits while the listener's thread works on a call. That work must end at the limit of a call, so it is
/// compared with the work for a call that is barely too large.
#[test]
fn a_call_far_beyond_the_limit_holds_up_probes_no_longer_than_one_just_beyond_it() {
    let node = Node::start();
    let process = Process(node.api.nodes.process_id(0));
    let listener_time = || process.time_of("zraft-http") + process.time_of("zraft-io");

    let [just_beyond, six_times_that] = [EMPTY_CONTACTS_BYTES / 6, EMPTY_CONTACTS_BYTES].map(|size_bytes| {
        let body = format!("[{}]", array("{}", size_bytes));
        let before = listener_time();
        for _ in 0..5 {
            assert_eq!(node.send("POST /v1/contacts/call/add", "", &body).status, 413);
        }
        listener_time().saturating_sub(before)
    });
    assert!(six_times_that < 3 * just_beyond, "{six_times_that:?} of CPU time against {just_beyond:?}");
}

#[test]
fn messages_on_a_socket() {
    let [empty, nested] = [array("{}", EMPTY_CONTACTS_BYTES), array(NESTED_OBJECTS, MAX_JSON_BYTES)];
    for kind in ["call", "query", "live"] {
        let message = format!(r#"{{"id":1,"{kind}":"add","arguments":[{empty}]}}"#);
        let node = Node::start();
        assert_eq!(node.bounded(kind, || node.ask_on_socket(&message))["error"]["status"], 413);
    }

    let message = format!(r#"{{"id":{nested},"ping":true}}"#);
    let node = Node::start();
    assert_eq!(node.bounded("an ID", || node.ask_on_socket(&message))["error"]["status"], 400);
}

#[test]
fn results_and_returned_errors() {
    const COUNT: usize = 120_000;
    let marks = vec![r#"{"set":false}"#; COUNT].join(",");
    for (fails, status) in [(false, 200), (true, 422)] {
        let line = format!("GET /v1/contacts/query/marks?fails={fails}&count={COUNT}");
        let node = Node::start();
        let answer = node.bounded("a reply", || node.send(&line, "", ""));
        assert!(answer.status == status && answer.body.contains(&marks), "{}", answer.head);
    }

    let path = format!("query/marks?fails=false&count={COUNT}");
    let node = Node::start();
    assert!(node.bounded("a live query", || node.event_with(&path, "set")).contains(&marks));

    let message = json!({ "id": 1, "call": "marks", "arguments": [false, COUNT] }).to_string();
    let node = Node::start();
    let answer = node.bounded("a reply on a socket", || node.ask_on_socket(&message));
    assert_eq!(answer["result"][COUNT - 1], json!({ "set": false }));
}

#[test]
fn the_body_of_a_webhook() {
    let node = Node::start();
    let body = format!(r#"{{"data":{},"id":7}}"#, array(NESTED_OBJECTS, MAX_WEBHOOK_BYTES - 20));
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes()), body.as_bytes());
    let header = format!("signature: {}\r\n", HEXLOWER.encode(signature.as_ref()));

    // A tree of this body would just fit into the general bound.
    let answer =
        node.within(MAX_GROWTH_BYTES / 2, "a webhook", || node.send("POST /v1/contacts/webhooks/hook", &header, &body));
    assert_eq!(answer.status, 204, "{}", answer.body);
}

#[test]
fn imported_rows_and_their_events() {
    let nested = [[MAP, NONE].repeat(30), vec![NONE], [END].repeat(30)].concat();
    for element in [&nested[..], &[SEQ, NONE, END]] {
        let node = Node::start();
        let written = node.bounded("a refused row", || node.import(element, MAX_DATA_BYTES - 3));
        assert!(matches!(written, DataWritten::Refused { .. }), "{written:?}");
    }

    let node = Node::start();
    assert_eq!(node.bounded("a row", || node.import(&[MAP, END], 400_000)), DataWritten::Done);
    let event = node.bounded("an event", || node.event_with("streams/lists?after=start", "row"));
    assert_eq!(event.matches(r#"{"note":null}"#).count(), 200_000);
}

#[test]
fn an_encoded_call_whose_last_byte_is_invalid() {
    let node = Node::start();
    let mut bits = vec![0; MAX_DATA_BYTES - 100];
    bits.push(2);
    let arguments = interface::encode_arguments(&[interface::Value::Bytes(bits)]);

    let refusal = node.bounded("an encoded call", || {
        runtime().block_on(async {
            let nodes = &node.api.nodes;
            let session =
                || LightSession::with_options(nodes.client(), nodes.peers("contacts"), crate::load::patient());
            let digest = Service::new(session()).await.unwrap().interface().functions["nest"].digest();
            session()
                .write(Call { window: 1, function: "nest".to_owned(), digest, arguments }.encode())
                .await
                .unwrap_err()
        })
    });
    assert!(refusal.to_string().contains("neither 0 nor 1"), "{refusal}");
}

#[test]
fn a_frame_full_of_empty_keys() {
    let node = Node::start();
    let rearm = SessionRequest::Rearm { id: TriggerId(1), keys: vec![Bytes::new(); 1_300_000], since: Index(0) };
    // The byte after the request makes the node refuse it, once it has decoded all keys.
    let frame = Bytes::from([codec::encode(&MultiplexedRequest::<Request>::Session(rearm)), vec![0]].concat());

    let reply = node.bounded("a frame", || {
        runtime().block_on(async {
            let credentials = Credentials::load(&TlsFiles::in_folder(&node.api.nodes.certs(), "admin")).unwrap();
            let endpoint = Endpoint::client(credentials).unwrap();
            let connection = endpoint.connect(node.api.nodes.address(0), Protocol::Client).await.unwrap();
            let (send, recv) = connection.open_bi().await.unwrap();
            let max_bytes = 2 * frame.len();
            let mut writer = FrameWriter::new(send, max_bytes);
            writer.write(&codec::encode(&Request::Numbered)).await.unwrap();

            let mut writer = MultiplexedWriter::over(writer, max_bytes);
            writer.queue(0, &frame).unwrap();
            writer.flush().await.unwrap();
            MultiplexedReader::over(FrameReader::new(recv, max_bytes), max_bytes).next().await.unwrap().unwrap().1
        })
    });
    assert!(String::from_utf8_lossy(&reply).contains("1 bytes follow"), "{reply:?}");
}

/// A node with the service `contacts`, and the token of a user. Each request gets a new one, since a node keeps freed memory
/// for a while, which would hide what the next request takes.
struct Node {
    api: Api,
    token: String,
}

impl Node {
    fn start() -> Self {
        let mut api = Api::start(1, "");
        let nodes = &mut api.nodes;
        std::fs::write(nodes.folder().join("secret"), SECRET).unwrap();
        let webhook = "[webhooks.hook]\nscheme = 'hmac'\nsecret_file = 'secret'\nclusters = ['contacts']\n\
                       signature_header = 'signature'\ndelivery_id = { field = 'id' }";
        nodes.kill(0);
        nodes.start_node_with(0, &Api::settings(nodes, 0, webhook));

        let file = nodes.folder().join("contacts.wasm");
        std::fs::write(&file, service()).unwrap();
        nodes.run_ok(&["create", &nodes.list("contacts", &[0]), "--service", file.to_str().unwrap()]);

        let node = Self { token: api.token("alice"), api };
        assert_eq!(node.send("POST /v1/contacts/call/add", "", "[[{}]]").status, 200);
        node
    }

    fn bounded<T: Send>(&self, what: &str, request: impl FnOnce() -> T + Send) -> T {
        self.within(MAX_GROWTH_BYTES, what, request)
    }

    /// Runs a request while probing the node, and checks how far that raises the node's memory.
    fn within<T: Send>(&self, max_bytes: u64, what: &str, request: impl FnOnce() -> T + Send) -> T {
        let process = Process(self.api.nodes.process_id(0));
        process.reset_peak_memory();
        let before = process.memory();

        let result = thread::scope(|scope| {
            let running = scope.spawn(request);
            while !running.is_finished() {
                assert_eq!(get(self.api.address(), "/livez").status, 200, "{what}");
                thread::sleep(PROBE_INTERVAL);
            }
            running.join().unwrap()
        });

        let grown_bytes = process.peak_memory().saturating_sub(before);
        println!("{what}: {} MiB", grown_bytes >> 20);
        assert!(grown_bytes <= max_bytes, "{what} took {} MiB", grown_bytes >> 20);
        result
    }

    fn send(&self, line: &str, headers: &str, body: &str) -> Answer {
        self.api.send_as(&format!("authorization: Bearer {}\r\n", self.token), line, headers, body.as_bytes())
    }

    /// Returns the data of the first server-sent event that has a member with this name.
    fn event_with(&self, path: &str, name: &str) -> String {
        let mut stream = connect(self.api.address());
        let head = format!(
            "GET /v1/contacts/{path} HTTP/1.1\r\nhost: {}\r\nauthorization: Bearer {}\r\n\
             accept: text/event-stream\r\n\r\n",
            self.api.address(),
            self.token
        );
        stream.write_all(head.as_bytes()).unwrap();
        let mut lines = BufReader::new(stream).lines().map(Result::unwrap).take(30);
        lines.find(|line| line.contains(&format!("\"{name}\":"))).expect("it is among the first events")
    }

    fn ask_on_socket(&self, message: &str) -> Value {
        let url = format!("ws://{}/v1/contacts/session", self.api.address()).parse().unwrap();
        let request = ClientRequestBuilder::new(url).with_header("authorization", format!("Bearer {}", self.token));
        let (mut socket, _) = tungstenite::client(request, connect(self.api.address())).unwrap();
        socket.send(Message::text(message)).unwrap();
        loop {
            if let Message::Text(text) = socket.read().unwrap()
                && text.starts_with(r#"{"id":"#)
            {
                return serde_json::from_str(&text).unwrap();
            }
        }
    }

    /// Imports a row that repeats an encoded element for up to `size_bytes`.
    fn import(&self, element: &[u8], size_bytes: usize) -> DataWritten {
        let value = [vec![1, SEQ], element.repeat(size_bytes / element.len()), vec![END]].concat().into();
        let write = DataWrite::Import(vec![DataItem::Key { key: "lists\0a".into(), value, lifetime: None }]);
        runtime().block_on(async {
            let admin = self.api.nodes.client().admin(self.api.nodes.peers("contacts"));
            admin.data_writer().await.unwrap().write(&write, MAX_WORK).await.unwrap()
        })
    }
}

fn service() -> Bytes {
    let row = json!({ "list": { "record": [{ "name": "note", "type": { "option": "string" } }] } });
    let delivery = json!({ "tuple": ["string", { "list": { "tuple": ["string", "string"] } }, "bytes"] });
    let functions = ["add", "nest", "marks"].map(|name| json!({ "name": name, "kind": "query", "callers": "users" }));
    let description = json!({
        "functions": functions,
        "tables": [{ "name": "lists", "key": "u8", "row": row, "changes": "users" }],
        "timers": [{ "name": "hook", "data": delivery, "webhook": { "secret": "hook" } }],
    })
    .to_string();

    let fields: Vec<_> = (0..FIELDS).map(|number| format!("field{number}: option<string>")).collect();
    let wat = WAT.replace("LENGTH", &description.len().to_string());
    let wat = wat.replace("DESCRIPTION", &description.replace('"', "\\\""));
    component::service(&WIT.replace("FIELDS", &fields.join(",")), &wat).unwrap()
}

/// A JSON array that repeats an element for up to `size_bytes`.
fn array(element: &str, size_bytes: usize) -> String {
    format!("[{}]", vec![element; (size_bytes - 1) / (element.len() + 1)].join(","))
}
