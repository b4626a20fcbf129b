//! Tests misbehaving HTTP clients. Each gets an error status or loses its connection, and the node keeps serving
//! others. docs/reference/security-model.md lists the cases.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::Instant;

use serde_json::{Value, json};
use zraft::transport::token::{SigningKey, TokenClaims};

use crate::api::{Api, Socket};
use crate::harness::MAX_WAIT;
use crate::http::{Answer, connect, send, send_without_reading};

fn is_alive(address: &str) -> bool {
    send(address, &format!("GET /livez HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n")).status == 200
}

fn bearer(token: &str) -> String {
    format!("authorization: Bearer {token}\r\n")
}

#[test]
fn bodies_without_end_and_too_many_headers_are_refused() {
    let api = Api::start(1, "");
    api.nodes.create("kv", "kv", &[]);
    let (address, known) = (api.address(), bearer(&api.token("alice")));
    let begin = |authorization: &str, headers: &str| {
        let mut stream = connect(address);
        let head = format!("POST /v1/kv/query HTTP/1.1\r\nhost: {address}\r\n{authorization}{headers}\r\n");
        stream.write_all(head.as_bytes()).unwrap();
        stream
    };
    let mut endless = begin(&known, "transfer-encoding: chunked\r\n");
    let chunk = format!("10000\r\n{}\r\n", "x".repeat(0x10000));
    // The node stops reading once the body exceeds the limit.
    while endless.write_all(chunk.as_bytes()).is_ok() {}
    assert_eq!(Answer::read(endless).status, 413);
    // An announced size is refused before the body arrives. A client that still sends it keeps its connection.
    let oversized = vec![b'x'; 3 << 20];
    let mut announced = begin(&known, &format!("connection: close\r\ncontent-length: {}\r\n", oversized.len()));
    announced.peek(&mut [0]).unwrap();
    announced.write_all(&oversized).unwrap();
    assert_eq!(Answer::read(announced).status, 413);
    // Bodies reserve only their announced size. At the maximum size, 128 would exhaust the caller's limit.
    let small: Vec<_> = (0..130).map(|_| begin(&known, "expect: 100-continue\r\ncontent-length: 9\r\n")).collect();
    for mut stream in &small {
        let mut status = [0; 12];
        stream.read_exact(&mut status).unwrap();
        assert_eq!(&status, b"HTTP/1.1 100");
    }
    // The node does not wait for the body of an unauthenticated request.
    assert_eq!(Answer::read(begin("", "connection: close\r\ncontent-length: 9\r\n")).status, 401);
    let many: String = (0..200).map(|number| format!("x-{number}: y\r\n")).collect();
    assert_eq!(Answer::read(begin(&known, &many)).status, 431);
    assert!(is_alive(address));
}

#[test]
fn connections_that_are_idle_after_a_request_make_room_for_others() {
    const IDLE: usize = 100;
    let api = Api::start(1, "http_max_connections = 16");
    let address = api.address();
    // Unlike `/livez`, this path is answered immediately.
    let request = format!("GET /none HTTP/1.1\r\nhost: {address}\r\n\r\n");
    let idle: Vec<TcpStream> = (0..IDLE)
        .map_while(|number| {
            let mut stream = TcpStream::connect(address).ok()?;
            stream.write_all(request.as_bytes()).unwrap();
            let mut status = [0; 12];
            stream.read_exact(&mut status).unwrap();
            assert_eq!(&status, b"HTTP/1.1 404", "connection {number}");
            Some(stream)
        })
        .collect();
    assert!(is_alive(address), "beside {} idle connections", idle.len());
}

#[test]
fn tokens_that_no_key_of_the_node_has_signed_and_old_ones_are_refused() {
    let api = Api::start(1, "");
    api.nodes.create("kv", "kv", &[]);
    let status = |token: &str| api.send_as(&bearer(token), "GET /v1/kv/openapi.json", "", b"").status;
    let signed = |certs: &Path, expires_s: Option<u64>| {
        let key = SigningKey::from_pem(&std::fs::read_to_string(certs.join("token-key.pem")).unwrap()).unwrap();
        let claims = TokenClaims::new("alice", 1);
        key.sign(&TokenClaims { expires_s: expires_s.unwrap_or(claims.expires_s), ..claims }).unwrap()
    };
    let (certs, other) = (api.nodes.certs(), api.nodes.folder().join("other"));
    api.nodes.run_ok(&["cert", "token-key", "--certs", other.to_str().unwrap()]);
    let good = signed(&certs, None);
    assert_ne!(status(&good), 401);
    assert_eq!(status(&signed(&other, None)), 401);
    assert_eq!(status(&signed(&certs, Some(1_000_000_000))), 401);
    // Reuse the claims with a header that names another algorithm: `none`, then HS256.
    let (_, rest) = good.split_once('.').unwrap();
    for header in ["eyJhbGciOiJub25lIn0", "eyJhbGciOiJIUzI1NiJ9"] {
        assert_eq!(status(&format!("{header}.{rest}")), 401, "{header}");
    }
}

const GET: u8 = 2;
const POST: u8 = 3;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const GO_AWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const END_OF_STREAM: u8 = 1;
const END_OF_HEADERS: u8 = 4;

/// An HTTP/2 connection that sends and receives raw frames.
struct Http2(TcpStream);

impl Http2 {
    fn connect(address: &str) -> Self {
        let mut stream = connect(address);
        let settings = frame(4, 0, 0, b"");
        stream.write_all(&[b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &settings[..]].concat()).unwrap();
        Self(stream)
    }

    /// Returns the type, stream ID and payload of the next frame, or `None` at the end of the connection.
    fn receive(&mut self) -> Option<(u8, u32, Vec<u8>)> {
        let mut head = [0; 9];
        if let Err(error) = self.0.read_exact(&mut head) {
            assert_ne!(error.kind(), std::io::ErrorKind::WouldBlock, "the connection is still open");
            return None;
        }
        let [a, b, c, kind, _flags, stream @ ..] = head;
        let mut content = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
        self.0.read_exact(&mut content).ok()?;
        Some((kind, u32::from_be_bytes(stream), content))
    }
}

fn frame(kind: u8, flags: u8, stream: u32, content: &[u8]) -> Vec<u8> {
    let length = u32::try_from(content.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), content].concat()
}

/// Encodes request headers. `method` is an index into HPACK's static table.
fn request(method: u8, path: &str, token: &str) -> Vec<u8> {
    let literal = |name: &[u8], value: &str| {
        let length = value.len();
        let length = match length.checked_sub(127) {
            None => vec![length as u8],
            Some(rest) => vec![127, 0x80 | (rest & 0x7f) as u8, (rest >> 7) as u8],
        };
        [name, &length, value.as_bytes()].concat()
    };
    let authorization = literal(&[0x0f, 8], &format!("Bearer {token}"));
    [vec![0x80 | method, 0x86], literal(&[1], "127.0.0.1"), literal(&[4], path), authorization].concat()
}

#[test]
fn http2_limits_its_streams_and_ends_with_a_client_that_resets_them() {
    const REFUSED: [u8; 4] = [0, 0, 0, 7];
    const CALM_DOWN: [u8; 4] = [0, 0, 0, 11];
    let api = Api::start(1, "");
    api.nodes.create("kv", "kv", &[]);
    let (address, token) = (api.address(), api.token("alice"));

    // Send requests whose bodies never arrive. A node accepts 300 at a time.
    let mut endless = Http2::connect(address);
    let begun = request(POST, "/v1/kv/query", &token);
    let frames = (0..308).flat_map(|number| frame(HEADERS, END_OF_HEADERS, 2 * number + 1, &begun));
    endless.0.write_all(&frames.collect::<Vec<_>>()).unwrap();
    for expected in 300..308 {
        let refused = std::iter::from_fn(|| endless.receive())
            .find(|(kind, _, content)| *kind == RESET && content[..] == REFUSED);
        assert_eq!(refused.map(|(_, stream, _)| stream), Some(2 * expected + 1));
    }
    assert!(is_alive(address));

    let mut resetting = Http2::connect(address);
    let asked = request(GET, "/v1/kv/openapi.json", &token);
    let frames = (0..200).flat_map(|number| {
        let stream = 2 * number + 1;
        let begun = frame(HEADERS, END_OF_HEADERS | END_OF_STREAM, stream, &asked);
        [begun, frame(RESET, 0, stream, &[0, 0, 0, 8])].concat()
    });
    resetting.0.write_all(&frames.collect::<Vec<_>>()).unwrap();
    let last = std::iter::from_fn(|| resetting.receive()).find(|(kind, ..)| *kind == GO_AWAY);
    assert_eq!(last.map(|(_, _, content)| content[4..8].to_vec()), Some(CALM_DOWN.to_vec()));
    assert!(is_alive(address));
}

#[test]
fn live_queries_over_http2_leave_streams_for_calls() {
    // Maximum number of streams that Chromium opens on one connection.
    const STREAMS: u32 = 256;
    let api = Api::with_seats(1, "");
    let token = api.token("alice");
    let mut browser = Http2::connect(api.address());
    // `accept` is entry 19 of HPACK's static table.
    let live =
        [&request(GET, "/v1/seats/query/free?event=a", &token)[..], &[0x0f, 4, 17], b"text/event-stream"].concat();
    let mut ask = |stream: u32, headers: &[u8]| {
        browser.0.write_all(&frame(HEADERS, END_OF_HEADERS | END_OF_STREAM, stream, headers)).unwrap();
        let mut frames = std::iter::from_fn(|| browser.receive());
        let (kind, _, content) = frames.find(|(kind, of, _)| *of == stream && *kind != HEADERS).unwrap();
        assert_eq!(kind, DATA, "stream {stream}");
        String::from_utf8(content).unwrap()
    };
    for number in 0..STREAMS {
        let body = ask(2 * number + 1, &live);
        let expected = if number < 200 { "data: 100" } else { "urn:zraft:problem:too-many-streams" };
        assert!(body.contains(expected), "{number}: {body}");
    }
    assert_eq!(ask(2 * STREAMS + 1, &request(GET, "/v1/seats/query/free?event=a", &token)), "100");
}

#[test]
fn a_socket_that_does_not_read_its_answers_is_closed() {
    let api = Api::with_seats(1, "");
    let socket = Socket::open(&api);
    // The error repeats the unknown field's name, so it is as long as the request.
    let unknown = "x".repeat(60 << 10);
    let question = Socket::frame(&json!({ "id": 1, unknown: 1 }));
    send_without_reading(socket.into_stream(), &question, || {
        assert_eq!(api.query("free?event=a").json(), json!(100));
    });
}

#[test]
fn unread_events_count_against_the_limit_of_their_caller() {
    let api = Api::start(1, "");
    let peer = api.nodes.peers("board")[0].to_string();
    api.nodes.run_ok(&["create", "--service", &api.board(), &peer]);
    let token = api.token("alice");
    // Each character takes six bytes in JSON, so an event has 1.2 MB.
    let note = json!(["\u{1}".repeat(1_000), "blue", 0, 0]).to_string();
    for _ in 0..200 {
        assert_eq!(api.send_as(&bearer(&token), "POST /v1/board/call/add", "", note.as_bytes()).status, 200);
    }
    // The node can send only the first 64 KiB of each, because a stream's window never grows. It accepts 200 streams.
    let mut browser = Http2::connect(api.address());
    browser.0.write_all(&frame(WINDOW_UPDATE, 0, 0, &(1_u32 << 30).to_be_bytes())).unwrap();
    let live = [&request(GET, "/v1/board/query/notes", &token)[..], &[0x0f, 4, 17], b"text/event-stream"].concat();
    let accepted = (0..200).take_while(|number| {
        let stream = 2 * number + 1;
        browser.0.write_all(&frame(HEADERS, END_OF_HEADERS | END_OF_STREAM, stream, &live)).unwrap();
        let mut frames = std::iter::from_fn(|| browser.receive());
        // The status 200 is entry 8 of HPACK's static table.
        frames.find(|(kind, of, _)| (*kind, *of) == (HEADERS, stream)).unwrap().2[0] == 0x88
    });
    assert!((100..200).contains(&accepted.count()));
}

#[test]
fn an_event_stream_that_is_not_read_is_closed() {
    const NOTES: usize = 100;
    let api = Api::start(1, "");
    let peer = api.nodes.peers("board")[0].to_string();
    let board = &api.board();
    api.nodes.run_ok(&["create", "--service", board, &peer]);
    let (address, known) = (api.address(), bearer(&api.token("alice")));
    let call = |function: &str, arguments: &Value| {
        let line = format!("POST /v1/board/call/{function}");
        let answer = api.send_as(&known, &line, "", arguments.to_string().as_bytes());
        assert_eq!(answer.status, 200, "{}", answer.body);
        answer.json()
    };
    // Each event contains all notes, about 400 KB.
    let text = "\u{1fa91}".repeat(1_000);
    let ids: Vec<_> = (0..NOTES).map(|_| call("add", &json!([text, "blue", 0, 0]))).collect();
    let mut deaf = connect(address);
    let head =
        format!("GET /v1/board/query/notes HTTP/1.1\r\nhost: {address}\r\naccept: text/event-stream\r\n{known}\r\n");
    deaf.write_all(head.as_bytes()).unwrap();
    let deadline = Instant::now() + MAX_WAIT;
    let mut x = 0;
    // The write fails once the node has closed the connection.
    while deaf.write_all(b"x").is_ok() {
        assert!(Instant::now() < deadline, "a client that does not read is still connected");
        x = (x + 1) % 1_000;
        call("move", &json!([ids[0], x, 0]));
    }
}
