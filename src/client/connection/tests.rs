//! Connections and single requests over real QUIC on 127.0.0.1. The tests play the node.

use std::sync::Weak;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use bytes::Bytes;
use tokio::net::UdpSocket;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::*;
use crate::access::AccessList;
use crate::client::connection::drain::MIN_SILENCE_TIMEOUT;
use crate::client::connection::multiplexed::{HandlerRef, OnSilence, StreamHandler};
use crate::client::{LightSession, SessionError, SessionOptions};
use crate::codec;
use crate::protocol::extension::Wire;
use crate::protocol::session_deadlines::WireMultiplexedRequest;
use crate::protocol::{
    MAX_FRAME_BYTES, MAX_MULTIPLEXED_REQUESTS, Membership, MultiplexedRequest, Reply, Request, RequestError,
    SessionRequest,
};
use crate::transport::issue::CertificateAuthority;
use crate::transport::{
    Connection, ConnectionLost, FrameError, FrameReader, FrameWriter, Limits, MultiplexedReader, MultiplexedWriter,
    bind,
};
use crate::types::{Index, PeerId};

const TIMEOUT: Duration = Duration::from_secs(20);

/// Runs a node that echoes each query and counts the streams. It answers the first change of an access list as if
/// the leader had changed, and carries out the second.
pub(in crate::client) async fn run_node(endpoint: Endpoint, streams: Arc<AtomicUsize>) {
    while let Some(incoming) = endpoint.accept().await {
        tokio::spawn(serve_connection(incoming.connection, Arc::clone(&streams)));
    }
}

async fn serve_connection(connection: Connection, streams: Arc<AtomicUsize>) {
    let has_refused = Arc::new(AtomicBool::new(false));
    while let Ok((send, recv)) = connection.accept_bi().await {
        streams.fetch_add(1, Ordering::SeqCst);
        let (has_refused, connection) = (Arc::clone(&has_refused), connection.clone());
        tokio::spawn(async move {
            let mut writer = FrameWriter::new(send, MAX_FRAME_BYTES);
            let mut reader = FrameReader::new(recv, MAX_FRAME_BYTES);
            let Ok(request) = codec::decode(&reader.next().await.unwrap().unwrap()) else { return };
            let reply = match request {
                Request::Members { .. } => Reply::Members(Membership {
                    leader: "kv@a:1".parse().unwrap(),
                    index: Index(1),
                    peers: Vec::new(),
                    joining: Vec::new(),
                    leaving: Vec::new(),
                }),
                Request::Numbered => return answer_multiplexed(&connection, reader, writer).await,
                Request::SetAccess { expected, .. } if has_refused.swap(true, Ordering::SeqCst) => {
                    Reply::AccessSet { set_at: expected.next() }
                }
                Request::SetAccess { .. } => Reply::Failed(RequestError::NotApplied),
                request => panic!("{request:?}"),
            };
            writer.write(&codec::encode(&reply)).await.unwrap();
        });
    }
}

async fn answer_multiplexed(connection: &Connection, reader: FrameReader, writer: FrameWriter) {
    let mut writer = MultiplexedWriter::over(writer, MAX_FRAME_BYTES);
    let mut reader = MultiplexedReader::over(reader, MAX_FRAME_BYTES);
    // The number of a request that is answered after the next one.
    let mut later = None;
    while let Ok(Some((number, frame))) = reader.next().await {
        if frame.is_empty() {
            writer.queue(number, &frame).unwrap();
            writer.flush().await.unwrap();
            continue;
        }
        let Wire::Public(request) = WireMultiplexedRequest::decode(&frame).unwrap() else { continue };
        let request = match request {
            MultiplexedRequest::<Request>::Request(Request::Query { request, .. }) => request,
            // Sessions in these tests begin with a query in place of `Request::Session`.
            MultiplexedRequest::Session(_) | MultiplexedRequest::Detach => continue,
            other => panic!("{other:?}"),
        };
        match &request[..] {
            b"never" => continue,
            b"later" => {
                later = Some(number);
                continue;
            }
            b"the end" => return,
            b"goodbye" => connection.go_away().await.unwrap(),
            _ => {}
        }
        for (number, reply) in [(number, Ok(request))].into_iter().chain(later.take().map(|it| (it, Ok("late".into()))))
        {
            writer.queue(number, &codec::encode(&Reply::Answered { reply }).into()).unwrap();
        }
        writer.flush().await.unwrap();
    }
}

/// Starts a client and a node. Returns them with the node's socket address and its count of streams. `advertised`
/// is the node's address if clients reach it through a proxy.
fn client_and_node(advertised: Option<NodeAddr>) -> (Client, NodeAddr, std::net::SocketAddr, Arc<AtomicUsize>) {
    let ca = CertificateAuthority::create("test CA", 1).unwrap();
    let credentials = |issued: crate::transport::issue::Issued| {
        let trusted = &ca.pem().cert_pem;
        Credentials::from_pem(trusted.as_bytes(), issued.cert_pem.as_bytes(), issued.key_pem.as_bytes()).unwrap()
    };
    let socket = bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap();
    let node = advertised.unwrap_or_else(|| address.to_string().parse().unwrap());
    let server = credentials(ca.issue_node(&node, &[], 1).unwrap());
    let server = Endpoint::server_on(socket, server, Limits::default()).unwrap();
    let streams = Arc::new(AtomicUsize::new(0));
    tokio::spawn(run_node(server, Arc::clone(&streams)));
    (Client::new(credentials(ca.issue_client("ann", 1).unwrap())).unwrap(), node, address, streams)
}

/// Forwards packets between a client, which connects to `front`, and a node. Drops all packets while `is_cut` is
/// set.
pub(in crate::client) async fn proxy(front: UdpSocket, node: std::net::SocketAddr, is_cut: Arc<AtomicBool>) {
    let back = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let (mut client, mut to_node, mut to_client) = (None, vec![0; 1 << 16], vec![0; 1 << 16]);
    loop {
        tokio::select! {
            Ok((size, from)) = front.recv_from(&mut to_node) => {
                // A single byte is not a QUIC packet but a liveness probe, which comes from a separate socket.
                client = client.filter(|_| size == 1).or(Some(from));
                if !is_cut.load(Ordering::SeqCst) {
                    back.send_to(&to_node[..size], node).await.unwrap();
                }
            }
            Ok((size, _)) = back.recv_from(&mut to_client) => {
                if let Some(client) = client.filter(|_| !is_cut.load(Ordering::SeqCst)) {
                    front.send_to(&to_client[..size], client).await.unwrap();
                }
            }
        }
    }
}

pub(in crate::client) fn query(text: &str) -> Request {
    let request = Bytes::copy_from_slice(text.as_bytes());
    Request::Query { peer: "kv".to_owned(), request, timeout_ms: 1_000 }
}

fn new_runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

/// Runs a query that must end long before its timeout.
fn query_on(runtime: &tokio::runtime::Runtime, session: &LightSession) -> Result<Bytes, SessionError> {
    runtime.block_on(async { tokio::time::timeout(TIMEOUT, session.query("a")).await.expect("it hangs") })
}

fn patient_session(client: Client, node: &NodeAddr) -> LightSession {
    let options =
        SessionOptions { request_timeout: 100 * TIMEOUT, attempt_timeout: 100 * TIMEOUT, ..Default::default() };
    LightSession::with_options(client, vec![format!("kv@{node}").parse().unwrap()], options)
}

#[test]
fn a_client_whose_runtime_has_ended_says_so() {
    let first = new_runtime();
    let (client, node, ..) = first.block_on(async { client_and_node(None) });
    let session = patient_session(client, &node);
    query_on(&first, &session).unwrap();
    drop(first);

    let error = query_on(&new_runtime(), &session).unwrap_err().to_string();
    assert!(error.contains("the tokio runtime in which it was created has ended"), "{error}");
}

#[test]
fn a_client_outlives_the_runtimes_that_only_use_it() {
    let home = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let (client, node, ..) = home.block_on(async { client_and_node(None) });
    let client = client.without_directory();
    // This runtime ends while it dials.
    new_runtime().block_on(async { client.dial(&node) });

    let session = patient_session(client, &node);
    for _ in 0..2 {
        assert_eq!(query_on(&new_runtime(), &session).unwrap(), "a");
    }
}

#[tokio::test]
async fn a_detour_does_not_hide_that_a_node_is_out_of_reach() {
    let (client, node, ..) = client_and_node(None);
    client.node_connection(&node, TIMEOUT).await.unwrap();
    let silent = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let leader: PeerId = format!("kv@{}", silent.local_addr().unwrap()).parse().unwrap();
    let follower = PeerId::new("kv", node).unwrap();
    let connect = || client.connect_or_detour(&leader, vec![follower.clone()], TIMEOUT);

    assert_eq!(connect().await.unwrap(), Some(follower.clone()));
    assert!(client.node_connection(leader.node(), TIMEOUT).await.is_err());
    assert!(connect().await.is_err());
}

#[tokio::test]
async fn a_silent_node_is_skipped_and_a_slow_one_is_not() {
    let front = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let advertised = front.local_addr().unwrap().to_string().parse().unwrap();
    let (client, node, address, _) = client_and_node(Some(advertised));
    let is_cut = Arc::new(AtomicBool::new(false));
    tokio::spawn(proxy(front, address, Arc::clone(&is_cut)));
    client.call(&node, &query("a"), TIMEOUT).await.unwrap();
    // The node acknowledges the packets of this request and never answers it.
    let unanswered = client.call(&node, &query("never"), 4 * MIN_SILENCE_TIMEOUT).await;
    assert!(matches!(unanswered, Err(CallError::Timeout { .. })), "{unanswered:?}");
    assert!(!client.take_lost(&node));
    is_cut.store(true, Ordering::SeqCst);
    let request = query("b");
    let call = client.call(&node, &request, TIMEOUT);
    let loss = async {
        while !client.take_lost(&node) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        is_cut.store(false, Ordering::SeqCst);
    };
    let (answer, ()) =
        tokio::join!(call, async { tokio::time::timeout(TIMEOUT, loss).await.expect("the silent node is skipped") });
    let expected = Reply::Answered { reply: Ok(Bytes::from_static(b"b")) };
    assert_eq!(answer.unwrap(), expected, "the pending call is still answered");
}

#[tokio::test]
async fn the_connection_to_a_node_that_has_paused_is_used_again() {
    let front = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let advertised = front.local_addr().unwrap().to_string().parse().unwrap();
    let (client, node, address, _) = client_and_node(Some(advertised));
    let is_cut = Arc::new(AtomicBool::new(false));
    tokio::spawn(proxy(front, address, Arc::clone(&is_cut)));
    let before = Arc::downgrade(&client.node_connection(&node, TIMEOUT).await.unwrap());

    is_cut.store(true, Ordering::SeqCst);
    client.ask(&node, &query("a"), TIMEOUT.into(), OnSilence::Fail).await.unwrap().await.unwrap_err();
    assert!(client.take_lost(&node));
    let unsent = client.call(&node, &query("b"), Duration::from_millis(20)).await.unwrap_err();
    assert!(!unsent.may_have_arrived(), "nothing is sent to a silent node: {unsent}");

    is_cut.store(false, Ordering::SeqCst);
    let after = client.node_connection(&node, TIMEOUT).await.unwrap();
    assert!(before.ptr_eq(&Arc::downgrade(&after)));
    assert_eq!(client.call(&node, &query("c"), TIMEOUT).await.unwrap(), Reply::Answered { reply: Ok("c".into()) });
}

/// Like [`proxy`], but while it is cut, sends the node's last packet again whenever `repeat` is notified.
async fn repeating_proxy(front: UdpSocket, node: std::net::SocketAddr, is_cut: Arc<AtomicBool>, repeat: Arc<Notify>) {
    let back = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let (mut client, mut to_node, mut to_client, mut last_bytes) = (None, vec![0; 1 << 16], vec![0; 1 << 16], 0);
    loop {
        tokio::select! {
            Ok((size, from)) = front.recv_from(&mut to_node) => {
                client = client.or(Some(from));
                if !is_cut.load(Ordering::SeqCst) {
                    back.send_to(&to_node[..size], node).await.unwrap();
                }
                continue;
            }
            Ok((size, _)) = back.recv_from(&mut to_client), if !is_cut.load(Ordering::SeqCst) => last_bytes = size,
            () = repeat.notified() => {}
        }
        front.send_to(&to_client[..last_bytes], client.unwrap()).await.unwrap();
    }
}

#[tokio::test]
async fn the_connection_to_a_node_that_only_repeats_itself_stays_suspended() {
    let front = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let advertised = front.local_addr().unwrap().to_string().parse().unwrap();
    let (client, node, address, _) = client_and_node(Some(advertised));
    let (is_cut, repeat) = (Arc::new(AtomicBool::new(false)), Arc::new(Notify::new()));
    tokio::spawn(repeating_proxy(front, address, Arc::clone(&is_cut), Arc::clone(&repeat)));
    client.call(&node, &query("a"), TIMEOUT).await.unwrap();

    is_cut.store(true, Ordering::SeqCst);
    client.ask(&node, &query("b"), TIMEOUT.into(), OnSilence::Fail).await.unwrap().await.unwrap_err();
    repeat.notify_one();
    assert!(client.node_connection(&node, TIMEOUT).await.is_err());
}

#[tokio::test]
async fn a_call_does_not_wait_for_a_dead_peer_while_another_is_connected() {
    let (client, node, ..) = client_and_node(None);
    client.call(&node, &query("a"), TIMEOUT).await.unwrap();
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let dead = format!("kv@{}", socket.local_addr().unwrap()).parse().unwrap();
    // The call's time is up before the connection to the dead peer fails.
    let request_timeout = Client::SILENCE_TIMEOUT - Duration::from_millis(1);
    let options = SessionOptions { request_timeout, ..SessionOptions::default() };
    let session = LightSession::beginning_with_first(client, vec![dead, PeerId::new("kv", node).unwrap()], options);
    assert_eq!(session.query("b").await.unwrap(), "b");
}

#[tokio::test]
async fn a_retryable_request_fails_when_its_node_freezes_after_receiving_it() {
    let front = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let advertised = front.local_addr().unwrap().to_string().parse().unwrap();
    let (client, node, address, _) = client_and_node(Some(advertised));
    let is_cut = Arc::new(AtomicBool::new(false));
    tokio::spawn(proxy(front, address, Arc::clone(&is_cut)));
    let call = client.ask(&node, &query("never"), TIMEOUT.into(), OnSilence::Fail).await.unwrap();
    // The answer to a later request shows that the node has received the one before.
    client.call(&node, &query("a"), TIMEOUT).await.unwrap();
    is_cut.store(true, Ordering::SeqCst);
    let unanswered = call.await;
    assert!(matches!(&unanswered, Err(CallError::Timeout { after, .. }) if *after < TIMEOUT), "{unanswered:?}");
    assert!(client.take_lost(&node));
}

/// A session that only records whether the node was reported as silent.
#[derive(Default)]
struct SilenceRecorder(AtomicBool);

impl StreamHandler for SilenceRecorder {
    fn on_frame(&self, _stream: u64, _frame: Result<Bytes, FrameError>) {}

    fn on_silence(&self, _stream: u64) {
        self.0.store(true, Ordering::SeqCst);
    }
}

#[tokio::test]
async fn a_session_hears_that_its_node_is_silent_but_not_that_it_is_slow() {
    let front = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let advertised = front.local_addr().unwrap().to_string().parse().unwrap();
    let (client, node, address, _) = client_and_node(Some(advertised));
    let is_cut = Arc::new(AtomicBool::new(false));
    tokio::spawn(proxy(front, address, Arc::clone(&is_cut)));
    let stream = client.stream(&node, Client::SILENCE_TIMEOUT).await.unwrap();
    let session = Arc::new(SilenceRecorder::default());
    let handler: Weak<SilenceRecorder> = Arc::downgrade(&session);
    let stream = stream.multiplexed().attach(&query("never"), HandlerRef { handler, stream: 1 }).unwrap();
    let ping = |number| stream.send(Wire::Public(SessionRequest::Ping { number }), Instant::now());
    ping(1);
    let unanswered = client.call(&node, &query("never"), 4 * MIN_SILENCE_TIMEOUT).await;
    assert!(matches!(unanswered, Err(CallError::Timeout { .. })), "{unanswered:?}");
    let is_reported = session.0.load(Ordering::SeqCst) || client.take_lost(&node);
    assert!(!is_reported, "the node has acknowledged all packets");
    is_cut.store(true, Ordering::SeqCst);
    ping(2);
    let report = async {
        while !session.0.load(Ordering::SeqCst) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, report).await.expect("the silence is reported");
    assert!(client.take_lost(&node));
}

#[tokio::test]
async fn pending_calls_fail_at_once_when_the_process_of_the_node_has_ended() {
    let front = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let advertised = front.local_addr().unwrap().to_string().parse().unwrap();
    let (client, node, address, _) = client_and_node(Some(advertised));
    let process = tokio::spawn(proxy(front, address, Arc::default()));
    client.call(&node, &query("a"), TIMEOUT).await.unwrap();
    let began = Instant::now();
    // The probe's result is not trusted for a connection that was just opened.
    while began.elapsed() < MIN_SILENCE_TIMEOUT {
        client.call(&node, &query("a"), TIMEOUT).await.unwrap();
    }
    let never = query("never");
    let (pending, ()) = tokio::join!(client.call(&node, &never, 20 * TIMEOUT), async { process.abort() });
    let has_ended = FrameError::from(ConnectionLost::process_ended());
    assert!(matches!(&pending, Err(CallError::Lost { source, .. }) if *source == has_ended), "{pending:?}");
    assert!(client.take_lost(&node));
}

#[tokio::test]
async fn all_streams_that_wait_for_a_process_learn_of_its_end() {
    let front = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let advertised = front.local_addr().unwrap().to_string().parse().unwrap();
    let (client, node, address, _) = client_and_node(Some(advertised));
    let process = tokio::spawn(proxy(front, address, Arc::default()));
    // The proxy serves only one socket.
    let clients = [(); 3].map(|()| Client::on_endpoint(client.inner.pool.endpoint().clone()));
    let mut calls = Vec::new();
    for client in &clients {
        calls.push(client.ask(&node, &query("never"), TIMEOUT.into(), OnSilence::Wait).await.unwrap());
    }
    // The probe's result is not trusted for a connection that was just opened.
    clients[0].call(&node, &query("never"), 2 * MIN_SILENCE_TIMEOUT).await.unwrap_err();

    // The stream that has been watching hands over to the next.
    drop(calls.remove(0));
    process.abort();
    let has_ended = FrameError::from(ConnectionLost::process_ended());
    for call in calls {
        let lost = call.await;
        assert!(matches!(&lost, Err(CallError::Lost { source, .. }) if *source == has_ended), "{lost:?}");
    }
}

#[tokio::test]
async fn a_node_that_shuts_down_is_skipped_and_answers_pending_requests() {
    let (client, node, ..) = client_and_node(None);
    client.call(&node, &query("a"), TIMEOUT).await.unwrap();
    assert!(client.is_connected(&node) && !client.take_lost(&node));
    let answer = client.call(&node, &query("goodbye"), TIMEOUT).await.unwrap();
    assert_eq!(answer, Reply::Answered { reply: Ok(Bytes::from_static(b"goodbye")) });
    let drain = async {
        while client.is_connected(&node) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, drain).await.expect("the connection is drained");
    assert!(client.take_lost(&node));
}

#[tokio::test]
async fn a_request_is_sent_at_once_only_on_a_usable_stream_of_its_own_client_that_has_room() {
    let (client, node, ..) = client_and_node(None);
    let try_ask =
        |client: &Client, text| client.try_ask(&node, &query(text), Instant::now(), TIMEOUT.into(), OnSilence::Wait);
    assert!(try_ask(&client, "a").is_none(), "there is no connection");
    client.call(&node, &query("a"), TIMEOUT).await.unwrap();
    assert_eq!(try_ask(&client, "b").unwrap().await.unwrap(), Reply::Answered { reply: Ok("b".into()) });
    let other = client.on_behalf_of(&Role::Client("bob".to_owned()));
    assert!(try_ask(&other, "c").is_none(), "it would have the rights of this client");
    let unanswered: Vec<_> = (0..MAX_MULTIPLEXED_REQUESTS).map(|_| try_ask(&client, "never").unwrap()).collect();
    assert!(try_ask(&client, "d").is_none(), "too many are unanswered");
    drop(unanswered);
    client.ready_stream(&node).unwrap().connection.drain.start();
    assert!(try_ask(&client, "e").is_none(), "the connection is drained");
}

#[tokio::test]
async fn a_request_that_was_not_applied_because_the_leader_changed_is_retried() {
    let (client, node, ..) = client_and_node(None);
    let peer = PeerId::new("kv", node).unwrap();
    let set = client.set_access(&peer, &AccessList::default(), Index(7), TIMEOUT).await;
    assert_eq!(set.unwrap(), Index(8));
}

#[tokio::test]
async fn many_requests_share_one_stream_and_each_gets_its_own_answer() {
    let (client, node, _, streams) = client_and_node(None);
    let ask = |text: String, timeout| {
        let (client, node) = (client.clone(), node.clone());
        async move { (client.call(&node, &query(&text), timeout).await, text) }
    };
    let check = |(reply, text): (Result<Reply, CallError>, String)| {
        assert_eq!(reply.unwrap(), Reply::Answered { reply: Ok(text.into()) });
    };
    let mut calls: JoinSet<_> =
        (0..2 * MAX_MULTIPLEXED_REQUESTS).map(|number| ask(number.to_string(), TIMEOUT)).collect();
    // Long requests are sent in fragments, interleaved with other requests.
    (1..4).for_each(|number| drop(calls.spawn(ask(number.to_string().repeat(100_000 * number), TIMEOUT))));
    calls.join_all().await.into_iter().for_each(check);
    // A late or missing answer is not mistaken for the answer to another request.
    for text in ["never", "later"] {
        let unanswered = ask(text.to_owned(), Duration::from_millis(50)).await.0;
        assert!(matches!(unanswered, Err(CallError::Timeout { .. })), "{unanswered:?}");
    }
    for text in ["after", "that"] {
        check(ask(text.to_owned(), TIMEOUT).await);
    }
    assert_eq!(streams.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn pending_calls_fail_when_the_stream_ends_and_the_connection_is_forgotten() {
    let (client, node, ..) = client_and_node(None);
    let (first, second) = (query("never"), query("the end"));
    let (first, second) = tokio::join!(client.call(&node, &first, TIMEOUT), client.call(&node, &second, TIMEOUT));
    for lost in [first, second] {
        assert!(matches!(lost, Err(CallError::Lost { .. })), "{lost:?}");
    }
    assert!(client.take_lost(&node) && !client.is_connected(&node));
}

/// Runs a node that answers each client with its identity. It refuses `eve`, and accepts nothing for `old`.
async fn run_node_for_nodes(endpoint: Endpoint) {
    let connection = endpoint.accept().await.unwrap().connection;
    while let Ok((send, recv)) = connection.accept_bi().await {
        tokio::spawn(async move {
            let mut writer = FrameWriter::new(send, MAX_FRAME_BYTES);
            let mut reader = FrameReader::new(recv, MAX_FRAME_BYTES);
            let identity = match codec::decode(&reader.next().await.unwrap().unwrap()).unwrap() {
                Request::Numbered => "itself".to_owned(),
                Request::OnBehalfOf { identity, request } => {
                    let refusal = match &identity {
                        eve if eve.ends_with("eve") => Some(RequestError::Overloaded),
                        old if old.ends_with("old") => {
                            Some(RequestError::Invalid { reason: "malformed message".to_owned() })
                        }
                        _ => None,
                    };
                    let first = refusal.map(|error| codec::encode(&Reply::Failed(error))).unwrap_or_default();
                    writer.write(&first).await.unwrap();
                    if !first.is_empty() {
                        return;
                    }
                    assert_eq!(*request, Request::Numbered);
                    identity
                }
                request => panic!("{request:?}"),
            };
            let mut writer = MultiplexedWriter::over(writer, MAX_FRAME_BYTES);
            let mut reader = MultiplexedReader::over(reader, MAX_FRAME_BYTES);
            while let Ok(Some((number, _))) = reader.next().await {
                let reply = Reply::Answered { reply: Ok(identity.clone().into()) };
                writer.queue(number, &codec::encode(&reply).into()).unwrap();
                writer.flush().await.unwrap();
            }
        });
    }
}

#[tokio::test]
async fn a_node_asks_for_more_clients_than_have_a_stream_at_a_time() {
    let ca = CertificateAuthority::create("test CA", 1).unwrap();
    let credentials = |node: &NodeAddr| {
        let issued = ca.issue_node(node, &[], 1).unwrap();
        let pem = [&ca.pem().cert_pem, &issued.cert_pem, &issued.key_pem].map(|pem| pem.as_bytes());
        Credentials::from_pem(pem[0], pem[1], pem[2]).unwrap()
    };
    let socket = bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let node: NodeAddr = socket.local_addr().unwrap().to_string().parse().unwrap();
    let server = Endpoint::server_on(socket, credentials(&node), Limits::default()).unwrap();
    tokio::spawn(run_node_for_nodes(server));
    let client = Client::new(credentials(&"127.0.0.1:1".parse().unwrap())).unwrap();
    let ask = async |client: &Client| client.call(&node, &query("who am I?"), TIMEOUT).await.unwrap();
    let answer = |identity: &str| Reply::Answered { reply: Ok(identity.to_owned().into()) };
    for number in (0..600).chain([0, 599]) {
        let identity = format!("zraft://client/{number}");
        let passed_on = client.on_behalf_of(&Role::from_uri(&identity).unwrap());
        assert_eq!(ask(&passed_on).await, answer(&identity));
    }
    let refused = async |name: &str| ask(&client.on_behalf_of(&Role::Client(name.to_owned()))).await;
    assert_eq!(refused("eve").await, Reply::Failed(RequestError::Overloaded));
    let outdated = refused("old").await;
    let upgrade = |reason: &str| reason.contains("upgrade the node");
    assert!(matches!(&outdated, Reply::Failed(RequestError::Invalid { reason }) if upgrade(reason)), "{outdated:?}");
    assert_eq!(ask(&client).await, answer("itself"), "the connection is still good");
    assert!(client.is_connected(&node) && !client.take_lost(&node));
}
