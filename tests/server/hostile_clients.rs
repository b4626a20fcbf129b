//! Tests misbehaving clients with valid certificates, over real QUIC. They get errors, and the node keeps serving
//! others.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use tokio::task::JoinSet;
use zraft::client::{Kv, KvCommand, KvQuery, LightSession, NewCluster};
use zraft::codec;
use zraft::protocol::{
    MAX_MULTIPLEXED_STREAMS, MAX_TRIGGERS, MultiplexedRequest, Reply, Request, RequestError, SessionEvent,
    SessionRefusal, SessionRequest, SessionSecret, SessionStart, TriggerId,
};
use zraft::settings::Settings;
use zraft::transport::{
    Connection, Credentials, Endpoint, FrameError, FrameReader, FrameWriter, MultiplexedReader, MultiplexedWriter,
    Protocol, RecvStream, SendStream, TlsFiles,
};
use zraft::types::{PeerId, SessionId};

use crate::harness::{KV, MAX_WORK, Nodes, runtime};
use crate::load::patient;

const MAX_BYTES: usize = 32 << 20;
/// Maximum growth of a node's memory in each test, in bytes. It allows for one identity's quota, second copies of some
/// of that data, and memory that the allocator does not release immediately. Without a quota, each test would take over
/// a gigabyte.
const MAX_GROWTH_BYTES: u64 = 640 << 20;

/// Returns the resident memory of a node, in bytes.
pub fn memory(nodes: &Nodes, number: usize) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", nodes.process_id(number))).unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() << 10
}

/// An attacker with a client certificate.
pub struct Mallory {
    endpoint: Endpoint,
}

impl Mallory {
    fn new(nodes: &Nodes) -> Self {
        let credentials = Credentials::load(&TlsFiles::in_folder(&nodes.certs(), "mallory")).unwrap();
        Self { endpoint: Endpoint::client(credentials).unwrap() }
    }

    async fn connect(&self, nodes: &Nodes) -> Connection {
        self.endpoint.connect(nodes.address(0), Protocol::Client).await.unwrap()
    }

    /// Sends requests and reads the replies until Mallory's quota is exhausted and the node refuses one.
    async fn until_refused(&self, nodes: &Nodes, request: &[u8]) {
        let connection = self.connect(nodes).await;
        let (mut writer, mut reader) = multiplexed(connection.open_bi().await.unwrap()).await;
        // Replies that move into QUIC's buffers free some of the quota, so single requests might always find room.
        let mut numbers = 0..;
        for count in 1.. {
            for number in numbers.by_ref().take(count) {
                writer.queue(number, &multiplexed_query(request).into()).unwrap();
            }
            writer.flush().await.unwrap();

            for _ in 0..count {
                let (_, reply) = reader.next().await.unwrap().unwrap();
                if let Reply::Failed(RequestError::TooMuch | RequestError::Overloaded) = codec::decode(&reply).unwrap()
                {
                    return;
                }
            }
        }
    }
}

/// Lets Mallory act on a node with a kv cluster while Alice reads and writes. Then checks the node's memory growth.
pub fn while_alice_is_served<F: Future<Output = ()>>(act: impl FnOnce(Mallory, Arc<Nodes>) -> F) {
    while_alice_is_served_with("", act);
}

fn while_alice_is_served_with<F: Future<Output = ()>>(settings: &str, act: impl FnOnce(Mallory, Arc<Nodes>) -> F) {
    let mut nodes = Nodes::prepare(1);
    nodes.start_node_with(0, settings);
    nodes.create("kv", "kv", &[]);
    nodes.run_ok(&["cert", "client", "mallory"]);
    let nodes = Arc::new(nodes);
    let before = memory(&nodes, 0);
    runtime().block_on(async {
        let alice = Kv::new(LightSession::with_options(nodes.client(), nodes.peers("kv"), patient()));
        alice.put("a", vec![0_u8; 1 << 19]).await.unwrap();
        let serving = async {
            for count in 0..u64::MAX {
                alice.put("alice", format!("{count}")).await.unwrap();
                alice.get("alice").await.unwrap().unwrap();
            }
        };
        let acting = tokio::time::timeout(MAX_WORK, act(Mallory::new(&nodes), Arc::clone(&nodes)));
        tokio::select! {
            () = serving => unreachable!("Alice does not stop"),
            acted = acting => acted.expect("Mallory finishes in time"),
        }
        alice.put("alice", "again").await.unwrap();
    });
    let grown = memory(&nodes, 0).saturating_sub(before);
    assert!(grown < MAX_GROWTH_BYTES, "the node has grown by {grown} bytes");
}

fn frames((send, recv): (SendStream, RecvStream)) -> (FrameWriter, FrameReader) {
    (FrameWriter::new(send, MAX_BYTES), FrameReader::new(recv, MAX_BYTES))
}

async fn reply(reader: &mut FrameReader) -> Reply {
    codec::decode(&reader.next().await.unwrap().unwrap()).unwrap()
}

/// Opens a multiplexed stream.
async fn multiplexed(streams: (SendStream, RecvStream)) -> (MultiplexedWriter, MultiplexedReader) {
    let (mut writer, reader) = frames(streams);
    writer.write(&codec::encode(&Request::Numbered)).await.unwrap();
    (MultiplexedWriter::over(writer, MAX_BYTES), MultiplexedReader::over(reader, MAX_BYTES))
}

fn multiplexed_request(request: Request) -> MultiplexedRequest {
    MultiplexedRequest::Request(request)
}

fn session(request: SessionRequest) -> MultiplexedRequest {
    MultiplexedRequest::Session(request)
}

fn multiplexed_query(data: &[u8]) -> Vec<u8> {
    let request = Bytes::copy_from_slice(data);
    codec::encode(&multiplexed_request(Request::Query { peer: "kv".to_owned(), request, timeout_ms: 60_000 }))
}

#[test]
fn garbage_gets_an_error_and_a_length_too_large_ends_only_its_stream() {
    while_alice_is_served(async |mallory, nodes| {
        let connection = mallory.connect(&nodes).await;
        let (mut writer, mut reader) = frames(connection.open_bi().await.unwrap());
        writer.write(&[0xff; 100]).await.unwrap();
        assert!(matches!(reply(&mut reader).await, Reply::Failed(RequestError::Invalid { .. })));
        let (mut writer, mut reader) = frames(connection.open_bi().await.unwrap());
        let query = Request::Query { peer: "kv".to_owned(), request: Bytes::new(), timeout_ms: 1_000 };
        writer.write(&codec::encode(&query)).await.unwrap();
        assert!(
            matches!(reply(&mut reader).await, Reply::Failed(RequestError::Invalid { .. })),
            "not on its own stream"
        );
        let (mut send, recv) = connection.open_bi().await.unwrap();
        send.write_all(&u32::MAX.to_le_bytes()).await.unwrap();
        send.write_all(&[0; 100]).await.unwrap();
        let mut reader = FrameReader::new(recv, MAX_BYTES);
        let ended = reader.next().await;
        assert!(!matches!(ended, Ok(Some(_))), "{ended:?}");
        let (mut writer, mut reader) = frames(connection.open_bi().await.unwrap());
        writer.write(&codec::encode(&Request::Status)).await.unwrap();
        assert!(matches!(reply(&mut reader).await, Reply::Status(_)), "the connection goes on");
    });
}

#[test]
fn a_multiplexed_stream_answers_each_request_by_its_number_and_bad_ones_with_an_error() {
    while_alice_is_served(async |mallory, nodes| {
        let connection = mallory.connect(&nodes).await;
        let (mut writer, mut reader) = multiplexed(connection.open_bi().await.unwrap()).await;
        // More requests than may be pending. All are queued before the first is sent.
        const MANY: u64 = 3000;
        let ask = |number: u64| match number % 3 {
            0 => codec::encode(&multiplexed_request(Request::Status)),
            1 => vec![0xff; 50],
            _ => multiplexed_query(b"no query of kv"),
        };
        let sending = async {
            for number in 0..MANY {
                writer.queue(number, &ask(number).into()).unwrap();
            }
            // Requests for a session that does not exist.
            writer.queue(MANY, &codec::encode(&session(SessionRequest::Ping { number: 1 })).into()).unwrap();
            writer.queue(MANY, &codec::encode(&MultiplexedRequest::<Request>::Detach).into()).unwrap();
            writer.flush().await.unwrap();
            writer.finish();
        };
        let receiving = async {
            let mut answered = BTreeSet::new();
            while let Some((number, frame)) = reader.next().await.unwrap() {
                let reply: Reply = codec::decode(&frame).unwrap();
                match number % 3 {
                    2 => assert!(matches!(reply, Reply::Answered { reply: Err(_) }), "{reply:?}"),
                    _ => assert!(matches!(reply, Reply::Failed(RequestError::Invalid { .. })), "{reply:?}"),
                }
                assert!(answered.insert(number), "{number} is answered twice");
            }
            assert_eq!(answered, (0..MANY).collect());
        };
        tokio::join!(sending, receiving);
        // The number of multiplexed streams is limited, and exceeding the limit does not affect the rest of the
        // connection.
        let mut streams = Vec::new();
        for _ in 0..MAX_MULTIPLEXED_STREAMS {
            streams.push(multiplexed(connection.open_bi().await.unwrap()).await);
        }
        let (mut writer, mut reader) = frames(connection.open_bi().await.unwrap());
        writer.write(&codec::encode(&Request::Numbered)).await.unwrap();
        assert!(matches!(reply(&mut reader).await, Reply::Failed(RequestError::Invalid { .. })));
        let (mut writer, mut reader) = frames(connection.open_bi().await.unwrap());
        writer.write(&codec::encode(&Request::Status)).await.unwrap();
        assert!(matches!(reply(&mut reader).await, Reply::Status(_)));
    });
}

#[test]
fn endless_fragments_and_unread_replies_of_a_multiplexed_stream_are_bounded() {
    while_alice_is_served(async |mallory, nodes| {
        let connection = mallory.connect(&nodes).await;
        // Send a quarter of a megabyte for each of many incomplete requests. Buffering them would take a gigabyte.
        let (mut writer, mut reader) = frames(connection.open_bi().await.unwrap());
        writer.write(&codec::encode(&Request::Numbered)).await.unwrap();
        let fragment = |number: u64| [&(number << 1 | 1).to_le_bytes()[..], &[0; 16 << 10]].concat();
        let mut sent = 0;
        for number in (0..4096).flat_map(|number| [number; 16]) {
            // The node closes the stream.
            if writer.write(&fragment(number)).await.is_err() {
                break;
            }
            sent += 1;
        }
        assert!(sent < 32_768, "{sent}");
        assert!(!matches!(reader.next().await, Ok(Some(_))));
        // Request replies of half a megabyte each, and read none of them.
        let get = codec::encode(&KvQuery::Get { key: b"a".to_vec() });
        let mut unread = Vec::new();
        for _ in 0..4 {
            let connection = mallory.connect(&nodes).await;
            let (mut writer, reader) = multiplexed(connection.open_bi().await.unwrap()).await;
            for number in 0..500 {
                writer.queue(number, &multiplexed_query(&get).into()).unwrap();
            }
            writer.flush().await.unwrap();
            unread.push((writer, reader));
        }
        mallory.until_refused(&nodes, &get).await;
        let mut full = 0;
        for (_writer, mut reader) in unread {
            for _ in 0..500 {
                match codec::decode(&reader.next().await.unwrap().unwrap().1).unwrap() {
                    Reply::Answered { .. } => full += 1,
                    Reply::Failed(RequestError::TooMuch | RequestError::Overloaded) => {}
                    other => panic!("{other:?}"),
                }
            }
        }
        assert!(full > 0, "no reply was kept");
    });
}

/// Takes over 20 s, because a node waits that long for the rest of a request.
#[test]
fn unfinished_requests_are_bounded_in_memory_and_time() {
    while_alice_is_served(async |mallory, nodes| {
        let connection = mallory.connect(&nodes).await;
        let mut streams = JoinSet::new();
        // Send a megabyte of each request. Buffering them would take a gigabyte.
        for _ in 0..1000 {
            let (mut send, recv) = connection.open_bi().await.unwrap();
            streams.spawn(async move {
                let size = 1_200_000_u32;
                // Some requests are refused before they are fully written.
                let _ = send.write_all(&size.to_le_bytes()).await;
                let _ = send.write_all(&vec![0; 1_000_000]).await;
                let ended = FrameReader::new(recv, MAX_BYTES).next().await;
                drop(send);
                ended
            });
        }
        let mut refused = 0;
        while let Some(ended) = streams.join_next().await {
            let ended = ended.unwrap();
            let is_overloaded =
                |frame: &Bytes| matches!(codec::decode(frame), Ok(Reply::Failed(RequestError::Overloaded)));
            match &ended {
                Ok(Some(frame)) if is_overloaded(frame) => refused += 1,
                Ok(None) | Err(FrameError::Reset { .. } | FrameError::Truncated) => {}
                other => panic!("{other:?}"),
            }
        }
        assert!(refused > 500, "{refused}");
    });
}

#[test]
fn one_identity_may_have_only_so_many_connections_and_others_are_served() {
    while_alice_is_served_with("max_connections_per_client = 16", async |mallory, nodes| {
        let mut connections = Vec::new();
        let refused = loop {
            match mallory.endpoint.connect(nodes.address(0), Protocol::Client).await {
                Ok(connection) => connections.push(connection),
                Err(error) => break error,
            }
        };
        // Any that were silent during a pause of this thread were displaced.
        connections.retain(|connection| connection.closed().now_or_never().is_none());
        assert_eq!(connections.len(), 16, "{refused}");
        assert!(refused.to_string().contains("one identity"), "{refused}");
        nodes.run_ok(&["status", "--as", "alice", nodes.address(0).as_str()]);
        drop(connections);
    });
}

#[test]
fn foreign_sessions_and_invented_sequence_numbers_are_refused() {
    while_alice_is_served(async |mallory, nodes| {
        let connection = mallory.connect(&nodes).await;
        let (mut writer, mut reader) = multiplexed(connection.open_bi().await.unwrap()).await;
        let begin = |start| codec::encode(&multiplexed_request(Request::Session { peer: "kv".to_owned(), start }));
        let mut ask = async |number: u64, asked: Vec<u8>| -> SessionEvent {
            writer.queue(number, &asked.into()).unwrap();
            writer.flush().await.unwrap();
            let (of, event) = reader.next().await.unwrap().unwrap();
            assert_eq!(of, number);
            codec::decode(&event).unwrap()
        };
        let secret = SessionSecret(7);
        let opened = ask(1, begin(SessionStart::Open { timeout_ms: 10_000, secret })).await;
        let SessionEvent::Attached { session } = opened else { panic!("not attached: {opened:?}") };
        let write = |seq, acked_up_to| {
            let data = Bytes::from(codec::encode(&KvCommand::Put { key: b"m".to_vec(), value: vec![] }));
            let request = SessionRequest::Write { seq, acked_up_to, is_ephemeral: false, data };
            codec::encode(&MultiplexedRequest::<Request>::Session(request))
        };
        for (seq, is_run) in [(5, false), (1, true), (0, false)] {
            let written = ask(1, write(seq, 0)).await;
            let SessionEvent::Written { result, .. } = written else { panic!("not written: {written:?}") };
            assert_eq!(result.is_ok(), is_run, "{seq}: {result:?}");
        }
        let forged = SessionStart::Resume { session, secret: SessionSecret(8) };
        assert_eq!(ask(2, begin(forged)).await, SessionEvent::Detached(RequestError::NotYourSession));
        let unknown = SessionStart::Resume { session: SessionId(u64::MAX), secret };
        assert!(matches!(ask(3, begin(unknown)).await, SessionEvent::Ended(_)));
        // Garbage ends only this session's part of the stream.
        let opened = ask(4, begin(SessionStart::Open { timeout_ms: 10_000, secret })).await;
        assert!(matches!(opened, SessionEvent::Attached { .. }), "{opened:?}");
        let ended = ask(4, vec![0xff; 50]).await;
        assert!(matches!(ended, SessionEvent::Detached(RequestError::Invalid { .. })), "{ended:?}");
        let written = ask(1, write(2, 1)).await;
        assert!(matches!(written, SessionEvent::Written { result: Ok(_), .. }), "{written:?}");
        // Two sessions with the same number close the stream.
        let again = begin(SessionStart::Open { timeout_ms: 10_000, secret });
        writer.queue(1, &again.into()).unwrap();
        writer.flush().await.unwrap();
        assert!(!matches!(reader.next().await, Ok(Some(_))));
    });
}

#[test]
fn triggers_and_sessions_above_the_limits_are_refused() {
    while_alice_is_served(async |mallory, nodes| {
        const MAX_SESSIONS: u64 = 3;
        let peer: PeerId = format!("few@{}", nodes.address(0)).parse().unwrap();
        let settings = Settings { max_sessions_per_identity: MAX_SESSIONS, ..Settings::default() };
        let new = NewCluster { settings, ..NewCluster::new(vec![peer], Bytes::from_static(KV)) };
        nodes.client().create(new).await.unwrap();
        let connection = mallory.connect(&nodes).await;
        let (mut writer, mut reader) = multiplexed(connection.open_bi().await.unwrap()).await;
        let mut ask = async |number: u64, asked: MultiplexedRequest| -> SessionEvent {
            writer.queue(number, &codec::encode(&asked).into()).unwrap();
            writer.flush().await.unwrap();
            codec::decode(&reader.next().await.unwrap().unwrap().1).unwrap()
        };
        let start = SessionStart::Open { timeout_ms: 60_000, secret: SessionSecret(7) };
        let open = || multiplexed_request(Request::Session { peer: "few".to_owned(), start });
        for number in 0..MAX_SESSIONS {
            let first = ask(number, open()).await;
            assert!(matches!(first, SessionEvent::Attached { .. }), "{first:?}");
        }
        let refused = SessionEvent::Detached(RequestError::NotOpened(SessionRefusal::TooManyOfIdentity));
        assert_eq!(ask(MAX_SESSIONS, open()).await, refused);

        let request = Bytes::from(codec::encode(&KvQuery::Get { key: b"a".to_vec() }));
        for id in 0..=MAX_TRIGGERS as u64 {
            let query = SessionRequest::Query { id: TriggerId(id), request: request.clone(), watch: true };
            let event = ask(0, session(query)).await;
            let SessionEvent::Answered { result, .. } = event else { panic!("not answered: {event:?}") };
            match result {
                Ok(_) => assert!(id < MAX_TRIGGERS as u64, "there is one trigger too many"),
                Err(error) => assert_eq!((id, error), (MAX_TRIGGERS as u64, RequestError::TooMuch)),
            }
        }
    });
}
