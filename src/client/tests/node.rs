//! A stand-in node, which serves the models of its clusters in the real protocol.
//!
//! As in a real node, a stream is read even while the peer hangs, and one writer carries all answers of a multiplexed
//! stream.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::cluster::{Cluster, SharedCluster, Work, number_in, payload};
use crate::codec;
use crate::interface::{Call, Function, Type, Value};
use crate::protocol::extension::{EventsRequest, ExtensionReply, ExtensionRequest, Wire, WireReply, WireRequest};
use crate::protocol::{
    DataItem, DataPart, LogCursor, LogLevel, LogPage, LogRecord, LogScope, MAX_FRAME_BYTES, MultiplexedRequest,
    NodeRefusal, Page, ReadEvents, Reply, Request, RequestError, SessionEvent, SessionRequest, SessionStart, Start,
    StreamRefusal,
};
use crate::transport::{
    Connection, Endpoint, FrameError, FrameReader, FrameWriter, MultiplexedReader, MultiplexedWriter,
};
use crate::types::Index;

/// How long the write of a light session takes to commit. The leader can change meanwhile.
const COMMIT_DELAY: Duration = Duration::from_millis(20);

/// The pause between the frames of a download, so that each arrives by itself.
const DOWNLOAD_PAUSE: Duration = Duration::from_millis(50);

/// While more bytes than this are queued for the client, the node accepts neither answers nor requests.
const MAX_QUEUED_BYTES: usize = 1 << 20;

/// The function of live queries. It answers like a [query](super::cluster::query).
pub(super) fn live_function() -> Function {
    Function { docs: None, params: vec![("answer-bytes".to_owned(), Type::U32)], result: Some(Type::String) }
}

#[derive(Clone)]
pub(super) struct Node {
    pub(super) number: usize,
    pub(super) clusters: BTreeMap<String, SharedCluster>,
}

/// A node's part in one cluster.
struct Peer {
    node: usize,
    cluster: SharedCluster,
}

/// Sends the frames of one number of a multiplexed stream.
struct Responder {
    number: u64,
    frames: mpsc::UnboundedSender<NumberedFrame>,
}

struct NumberedFrame {
    number: u64,
    frame: Bytes,
}

impl Responder {
    fn send(&self, message: &impl serde::Serialize) {
        // An error means that the stream has ended.
        let _ = self.frames.send(NumberedFrame { number: self.number, frame: codec::encode(message).into() });
    }
}

impl Node {
    /// Dropping the future ends all tasks of the node.
    pub(super) async fn serve(self, endpoint: Endpoint) {
        let mut connections = JoinSet::new();
        while let Some(incoming) = endpoint.accept().await {
            connections.spawn(self.clone().serve_connection(incoming.connection));
        }
    }

    async fn serve_connection(self, connection: Connection) {
        let mut streams = JoinSet::new();
        while let Ok((send, recv)) = connection.accept_bi().await {
            let reader = FrameReader::new(recv, MAX_FRAME_BYTES);
            streams.spawn(self.clone().serve_stream(reader, FrameWriter::new(send, MAX_FRAME_BYTES)));
        }
    }

    async fn serve_stream(self, mut reader: FrameReader, mut writer: FrameWriter) -> Result<(), FrameError> {
        let Some(frame) = reader.next().await? else { return Ok(()) };
        match WireRequest::decode(&frame) {
            Ok(Wire::Public(Request::Numbered)) => return self.serve_multiplexed(reader, writer).await,
            Ok(Wire::Public(Request::Live { peer, request, timeout_ms })) => {
                self.peer(&peer).await.serve_live(&request, timeout_ms, &mut writer).await?;
            }
            Ok(Wire::Public(Request::Backup { peer, .. })) => self.peer(&peer).await.send_backup(&mut writer).await?,
            Ok(Wire::Public(Request::ReadData { peer, .. })) => self.peer(&peer).await.send_data(&mut writer).await?,
            Ok(request) => tokio::select! {
                biased;
                reply = self.answer(request) => writer.write(&reply.encode()).await?,
                () = writer.abandoned() => {}
            },
            Err(_) => writer.write(&codec::encode(&Reply::Failed(malformed()))).await?,
        }
        writer.finish();
        Ok(())
    }

    async fn serve_multiplexed(self, reader: FrameReader, writer: FrameWriter) -> Result<(), FrameError> {
        let mut reader = MultiplexedReader::over(reader, MAX_FRAME_BYTES);
        let mut writer = MultiplexedWriter::over(writer, MAX_FRAME_BYTES);
        let (frames, mut outgoing) = mpsc::unbounded_channel();
        let mut sessions = BTreeMap::new();
        let mut tasks = JoinSet::new();
        loop {
            let has_room = writer.queued_bytes() < MAX_QUEUED_BYTES;
            let received = tokio::select! {
                biased;
                Some(NumberedFrame { number, frame }) = outgoing.recv(), if has_room => {
                    writer.queue(number, &frame)?;
                    continue;
                }
                flushed = writer.flush(), if !writer.is_flushed() => {
                    flushed?;
                    continue;
                }
                received = reader.next(), if has_room => received?,
            };

            let Some((number, frame)) = received else { return Ok(()) };
            // The client asks for a receipt.
            if frame.is_empty() {
                writer.queue(number, &frame)?;
                continue;
            }

            let node = self.clone();
            let responder = Responder { number, frames: frames.clone() };
            match codec::decode_shared::<MultiplexedRequest>(&frame) {
                Ok(MultiplexedRequest::Request(Request::Session { peer, start })) => {
                    let (sender, requests) = mpsc::unbounded_channel();
                    sessions.insert(number, sender);
                    tasks.spawn(async move { node.peer(&peer).await.serve_session(start, requests, responder).await });
                }
                Ok(MultiplexedRequest::Request(request)) => {
                    tasks.spawn(async move { responder.send(&node.reply_to(request).await) });
                }
                // The session's stream may have ended before the client knew.
                Ok(MultiplexedRequest::Session(request)) => drop(sessions.get(&number).map(|it| it.send(request))),
                Ok(MultiplexedRequest::Detach) => drop(sessions.remove(&number)),
                Err(_) if sessions.remove(&number).is_some() => responder.send(&SessionEvent::Detached(malformed())),
                Err(_) => responder.send(&Reply::Failed(malformed())),
            }
        }
    }

    async fn answer(&self, request: WireRequest) -> WireReply {
        match request {
            Wire::Public(request) => Wire::Public(self.reply_to(request).await),
            Wire::Extension(ExtensionRequest::Locate { peer, known, wait_ms }) => {
                let peer = self.peer(&peer).await;
                if let Some(known) = known {
                    peer.wait_until(wait_ms, |cluster| !cluster.location(self.number).is_equivalent(&known)).await;
                }
                Wire::Extension(ExtensionReply::Location(Some(peer.cluster.get().location(self.number))))
            }
            Wire::Extension(ExtensionRequest::Events {
                peer, request: EventsRequest::Read(read), timeout_ms, ..
            }) => {
                let page = self.peer(&peer).await.read_events(read, timeout_ms).await;
                let encoded = |page| codec::encode(&Ok::<Page, StreamRefusal>(page)).into();
                Wire::Public(page.map_or_else(Reply::Failed, |page| Reply::Answered { reply: Ok(encoded(page)) }))
            }
            Wire::Extension(ExtensionRequest::Ping { ping, .. }) => {
                let peer = self.peer(&ping.peer).await;
                Wire::Public(match peer.cluster.update(|cluster| cluster.ping(self.number, ping.session)) {
                    Some(fired) => Reply::Answered { reply: Ok(codec::encode(&fired).into()) },
                    None => Reply::Failed(RequestError::NotYourSession),
                })
            }
            Wire::Extension(_) => Wire::Public(Reply::Failed(malformed())),
        }
    }

    async fn reply_to(&self, request: Request) -> Reply {
        let reply = match request {
            Request::Write { peer, data, timeout_ms } => self.peer(&peer).await.write(data, None, timeout_ms).await,
            Request::WriteOnce { peer, id, data, timeout_ms } => {
                self.peer(&peer).await.write(data, Some(id), timeout_ms).await
            }
            Request::Query { peer, request, timeout_ms } => self.peer(&peer).await.query(&request, timeout_ms).await,
            Request::Logs { peer, scope, after, wait_ms } => self.peer(&peer).await.logs(scope, after, wait_ms).await,
            _ => Err(malformed()),
        };
        reply.unwrap_or_else(Reply::Failed)
    }

    /// Waits until the peer of this name handles requests.
    async fn peer(&self, name: &str) -> Peer {
        let peer = Peer { node: self.number, cluster: self.clusters[name].clone() };
        peer.running().await;
        peer
    }
}

impl Peer {
    async fn running(&self) {
        self.cluster.wait_until(|cluster| !cluster.hung.contains(&self.node)).await;
    }

    /// Returns whether the condition has held in time. A peer that hangs does not time out either.
    async fn wait_until(&self, timeout_ms: u64, holds: impl FnMut(&Cluster) -> bool) -> bool {
        let waited = timeout(Duration::from_millis(timeout_ms), self.cluster.wait_until(holds)).await;
        self.running().await;
        waited.is_ok()
    }

    /// Waits until there is a leader to confirm a read.
    async fn read_index(&self, timeout_ms: u64) -> Result<(), RequestError> {
        self.cluster.get().check_member(self.node)?;
        let has_leader = self.wait_until(timeout_ms, |cluster| cluster.leader.is_some()).await;
        if has_leader { Ok(()) } else { Err(RequestError::NoLeader) }
    }

    async fn write(&self, data: Bytes, request_id: Option<String>, timeout_ms: u64) -> Result<Reply, RequestError> {
        self.cluster.get().check_leader(self.node)?;
        let id = number_in(&data);
        let term = self.cluster.get().term;
        self.cluster.update(|cluster| cluster.record(Work::Write(id)));

        sleep(COMMIT_DELAY).await;
        let is_decided = self.wait_until(timeout_ms, |cluster| cluster.leader.is_some()).await;
        // A new leader has the entries of half the writes that were in flight.
        let is_committed = self.cluster.get().term == term || id.is_multiple_of(2);
        let index = is_committed.then(|| self.cluster.update(|cluster| cluster.write(data, request_id)));
        match index {
            _ if !is_decided => Err(RequestError::Unknown),
            Some(index) => Ok(Reply::Written { index, reply: Ok(Bytes::new()) }),
            None => Err(RequestError::NotApplied),
        }
    }

    async fn query(&self, request: &[u8], timeout_ms: u64) -> Result<Reply, RequestError> {
        self.read_index(timeout_ms).await?;
        Ok(Reply::Answered { reply: Ok(self.cluster.update(|cluster| cluster.query(request, false))) })
    }

    async fn serve_session(
        &self,
        start: SessionStart,
        mut requests: mpsc::UnboundedReceiver<SessionRequest>,
        responder: Responder,
    ) {
        let mut stream = match self.cluster.update(|cluster| cluster.attach(self.node, start)) {
            Ok(stream) => stream,
            Err(last) => return responder.send(&last),
        };
        let delay = self.cluster.get().attach_delay;
        if !delay.is_zero() {
            sleep(delay).await;
        }
        responder.send(&SessionEvent::Attached { session: stream.session });

        loop {
            self.cluster.update(|cluster| cluster.fire(&mut stream)).iter().for_each(|event| responder.send(event));
            let index = self.cluster.get().index();
            let request = tokio::select! {
                biased;
                () = self.cluster.wait_until(|it| it.index() != index || it.end_of(&stream).is_some()) => None,
                request = requests.recv() => match request {
                    None => return,
                    request => request,
                },
            };

            self.running().await;
            if let Some(last) = self.cluster.get().end_of(&stream) {
                return responder.send(&last);
            }
            match request.and_then(|request| self.cluster.update(|cluster| cluster.serve(&mut stream, request))) {
                Some(last @ SessionEvent::Ended(_)) => return responder.send(&last),
                Some(event) => responder.send(&event),
                None => {}
            }
        }
    }

    async fn read_events(&self, read: ReadEvents, timeout_ms: u64) -> Result<Page, RequestError> {
        self.read_index(timeout_ms).await?;
        let after = match read.start {
            Start::Oldest => Index::ZERO,
            Start::Now => self.cluster.get().index(),
            Start::After(cursor) => cursor.index,
        };
        self.wait_until(read.wait_ms, |cluster| cluster.index() > after || !cluster.members.contains(&self.node)).await;
        self.cluster.get().check_member(self.node)?;
        Ok(self.cluster.update(|cluster| cluster.page_after(after)))
    }

    async fn serve_live(&self, request: &Bytes, timeout_ms: u64, writer: &mut FrameWriter) -> Result<(), FrameError> {
        if let Err(error) = self.read_index(timeout_ms).await {
            return writer.write(&codec::encode(&Reply::Failed(error))).await;
        }
        let arguments = live_function().decode_arguments(&Call::decode(request).unwrap().arguments).unwrap();
        let [Value::U32(answer_bytes)] = arguments[..] else { panic!("{arguments:?}") };
        self.cluster.update(|cluster| cluster.record(Work::LiveQuery));

        while self.cluster.get().members.contains(&self.node) {
            let index = self.cluster.get().index();
            let mut answer = Vec::new();
            Value::String(String::from_utf8(payload(index.0, answer_bytes as usize).into()).unwrap())
                .encode(&mut answer);
            writer.write(&codec::encode(&Reply::Live { index, reply: Ok(answer.into()) })).await?;

            self.cluster.wait_until(|it| it.index() != index || !it.members.contains(&self.node)).await;
            self.running().await;
        }
        Ok(())
    }

    /// The component logs each write, and no query.
    async fn logs(&self, scope: LogScope, after: Option<LogCursor>, wait_ms: u64) -> Result<Reply, RequestError> {
        let count = |cluster: &Cluster| if scope == LogScope::Replicated { cluster.index().0 } else { 0 };
        if let Some(after) = after {
            self.wait_until(wait_ms, |cluster| count(cluster) > after.records).await;
        }

        let cluster = self.cluster.get();
        let record = |index| LogRecord {
            time_ms: 0,
            level: LogLevel::Info,
            function: "apply".to_owned(),
            caller: None,
            index: Index(index),
            last_index: Index(index),
            failure: None,
            text: String::new(),
        };
        Ok(Reply::Logs(LogPage {
            records: (after.map_or(0, |after| after.records) + 1..=count(&cluster)).map(record).collect(),
            cursor: LogCursor { log: self.node as u64, records: count(&cluster) },
            dropped: 0,
            dropped_through: Index::ZERO,
            members: cluster.member_peers(),
            is_current: true,
        }))
    }

    /// Sends a frame for each write. Aborts at the end if the peer has left its cluster meanwhile.
    async fn send_backup(&self, writer: &mut FrameWriter) -> Result<(), FrameError> {
        writer.write(&codec::encode(&Reply::BackupFollows)).await?;
        let log = self.cluster.get().log.clone();
        send_slowly(writer, log).await?;

        let Err(error) = self.cluster.get().check_member(self.node) else { return Ok(()) };
        send_slowly(writer, vec![Bytes::new(), codec::encode(&Reply::Failed(error)).into()]).await
    }

    /// Sends a key for each write.
    async fn send_data(&self, writer: &mut FrameWriter) -> Result<(), FrameError> {
        let index = self.cluster.get().index();
        writer.write(&codec::encode(&Reply::DataFollows { index, description: None })).await?;

        let log = self.cluster.get().log.clone();
        let items = log.into_iter().map(|key| vec![DataItem::Key { key, value: Bytes::new(), lifetime: None }]);
        let parts = items.map(DataPart::Items).chain([DataPart::End]);
        send_slowly(writer, parts.map(|part| codec::encode(&Reply::Data(part)).into()).collect()).await
    }
}

async fn send_slowly(writer: &mut FrameWriter, frames: Vec<Bytes>) -> Result<(), FrameError> {
    for frame in frames {
        sleep(DOWNLOAD_PAUSE).await;
        writer.write(&frame).await?;
    }
    Ok(())
}

/// The refusal of a request that the node cannot decode.
fn malformed() -> RequestError {
    RequestError::Invalid { reason: NodeRefusal::Malformed { error: "an unknown request" }.encode() }
}
