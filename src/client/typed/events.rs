//! Follows a stream of events.

use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;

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
/// It asks for events only while it is awaited, so a consumer that pauses takes no memory on either side.
pub struct Events {
    session: LightSession,
    stream: String,
    cursor: Cursor,
    /// The entries of the current page that were not returned yet, and the last index that the page covers.
    records: Bytes,
    through: Index,
    format: Option<EventFormat>,
    format_id: u64,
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
    /// # Errors
    /// [`EventsError`].
    pub async fn events(&self, stream: &str, start: Start) -> Result<Events, EventsError> {
        let session = self.for_any_peer();
        let page = poll(&session, (stream, start, 0), Duration::ZERO).await?;

        let (stream, cursor, through) = (stream.to_owned(), page.after, page.after.index);
        let mut events = Events { session, stream, cursor, records: Bytes::new(), through, format: None, format_id: 0 };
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
    /// [cursor](Self::cursor). One arrives about a second after any write, and every ten seconds.
    ///
    /// # Errors
    /// [`EventsError`]. No error moves the cursor.
    pub async fn next_or_progress(&mut self) -> Result<Option<EventEntry>, EventsError> {
        self.fill(POLL_WAIT).await?;
        self.try_next()
    }

    /// Asks for the next page, unless the current one has entries left.
    pub(crate) async fn fill(&mut self, max_wait: Duration) -> Result<(), EventsError> {
        if !self.records.is_empty() {
            return Ok(());
        }
        // Boxed, because its future is large, and would be copied for each entry.
        let polling =
            Box::pin(poll(&self.session, (&self.stream, Start::After(self.cursor), self.format_id), max_wait));
        let page = polling.await?;
        self.begin_page(page)
    }

    /// Returns the next entry if it has already arrived.
    ///
    /// # Errors
    /// [`EventsError`] if it cannot be read.
    pub fn try_next(&mut self) -> Result<Option<EventEntry>, EventsError> {
        if self.records.is_empty() {
            return Ok(None);
        }
        let mut rest = self.records.clone();
        let record = Record::take(&mut rest).filter(|it| it.index > self.cursor.index && it.index <= self.through);
        let Record { index, time_ms, mut events } = record.ok_or_else(|| unreadable("a page is damaged".to_owned()))?;
        if let Some(format) = &self.format {
            for event in &mut events {
                *event = format.to_json(event).map_err(unreadable)?.to_string().into();
            }
        }

        self.cursor = self.cursor.at(if rest.is_empty() { self.through } else { index });
        // Even an empty slice can keep its page in memory.
        self.records = if rest.is_empty() { Bytes::new() } else { rest };
        Ok(Some(EventEntry { index, time_ms, cursor: self.cursor.at(index), events, is_json: self.format.is_some() }))
    }

    /// The size of the entries that have arrived and were not returned yet.
    #[cfg(feature = "server")]
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.records.len()
    }

    fn begin_page(&mut self, page: Page) -> Result<(), EventsError> {
        if page.records.is_empty() {
            self.cursor = self.cursor.at(page.through.max(self.cursor.index));
            return Ok(());
        }
        if page.format_id != self.format_id {
            (self.format, self.format_id) = (EventFormat::parse(&page.format).map_err(unreadable)?, page.format_id);
        }
        (self.records, self.through) = (page.records, page.through);
        Ok(())
    }
}

async fn poll(
    session: &LightSession,
    (stream, start, known_format): (&str, Start, u64),
    max_wait: Duration,
) -> Result<Page, EventsError> {
    let request = |wait_ms| EventsRequest::Read(ReadEvents { stream: stream.to_owned(), start, known_format, wait_ms });
    Ok(session.ask_events::<Result<Page, StreamRefusal>>(request, max_wait).await??)
}

fn unreadable(reason: String) -> EventsError {
    SessionError::Failed(RequestError::Invalid { reason }).into()
}
