//! How tasks and threads reach the event loop.

use tokio::sync::{mpsc, oneshot};

use crate::protocol::{Reply, RequestError};
use crate::server::node::messages::event::{ClientEvent, Event, HostRead};

/// Capacity of the event loop's queue. Senders wait when it is full.
const MAX_EVENTS: usize = 4096;

/// The sending end of the event loop's queue. Its only error is [`RequestError::Stopping`].
#[derive(Clone, Debug)]
pub(crate) struct LoopHandle(mpsc::Sender<Event>);

impl LoopHandle {
    pub(crate) fn channel() -> (Self, mpsc::Receiver<Event>) {
        let (sender, receiver) = mpsc::channel(MAX_EVENTS);
        (Self(sender), receiver)
    }

    /// Waits for room for one event, for a sender that must keep it if the loop has ended.
    pub(crate) async fn reserve(&self) -> Result<mpsc::Permit<'_, Event>, RequestError> {
        self.0.reserve().await.map_err(|_| RequestError::Stopping)
    }

    pub(crate) async fn send(&self, event: impl Into<Event>) -> Result<(), RequestError> {
        self.reserve().await?.send(event.into());
        Ok(())
    }

    /// Like [`send`](Self::send), for a thread outside the runtime.
    pub(crate) fn blocking_send(&self, event: impl Into<Event>) -> Result<(), RequestError> {
        self.0.blocking_send(event.into()).map_err(|_| RequestError::Stopping)
    }

    /// Sends an event that the loop can do without, unless the queue is full.
    pub(crate) fn send_or_drop(&self, event: impl Into<Event>) {
        let _ = self.0.try_send(event.into());
    }

    /// Sends a request, and waits for its reply. It also fails if the loop drops the request.
    pub(crate) fn ask<T, E: Into<Event>>(
        &self,
        request: impl FnOnce(oneshot::Sender<T>) -> E,
    ) -> impl Future<Output = Result<T, RequestError>> {
        // The future is compiled once for each type of reply, and not for each caller.
        let (reply, answer) = oneshot::channel();
        self.exchange(request(reply).into(), answer)
    }

    /// Reads what the host maintains for the cluster of `peer`. An administrator is no `client`.
    pub(crate) async fn read(
        &self,
        peer: String,
        client: Option<String>,
        read: HostRead,
        timeout_ms: u64,
    ) -> Result<Reply, RequestError> {
        self.ask(|reply| ClientEvent::Read { peer, client, read, timeout_ms, reply: reply.into() }).await
    }

    async fn exchange<T>(&self, request: Event, answer: oneshot::Receiver<T>) -> Result<T, RequestError> {
        self.send(request).await?;
        answer.await.map_err(|_| RequestError::Stopping)
    }
}
