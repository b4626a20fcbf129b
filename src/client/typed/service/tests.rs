//! Calls and live queries over real QUIC on 127.0.0.1. The tests play the nodes.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::json;
use tokio::sync::mpsc;

use crate::client::{Client, LightSession, Live, Service, ServiceError, SessionOptions};
use crate::codec;
use crate::interface::{Call, Function, Interface, Type, Value};
use crate::protocol::{INTERFACE_CHANGED, MAX_FRAME_BYTES, MultiplexedRequest, Reply, Request, RequestError};
use crate::transport::issue::{CertificateAuthority, Issued};
use crate::transport::{
    CloseCode, Connection, Credentials, Endpoint, FrameReader, FrameWriter, Limits, MultiplexedReader,
    MultiplexedWriter, bind,
};
use crate::types::{Index, NodeAddr, PeerId};

/// A test fails if a single step takes longer.
const MAX_WAIT: Duration = Duration::from_secs(20);

/// A node whose service has one function, which returns its argument.
struct Node {
    peer: PeerId,
    interface: Arc<Mutex<Interface>>,
    live_queries: mpsc::UnboundedReceiver<LiveStream>,
}

/// The node's end of a live query.
struct LiveStream {
    call: Call,
    writer: FrameWriter,
    connection: Connection,
}

fn interface(name: &str, ty: Type) -> Interface {
    let function = Function { params: vec![("value".to_owned(), ty.clone())], result: Some(ty), docs: None };
    Interface { package: "test:echo".to_owned(), functions: [(name.to_owned(), function)].into(), rules: None }
}

async fn within<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(MAX_WAIT, work).await.expect("the step takes too long")
}

fn credentials(authority: &CertificateAuthority, issued: &Issued) -> Credentials {
    let ca = authority.pem().cert_pem.as_bytes();
    Credentials::from_pem(ca, issued.cert_pem.as_bytes(), issued.key_pem.as_bytes()).unwrap()
}

async fn nodes_and_service() -> ([Node; 2], Service) {
    nodes_and_service_with(SessionOptions { request_timeout: MAX_WAIT, ..SessionOptions::default() }).await
}

/// Starts two nodes, and a client that knows both.
async fn nodes_and_service_with(options: SessionOptions) -> ([Node; 2], Service) {
    let authority = CertificateAuthority::create("test CA", 1).unwrap();
    let node = || {
        let socket = bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let addr: NodeAddr = socket.local_addr().unwrap().to_string().parse().unwrap();
        let issued = authority.issue_node(&addr, &[], 1).unwrap();
        let endpoint = Endpoint::server_on(socket, credentials(&authority, &issued), Limits::default()).unwrap();
        let interface = Arc::new(Mutex::new(interface("echo", Type::U32)));
        let (sender, live_queries) = mpsc::unbounded_channel();
        tokio::spawn(accept(endpoint, Arc::clone(&interface), sender));
        Node { peer: PeerId::new("echo", addr).unwrap(), interface, live_queries }
    };
    let nodes = [node(), node()];
    let client = Client::new(credentials(&authority, &authority.issue_client("ann", 1).unwrap())).unwrap();
    // These nodes cannot name members.
    let client = client.without_directory();
    let peers = nodes.iter().map(|node| node.peer.clone()).collect();
    let service = within(Service::new(LightSession::with_options(client, peers, options))).await.unwrap();
    (nodes, service)
}

async fn accept(endpoint: Endpoint, interface: Arc<Mutex<Interface>>, live: mpsc::UnboundedSender<LiveStream>) {
    while let Some(incoming) = endpoint.accept().await {
        let (interface, live) = (Arc::clone(&interface), live.clone());
        tokio::spawn(async move {
            while let Ok((send, recv)) = incoming.connection.accept_bi().await {
                let (interface, live, connection) = (Arc::clone(&interface), live.clone(), incoming.connection.clone());
                tokio::spawn(async move {
                    let mut writer = FrameWriter::new(send, MAX_FRAME_BYTES);
                    let mut reader = FrameReader::new(recv, MAX_FRAME_BYTES);
                    match codec::decode(&reader.next().await.unwrap().unwrap()).unwrap() {
                        Request::Numbered => answer_calls(reader, writer, &interface).await,
                        Request::Interface { .. } => {
                            let json = serde_json::to_string(&*interface.lock().unwrap()).unwrap();
                            writer.write(&codec::encode(&Reply::Interface(json))).await.unwrap();
                        }
                        Request::Live { request, .. } => {
                            let call = Call::decode(&request).unwrap();
                            live.send(LiveStream { call, writer, connection }).unwrap();
                        }
                        request => panic!("{request:?}"),
                    }
                });
            }
        });
    }
}

async fn answer_calls(reader: FrameReader, writer: FrameWriter, interface: &Mutex<Interface>) {
    let mut writer = MultiplexedWriter::over(writer, MAX_FRAME_BYTES);
    let mut reader = MultiplexedReader::over(reader, MAX_FRAME_BYTES);
    while let Ok(Some((number, frame))) = reader.next().await {
        let data = match codec::decode(&frame).unwrap() {
            MultiplexedRequest::<Request>::Request(Request::Write { data, .. } | Request::WriteOnce { data, .. }) => {
                data
            }
            MultiplexedRequest::Detach => continue,
            other => panic!("{other:?}"),
        };
        let call = Call::decode(&data).unwrap();
        let digest = interface.lock().unwrap().find(&call.function).map(Function::digest);
        let reply = if digest == Some(call.digest) { Ok(call.arguments) } else { Err(INTERFACE_CHANGED.to_owned()) };
        writer.queue(number, &codec::encode(&Reply::Written { index: Index(7), reply }).into()).unwrap();
        writer.flush().await.unwrap();
    }
}

impl Node {
    async fn live_query(&mut self) -> LiveStream {
        within(self.live_queries.recv()).await.unwrap()
    }
}

impl LiveStream {
    async fn send(&mut self, reply: &Reply) {
        within(self.writer.write(&codec::encode(reply))).await.unwrap();
    }

    async fn answer(&mut self, index: u64, value: Value) {
        let mut reply = Vec::new();
        value.encode(&mut reply);
        self.send(&Reply::Live { index: Index(index), reply: Ok(reply.into()) }).await;
    }
}

async fn next(live: &mut Live) -> (u64, serde_json::Value) {
    let answer = within(live.next()).await.unwrap();
    (answer.index.0, answer.result)
}

#[tokio::test]
async fn calls_use_the_new_interface_after_an_upgrade() {
    let (nodes, service) = nodes_and_service().await;
    // Check that calls can be spawned.
    let first = {
        let service = service.clone();
        tokio::spawn(async move { service.call("echo", &json!([7]), Some("1")).await })
    };
    assert_eq!(within(first).await.unwrap().unwrap().result, 7);
    let upgrade = |new: Interface| nodes.iter().for_each(|node| *node.interface.lock().unwrap() = new.clone());
    upgrade(interface("echo", Type::U64));
    let called = within(service.call("echo", &json!([8]), Some("2"))).await.unwrap();
    assert_eq!((called.index, called.result), (Index(7), json!(8)));
    assert_eq!(within(service.call_as::<u64>("echo", (u64::MAX,))).await.unwrap(), u64::MAX);
    upgrade(interface("say", Type::String));
    let gone = within(service.call("echo", &json!([8]), None)).await;
    assert!(matches!(&gone, Err(ServiceError::NoSuchFunction { functions, .. }) if functions == &["say"]), "{gone:?}");
    let wrong = within(service.call("say", &json!([8]), None)).await;
    assert!(matches!(&wrong, Err(ServiceError::Arguments(_))), "{wrong:?}");
}

#[tokio::test]
async fn a_live_query_fails_over_and_delivers_no_answer_twice() {
    let (mut nodes, service) = nodes_and_service().await;
    let mut live = service.live("echo", &json!([0])).await.unwrap();
    let [first, second] = &mut nodes;
    let mut next_answer = Box::pin(next(&mut live));
    let (mut here, there) = tokio::select! {
        _ = &mut next_answer => panic!("nobody has answered"),
        stream = first.live_query() => (stream, second),
        stream = second.live_query() => (stream, first),
    };
    here.answer(5, Value::U32(1)).await;
    assert_eq!(next_answer.await, (5, json!(1)));
    here.connection.close(CloseCode::SHUTDOWN, "the test closes the connection");
    let mut there = there.live_query().await;
    assert_eq!(there.call.function, "echo");
    there.answer(5, Value::U32(1)).await;
    there.answer(4, Value::U32(9)).await;
    there.answer(6, Value::U32(2)).await;
    assert_eq!(next(&mut live).await, (6, json!(2)));
    there.send(&Reply::Live { index: Index(7), reply: Err("out of fuel".to_owned()) }).await;
    let refused = within(live.next()).await;
    assert!(matches!(&refused, Err(ServiceError::Refused(reason)) if reason == "out of fuel"), "{refused:?}");
    there.answer(8, Value::U32(3)).await;
    assert_eq!(next(&mut live).await, (8, json!(3)));
    there.send(&Reply::Failed(RequestError::TooMuch)).await;
    assert!(matches!(within(live.next()).await, Err(ServiceError::Session(_))));
}

#[tokio::test]
async fn a_live_query_continues_in_a_new_cluster_with_a_shorter_log() {
    let ([mut first, mut second], service) = nodes_and_service().await;
    let mut live = service.live("echo", &json!([0])).await.unwrap();
    for (index, value) in [(9, 1), (3, 2)] {
        let answering = async {
            let mut stream =
                tokio::select! { stream = first.live_query() => stream, stream = second.live_query() => stream };
            stream.answer(index, Value::U32(value)).await;
            stream
        };
        let (answer, stream) = tokio::join!(next(&mut live), answering);
        assert_eq!(answer, (index, json!(value)));
        stream.connection.close(CloseCode::SHUTDOWN, "the test closes the connection");
    }
}

#[tokio::test]
async fn a_live_query_uses_the_new_interface_after_an_upgrade() {
    let (mut nodes, service) = nodes_and_service().await;
    let mut live = service.live("echo", &json!([0])).await.unwrap();
    nodes.iter().for_each(|node| *node.interface.lock().unwrap() = interface("echo", Type::String));
    let [first, second] = &mut nodes;
    let refuse = async {
        let mut stream =
            tokio::select! { stream = first.live_query() => stream, stream = second.live_query() => stream };
        stream.send(&Reply::Live { index: Index(5), reply: Err(INTERFACE_CHANGED.to_owned()) }).await;
    };
    let (changed, ()) = tokio::join!(within(live.next()), refuse);
    assert!(matches!(&changed, Err(ServiceError::Arguments(_))), "0 is no string: {changed:?}");
    nodes.iter().for_each(|node| *node.interface.lock().unwrap() = interface("echo", Type::U64));
    let [first, second] = &mut nodes;
    let answer = async {
        for _ in 0..2 {
            let mut stream =
                tokio::select! { stream = first.live_query() => stream, stream = second.live_query() => stream };
            if stream.call.digest == interface("echo", Type::U64).functions["echo"].digest() {
                return stream.answer(6, Value::U64(3)).await;
            }
            stream.send(&Reply::Live { index: Index(5), reply: Err(INTERFACE_CHANGED.to_owned()) }).await;
        }
        panic!("the call is still encoded by the old interface");
    };
    let (answer, ()) = tokio::join!(next(&mut live), answer);
    assert_eq!(answer, (6, json!(3)));
}

#[tokio::test]
async fn a_live_query_that_no_peer_answers_reports_why_and_continues() {
    let options = SessionOptions { request_timeout: Duration::from_millis(500), ..SessionOptions::default() };
    let (mut nodes, service) = nodes_and_service_with(options).await;
    let mut live = service.live("echo", &json!([0])).await.unwrap();
    let [first, second] = &mut nodes;
    let mut stream =
        async || tokio::select! { stream = first.live_query() => stream, stream = second.live_query() => stream };
    let refuse = async {
        loop {
            stream().await.send(&Reply::Failed(RequestError::NoLeader)).await;
        }
    };
    let failed = tokio::select! { failed = within(live.next()) => failed, () = refuse => unreachable!() };
    assert!(failed.unwrap_err().to_string().contains("no leader"));
    let (answer, ()) = tokio::join!(next(&mut live), async { stream().await.answer(5, Value::U32(1)).await });
    assert_eq!(answer, (5, json!(1)));
}

#[tokio::test]
async fn a_nodes_live_query_begins_at_its_own_peer_and_gives_up_after_its_failover_timeout() {
    let options =
        SessionOptions { request_timeout: 100 * MAX_WAIT, attempt_timeout: MAX_WAIT, ..SessionOptions::default() };
    let (mut nodes, service) = nodes_and_service_with(options).await;
    let client = service.session().client().clone();
    let peers: Vec<_> = nodes.iter().map(|node| node.peer.clone()).collect();
    // A slow handshake would lead to a detour.
    assert!(client.connect_to(peers[0].node()).await);
    let service =
        Service::with_interface(LightSession::beginning_with_first(client, peers, options), service.interface());
    let mut live = service.live("echo", &json!([0])).await.unwrap().with_failover_timeout(Duration::ZERO);
    let answer = async {
        let mut stream = nodes[0].live_query().await;
        stream.answer(5, Value::U32(1)).await;
        stream
    };
    let (first, mut stream) = tokio::join!(next(&mut live), answer);
    assert_eq!(first, (5, json!(1)));
    stream.send(&Reply::Failed(RequestError::NoLeader)).await;
    assert!(within(live.next()).await.unwrap_err().to_string().contains("no leader"));
}
