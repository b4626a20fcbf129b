//! Serves the requests that are specific to services: interfaces, signatures and live queries.
//!
//! A live query starts like any other query. The peer then sends a new answer whenever it changes
//! (`workers::service::live_queries`), until the client closes the stream.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::codec;
use crate::interface::MAX_FUNCTION_NAME_BYTES;
use crate::machine::Caller;
use crate::node::messages::drain::DrainGuard;
use crate::node::messages::event::{Event, LiveUpdate};
use crate::node::server::Listener;
use crate::node::server::limits::{check_size, encode_reply, invalid};
use crate::node::server::quota::Quota;
use crate::protocol::{MAX_REQUEST_TIMEOUT_MS, Reply, RequestError};
use crate::transport::{FrameError, FrameWriter, Role};

/// How long a request for the interface waits for the peer to catch up, in milliseconds.
const INTERFACE_BARRIER_TIMEOUT_MS: u64 = 1_000;

/// Maximum number of answers queued for a live query. A client that resumes reading needs only the newest one.
const MAX_WAITING_ANSWERS: usize = 1;

/// A client's request for a live query.
pub(super) struct LiveRequest {
    pub(super) peer: String,
    pub(super) request: Bytes,
    pub(super) timeout_ms: u64,
}

impl Listener {
    /// The signatures that a function of a peer's service has had.
    pub(super) async fn signatures(
        &self,
        identity: &Role,
        peer: String,
        function: String,
        timeout_ms: u64,
    ) -> Result<Reply, RequestError> {
        if function.len() > MAX_FUNCTION_NAME_BYTES {
            return Err(invalid(format!("the name of a function may have {MAX_FUNCTION_NAME_BYTES} bytes")));
        }
        let (client, timeout_ms) = (identity.client(), timeout_ms.min(MAX_REQUEST_TIMEOUT_MS));
        self.ask(|reply| Event::Signatures { peer, client, function, timeout_ms, reply: reply.into() }).await
    }

    /// The functions of a peer's service.
    pub(super) async fn interface(&self, identity: &Role, peer: String) -> Result<Reply, RequestError> {
        let client = identity.client();
        // A follower may not have applied an upgrade that the client knows of. Without a leader, its last interface is
        // better than none, so a failure is ignored. The timer covers a peer that has no machine to answer with.
        let timeout_ms = INTERFACE_BARRIER_TIMEOUT_MS;
        let barrier = self.ask(|reply| Event::ReadBarrier { peer: peer.clone(), timeout_ms, reply: reply.into() });
        drop(tokio::time::timeout(Duration::from_millis(timeout_ms), barrier).await);
        let component = self.ask(|reply| Event::Component { peer, client, reply }).await??;
        match self.coordinator.interface(component).await {
            Ok(Some(interface)) => match serde_json::to_string(&*interface) {
                Ok(json) => Ok(Reply::Interface(json)),
                Err(error) => Err(invalid(format!("the interface cannot be written as JSON: {error}"))),
            },
            Ok(None) => Err(invalid(
                "the cluster runs a backend that exports `zraft:backend` and has no functions to call: \
                 use `zraft write` and `zraft query`, or the same calls of a client"
                    .to_owned(),
            )),
            // Another peer might have the component.
            Err(error) => Err(RequestError::PeerStopped { reason: format!("its component cannot be read: {error}") }),
        }
    }

    /// Sends the answers to a live query until the client closes the stream. If the node closes it, the client must
    /// retry, preferably at another peer.
    pub(super) async fn serve_live(
        &self,
        (identity, quota): (&Role, &Arc<Quota>),
        live: LiveRequest,
        drain_guard: DrainGuard,
        writer: &mut FrameWriter,
    ) -> Result<(), FrameError> {
        let (first, mut updates) = match self.begin_live(identity, live).await {
            Ok(begun) => begun,
            Err(error) => return end(writer, error).await,
        };
        send_answer(quota, first, writer).await?;
        // A shutdown does not wait for live queries: they lose nothing by failing over.
        drop(drain_guard);
        let mut closing = pin!(self.drain.closing());
        loop {
            let update = tokio::select! {
                update = updates.recv() => update,
                () = writer.abandoned() => return Ok(()),
                () = &mut closing => return end(writer, RequestError::Stopping).await,
            };
            match update {
                // The query was not admitted, for a reason that names the limit.
                Some(LiveUpdate { reply: Err(reason), .. }) if updates.is_closed() => {
                    return end(writer, invalid(reason)).await;
                }
                Some(LiveUpdate { index, reply }) => {
                    send_answer(quota, Reply::Live { index, reply }, writer).await?;
                }
                // The peer was removed, or can no longer answer.
                None => {
                    writer.finish();
                    return Ok(());
                }
            }
        }
    }

    /// Returns the first answer, and the receiver for later ones.
    async fn begin_live(
        &self,
        identity: &Role,
        LiveRequest { peer, request, timeout_ms }: LiveRequest,
    ) -> Result<(Reply, mpsc::Receiver<LiveUpdate>), RequestError> {
        check_size(&request)?;
        let timeout_ms = timeout_ms.min(MAX_REQUEST_TIMEOUT_MS);
        let (name, client, data) = (peer.clone(), identity.client(), request.clone());
        let answer =
            self.ask(|reply| Event::FirstLive { peer: name, client, request: data, timeout_ms, reply: reply.into() });
        let first = answer.await?;
        let known = match &first {
            Reply::Live { reply, .. } => reply.clone().ok(),
            Reply::Failed(error) => return Err(error.clone()),
            _ => return Err(invalid("the answer does not belong to the query; this is a bug in zraft".to_owned())),
        };
        let (sender, updates) = mpsc::channel(MAX_WAITING_ANSWERS);
        let client = identity.client();
        let caller = Caller { session: None, client: client.clone() };
        let watch = Event::WatchLive { peer, caller, client, request, known, updates: sender };
        self.events.send(watch).await.map_err(|_| RequestError::Stopping)?;
        Ok((first, updates))
    }
}

/// Sends an answer. It counts against the client's quota until it is written.
async fn send_answer(quota: &Arc<Quota>, answer: Reply, writer: &mut FrameWriter) -> Result<(), FrameError> {
    let parts = encode_reply(answer);
    let mut charge = quota.bytes().charge();
    if !charge.add(parts.iter().map(Bytes::len).sum()) {
        end(writer, RequestError::TooMuch).await?;
        return Err(FrameError::OverBudget);
    }
    writer.write_parts(parts).await
}

async fn end(writer: &mut FrameWriter, error: RequestError) -> Result<(), FrameError> {
    writer.write(&codec::encode(&Reply::Failed(error))).await?;
    writer.finish();
    Ok(())
}
