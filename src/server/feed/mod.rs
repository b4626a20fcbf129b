//! Serves the streams of one peer to its consumers.
//!
//! Consumers poll: each asks for the page after its cursor, and the node waits until there is one. So a consumer that stops
//! reading costs nothing, and one that falls behind gets larger pages. The node keeps nothing for it between polls.
//!
//! Those that are up to date share a [`tail`], which reads each new event from the machine once. The others read from the
//! machine themselves.

mod shared_page;
mod tail;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::Instant;

use crate::machine::{Caller, Machine, StreamAccess};
use crate::protocol::{MAX_STREAMS, Page, ReadEvents, RequestError, Start, StreamRefusal};
use crate::types::Index;
use crate::util::task;
use shared_page::SharedPage;
use tail::Tail;

/// Maximum number of pages that are read from one machine at a time.
const MAX_READS: usize = 4;

/// Maximum number of tails. It exceeds the number of streams, because an upgrade can replace them.
const MAX_TAILS: usize = 2 * MAX_STREAMS;

/// For this long after a read barrier, a feed without progress is taken to be idle rather than stuck.
const CONFIRMED_FOR: Duration = Duration::from_secs(10);

/// Looks at a machine between two of its entries, and must return quickly.
pub(crate) type Inspection = Box<dyn FnOnce(&Machine) + Send>;

/// A page, or why no peer would return one. The outer error is this peer's own.
pub(crate) type PageResult = Result<Result<SharedPage, StreamRefusal>, RequestError>;

/// The way to a peer's machine from other tasks. It ends when the sender of `visible` is dropped.
pub(crate) struct Feed {
    /// Drops the inspection if there is no machine.
    inspect: Box<dyn Fn(Inspection) + Send + Sync>,
    /// The last entry whose effects are final.
    visible: watch::Receiver<Index>,
    reads: Semaphore,
    tails: Mutex<BTreeMap<String, watch::Receiver<Tail>>>,
    confirmed_at: Mutex<Option<Instant>>,
}

impl Feed {
    pub(crate) fn new(visible: watch::Receiver<Index>, inspect: impl Fn(Inspection) + Send + Sync + 'static) -> Self {
        let (inspect, reads) = (Box::new(inspect), Semaphore::new(MAX_READS));
        Self { inspect, visible, reads, tails: Mutex::default(), confirmed_at: Mutex::default() }
    }

    /// Notes that the peer has just passed a read barrier.
    pub(crate) fn confirm(&self) {
        *self.confirmed_at.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    /// Whether the peer has passed a read barrier lately.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.confirmed_at.lock().unwrap_or_else(PoisonError::into_inner).is_some_and(|at| at.elapsed() < CONFIRMED_FOR)
    }

    /// Subscribes to the last entry whose effects are final. A later inspection sees at least that entry.
    pub(crate) fn visible(&self) -> watch::Receiver<Index> {
        self.visible.clone()
    }

    /// Takes something from the machine, on its thread.
    pub(crate) async fn inspect<T: Send + 'static>(
        &self,
        take: impl FnOnce(&Machine) -> T + Send + 'static,
    ) -> Result<T, RequestError> {
        let (reply, taken) = oneshot::channel();
        (self.inspect)(Box::new(move |machine| drop(reply.send(take(machine)))));
        taken.await.map_err(|_| RequestError::Overloaded)
    }

    /// Takes a view from the machine, and reads it on a thread that may wait for the disk.
    pub(crate) async fn read_view<V: Send + 'static, T: Send + 'static, E: ToString>(
        &self,
        take: impl FnOnce(&Machine) -> V + Send + 'static,
        read: impl FnOnce(V) -> Result<T, E> + Send + 'static,
    ) -> Result<T, RequestError> {
        let _permit = self.reads.acquire().await.expect("the semaphore is never closed");
        let view = self.inspect(take).await?;
        read_blocking(move || read(view)).await
    }

    /// Answers a poll.
    pub(crate) async fn poll(self: &Arc<Self>, caller: &Caller, request: &ReadEvents) -> PageResult {
        let from_tail = match request.start {
            Start::After(cursor) if request.wait_ms > 0 => match self.tail(&request.stream) {
                Some(tail) => tail::wait(tail, cursor, Duration::from_millis(request.wait_ms)).await,
                None => None,
            },
            _ => None,
        };
        let (access, page) = match from_tail {
            Some((access, page)) => (access, Ok(page)),
            None => match self.read(&request.stream, request.start, caller.clone()).await? {
                Some((access, page)) => (access, page.map(SharedPage::from)),
                None => return Ok(Err(StreamRefusal::NoSuchStream)),
            },
        };

        let allowed = access.check(caller).map_err(RequestError::AccessDenied)?;
        Ok(allowed.and(page))
    }

    /// Reads a page from the machine. `None` if there is no such stream. The page of a caller who may not read it is empty.
    async fn read(
        &self,
        stream: &str,
        start: Start,
        caller: Caller,
    ) -> Result<Option<(StreamAccess, Result<Page, StreamRefusal>)>, RequestError> {
        // A feed that has ended might be that of a stale or diverged peer.
        self.visible.has_changed().map_err(|_| RequestError::NoLeader)?;
        let (stream, visible) = (stream.to_owned(), *self.visible.borrow());
        let _permit = self.reads.acquire().await.expect("the semaphore is never closed");
        let Some(view) = self.inspect(move |machine| machine.stream(&stream)).await? else { return Ok(None) };
        let access = view.access().clone();
        let start = if access.check(&caller) == Ok(Ok(())) { start } else { Start::Now };

        // Copying the latest events takes less time than waking another thread.
        let page = if matches!(start, Start::After(cursor) if view.is_recent(cursor)) {
            view.read(start, visible).map_err(stopped)?
        } else {
            read_blocking(move || view.read(start, visible)).await?
        };
        Ok(Some((access, page.map_err(StreamRefusal::Expired))))
    }

    /// Subscribes to the tail of a stream, and starts it if necessary.
    fn tail(self: &Arc<Self>, stream: &str) -> Option<watch::Receiver<Tail>> {
        let mut tails = self.tails.lock().unwrap_or_else(PoisonError::into_inner);
        let is_running = |tail: &watch::Receiver<Tail>| tail.has_changed().is_ok();
        if let Some(tail) = tails.get(stream).filter(|tail| is_running(tail)) {
            return Some(tail.clone());
        }

        tails.retain(|_, tail| is_running(tail));
        if tails.len() >= MAX_TAILS {
            return None;
        }
        let (sender, tail) = watch::channel(Tail::default());
        let (feed, name) = (Arc::clone(self), stream.to_owned());
        let read = move |start| {
            let (feed, name) = (Arc::clone(&feed), name.clone());
            async move {
                let (access, page) = feed.read(&name, start, Caller::host()).await.ok()??;
                Some((access, page.ok()?))
            }
        };
        task::spawn(tail::follow(self.visible(), read, sender));
        tails.insert(stream.to_owned(), tail.clone());
        Some(tail)
    }
}

/// Reads on a thread that may wait for the disk.
async fn read_blocking<T: Send + 'static, E: ToString>(
    read: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, RequestError> {
    task::spawn_blocking(move || read().map_err(stopped)).await.map_err(|_| RequestError::Stopping)?
}

fn stopped(error: impl ToString) -> RequestError {
    RequestError::PeerStopped { reason: error.to_string() }
}
