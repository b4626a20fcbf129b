//! How the event loop replies to a client's request.
//!
//! Each request carries a [`ReplyTo`], which leads back to the task that is waiting. That task either has a dedicated
//! stream for the request, or serves a multiplexed stream with many open requests. In the latter case it reads from a
//! [`ReplyQueue`], which also carries session events (`session_events`).

use std::sync::Arc;

use tokio::sync::{mpsc, oneshot};

use crate::protocol::{Reply, RequestError};
use crate::server::http::call_origin;
use crate::server::node::messages::session_events::SessionFrame;
use crate::transport::{Charge, MemoryBudget};

/// Replies up to this size are copied into one buffer. They are not charged to the memory budget while queued, since
/// the client's quota of requests bounds their number.
pub(in crate::server::node) const MAX_COPIED_BYTES: usize = 4 << 10;

/// The connection of the requests that have none of their own.
const SHARED_CONNECTION: u64 = u64::MAX;

/// The reply channel of one request. Dropping it without a reply tells the client that the node is stopping.
pub(in crate::server::node) struct ReplyTo(Option<Destination>);

enum Destination {
    /// A task that waits for this reply only.
    Single(oneshot::Sender<Reply>),
    /// Such a task of the HTTP listener, which is cancelled if its client gives up. The request counts against the
    /// client's quota until it is answered, so that is held here.
    Local { sender: oneshot::Sender<Reply>, connection: u64, _quota: Box<dyn Send + Sync> },
    /// A multiplexed stream.
    Multiplexed(OpenRequest, Arc<ReplyQueue>),
}

impl ReplyTo {
    pub(in crate::server::node) fn multiplexed(request: OpenRequest, queue: Arc<ReplyQueue>) -> Self {
        Self(Some(Destination::Multiplexed(request, queue)))
    }

    /// Call this in the task of the HTTP request. `quota` is dropped when the request is answered or dropped.
    pub(in crate::server::node) fn local(sender: oneshot::Sender<Reply>, quota: impl Send + Sync + 'static) -> Self {
        let connection = call_origin::connection().unwrap_or(SHARED_CONNECTION);
        Self(Some(Destination::Local { sender, connection, _quota: Box::new(quota) }))
    }

    /// A number that tells the multiplexed streams and the HTTP connections of a client apart.
    pub(in crate::server::node) fn connection(&self) -> u64 {
        match &self.0 {
            Some(Destination::Multiplexed(_, queue)) => queue.number,
            Some(Destination::Local { connection, .. }) => *connection,
            Some(Destination::Single(_)) | None => SHARED_CONNECTION,
        }
    }

    /// Whether the client is gone.
    pub(in crate::server::node) fn is_closed(&self) -> bool {
        match &self.0 {
            Some(Destination::Single(sender) | Destination::Local { sender, .. }) => sender.is_closed(),
            Some(Destination::Multiplexed(_, queue)) => queue.sender.is_closed(),
            None => true,
        }
    }

    /// Sends the reply, unless the client is gone.
    pub(in crate::server::node) fn send(mut self, reply: Reply) {
        if let Some(destination) = self.0.take() {
            destination.send(reply);
        }
    }
}

impl From<oneshot::Sender<Reply>> for ReplyTo {
    fn from(sender: oneshot::Sender<Reply>) -> Self {
        Self(Some(Destination::Single(sender)))
    }
}

impl Drop for ReplyTo {
    fn drop(&mut self) {
        // The receiver of a single reply notices that its sender is gone.
        if let Some(destination @ Destination::Multiplexed(..)) = self.0.take() {
            destination.send(Reply::Failed(RequestError::Stopping));
        }
    }
}

impl Destination {
    fn send(self, reply: Reply) {
        match self {
            Self::Single(sender) | Self::Local { sender, .. } => drop(sender.send(reply)),
            Self::Multiplexed(request, queue) => queue.reply(request, reply),
        }
    }
}

/// What the event loop sends on a multiplexed stream.
pub(in crate::server::node) enum Outgoing {
    /// The reply to a request, and its charge to the client's memory budget while it waits for the stream.
    Reply(OpenRequest, Reply, Option<Charge>),
    /// A session event.
    Event(SessionFrame),
}

/// An open request on a multiplexed stream.
pub(in crate::server::node) struct OpenRequest {
    pub(in crate::server::node) number: u64,
    /// The bytes that it takes from the client's memory budget until it is answered.
    pub(in crate::server::node) bytes: usize,
}

/// The event loop's end of a multiplexed stream.
pub(in crate::server::node) struct ReplyQueue {
    /// No other multiplexed stream and no session stream has this number.
    pub(in crate::server::node) number: u64,
    pub(in crate::server::node) sender: mpsc::UnboundedSender<Outgoing>,
    /// The budget of the client's identity. Large replies are charged to it while they wait.
    pub(in crate::server::node) budget: MemoryBudget,
}

impl ReplyQueue {
    fn reply(&self, request: OpenRequest, reply: Reply) {
        let size = reply.answer_bytes();
        let mut charge = (size > MAX_COPIED_BYTES).then(|| self.budget.charge());
        let has_room = charge.as_mut().is_none_or(|charge| charge.add(size));
        let reply = if has_room { reply } else { over_budget(&reply) };
        // Sending only fails if the client has disconnected.
        drop(self.sender.send(Outgoing::Reply(request, reply, charge)));
    }
}

/// The error that replaces a reply that does not fit into the client's memory budget. This happens when the client does
/// not read its replies.
pub(in crate::server::node) fn over_budget(reply: &Reply) -> Reply {
    Reply::Failed(match reply {
        Reply::Written { .. } => RequestError::Unknown,
        _ => RequestError::TooMuch,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_local_request_holds_its_quota_after_its_client_has_given_up() {
        let (quota, (sender, receiver)) = (Arc::new(()), oneshot::channel());
        let reply_to = ReplyTo::local(sender, Arc::clone(&quota));
        drop(receiver);
        assert!(reply_to.is_closed() && Arc::strong_count(&quota) == 2);
        reply_to.send(Reply::Deleted);
        assert_eq!(Arc::strong_count(&quota), 1);
    }

    #[tokio::test]
    async fn a_local_request_has_the_number_of_its_http_connection() {
        let connection = || ReplyTo::local(oneshot::channel().0, ()).connection();
        assert_eq!(call_origin::on_connection(7, async { connection() }).await, 7);
        assert_eq!(connection(), SHARED_CONNECTION);
    }

    #[test]
    fn large_replies_are_charged_while_they_wait_for_the_stream() {
        let (sender, mut outgoing) = mpsc::unbounded_channel();
        let queue = ReplyQueue { number: 1, sender, budget: MemoryBudget::new(3 * MAX_COPIED_BYTES) };
        let answer = |size| Reply::Answered { reply: Ok(vec![0; size].into()) };
        let large = answer(2 * MAX_COPIED_BYTES);
        let mut send = |reply: &Reply| {
            queue.reply(OpenRequest { number: 1, bytes: 0 }, reply.clone());
            let Ok(Outgoing::Reply(_, reply, charge)) = outgoing.try_recv() else { panic!("no reply") };
            (reply, charge)
        };
        let first = send(&large);
        assert_eq!(first.0, large);
        assert_eq!(send(&large).0, Reply::Failed(RequestError::TooMuch));
        let written = Reply::Written { index: crate::types::Index(1), reply: Ok(vec![0; 2 * MAX_COPIED_BYTES].into()) };
        assert_eq!(send(&written).0, Reply::Failed(RequestError::Unknown), "the write may have been applied");
        assert_eq!(send(&answer(MAX_COPIED_BYTES)).0, answer(MAX_COPIED_BYTES), "small replies are not charged");
        drop(first);
        assert_eq!(send(&large).0, large);
    }
}
