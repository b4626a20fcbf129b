//! Sessions over real QUIC on 127.0.0.1. The tests play the nodes: they read the client's requests and write the
//! answers.

use std::collections::BTreeMap;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Mutex, mpsc};

use crate::client::connection::tests::proxy;
use crate::client::{Client, Ending, Notice, Notices, Session, SessionFailure, SessionOptions};
use crate::codec;
use crate::protocol::extension::Wire;
use crate::protocol::session_deadlines::WireMultiplexedRequest;
use crate::protocol::{
    MAX_DATA_BYTES, MAX_FRAME_BYTES, MultiplexedRequest, Request, RequestError, SessionEnd, SessionEvent,
    SessionRefusal, SessionRequest, SessionStart, TriggerReason,
};
use crate::transport::issue::{CertificateAuthority, Issued};
use crate::transport::{
    CloseCode, Connection, Credentials, Endpoint, FrameReader, FrameWriter, Incoming, Limits, MultiplexedReader,
    MultiplexedWriter, bind,
};
use crate::types::{Index, NodeAddr, PeerId, SessionId};

/// A test fails if a single step takes longer.
const MAX_WAIT: Duration = Duration::from_secs(20);
/// The session timeout in tests that do not wait for it.
const LONG: Duration = Duration::from_secs(60);
const SESSION: SessionId = SessionId(7);

/// A node that only accepts connections; the test answers the requests.
struct Node {
    peer: PeerId,
    /// The session streams that clients open.
    streams: Mutex<mpsc::UnboundedReceiver<Stream>>,
}

/// The node's end of a session stream.
struct Stream {
    start: SessionStart,
    connection: Connection,
    number: u64,
    requests: mpsc::UnboundedReceiver<SessionRequest>,
    writer: Arc<Mutex<MultiplexedWriter>>,
}

/// Accepts connections and reports the session streams that clients open on them.
async fn accept(endpoint: Endpoint, streams: mpsc::UnboundedSender<Stream>) {
    while let Some(Incoming { connection, .. }) = endpoint.accept().await {
        let (send, recv) = connection.accept_bi().await.unwrap();
        let mut reader = FrameReader::new(recv, MAX_FRAME_BYTES);
        assert_eq!(codec::decode(&reader.next().await.unwrap().unwrap()), Ok(Request::Numbered));
        let mut reader = MultiplexedReader::over(reader, MAX_FRAME_BYTES);
        let writer = MultiplexedWriter::over(FrameWriter::new(send, MAX_FRAME_BYTES), MAX_FRAME_BYTES);
        let (writer, streams) = (Arc::new(Mutex::new(writer)), streams.clone());
        tokio::spawn(async move {
            let mut sessions = BTreeMap::new();
            while let Ok(Some((number, frame))) = reader.next().await {
                if frame.is_empty() {
                    let mut writer = writer.lock().await;
                    writer.queue(number, &frame).unwrap();
                    writer.flush().await.unwrap();
                    continue;
                }
                // These nodes know no deadlines.
                let Wire::Public(request) = WireMultiplexedRequest::decode(&frame).unwrap() else { continue };
                match request {
                    MultiplexedRequest::<Request>::Request(Request::Session { peer, start }) => {
                        assert_eq!(peer, "kv");
                        let (sender, requests) = mpsc::unbounded_channel();
                        assert!(sessions.insert(number, sender).is_none());
                        let (connection, writer) = (connection.clone(), Arc::clone(&writer));
                        streams.send(Stream { start, connection, number, requests, writer }).unwrap();
                    }
                    MultiplexedRequest::Session(request) => drop(sessions[&number].send(request)),
                    MultiplexedRequest::Detach => drop(sessions.remove(&number)),
                    other => panic!("{other:?}"),
                }
            }
        });
    }
}

async fn within<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(MAX_WAIT, work).await.expect("the step takes too long")
}

fn credentials(authority: &CertificateAuthority, issued: &Issued) -> Credentials {
    let ca = authority.pem().cert_pem.as_bytes();
    Credentials::from_pem(ca, issued.cert_pem.as_bytes(), issued.key_pem.as_bytes()).unwrap()
}

/// Starts two nodes and a client.
fn nodes_and_client() -> ([Node; 2], Client) {
    nodes_and_client_behind(|socket| socket.to_string())
}

/// Starts two nodes and a client. `advertise` returns the address at which clients reach the node with a given socket
/// address.
fn nodes_and_client_behind(mut advertise: impl FnMut(SocketAddr) -> String) -> ([Node; 2], Client) {
    let authority = CertificateAuthority::create("test CA", 1).unwrap();
    let mut node = || {
        let socket = bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let addr: NodeAddr = advertise(socket.local_addr().unwrap()).parse().unwrap();
        let issued = authority.issue_node(&addr, &[], 1).unwrap();
        let endpoint = Endpoint::server_on(socket, credentials(&authority, &issued), Limits::default()).unwrap();
        let (sender, streams) = mpsc::unbounded_channel();
        tokio::spawn(accept(endpoint, sender));
        Node { peer: PeerId::new("kv", addr).unwrap(), streams: Mutex::new(streams) }
    };
    let client = Client::new(credentials(&authority, &authority.issue_client("ann", 1).unwrap())).unwrap();
    // These nodes cannot name members.
    ([node(), node()], client.without_directory())
}

fn options() -> SessionOptions {
    SessionOptions { leader_fail_timeout: Duration::ZERO, request_timeout: MAX_WAIT, ..SessionOptions::default() }
}

impl Node {
    /// Waits for the next session stream that a client opens.
    async fn stream(&self) -> Stream {
        within(async { self.streams.lock().await.recv().await.unwrap() }).await
    }

    /// Accepts the session on the next stream.
    async fn attach(&self) -> Stream {
        let mut stream = self.stream().await;
        stream.send(SessionEvent::Attached { session: SESSION }).await;
        stream
    }
}

impl Stream {
    async fn send(&mut self, event: SessionEvent) {
        let mut writer = self.writer.lock().await;
        writer.queue(self.number, &codec::encode(&event).into()).unwrap();
        within(writer.flush()).await.unwrap();
    }

    async fn receive(&mut self) -> SessionRequest {
        within(self.requests.recv()).await.unwrap()
    }

    /// Receives the next request that is not a ping, and answers pings.
    async fn receive_request(&mut self) -> SessionRequest {
        loop {
            match self.receive().await {
                SessionRequest::Ping { number } => self.send(SessionEvent::Pong { number }).await,
                request => return request,
            }
        }
    }

    async fn refuse(mut self, error: RequestError) {
        self.send(SessionEvent::Detached(error)).await;
    }

    /// Receives a write with this number. Returns its `acked_up_to`.
    async fn receive_write(&mut self, expected: u64) -> u64 {
        let request = self.receive_request().await;
        let SessionRequest::Write { seq, acked_up_to, .. } = request else { panic!("{request:?}") };
        assert_eq!(seq, expected);
        acked_up_to
    }

    async fn answer_write(&mut self, seq: u64) {
        let reply = Ok(Bytes::from(format!("reply {seq}")));
        self.send(SessionEvent::Written { seq, result: Ok((Index(seq), reply)) }).await;
    }

    async fn answer_query(&mut self) {
        let request = self.receive_request().await;
        let SessionRequest::Query { id, request, watch } = request else { panic!("{request:?}") };
        let watched = if watch { vec![request.clone()] } else { vec![] };
        self.send(SessionEvent::Answered { id, index: Index(9), result: Ok(Ok(request)), watched }).await;
    }
}

/// Opens a session on the first node.
async fn open(nodes: &[Node; 2], client: Client, timeout: Duration) -> (Session, Notices, Stream) {
    let peers = nodes.iter().map(|node| node.peer.clone()).collect();
    let connect = Session::connect_with(client, peers, timeout, options());
    let (connected, stream) = within(async { tokio::join!(connect, nodes[0].attach()) }).await;
    let (session, notices) = connected.unwrap();
    (session, notices, stream)
}

#[tokio::test]
async fn a_session_is_opened_at_the_leader() {
    let (nodes, client) = nodes_and_client();
    // During a slow handshake, the session would ask the first node again.
    client.node_connection(nodes[1].peer.node(), MAX_WAIT).await.unwrap();
    let connect = Session::connect(client, vec![nodes[0].peer.clone()], LONG);
    let serve = async {
        let leader = Some(nodes[1].peer.clone());
        nodes[0].stream().await.refuse(RequestError::NotLeader { leader }).await;
        nodes[1].attach().await
    };
    let (connected, mut stream) = within(async { tokio::join!(connect, serve) }).await;
    let (session, _notices) = connected.unwrap();
    assert_eq!(session.id(), SESSION);
    assert!(matches!(stream.start, SessionStart::Open { timeout_ms: 60_000, .. }));
    let serve = async {
        assert_eq!(stream.receive_write(1).await, 0);
        stream.answer_write(1).await;
        stream.answer_query().await;
    };
    let ask = async { (session.write("a").await, session.query("who?").await) };
    let ((written, answer), ()) = within(async { tokio::join!(ask, serve) }).await;
    assert_eq!(written.unwrap().reply, "reply 1");
    assert_eq!(answer.unwrap(), "who?");
}

#[tokio::test]
async fn unanswered_requests_are_sent_again_on_the_next_stream() {
    let (nodes, client) = nodes_and_client();
    let (session, mut notices, mut first) = open(&nodes, client, LONG).await;
    let (watched, ()) = within(async { tokio::join!(session.query_watch("key"), first.answer_query()) }).await;
    let watched = watched.unwrap();
    let mut pending = Vec::new();
    for data in ["a", "b", "c"] {
        pending.push(session.submit_ephemeral(data).await.unwrap());
    }
    for seq in 1..=3 {
        assert_eq!(first.receive_write(seq).await, 0);
    }
    first.answer_write(1).await;
    assert_eq!(within(pending.remove(0)).await.unwrap().reply, "reply 1");
    let SessionStart::Open { secret, .. } = first.start else { panic!() };
    first.connection.close(CloseCode::SHUTDOWN, "the test closes the connection");

    let mut second = nodes[1].attach().await;
    assert_eq!(second.start, SessionStart::Resume { session: SESSION, secret });
    let rearm =
        SessionRequest::Rearm { id: watched.trigger, keys: vec![Bytes::from_static(b"key")], since: watched.index };
    assert_eq!(second.receive().await, rearm);
    assert_eq!(second.receive_write(2).await, 1);
    let request = second.receive().await;
    let data = Bytes::from_static(b"c");
    assert_eq!(request, SessionRequest::Write { seq: 3, acked_up_to: 1, is_ephemeral: true, data });
    second.answer_write(2).await;
    second.answer_write(3).await;
    assert_eq!(within(pending.remove(0)).await.unwrap().reply, "reply 2");
    assert_eq!(within(pending.remove(0)).await.unwrap().reply, "reply 3");
    let reason = TriggerReason::LeaderChanged;
    second.send(SessionEvent::Fired { id: watched.trigger, reason }).await;
    assert_eq!(within(notices.next()).await, Some(Notice::Fired { trigger: watched.trigger, reason }));
}

#[tokio::test]
async fn another_program_resumes_a_session_and_the_first_one_loses_it() {
    let (nodes, client) = nodes_and_client();
    let (session, mut notices, first) = open(&nodes, client.clone(), LONG).await;
    let ticket = session.ticket();
    let resume = Session::resume(client, vec![nodes[1].peer.clone()], LONG, ticket, 2);
    let (resumed, mut second) = within(async { tokio::join!(resume, nodes[1].attach()) }).await;
    assert_eq!(second.start, SessionStart::Resume { session: SESSION, secret: ticket.secret });
    let (resumed, _notices) = resumed.unwrap();
    let pending = resumed.submit("a").await.unwrap();
    assert_eq!(second.receive_write(3).await, 2);
    second.answer_write(3).await;
    assert_eq!(within(pending).await.unwrap().reply, "reply 3");

    first.refuse(RequestError::Superseded).await;
    let superseded = Ending::Refused(RequestError::Superseded);
    assert_eq!(within(notices.next()).await, Some(Notice::Ended(superseded.clone())));
    assert_eq!(within(session.write("late")).await, Err(SessionFailure::Ended(superseded)));
}

#[tokio::test]
async fn a_write_whose_number_is_too_high_fails_instead_of_being_sent_for_ever() {
    let (nodes, client) = nodes_and_client();
    let (session, _notices, _first) = open(&nodes, client.clone(), LONG).await;
    let resume = Session::resume(client, vec![nodes[1].peer.clone()], LONG, session.ticket(), 2);
    let (resumed, mut second) = within(async { tokio::join!(resume, nodes[1].attach()) }).await;
    let (resumed, _notices) = resumed.unwrap();
    let pending = resumed.submit("a").await.unwrap();
    second.receive_write(3).await;
    let refusal = SessionRefusal::OutOfOrder { expected: 2 };
    second.send(SessionEvent::Written { seq: 3, result: Err(refusal) }).await;
    assert_eq!(within(pending).await, Err(SessionFailure::NotRun(refusal)));
}

#[tokio::test]
async fn a_session_leaves_a_silent_node_before_its_pings_time_out() {
    let mut are_cut = Vec::new();
    let (nodes, client) = nodes_and_client_behind(|node| {
        let front = UdpSocket::bind("127.0.0.1:0").unwrap();
        front.set_nonblocking(true).unwrap();
        let addr = front.local_addr().unwrap();
        let is_cut = Arc::new(AtomicBool::new(false));
        are_cut.push(Arc::clone(&is_cut));
        tokio::spawn(proxy(tokio::net::UdpSocket::from_std(front).unwrap(), node, is_cut));
        addr.to_string()
    });
    let (session, _notices, _first) = open(&nodes, client, LONG).await;
    are_cut[0].store(true, Ordering::SeqCst);
    let serve = async {
        let mut second = nodes[1].stream().await;
        let trouble = session.trouble().unwrap_or_default();
        assert!(trouble.contains("is silent"), "{trouble}");
        second.send(SessionEvent::Attached { session: SESSION }).await;
        assert_eq!(second.receive_write(1).await, 0);
        second.answer_write(1).await;
        second
    };
    let (written, _second) = within(async { tokio::join!(session.write("a"), serve) }).await;
    assert_eq!(written.unwrap().reply, "reply 1");
}

#[tokio::test]
async fn the_end_of_a_session_fails_all_pending_calls() {
    let (nodes, client) = nodes_and_client();
    let (session, mut notices, mut first) = open(&nodes, client, LONG).await;
    let (watched, ()) = within(async { tokio::join!(session.query_watch("key"), first.answer_query()) }).await;
    let sent = session.submit("sent before").await.unwrap();
    first.receive_write(1).await;
    first.refuse(RequestError::Stopping).await;
    let mut second = nodes[1].attach().await;
    assert!(matches!(second.receive().await, SessionRequest::Rearm { .. }));
    second.receive_write(1).await;
    let unsent = session.submit("not sent before").await.unwrap();
    second.send(SessionEvent::Ended(SessionEnd::Expired)).await;

    assert_eq!(within(sent).await, Err(SessionFailure::Unknown(Ending::Expired)));
    assert_eq!(within(unsent).await, Err(SessionFailure::Ended(Ending::Expired)));
    let (trigger, reason) = (watched.unwrap().trigger, TriggerReason::SessionExpired);
    assert_eq!(within(notices.next()).await, Some(Notice::Fired { trigger, reason }));
    assert_eq!(within(notices.next()).await, Some(Notice::Ended(Ending::Expired)));
    assert_eq!(within(notices.next()).await, None);
    assert_eq!(within(session.write("late")).await, Err(SessionFailure::Ended(Ending::Expired)));
    assert_eq!(within(session.query("late")).await, Err(SessionFailure::Ended(Ending::Expired)));
    assert_eq!(within(session.close()).await, Ok(()));
}

#[tokio::test]
async fn pings_keep_a_session_alive_until_they_stay_unanswered() {
    let (nodes, client) = nodes_and_client();
    let (session, mut notices, mut first) = open(&nodes, client, Duration::from_secs(1)).await;
    for expected in 1..=6 {
        let SessionRequest::Ping { number } = first.receive().await else { panic!() };
        assert_eq!(number, expected);
        first.send(SessionEvent::Pong { number }).await;
    }
    assert!(!session.is_suspended());
    // The first node stops answering: the session moves, but no node serves it before its timeout has passed.
    let refuse = async {
        loop {
            let stream = nodes[1].stream().await;
            stream.refuse(RequestError::NoLeader).await;
        }
    };
    let notice = tokio::select! {
        notice = within(notices.next()) => notice,
        () = refuse => unreachable!(),
    };
    assert_eq!(notice, Some(Notice::Suspended));
    assert!(session.is_suspended());
    let (notice, _stream) = within(async { tokio::join!(notices.next(), nodes[1].attach()) }).await;
    assert_eq!(notice, Some(Notice::Resumed));
    assert!(!session.is_suspended());
}

#[tokio::test]
async fn a_write_runs_even_if_its_caller_has_given_up() {
    let (nodes, client) = nodes_and_client();
    let peers = nodes.iter().map(|node| node.peer.clone()).collect();
    let options = SessionOptions { request_timeout: Duration::from_millis(500), ..options() };
    let connect = Session::connect_with(client, peers, LONG, options);
    let (connected, mut stream) = within(async { tokio::join!(connect, nodes[0].attach()) }).await;
    let (session, _notices) = connected.unwrap();
    drop(session.submit("dropped").await.unwrap());
    let failure = within(session.write("slow")).await.unwrap_err();
    assert!(matches!(failure, SessionFailure::Unanswered { .. }), "{failure}");
    let last = session.submit("last").await.unwrap();
    for seq in 1..=3 {
        assert_eq!(stream.receive_write(seq).await, 0);
        stream.answer_write(seq).await;
    }
    assert_eq!(within(last).await.unwrap().reply, "reply 3");
    let large = session.write(vec![0; MAX_DATA_BYTES + 1]).await;
    assert_eq!(large, Err(SessionFailure::TooLarge { size_bytes: MAX_DATA_BYTES + 1 }));
    let serve = async {
        assert_eq!(stream.receive_request().await, SessionRequest::Close);
        stream.send(SessionEvent::Ended(SessionEnd::Closed)).await;
    };
    let (closed, ()) = within(async { tokio::join!(session.close(), serve) }).await;
    assert_eq!(closed, Ok(()));
}

#[tokio::test]
async fn a_failure_to_open_a_session_gives_the_reason() {
    let (nodes, client) = nodes_and_client();
    let connect = |peers| Session::connect(client.clone(), peers, LONG);
    let refused = nodes[0].peer.clone();
    let refuse = async {
        nodes[0].stream().await.refuse(RequestError::NotOpened(SessionRefusal::TooManySessions)).await;
    };
    let (connected, ()) = within(async { tokio::join!(connect(vec![refused]), refuse) }).await;
    let failure = RequestError::NotOpened(SessionRefusal::TooManySessions);
    assert_eq!(connected.err(), Some(SessionFailure::Failed(failure)));
    let refuse = async {
        let (name, node) = ("kv".to_owned(), nodes[1].peer.node().clone());
        nodes[1].stream().await.refuse(RequestError::NoSuchPeer { name, node }).await;
    };
    let (connected, ()) = within(async { tokio::join!(connect(vec![nodes[1].peer.clone()]), refuse) }).await;
    let failure = connected.err().unwrap().to_string();
    assert!(failure.starts_with("every peer failed") && failure.contains("there is no peer 'kv'"), "{failure}");
    assert_eq!(within(connect(vec![])).await.err(), Some(SessionFailure::NoPeers));
}
