//! Pushes streams to endpoints, one event at a time and in order, as Standard Webhooks specifies.
//!
//! A push is a consumer like any other, whose cursor is in the replicated state. That is not updated for every event, so a
//! new leader repeats the last few, with the IDs that they had.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use chrono::{DateTime, SecondsFormat};
use data_encoding::{BASE64, HEXLOWER};
use serde_json::json;
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use super::backoff::Failed;
use super::endpoint::failure_of;
use super::leader::Leader;
use crate::codec;
use crate::description::streams::EventFormat;
use crate::machine::{Caller, Event, OutsideCommand, Push};
use crate::protocol::{Cursor, HttpRequest, Page, PushInfo, ReadEvents, Record, SendFailure, Start};
use crate::settings::ExtendedSettings;
use crate::types::{Digest, Index};

/// The time between two entries with the progress of a push, unless it delivers [`PROGRESS_BYTES`] sooner.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// A new leader continues at the stored cursor, so that must stay within even the smallest retention.
const PROGRESS_BYTES: u64 = ExtendedSettings::MIN_EVENT_RETENTION_BYTES / 4;

/// How long a poll waits for events.
const POLL_WAIT_MS: u64 = 10_000;

/// The pause after the machine could not be read.
const READ_PAUSE: Duration = Duration::from_millis(500);

/// With this status, a receiver asks for no further messages.
const GONE: u16 = 410;

/// The pushes of one cluster.
pub(super) struct Pushes {
    leader: Arc<Leader>,
    /// `None` once the sender has stopped.
    running: Mutex<Option<BTreeMap<String, Running>>>,
}

/// A push with its task, which ends when this is dropped.
struct Running {
    pusher: Arc<Pusher>,
    task: AbortHandle,
}

struct Pusher {
    leader: Arc<Leader>,
    name: String,
    /// As it was when the task began.
    push: Push,
    /// The last entry with events that were all delivered.
    delivered: watch::Sender<Index>,
    /// Ends the wait for the next entry with the progress.
    progress_due: Notify,
    has_read: AtomicBool,
    trouble: Mutex<Trouble>,
    retry: Notify,
}

#[derive(Default)]
struct Trouble {
    failure: Option<SendFailure>,
    stopped: Option<String>,
}

impl Pushes {
    pub(super) fn new(leader: Arc<Leader>) -> Self {
        Self { leader, running: Mutex::new(Some(BTreeMap::new())) }
    }

    /// Runs exactly these pushes.
    pub(super) fn update(&self, pushes: BTreeMap<String, Push>) {
        let Some(running) = &mut *self.running() else { return };
        running.retain(|name, it| pushes.get(name).is_some_and(|push| push.set_at == it.pusher.push.set_at));
        for (name, push) in pushes {
            running.entry(name.clone()).or_insert_with(|| {
                let pusher = Arc::new(Pusher::new(Arc::clone(&self.leader), name, push));
                Running { task: tokio::spawn(Arc::clone(&pusher).run()).abort_handle(), pusher }
            });
        }
    }

    /// Stops all pushes, and commits their last progress. Otherwise retention could overtake what they have delivered.
    pub(super) async fn pause(&self) {
        let stopped: Vec<_> = self.running().iter().flatten().map(|(_, running)| running.stop()).collect();
        for pusher in stopped {
            let through = *pusher.delivered.borrow();
            if through > pusher.push.cursor.index() {
                pusher.commit(through).await;
            }
        }

        // Until now, a listing needed them, because their stored cursors can have expired.
        self.update(BTreeMap::new());
    }

    pub(super) fn close(&self) {
        *self.running() = None;
    }

    /// The numbers of failing and of stopped pushes.
    pub(super) fn counts(&self) -> (u64, u64) {
        self.running().iter().flatten().fold((0, 0), |(failing, stopped), (_, running)| {
            let trouble = running.pusher.trouble();
            (failing + u64::from(trouble.failure.is_some()), stopped + u64::from(trouble.stopped.is_some()))
        })
    }

    /// Returns whether the push was waiting.
    pub(super) fn retry(&self, name: &str) -> bool {
        let Some(pusher) = self.find(name) else { return false };
        let trouble = pusher.trouble();
        let is_waiting = trouble.failure.is_some() || trouble.stopped.is_some();
        if is_waiting {
            pusher.retry.notify_one();
        }
        is_waiting
    }

    /// Adds what only the task of a push knows.
    pub(super) fn describe(&self, info: &mut PushInfo) {
        let Some(pusher) = self.find(&info.name) else { return };
        let trouble = pusher.trouble();
        info.failure.clone_from(&trouble.failure);
        // Once a task has read, it can be ahead of the stored cursor, whose expiry then means nothing.
        if pusher.has_read.load(Ordering::Relaxed) || trouble.stopped.is_some() {
            info.stopped.clone_from(&trouble.stopped);
        }
        info.cursor = info.cursor.at(*pusher.delivered.borrow());
    }

    fn find(&self, name: &str) -> Option<Arc<Pusher>> {
        Some(Arc::clone(&self.running().as_ref()?.get(name)?.pusher))
    }

    fn running(&self) -> MutexGuard<'_, Option<BTreeMap<String, Running>>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Running {
    fn stop(&self) -> Arc<Pusher> {
        self.task.abort();
        Arc::clone(&self.pusher)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Pusher {
    fn new(leader: Arc<Leader>, name: String, push: Push) -> Self {
        Self {
            leader,
            name,
            delivered: watch::Sender::new(push.cursor.index()),
            push,
            progress_due: Notify::new(),
            has_read: AtomicBool::new(false),
            trouble: Mutex::default(),
            retry: Notify::new(),
        }
    }

    async fn run(self: Arc<Self>) {
        tokio::join!(self.deliver_or_stop(), self.commit_progress());
    }

    async fn deliver_or_stop(&self) {
        loop {
            let Err(reason) = self.deliver().await;
            tracing::error!(cluster = self.leader.name, push = self.name, reason, "a push has stopped");
            *self.trouble() = Trouble { failure: None, stopped: Some(reason) };
            self.retry.notified().await;
            *self.trouble() = Trouble::default();
        }
    }

    /// Delivers events, until the push needs an operator.
    async fn deliver(&self) -> Result<Infallible, String> {
        let mut cursor = self.push.cursor.at(*self.delivered.borrow());
        let mut recent_bytes = 0;
        loop {
            let Page { through, format, mut records, .. } = self.read(cursor, POLL_WAIT_MS).await?;
            self.has_read.store(true, Ordering::Relaxed);
            let format = EventFormat::parse(&format)?;
            while !records.is_empty() {
                let record = Record::take(&mut records).ok_or("a page of the stream is damaged")?;
                for position in 0..record.events.len() {
                    let (id, request) = self.message(&record, position, format.as_ref())?;
                    self.send(&id, &request, cursor).await?;
                }
                cursor = cursor.at(record.index);
                self.delivered.send_replace(record.index);

                recent_bytes +=
                    record.events.iter().map(|event| event.len() + Event::OVERHEAD_BYTES).sum::<usize>() as u64;
                if recent_bytes >= PROGRESS_BYTES {
                    self.progress_due.notify_one();
                    recent_bytes = 0;
                }
            }
            cursor = cursor.at(through);
        }
    }

    async fn read(&self, cursor: Cursor, wait_ms: u64) -> Result<Page, String> {
        let read =
            ReadEvents { stream: self.push.stream.clone(), start: Start::After(cursor), known_format: 0, wait_ms };
        loop {
            match self.leader.feed.poll(&Caller::host(), &read).await {
                Ok(Ok(page)) => return Ok(Page::clone(&page)),
                Ok(Err(refusal)) => return Err(cannot_continue(refusal.to_string())),
                Err(_) => sleep(READ_PAUSE).await,
            }
        }
    }

    /// Returns the ID and the request for an event. The ID covers its contents, because a restored cluster can have other
    /// events at the same index.
    fn message(
        &self,
        record: &Record,
        position: usize,
        format: Option<&EventFormat>,
    ) -> Result<(String, HttpRequest), String> {
        let event = &record.events[position];
        let digest = Digest::of(&codec::encode(&(self.push.salt, record.index, record.time_ms, position, event)));
        let time = i64::try_from(record.time_ms).ok().and_then(DateTime::from_timestamp_millis).unwrap_or_default();

        let mut body = json!({
            "type": self.push.stream,
            "timestamp": time.to_rfc3339_opts(SecondsFormat::Millis, true),
            "cluster": self.leader.name,
            "index": record.index.0,
            "position": position,
        });
        match format {
            Some(format) => body["data"] = format.to_json(event)?,
            None => (body["data"], body["base64"]) = (json!(BASE64.encode(event)), json!(true)),
        }

        let headers = vec![("content-type".to_owned(), "application/json".to_owned())];
        let (path, body) = (self.push.path.clone(), Bytes::from(body.to_string()));
        Ok((
            format!("msg_{}", HEXLOWER.encode(&digest.0[..16])),
            HttpRequest { method: "POST".to_owned(), path, headers, body },
        ))
    }

    /// Retries a message until it is accepted, or retention overtakes `cursor`.
    async fn send(&self, id: &str, request: &HttpRequest, cursor: Cursor) -> Result<(), String> {
        let Leader { name: cluster, endpoints, .. } = &*self.leader;
        loop {
            let attempt = async {
                endpoints.check_push(cluster, &self.push.endpoint)?;
                endpoints.endpoint(cluster, &self.push.endpoint)?.slot().await.send(request, id).await
            };
            let failed: Failed = match attempt.await {
                Ok(response) if (200..300).contains(&response.status) => break,
                Ok(response) if response.status == GONE => return Err("the endpoint has answered 410 Gone".to_owned()),
                Ok(response) => failure_of(&response),
                Err(failed) => failed,
            };

            self.leader.warn(&self.push.endpoint, &failed.reason);
            let pause = failed.record(&mut self.trouble().failure);
            drop(timeout(pause, self.retry.notified()).await);
            self.read(cursor, 0).await?;
        }
        self.trouble().failure = None;
        Ok(())
    }

    async fn commit_progress(&self) {
        let mut delivered = self.delivered.subscribe();
        let mut committed = self.push.cursor.index();
        while let Ok(through) = delivered.wait_for(|index| *index > committed).await.map(|index| *index) {
            self.commit(through).await;
            committed = through;
            drop(timeout(PROGRESS_INTERVAL, self.progress_due.notified()).await);
        }
    }

    async fn commit(&self, through: Index) {
        self.leader.commit(OutsideCommand::Pushed { name: self.name.clone(), set_at: self.push.set_at, through }).await;
    }

    fn trouble(&self) -> MutexGuard<'_, Trouble> {
        self.trouble.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Why a push has stopped, when its stream has refused it.
pub(super) fn cannot_continue(reason: String) -> String {
    reason + "; a retry cannot help, so move the push with --after, or remove it"
}

/// Like [`cannot_continue`], while sending is paused. The leader's feed can still have events that retention has deleted.
pub(super) fn might_not_continue(reason: String) -> String {
    reason + "; if the push is still stopped after sending has resumed, move it with --after, or remove it"
}

/// Describes a push as the replicated state has it.
pub(super) fn info((name, Push { stream, endpoint, path, cursor, .. }): (String, Push)) -> PushInfo {
    PushInfo { name, stream, endpoint, path, cursor, failure: None, stopped: None }
}
