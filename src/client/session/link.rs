//! Carries a session's requests to the node that serves it: over QUIC, or directly to the node in this process.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::client::connection::drain::DrainState;
use crate::client::connection::exchange::Exchange;
use crate::client::connection::local::{BoxFuture, LocalNode};
use crate::client::connection::multiplexed::{HandlerRef, SessionStream};
use crate::client::connection::node_connection::StreamHandle;
use crate::client::{CallError, Client};
use crate::codec;
use crate::protocol::extension::{ExtensionRequest, SessionPing, WireRequest};
use crate::protocol::session_deadlines::WireSessionRequest;
use crate::protocol::{Reply, Request, SessionSecret, SessionStart};
use crate::types::{PeerId, SessionId};

/// Maximum number of requests that wait for the node in this process. They share their data with the session.
const MAX_QUEUED_LOCAL_REQUESTS: usize = 64;

/// Noticing the loss of a packet, repairing it and getting the answer can take this many round trips.
const REPAIR_ROUND_TRIPS: u32 = 4;

/// A node that can be asked to serve a session without waiting.
pub(super) struct Connected {
    /// The peer's name in the request.
    name: String,
    node: Node,
}

enum Node {
    Remote(StreamHandle),
    Local(Arc<dyn LocalNode>),
}

/// Dropping it tells the node to stop serving the session.
pub(super) enum Link {
    Remote {
        stream: SessionStream,
        /// Keeps the connection and its stream open while the session uses them.
        _handle: StreamHandle,
    },
    Local(mpsc::Sender<WireSessionRequest>),
}

impl Connected {
    /// `is_busy`: the session has unanswered calls.
    pub(super) async fn to(client: &Client, peer: &PeerId, is_busy: bool) -> Result<Self, CallError> {
        let node = match client.local(peer.node()) {
            Some(local) => Node::Local(Arc::clone(local)),
            None => {
                let timeout = Client::SILENCE_TIMEOUT;
                let stream = client.stream(peer.node(), timeout).await?;
                let stream = stream.avoid_congestion(is_busy, Instant::now() + timeout).await;
                Node::Remote(stream.map_err(|error| error.into_call_error(peer.node(), timeout))?)
            }
        };
        Ok(Self { name: client.name_of(peer), node })
    }

    /// The state of the connection, unless the node is in this process.
    pub(super) fn drain(&self) -> Option<DrainState> {
        match &self.node {
            Node::Remote(handle) => Some(handle.connection.drain.clone()),
            Node::Local(_) => None,
        }
    }

    /// Asks the node to serve a session. `handler` receives the session's frames, but not before this has returned.
    pub(super) fn attach(self, peer: &PeerId, start: SessionStart, handler: HandlerRef) -> Result<Link, CallError> {
        let Self { name, node } = self;
        match node {
            Node::Remote(handle) => {
                let attached = handle.multiplexed().attach(&Request::Session { peer: name, start }, handler);
                let stream = attached.map_err(|error| error.into_call_error(peer.node(), Duration::ZERO))?;
                Ok(Link::Remote { stream, _handle: handle })
            }
            Node::Local(local) => {
                let (sender, requests) = mpsc::channel(MAX_QUEUED_LOCAL_REQUESTS);
                let HandlerRef { handler, stream } = handler;
                let on_frame = move |frame| {
                    if let Some(handler) = handler.upgrade() {
                        handler.on_frame(stream, Ok(frame));
                    }
                };
                local.attach(name, start, requests, Box::new(on_frame));
                Ok(Link::Local(sender))
            }
        }
    }
}

impl Link {
    /// Whether the queue has room for a request.
    pub(super) fn has_room(&self) -> bool {
        match self {
            Self::Remote { stream, .. } => stream.has_room(),
            Self::Local(sender) => sender.capacity() > 0,
        }
    }

    /// When anything last arrived on the stream that carries the session. Nothing queues on the way to a local node.
    pub(super) fn progress_at(&self) -> Option<Instant> {
        match self {
            Self::Remote { stream, .. } => stream.progress_at(),
            Self::Local(_) => None,
        }
    }

    /// How long the loss of a packet can hold up a stream.
    pub(super) fn repair_time(&self) -> Duration {
        match self {
            Self::Remote { stream, .. } => REPAIR_ROUND_TRIPS * stream.round_trip(),
            Self::Local(_) => Duration::ZERO,
        }
    }

    /// Waits until the queue has room for a request. Cancel safe.
    pub(super) fn room(&self) -> BoxFuture<'static, ()> {
        match self {
            Self::Remote { stream, .. } => Box::pin(stream.room()),
            Self::Local(sender) => {
                let sender = sender.clone();
                Box::pin(async move { drop(sender.reserve().await) })
            }
        }
    }

    /// Queues a request. Call it only if the queue [has room](Self::has_room).
    pub(super) fn send(&self, request: WireSessionRequest, now: Instant) {
        match self {
            Self::Remote { stream, .. } => stream.send(request, now),
            // An error means that the node has stopped serving the session, which it reports in a frame.
            Self::Local(sender) => drop(sender.try_send(request)),
        }
    }
}

/// Pings a session on a QUIC stream of its own, where no data is ahead of it. Returns how many triggers have fired on
/// the session's stream, if the leader confirms the session. Nodes before version 0.4.0 refuse it.
pub(super) async fn ping_out_of_band(
    client: &Client,
    peer: &PeerId,
    session: SessionId,
    secret: SessionSecret,
) -> Option<u64> {
    if client.local(peer.node()).is_some() {
        return None;
    }
    let ping = SessionPing { peer: client.name_of(peer), session, secret };
    let on_behalf_of = client.on_behalf_of.as_ref().map(|principal| principal.identity.clone());
    let request = WireRequest::from(ExtensionRequest::Ping { ping, on_behalf_of }).encode();

    let connection = client.node_connection(peer.node(), Client::SILENCE_TIMEOUT).await.ok()?;
    let mut exchange = Exchange::on(connection, &request).await.ok()?;
    exchange.writer.finish();
    match exchange.reply().await.ok()? {
        Reply::Answered { reply } => codec::decode(&reply.ok()?).ok(),
        _ => None,
    }
}
