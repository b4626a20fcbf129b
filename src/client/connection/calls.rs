//! Single requests to a node.
//!
//! Small ones share a [multiplexed stream](super::multiplexed). A request with a body has a stream of its own, as have
//! those that are answered by many frames ([exchanges](super::exchange)).

use std::fmt;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};

use crate::client::boxed::{BoxFuture, SyncFuture};
use crate::client::connection::drain::silence_timeout;
use crate::client::connection::exchange::Exchange;
use crate::client::connection::multiplexed::{Asking, OnSilence, ReplyError, ReplyFuture};
use crate::client::connection::node_connection::{NodeConnection, StreamHandle};
use crate::client::connection::path::Path;
use crate::client::connection::timeout::{Timeout, node_timeout_ms};
use crate::client::{CallError, Client};
use crate::codec;
use crate::protocol::extension::{EventsRequest, ExtensionRequest, Wire, WireRequest};
use crate::protocol::{MAX_FRAME_BYTES, NodeRefusal, Reply, Request, RequestError};
use crate::transport::{FrameError, FrameReader, FrameWriter};
use crate::types::{NodeAddr, PeerId};

/// A node that holds a poll is probed if nothing has arrived from it for this long.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum size of one frame of a body, in bytes.
pub(in crate::client) const BODY_CHUNK_BYTES: usize = 256 << 10;

/// Waits for the answer to a request. Dropping it discards the answer.
pub(in crate::client) struct CallFuture {
    stream: StreamHandle,
    reply: ReplyFuture,
    timeout: Duration,
}

impl NodeConnection {
    /// Runs a call, unless the connection becomes [unavailable](Self::unavailable) first.
    pub(in crate::client) async fn while_available<T>(
        &self,
        probe_interval: Duration,
        call: impl Future<Output = Result<T, CallError>>,
    ) -> Result<T, CallError> {
        let began = Instant::now();
        tokio::select! {
            biased;
            answer = call => answer,
            () = self.unavailable(probe_interval) => {
                Err(CallError::Timeout { node: self.node.clone(), after: began.elapsed() })
            }
        }
    }
}

impl Client {
    /// Sends a request to a node and waits for the answer.
    ///
    /// # Errors
    /// [`CallError`] if there is no answer. A refusal by the node is an answer: [`Reply::Failed`].
    #[doc(hidden)]
    pub async fn call(&self, node: &NodeAddr, request: &Request, timeout: Duration) -> Result<Reply, CallError> {
        self.call_boxed(node, request, timeout).await
    }

    #[inline(never)]
    fn call_boxed<'a>(
        &'a self,
        node: &'a NodeAddr,
        request: &'a Request,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Reply, CallError>> {
        Box::pin(async move {
            if let Some(local) = self.local(node) {
                local.call(request.clone(), timeout).await
            } else if request.may_be_multiplexed() {
                self.ask(node, request, timeout.into(), OnSilence::Wait).await?.await
            } else {
                self.call_with_body(node, request, &Bytes::new(), timeout).await
            }
        })
    }

    /// Sends a request on the multiplexed stream. Await the returned future for the answer. The timeout begins once
    /// there is a connection.
    pub(in crate::client) async fn ask(
        &self,
        node: &NodeAddr,
        request: &Request,
        timeout: Timeout,
        on_silence: OnSilence,
    ) -> Result<CallFuture, CallError> {
        let stream = self.stream(node, timeout.idle).await?;
        match stream.multiplexed().ask(request, timeout, on_silence).await {
            Ok(reply) => Ok(CallFuture { stream, reply, timeout: timeout.idle }),
            Err(error) => Err(error.into_call_error(node, timeout.idle)),
        }
    }

    /// Like [`ask`](Self::ask), if the request can be sent `now`. Otherwise sends nothing and returns `None`; `ask`
    /// then waits, or reports the error.
    pub(in crate::client) fn try_ask(
        &self,
        node: &NodeAddr,
        request: &Request,
        now: Instant,
        timeout: Timeout,
        on_silence: OnSilence,
    ) -> Option<CallFuture> {
        let stream = self.ready_stream(node).filter(|_| request.may_be_multiplexed())?;
        let permit = stream.multiplexed().try_permit()?;
        let asking = Asking { asked_at: now, sent_at: now, timeout, on_silence };
        let reply = stream.multiplexed().ask_with(permit, request, asking).ok()?;
        Some(CallFuture { stream, reply, timeout: timeout.idle })
    }

    /// Sends a request and its body on a stream of their own, and waits for the answer. If nothing arrives from the
    /// node for the silence timeout, new requests go elsewhere, but this one keeps waiting.
    pub(in crate::client) async fn call_with_body(
        &self,
        node: &NodeAddr,
        request: &Request,
        body: &Bytes,
        timeout: Duration,
    ) -> Result<Reply, CallError> {
        self.call_encoded(node, &self.encode(request), body, timeout).await
    }

    /// Like [`call_with_body`](Self::call_with_body), for any request that is answered with a [`Reply`].
    pub(in crate::client) async fn call_wire(
        &self,
        node: &NodeAddr,
        request: &WireRequest,
        body: &Bytes,
        timeout: Duration,
    ) -> Result<Reply, CallError> {
        match self.encode_wire(request) {
            Ok(request) => self.call_encoded(node, &request, body, timeout).await,
            Err(error) => Ok(Reply::Failed(error)),
        }
    }

    /// Sends a request about events, also on behalf of another client. The node may hold it for `wait`, unless it falls
    /// silent.
    pub(in crate::client) async fn call_events(
        &self,
        peer: &PeerId,
        request: EventsRequest,
        timeout: Timeout,
        wait: Duration,
    ) -> Result<Reply, CallError> {
        let node = peer.node();
        let name = self.name_of(peer);
        let timeout_ms = node_timeout_ms(timeout.idle);
        let with_wait = Timeout { idle: timeout.idle + wait, total: timeout.total.saturating_add(wait) };
        if let Some(local) = self.local(node) {
            let answer = tokio::time::timeout(with_wait.idle, local.events(name, request, timeout_ms)).await;
            return answer.map_err(|_| CallError::Timeout { node: node.clone(), after: with_wait.idle });
        }

        let principal = self.on_behalf_of.as_ref().map(|it| (it.identity.clone(), it.claims.clone()));
        let request =
            WireRequest::from(ExtensionRequest::Events { peer: name, principal, request, timeout_ms }).encode();
        let connection = self.node_connection(node, timeout.idle).await?;
        let asking = Exchange::first_reply(Exchange::on(Arc::clone(&connection), &request), node, with_wait);
        let (_, reply) = connection.while_available(PROBE_INTERVAL, asking).await?;
        Ok(reply)
    }

    pub(in crate::client) fn encode_wire(&self, request: &WireRequest) -> Result<Vec<u8>, RequestError> {
        match request {
            Wire::Public(request) => Ok(self.encode(request)),
            // It would run with the rights of this client's own certificate.
            Wire::Extension(_) if self.on_behalf_of.is_some() => Err(RequestError::Invalid {
                reason: "this request cannot be made on behalf of another client".to_owned(),
            }),
            Wire::Extension(_) => Ok(request.encode()),
        }
    }

    #[inline(never)]
    fn call_encoded<'a>(
        &'a self,
        node: &'a NodeAddr,
        request: &'a [u8],
        body: &'a Bytes,
        timeout: Duration,
    ) -> SyncFuture<'a, Result<Reply, CallError>> {
        Box::pin(async move {
            let node_connection = self.node_connection(node, timeout).await?;
            let deadline = Instant::now() + timeout;
            let mut exchange = pin!(self.exchange(&node_connection.connection, request, body));
            let before = node_connection.connection.received_datagrams();
            let silent_at = deadline.min(Instant::now() + silence_timeout(&node_connection.connection));
            let mut exchanged = timeout_at(silent_at, &mut exchange).await;
            if exchanged.is_err() && silent_at < deadline {
                if node_connection.connection.received_datagrams() == before {
                    node_connection.drain.suspend(before);
                }
                exchanged = timeout_at(deadline, exchange).await;
            }
            exchanged.unwrap_or(Err(ReplyError::Timeout)).map_err(|error| error.into_call_error(node, timeout))
        })
    }

    async fn exchange(&self, path: &Path, request: &[u8], body: &Bytes) -> Result<Reply, ReplyError> {
        let (send, recv) = path.open_stream().await?;
        let (mut writer, mut reader) =
            (FrameWriter::new(send, MAX_FRAME_BYTES), FrameReader::new(recv, MAX_FRAME_BYTES));
        writer.write(request).await?;
        for chunk in body.chunks(BODY_CHUNK_BYTES) {
            match writer.write(chunk).await {
                Ok(()) => self.note_upload(chunk.len()),
                // The node refuses the rest of the body. Its reply gives the reason.
                Err(FrameError::Stopped { .. }) => break,
                Err(error) => return Err(error.into()),
            }
        }
        writer.finish();
        let frame = reader.next().await?.ok_or(FrameError::Finished)?;
        codec::decode_shared(&frame).map_err(ReplyError::Malformed)
    }
}

impl Future for CallFuture {
    type Output = Result<Reply, CallError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let node = |call: &Self| call.stream.connection.node.clone();
        Poll::Ready(match ready!(Pin::new(&mut self.reply).poll(context)) {
            Ok(reply) => Ok(reply),
            Err(ReplyError::Refused(error)) => {
                Ok(Reply::Failed(explained(error, node(&self), "takes no requests of HTTP clients from other nodes")))
            }
            Err(error) => Err(error.into_call_error(&node(&self), self.timeout)),
        })
    }
}

impl ReplyError {
    /// Converts the error of a request to this node with the timeout `after`.
    pub(in crate::client) fn into_call_error(self, node: &NodeAddr, after: Duration) -> CallError {
        let node = node.clone();
        match self {
            Self::Timeout => CallError::Timeout { node, after },
            Self::Silent(after) => CallError::Timeout { node, after },
            Self::Lost(source) => CallError::Lost { node, source },
            Self::Malformed(source) => CallError::Malformed { node, source },
            Self::Refused(error) => CallError::Absent(error),
        }
    }
}

/// Replaces an older node's refusal with an actionable message. Such a node reports a request that it does not know as
/// malformed. `lack` completes "a version of zraft that …".
pub(in crate::client) fn explained(error: RequestError, node: impl fmt::Display, lack: &str) -> RequestError {
    if !is_unknown_request(&error) {
        return error;
    }
    RequestError::Invalid { reason: format!("{node} runs a version of zraft that {lack}: upgrade the node first") }
}

/// Whether a node has refused a request because its version lacks it.
pub(in crate::client) fn is_unknown_request(error: &RequestError) -> bool {
    let RequestError::Invalid { reason } = error else { return false };
    matches!(NodeRefusal::decode(reason), Some(NodeRefusal::Malformed { .. }))
}
