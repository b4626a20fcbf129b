//! Follows a stream of events.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;

use crate::client::shared_polls::{GroupKey, PollGroup, PollResult, SendPoll, SharedPoll};
use crate::client::{LightSession, SessionError};
use crate::description::streams::EventFormat;
use crate::protocol::extension::EventsRequest;
use crate::protocol::{Cursor, Page, ReadEvents, Record, RequestError, Start, StreamRefusal, Streams};
use crate::types::Index;

/// How long a node may wait for events before it answers with a progress mark.
const POLL_WAIT: Duration = Duration::from_secs(10);

/// All events that one entry of the log has added to a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct EventEntry {
    /// The entry. It is the index that the write returned.
    pub index: Index,
    /// Its time, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The position after it.
    pub cursor: Cursor,
    /// The events in the order in which they were emitted: a backend's bytes, or JSON for a service.
    pub events: Vec<Bytes>,
    /// Whether the events are those of a service.
    pub is_json: bool,
}

/// Why a stream has no next entry.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum EventsError {
    /// The stream cannot be read, or not from this cursor.
    #[error(transparent)]
    Refused(#[from] StreamRefusal),
    /// No peer has answered in time, or the client may not read the cluster. Asking again continues at the same cursor.
    #[error(transparent)]
    Session(#[from] SessionError),
}

/// A consumer of a stream. It gets each entry once and in order, and fails over to other peers by itself.
///
/// It asks for the next page of events only when it is awaited, so a consumer that pauses holds at most one page.
/// The consumers of one [`Client`](crate::client::Client) that wait for the same page share one request.
pub struct Events {
    group: Arc<PollGroup>,
    cursor: Cursor,
    /// The entries of the current page that were not returned yet, and the last index that the page covers.
    records: Bytes,
    through: Index,
    format: Option<Arc<EventFormat>>,
    format_id: u64,
    encoded_format: Bytes,
    /// The request for the page after the cursor. There is none while entries are left.
    pending: Option<Arc<SharedPoll>>,
}

impl EventEntry {
    /// Reads the events from JSON.
    ///
    /// # Errors
    /// If one of them is not a `T` in JSON.
    pub fn json<T: DeserializeOwned>(&self) -> Result<Vec<T>, serde_json::Error> {
        self.events.iter().map(|event| serde_json::from_slice(event)).collect()
    }
}

impl LightSession {
    /// Lists the streams that this client may read.
    ///
    /// # Errors
    /// [`SessionError`].
    pub async fn streams(&self) -> Result<Streams, SessionError> {
        self.ask_events(|_| EventsRequest::Streams, Duration::ZERO).await
    }

    /// Begins to follow a stream. With [`Start::Now`], it gets the events of all writes that begin after this has returned.
    ///
    /// If many consumers of a stream begin at once, they take turns. The timeout does not count that wait as long as the
    /// cluster answers.
    ///
    /// # Errors
    /// [`EventsError`].
    pub async fn events(&self, stream: &str, start: Start) -> Result<Events, EventsError> {
        let session = Arc::new(self.for_any_peer());
        let read = ReadEvents { stream: stream.to_owned(), start, known_format: 0, wait_ms: 0 };
        let first_poll = Box::pin(poll(Arc::clone(&session), read, Duration::ZERO));

        let stream = stream.to_owned();
        let key = GroupKey { members: self.selector().members(), stream: stream.clone(), options: self.options() };
        let send: SendPoll = Box::new(move |after, known_format| {
            let read = ReadEvents { stream: stream.clone(), start: Start::After(after), known_format, wait_ms: 0 };
            Box::pin(poll(Arc::clone(&session), read, POLL_WAIT))
        });

        let group = self.client().poll_groups.join(key, send);
        let page = group.first_polls.run(self.options().request_timeout, first_poll).await??;

        let mut events = Events {
            group,
            cursor: page.after,
            records: Bytes::new(),
            through: page.after.index,
            format: None,
            format_id: 0,
            encoded_format: Bytes::new(),
            pending: None,
        };
        events.begin_page(page)?;
        Ok(events)
    }
}

impl Events {
    /// The position after all entries that were returned. It also moves while only other streams have events. To continue
    /// after a restart, store it together with what was made of the events, and pass it in [`Start::After`].
    #[must_use]
    pub fn cursor(&self) -> Cursor {
        self.cursor
    }

    /// Waits for the next entry. Cancel safe.
    ///
    /// # Errors
    /// [`EventsError`]. No error moves the cursor.
    pub async fn next(&mut self) -> Result<EventEntry, EventsError> {
        loop {
            if let Some(entry) = self.next_or_progress().await? {
                return Ok(entry);
            }
        }
    }

    /// Like [`next`](Self::next), but also returns for a progress mark, with `None`: there are no further events up to the
    /// [cursor](Self::cursor). One arrives about a second after any write, and every ten seconds. Cancel safe.
    ///
    /// # Errors
    /// [`EventsError`]. No error moves the cursor.
    pub async fn next_or_progress(&mut self) -> Result<Option<EventEntry>, EventsError> {
        self.wait_for_page().await?;
        self.try_next()
    }

    /// Waits for entries or a progress mark, unless entries are left. Cancel safe.
    pub(crate) async fn wait_for_page(&mut self) -> Result<(), EventsError> {
        if self.records.is_empty() {
            let join = || self.group.poll(self.cursor, self.format_id, &self.encoded_format);
            let result = self.pending.get_or_insert_with(join).result().await;
            self.pending = None;
            self.begin_page(result??)?;
        }
        Ok(())
    }

    /// Returns the next entry if it has already arrived.
    ///
    /// # Errors
    /// [`EventsError`] if it cannot be read.
    pub fn try_next(&mut self) -> Result<Option<EventEntry>, EventsError> {
        self.try_next_within(usize::MAX)
    }

    /// Like [`try_next`](Self::try_next), but fails if the entry's events exceed `max_bytes` as JSON.
    pub(crate) fn try_next_within(&mut self, mut max_bytes: usize) -> Result<Option<EventEntry>, EventsError> {
        if self.records.is_empty() {
            return Ok(None);
        }
        let mut rest = self.records.clone();
        let record = Record::take(&mut rest).filter(|it| it.index > self.cursor.index && it.index <= self.through);
        let Record { index, time_ms, mut events } = record.ok_or_else(|| unreadable("a page is damaged".to_owned()))?;
        if let Some(format) = &self.format {
            for event in &mut events {
                *event = format.to_text(event, max_bytes).map_err(unreadable)?.into();
                max_bytes = max_bytes.saturating_sub(event.len());
            }
        }

        self.advance(index, rest);
        Ok(Some(EventEntry { index, time_ms, cursor: self.cursor.at(index), events, is_json: self.format.is_some() }))
    }

    /// The size of the entries that have arrived and were not returned yet.
    #[cfg(feature = "server")]
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.records.len()
    }

    /// The cursor and the stored size of the next entry, if it has arrived.
    #[cfg(feature = "server")]
    pub(crate) fn peek(&self) -> Option<(Cursor, usize)> {
        Record::peek(&self.records).map(|(index, size_bytes)| (self.cursor.at(index), size_bytes))
    }

    /// Passes the next entry without decoding it, and returns a consumer that is still before it.
    #[cfg(feature = "server")]
    pub(crate) fn skip_entry(&mut self) -> Self {
        let before = Self {
            group: Arc::clone(&self.group),
            records: self.records.clone(),
            format: self.format.clone(),
            encoded_format: self.encoded_format.clone(),
            pending: None,
            ..*self
        };
        if let Some((index, size_bytes)) = Record::peek(&self.records) {
            self.advance(index, self.records.slice(size_bytes..));
        }
        before
    }

    /// Moves past the entry `index`, which `rest` follows in the page.
    fn advance(&mut self, index: Index, rest: Bytes) {
        self.cursor = self.cursor.at(if rest.is_empty() { self.through } else { index });
        // Even an empty slice can keep its page in memory.
        self.records = if rest.is_empty() { Bytes::new() } else { rest };
    }

    fn begin_page(&mut self, page: Page) -> Result<(), EventsError> {
        assert!(self.records.is_empty(), "a page replaces no unread entries");
        if page.records.is_empty() {
            self.cursor = self.cursor.at(page.through.max(self.cursor.index));
            return Ok(());
        }
        if page.format_id != self.format_id {
            self.format = EventFormat::parse(&page.format).map_err(unreadable)?.map(Arc::new);
            self.format_id = page.format_id;
            self.encoded_format = page.format;
        }
        self.records = page.records;
        self.through = page.through;
        Ok(())
    }
}

async fn poll(session: Arc<LightSession>, read: ReadEvents, max_wait: Duration) -> PollResult {
    let request = |wait_ms| EventsRequest::Read(ReadEvents { wait_ms, ..read.clone() });
    session.ask_events(request, max_wait).await
}

fn unreadable(reason: String) -> EventsError {
    SessionError::Failed(RequestError::Invalid { reason }).into()
}
