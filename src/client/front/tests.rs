//! Tests the implicit session against a node that ends sessions at chosen moments.

use std::net::UdpSocket;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{join_all, try_join_all};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};

use super::connect::from_variables;
use super::implicit_session::MAX_SESSIONS_PER_CALL;
use super::untyped::UntypedCluster;
use super::{Cluster, ErrorKind, JsonApi, Zraft};
use crate::client::CallError;
use crate::client::connection::local::{BoxFuture, LocalAnswers, LocalNode};
use crate::client::routing::tests::Network;
use crate::client::session::MAX_UNANSWERED_WRITES;
use crate::protocol::extension::{EventsRequest, Wire};
use crate::protocol::session_deadlines::{DeadlineEvent, DeadlineRequest, WireSessionEvent, WireSessionRequest};
use crate::protocol::{Reply, Request, RequestError, SessionEnd, SessionEvent, SessionRequest, SessionStart};
use crate::types::{Index, NodeAddr, SessionId};

/// Longer than any timeout of a call. The clock is paused.
const LONG: Duration = Duration::from_secs(100);

/// The default timeout of a call.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A command says how the node treats it. Its reply is the number of its session.
type Scripted = JsonApi<&'static str, (), u64>;

#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    opened: u64,
    closed: u64,
    applied: u64,
    /// That of the last write or query.
    timeout_ms: Option<u64>,
}

/// A node on which a session expires as soon as it loses its stream.
struct ScriptedNode {
    address: NodeAddr,
    /// Lookups of the name bypass a local node, and stay unanswered here.
    _socket: UdpSocket,
    counts: watch::Sender<Counts>,
    /// How long it takes to open a session, or to find that one has expired.
    delay: Duration,
}

impl LocalNode for ScriptedNode {
    fn address(&self) -> &NodeAddr {
        &self.address
    }

    fn call(&self, request: Request, _: Duration) -> BoxFuture<'_, Result<Reply, CallError>> {
        let reply = match request {
            Request::Query { .. } => Reply::Answered { reply: Ok("0".into()) },
            _ => Reply::Failed(RequestError::Invalid { reason: "it runs a backend".to_owned() }),
        };
        Box::pin(async { Ok(reply) })
    }

    fn live(&self, _: String, _: Bytes, _: u64) -> BoxFuture<'_, Result<Box<dyn LocalAnswers>, RequestError>> {
        unreachable!()
    }

    fn events(&self, _: String, _: EventsRequest, _: u64) -> BoxFuture<'_, Reply> {
        unreachable!()
    }

    fn attach(
        &self,
        _: String,
        start: SessionStart,
        mut requests: mpsc::Receiver<WireSessionRequest>,
        on_frame: Box<dyn Fn(Bytes) + Send + Sync>,
    ) {
        let counts = self.counts.clone();
        let delay = self.delay;
        tokio::spawn(async move {
            let send = |event| on_frame(WireSessionEvent::Public(event).encode().into());
            sleep(delay).await;
            if !matches!(start, SessionStart::Open { .. }) {
                return send(SessionEvent::Ended(SessionEnd::Expired));
            }
            counts.send_modify(|counts| counts.opened += 1);
            let session = counts.borrow().opened;
            send(SessionEvent::Attached { session: SessionId(session) });

            while let Some(request) = requests.recv().await {
                let (request, timeout_ms) = match request {
                    Wire::Extension(DeadlineRequest::Timed { request, timeout_ms }) => (request, Some(timeout_ms)),
                    other => (other.as_public().unwrap().clone(), None),
                };
                if matches!(request, SessionRequest::Write { .. } | SessionRequest::Query { .. }) {
                    counts.send_modify(|counts| counts.timeout_ms = timeout_ms);
                }

                if let SessionRequest::Write { seq, data, .. } = &request
                    && data == r#""drop""#
                {
                    on_frame(WireSessionEvent::Extension(DeadlineEvent::WriteDropped { seq: *seq }).encode().into());
                } else if let Some(event) = answer(request, session, &counts) {
                    send(event);
                }
            }
        });
    }
}

fn answer(request: SessionRequest, session: u64, counts: &watch::Sender<Counts>) -> Option<SessionEvent> {
    match request {
        SessionRequest::Ping { number } => Some(SessionEvent::Pong { number }),
        SessionRequest::Write { seq, data, .. } => write(serde_json::from_slice(&data).unwrap(), seq, session, counts),
        SessionRequest::Query { id, request, .. } => {
            let result = Ok(Ok(counts.borrow().applied.to_string().into()));
            Some(SessionEvent::Answered { id, index: Index(1), result, watched: vec![request] })
        }
        SessionRequest::Close => {
            counts.send_modify(|counts| counts.closed += 1);
            Some(SessionEvent::Ended(SessionEnd::Closed))
        }
        _ => None,
    }
}

fn write(command: &str, seq: u64, session: u64, counts: &watch::Sender<Counts>) -> Option<SessionEvent> {
    if command == "expire always" || command == "expire once" && session == 1 {
        return Some(SessionEvent::Ended(SessionEnd::Expired));
    }

    counts.send_modify(|counts| counts.applied += 1);
    let reply = match command {
        "lose the stream" => return Some(SessionEvent::Detached(RequestError::NoLeader)),
        "never answer" => return None,
        "garble" => "?".to_owned(),
        _ => session.to_string(),
    };
    Some(SessionEvent::Written { seq, result: Ok((Index(seq), Ok(reply.into()))) })
}

async fn cluster() -> (Cluster<Scripted>, watch::Receiver<Counts>) {
    slow_cluster(Duration::ZERO, TIMEOUT).await
}

async fn slow_cluster(delay: Duration, timeout: Duration) -> (Cluster<Scripted>, watch::Receiver<Counts>) {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address: NodeAddr = socket.local_addr().unwrap().to_string().parse().unwrap();
    let (sender, counts) = watch::channel(Counts::default());
    let node = ScriptedNode { address: address.clone(), _socket: socket, counts: sender, delay };
    let zraft = Zraft::new(Network::new().client.with_local(Arc::new(node)), address.into()).with_timeout(timeout);
    let untyped = UntypedCluster::open(zraft.target("scripted").unwrap(), false).await.unwrap();
    (Cluster::new(untyped), counts)
}

#[tokio::test(start_paused = true)]
async fn clones_share_one_session_from_the_first_write_to_the_last_drop() {
    let (cluster, mut counts) = cluster().await;
    cluster.read(&()).await.unwrap();
    assert_eq!(counts.borrow().opened, 0);

    // The caller that begins to open the session gives up.
    assert!(cluster.write(&"apply").now_or_never().is_none());
    let mut clones = vec![cluster; 8];
    assert_eq!(try_join_all(clones.iter().map(|clone| clone.write(&"apply"))).await.unwrap(), [1; 8]);
    assert_eq!(counts.borrow().applied, 8);

    let (_, mut trigger) = clones[0].watch(&()).await.unwrap();
    clones.clear();
    timeout(LONG, &mut trigger).await.expect_err("the trigger keeps the session open");
    drop(trigger);
    let last = *timeout(LONG, counts.wait_for(|counts| counts.closed == 1)).await.unwrap().unwrap();
    assert_eq!(last.opened, 1);
}

#[tokio::test(start_paused = true)]
async fn writes_that_have_not_run_move_to_one_new_session() {
    let (cluster, counts) = cluster().await;
    assert_eq!(try_join_all((0..3).map(|_| cluster.write(&"expire once"))).await.unwrap(), [2; 3]);

    let error = cluster.write(&"expire always").await.unwrap_err();
    assert_eq!((error.kind(), error.may_be_applied()), (ErrorKind::Unavailable, false));
    assert_eq!(counts.borrow().opened, 1 + MAX_SESSIONS_PER_CALL as u64);
    assert_eq!(counts.borrow().applied, 3);
}

#[tokio::test(start_paused = true)]
async fn a_write_that_may_have_run_is_reported_and_never_retried() {
    let cases = [
        ("lose the stream", ErrorKind::Unknown, 2),
        ("never answer", ErrorKind::Unknown, 1),
        ("garble", ErrorKind::WrongApi, 1),
    ];
    for (command, kind, next_session) in cases {
        let (cluster, counts) = cluster().await;
        let error = cluster.write(&command).await.unwrap_err();
        assert_eq!((error.kind(), error.may_be_applied()), (kind, true), "{command}: {error}");
        assert_eq!(cluster.write(&"apply").await.unwrap(), next_session, "{command}");
        assert_eq!(counts.borrow().applied, 2, "{command}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_followed_query_continues_in_the_next_session_and_repeats_no_answer() {
    let (cluster, _counts) = cluster().await;
    let mut applied = cluster.follow(&());
    assert_eq!(applied.next().await.unwrap().unwrap(), 0);

    cluster.write(&"expire always").await.unwrap_err();
    timeout(LONG, applied.next()).await.expect_err("nothing has changed");
    cluster.write(&"lose the stream").await.unwrap_err();
    assert_eq!(timeout(LONG, applied.next()).await.unwrap().unwrap().unwrap(), 1);
}

#[tokio::test(start_paused = true)]
async fn the_leader_learns_the_time_left_except_for_the_writes_of_explicit_sessions() {
    let (cluster, counts) = slow_cluster(Duration::from_secs(1), TIMEOUT).await;
    cluster.write(&"apply").await.unwrap();
    assert_eq!(counts.borrow().timeout_ms, Some(8_100), "nine tenths of what the opening has left");

    let session = cluster.session(LONG).await.unwrap();
    session.write(&"apply").await.unwrap();
    assert_eq!(counts.borrow().timeout_ms, None);
    cluster.follow(&()).next().await.unwrap().unwrap();
    assert_eq!(counts.borrow().timeout_ms, Some(9_000));
}

#[tokio::test(start_paused = true)]
async fn a_call_has_one_deadline_for_all_its_sessions() {
    let timeout = Duration::from_millis(1_500);
    for (command, kind) in [("expire always", ErrorKind::Unavailable), ("never answer", ErrorKind::Unknown)] {
        let (cluster, _) = slow_cluster(Duration::from_secs(1), timeout).await;
        let began = Instant::now();
        let error = cluster.write(&command).await.unwrap_err();
        assert_eq!(error.kind(), kind, "{error}");
        assert!((timeout..timeout * 21 / 20).contains(&began.elapsed()), "{:?}", began.elapsed());
        assert!(!error.to_string().contains("will run"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_opening_outlasts_the_call_that_began_it_with_little_time_left() {
    let (cluster, counts) = slow_cluster(Duration::from_secs(1), Duration::from_millis(1_500)).await;
    cluster.write(&"expire once").await.unwrap_err();
    assert_eq!(cluster.write(&"apply").await.unwrap(), 2);
    assert_eq!(counts.borrow().opened, 2);
}

#[tokio::test(start_paused = true)]
async fn writes_that_are_dropped_or_find_no_room_are_not_applied_and_say_so_early() {
    for (timeout_ms, waited_ms) in [(8_000, 6_000), (1_500, 1_000), (600, 300)] {
        let (cluster, _) = slow_cluster(Duration::ZERO, Duration::from_millis(timeout_ms)).await;
        let began = Instant::now();
        for result in join_all((0..=MAX_UNANSWERED_WRITES).map(|_| cluster.write(&"drop"))).await {
            let error = result.unwrap_err();
            assert_eq!((error.kind(), error.may_be_applied()), (ErrorKind::Unavailable, false), "{error}");
        }
        assert_eq!(began.elapsed(), Duration::from_millis(waited_ms));
    }
}

#[test]
fn a_wrong_environment_is_reported_by_its_variable() {
    let empty = tempfile::tempdir().unwrap();
    for (nodes, expected) in [("", "ZRAFT_NODES is not set"), ("a", "in ZRAFT_NODES"), ("a:1", "ZRAFT_CERTS")] {
        let lookup = |name: &str| match name {
            "ZRAFT_NODES" => Some(nodes.into()),
            "ZRAFT_CERTS" => Some(empty.path().into()),
            _ => None,
        };
        let error = from_variables(lookup).unwrap_err();
        assert!(error.kind() == ErrorKind::Config && error.to_string().contains(expected), "{error:?}");
    }
}

#[test]
fn variables_from_a_windows_file_lose_their_line_endings() {
    let lookup = |name: &str| match name {
        "ZRAFT_NODES" => Some("a:1\r".into()),
        "ZRAFT_CERTS" => Some("no-certs\r".into()),
        "ZRAFT_IDENTITY" => Some("\"ann\"\r".into()),
        _ => Some("\r".into()),
    };
    let error = from_variables(lookup).unwrap_err().to_string();
    assert!(error.contains("no-certs/ca.pem") && !error.contains('\r'), "{error:?}");
}
