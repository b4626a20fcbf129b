//! Consumers that follow a stream from its oldest event. Now and then they pause, or begin again at their cursor.

use std::time::Duration;

use rand::RngExt as _;
use serde_json::Value;
use tokio::time::{Instant, sleep};
use zraft::client::{Cursor, EventEntry, Events, EventsError, LightSession, SessionError, Start};
use zraft::protocol::RequestError;
use zraft_test_support::chaos::history::{Answer, Call, Outcome, StreamEntry};

use super::http::EventSource;
use super::worker::Worker;

const RETRY_PAUSE: Duration = Duration::from_millis(200);
const SHORT_PAUSE: Duration = Duration::from_millis(500);
/// Shorter than the time for which the old nodes keep running after a move.
const LONG_PAUSE: Duration = Duration::from_secs(3);
/// How long a consumer can take to catch up once all writes have stopped.
const MAX_CATCH_UP: Duration = Duration::from_secs(60);
/// Maximum number of entries per operation.
const MAX_ENTRIES: usize = 100;
/// The status of `cursor-expired`.
const GONE: u64 = 410;

/// A stream whose events have IDs.
#[derive(Clone, Copy)]
pub struct Stream {
    pub cluster: &'static str,
    pub name: &'static str,
    /// Reads the ID of an event.
    pub id: fn(&[u8]) -> Option<u64>,
}

/// How a consumer reaches its stream.
#[derive(Clone, Copy)]
pub enum Route {
    RustClient,
    /// Only for the stream of a service.
    ServerSentEvents,
}

struct Consumer {
    worker: Worker,
    stream: Stream,
    session: LightSession,
    cursor: Option<Cursor>,
    events: Option<Events>,
    source: Option<EventSource>,
}

/// Why a consumer has got nothing.
enum Failure {
    /// A fault can explain it.
    Unavailable,
    /// No fault ends a cursor or changes an event.
    Broken(String),
}

/// Follows a stream until all writes have stopped, and it has seen them.
pub async fn run(worker: Worker, stream: Stream, route: Route) {
    let session = worker.light(stream.cluster);
    let mut consumer = Consumer { worker, stream, session, cursor: None, events: None, source: None };
    while !consumer.worker.is_quiet() {
        if !consumer.consume(route).await {
            return;
        }
        consumer.dawdle().await;
    }

    let (called_ns, deadline, mut end) = (consumer.worker.now_ns(), Instant::now() + MAX_CATCH_UP, None);
    while Instant::now() < deadline {
        if end.is_none() {
            end = consumer.session.streams().await.ok().map(|streams| streams.now.index());
        }
        let has_all = consumer.cursor.zip(end).is_some_and(|(cursor, end)| cursor.index() >= end);
        if has_all || !consumer.consume(route).await {
            return;
        }
    }
    consumer.worker.record_since(called_ns, Call::Consume, Outcome::Failed("it has not caught up".to_owned()));
}

impl Consumer {
    /// Reads and records the next entries or a progress mark. Returns whether the stream can continue.
    async fn consume(&mut self, route: Route) -> bool {
        let called_ns = self.worker.now_ns();
        let read = match route {
            Route::RustClient => self.read_by_client().await,
            Route::ServerSentEvents => self.read_by_http().await,
        };
        match read {
            Ok((entries, cursor)) => {
                self.cursor = Some(cursor);
                let answer = Answer::Entries { entries, through: cursor.index().0 };
                self.worker.record_since(called_ns, Call::Consume, Outcome::Ok(answer));
            }
            Err(Failure::Unavailable) => sleep(RETRY_PAUSE).await,
            Err(Failure::Broken(why)) => {
                self.worker.record_since(called_ns, Call::Consume, Outcome::Ok(Answer::Broken(why)));
                return false;
            }
        }
        true
    }

    /// Mostly returns at once, so that the consumer also waits at the end of the stream.
    async fn dawdle(&mut self) {
        match self.worker.rng.random_range(0..100) {
            0 => self.worker.pause(LONG_PAUSE).await,
            1 => (self.events, self.source) = (None, None),
            2..15 => self.worker.pause(SHORT_PAUSE).await,
            _ => {}
        }
    }

    /// After an error, the client must resume by itself.
    async fn read_by_client(&mut self) -> Result<(Vec<StreamEntry>, Cursor), Failure> {
        let events = match &mut self.events {
            Some(events) => events,
            none => none
                .insert(self.session.events(self.stream.name, self.cursor.map_or(Start::Oldest, Start::After)).await?),
        };
        let (mut entries, mut next) = (Vec::new(), events.next_or_progress().await?);
        while let Some(EventEntry { index, time_ms, events: emitted, .. }) = next {
            entries.push(StreamEntry { index: index.0, time_ms, ids: self.stream.ids(&emitted)? });
            next = if entries.len() < MAX_ENTRIES { events.try_next()? } else { None };
        }
        Ok((entries, events.cursor()))
    }

    /// After an error, connects to a random node with the ID of the last message, as a browser would.
    async fn read_by_http(&mut self) -> Result<(Vec<StreamEntry>, Cursor), Failure> {
        let mut source = match self.source.take() {
            Some(source) => source,
            None => {
                let last_id = self.cursor.map(|cursor| cursor.to_string());
                let opened = self.worker.endpoint(self.stream.cluster).follow(self.stream.name, last_id).await;
                match opened.map_err(|_| Failure::Unavailable)? {
                    (200, source) => source,
                    (status, _) => return Err(Failure::of_status(status.into())),
                }
            }
        };
        let message = source.next().await.map_err(|_| Failure::Unavailable)?;
        let malformed = || Failure::Broken(format!("a message is malformed: {message:?}"));
        let data: Value = message.get("data").and_then(|data| data.parse().ok()).ok_or_else(malformed)?;

        let entries = match message.get("event").map(String::as_str) {
            Some("problem") => return Err(Failure::of_status(data["status"].as_u64().ok_or_else(malformed)?)),
            Some("progress") => Vec::new(),
            _ => {
                let (index, time_ms) = data["index"].as_u64().zip(data["time_ms"].as_u64()).ok_or_else(malformed)?;
                let events: Vec<_> = data["events"].as_array().into_iter().flatten().map(Value::to_string).collect();
                vec![StreamEntry { index, time_ms, ids: self.stream.ids(&events)? }]
            }
        };
        self.source = Some(source);
        Ok((entries, message.get("id").and_then(|id| id.parse().ok()).ok_or_else(malformed)?))
    }
}

impl Stream {
    fn ids(&self, events: &[impl AsRef<[u8]>]) -> Result<Vec<u64>, Failure> {
        let malformed = |event: &[u8]| Failure::Broken(format!("an event is malformed: {}", event.escape_ascii()));
        events.iter().map(|event| (self.id)(event.as_ref()).ok_or_else(|| malformed(event.as_ref()))).collect()
    }
}

impl Failure {
    fn of_status(status: u64) -> Self {
        if status == GONE { Self::Broken("the cursor has expired".to_owned()) } else { Self::Unavailable }
    }
}

impl From<EventsError> for Failure {
    fn from(error: EventsError) -> Self {
        match error {
            EventsError::Refused(_) | EventsError::Session(SessionError::Failed(RequestError::Invalid { .. })) => {
                Self::Broken(error.to_string())
            }
            _ => Self::Unavailable,
        }
    }
}
