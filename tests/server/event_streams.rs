//! Tests live queries as server-sent events: how they are refused, how they end, and what a node that is full of them
//! still serves.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::{Value, json};

use crate::api::Api;
use crate::http::{connect, get, metric};

const FREE: &str = "/v1/seats/query/free?event=a";

/// An event stream response. The request uses HTTP/1.0 to avoid chunked encoding.
struct Events {
    status: u16,
    reader: BufReader<TcpStream>,
}

impl Events {
    /// Opens a stream the way the TypeScript and Python clients do.
    fn as_client(api: &Api, token: &str, path: &str) -> Self {
        Self::open(api, path, &format!("authorization: Bearer {token}\r\n"))
    }

    /// Opens a stream the way a browser's `EventSource` does.
    fn as_browser(api: &Api, token: &str, path: &str) -> Self {
        Self::open(api, &format!("{path}&access_token={token}"), "")
    }

    fn open(api: &Api, path: &str, headers: &str) -> Self {
        let mut stream = connect(api.address());
        stream
            .write_all(format!("GET {path} HTTP/1.0\r\naccept: text/event-stream\r\n{headers}\r\n").as_bytes())
            .unwrap();
        let mut reader = BufReader::new(stream);
        let head: Vec<_> = (&mut reader).lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
        Self { status: head[0].split(' ').nth(1).unwrap().parse().unwrap(), reader }
    }

    /// Returns the data of the next event, or `None` at the end of the stream.
    fn next(&mut self) -> Option<Value> {
        let mut lines = (&mut self.reader).lines().map_while(Result::ok);
        lines.find_map(|line| serde_json::from_str(line.strip_prefix("data: ")?).ok())
    }

    /// Reads until the node ends the stream.
    fn rest(self) -> String {
        std::io::read_to_string(self.reader).unwrap()
    }
}

#[test]
fn a_node_that_is_full_of_streams_says_so_and_answers_short_requests() {
    let api = Api::with_seats(1, "http_max_connections = 16");
    let (address, token) = (api.address(), api.token("alice"));
    let mut open: Vec<_> = (0..14).map(|_| Events::as_client(&api, &token, FREE)).collect();
    assert!(open.iter_mut().all(|events| events.next() == Some(json!(100))));

    let refused = Events::as_client(&api, &token, FREE);
    assert_eq!(refused.status, 503);
    let problem = refused.rest();
    assert!(problem.contains("too-many-streams") && problem.contains("http_max_connections"), "{problem}");
    let browser = Events::as_browser(&api, &token, FREE);
    assert_eq!(browser.status, 200, "a browser would give up after any other status");
    let event = browser.rest();
    assert!(["event: problem\n", "too-many-streams", "\nretry: "].iter().all(|part| event.contains(part)), "{event}");
    assert_eq!(Events::as_browser(&api, "expired", FREE).status, 401, "a retry would not help");

    assert_eq!(get(address, "/livez").status, 200);
    assert_eq!(metric(address, "http_requests_total{code=\"503\"}"), Some(2.0));
    assert_eq!(api.query("free?event=a").json(), json!(100));
}

#[test]
fn by_default_over_a_thousand_streams_leave_room_for_probes() {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).unwrap();
    let api = Api::with_seats(1, "");
    let tokens = ["a", "b", "c", "d", "e"].map(|user| api.token(user));
    let open: Vec<_> = tokens.iter().cycle().take(1_030).map(|token| Events::as_client(&api, token, FREE)).collect();
    assert!(open.iter().all(|events| events.status == 200));
    assert_eq!(get(api.address(), "/livez").status, 200);
}

#[test]
fn a_browser_is_asked_to_retry_while_the_cluster_is_unavailable() {
    let api = Api::with_seats(3, "");
    let token = api.token("alice");
    (1..3).for_each(|other| api.nodes.pause(other));
    let browser = Events::open(&api, &format!("{FREE}&access_token={token}"), "zraft-timeout-ms: 500\r\n");
    assert_eq!(browser.status, 200, "a browser would give up after any other status");
    assert!(browser.rest().contains("\nretry: "));
}

#[test]
fn streams_that_wait_for_their_cluster_leave_room_for_calls() {
    let api = Api::with_seats(3, "http_max_connections = 16");
    api.nodes.run_ok(&["create", "--service", "seats", &api.nodes.peers("alone")[0].to_string()]);
    let authorization = format!("authorization: Bearer {}\r\n", api.token("alice"));
    (1..3).for_each(|other| api.nodes.pause(other));
    let request = format!("GET {FREE} HTTP/1.0\r\naccept: text/event-stream\r\n{authorization}\r\n");
    let send = |_| {
        let mut stream = connect(api.address());
        stream.write_all(request.as_bytes()).unwrap();
        stream
    };
    let _burst: Vec<_> = (0..40).map(send).collect();
    let answer = api.send_as(&authorization, "POST /v1/alone/call/hold", "", br#"["a", 1]"#);
    assert_eq!(answer.status, 200, "{}", answer.body);
}

#[test]
fn a_stream_has_the_errors_that_a_query_would_have() {
    let api = Api::with_seats(1, "");
    let token = api.token("alice");
    let writes = Events::as_client(&api, &token, "/v1/seats/query/hold?event=a&seats=1");
    assert_eq!(writes.status, 400);
    assert!(writes.rest().contains("query-writes"));

    let mut events = Events::as_client(&api, &token, FREE);
    assert_eq!(events.next(), Some(json!(100)));
    api.nodes.run_ok(&["access", &api.nodes.peers("seats")[0].to_string(), "--default", "none"]);
    let problem = events.next().unwrap();
    assert_eq!((&problem["status"], &problem["type"]), (&json!(403), &json!("urn:zraft:problem:access-denied")));
    assert_eq!(events.rest().trim(), "");
}

#[test]
fn a_stream_ends_when_its_node_loses_the_cluster() {
    let api = Api::with_seats(3, "");
    let mut events = Events::as_client(&api, &api.token("alice"), FREE);
    assert_eq!(events.next(), Some(json!(100)));
    (1..3).for_each(|other| api.nodes.pause(other));
    let problem = events.next().unwrap();
    let (_, waited) = problem["detail"].as_str().unwrap().split_once("within ").unwrap();
    let waited_ms: u64 = waited.split(' ').next().unwrap().parse().unwrap();
    assert!(waited_ms < 9_000, "it gives up sooner than a request, which waits 10 s: {problem}");
    assert_eq!(problem["type"], "urn:zraft:problem:unavailable", "{problem}");
    assert_eq!(events.rest().trim(), "");
}

#[test]
fn a_slow_reader_skips_old_answers() {
    const CHANGES: usize = 40;
    let api = Api::start(1, "");
    let board = &api.board();
    api.nodes.run_ok(&["create", "--service", board, &api.nodes.peers("board")[0].to_string()]);
    let token = api.token("alice");
    let call = |function: &str, arguments: Value| {
        let (authorization, line) =
            (format!("authorization: Bearer {token}\r\n"), format!("POST /v1/board/call/{function}"));
        api.send_as(&authorization, &line, "", arguments.to_string().as_bytes()).json()
    };
    // Each event contains all notes, about 40 KB.
    let ids: Vec<_> = (0..10).map(|_| call("add", json!(["\u{1fa91}".repeat(1_000), "blue", 0, 0]))).collect();
    let mut slow = Events::as_client(&api, &token, "/v1/board/query/notes");
    let mut fast = Events::as_client(&api, &token, "/v1/board/query/notes");
    let mut latest = fast.next();
    for x in 1..=CHANGES {
        call("move", json!([ids[0], x, 0]));
        // Wait for each update, so that the node has had every one of them to send.
        latest = fast.next();
    }
    // On a slow machine the node ends the stream first.
    let old = std::iter::from_fn(|| slow.next()).take_while(|answer| Some(answer) != latest.as_ref()).count();
    assert!(old < CHANGES / 2, "{old} old answers");
}
