//! Serves live queries.
//!
//! A live query starts like any other query. The peer then sends a new answer whenever it changes
//! (`workers::service::live_queries`), until the client closes the stream.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::access::SharedClaims;
use crate::client::local::SharedJson;
use crate::codec;
use crate::machine::Caller;
use crate::protocol::{HostRefusal, MAX_REQUEST_TIMEOUT_MS, Reply, RequestError};
use crate::server::node::messages::drain::{ConnectionDrain, DrainGuard};
use crate::server::node::messages::event::{ClientEvent, LiveUpdate};
use crate::server::node::rpc::Listener;
use crate::server::node::rpc::limits::{check_size, encode_reply, invalid};
use crate::server::node::rpc::quota::Quota;
use crate::transport::{FrameError, FrameWriter, Role};

/// Maximum number of answers queued for a live query. A client that resumes reading needs only the newest one.
const MAX_WAITING_ANSWERS: usize = 1;

/// A client's request for a live query.
pub(super) struct LiveRequest {
    pub(super) peer: String,
    pub(super) claims: SharedClaims,
    pub(super) request: Bytes,
    pub(super) timeout_ms: u64,
}

/// The answers to a live query. Dropping this ends the query.
pub(super) struct LiveAnswers {
    first: Option<Reply>,
    updates: mpsc::Receiver<LiveUpdate>,
    drain: ConnectionDrain,
}

impl LiveAnswers {
    /// Waits for the next answer. After [`Reply::Failed`], and after `None`, the client must retry, preferably at
    /// another peer. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<(Reply, SharedJson)> {
        let unshared = |reply| Some((reply, SharedJson::default()));
        if let Some(first) = self.first.take() {
            return unshared(first);
        }
        let update = tokio::select! {
            // `None` if the peer was removed, or can no longer answer.
            update = self.updates.recv() => update?,
            () = self.drain.closing() => return unshared(Reply::Failed(RequestError::Stopping)),
        };
        match (update.is_refusal(), update) {
            (is_refusal, LiveUpdate { reply: Err(reason), .. }) if is_refusal || is_final(&reason) => {
                unshared(Reply::Failed(invalid(reason)))
            }
            (_, LiveUpdate { index, reply, json }) => Some((Reply::Live { index, reply }, json)),
        }
    }
}

impl Listener {
    /// Sends the answers to a live query, until the client closes the stream or the query ends.
    pub(super) async fn serve_live(
        &self,
        (identity, quota): (&Role, &Arc<Quota>),
        live: LiveRequest,
        mut drain_guard: Option<DrainGuard>,
        writer: &mut FrameWriter,
    ) -> Result<(), FrameError> {
        let mut answers = match self.begin_live(identity, live).await {
            Ok(answers) => answers,
            Err(error) => return end(writer, error).await,
        };
        loop {
            let answer = tokio::select! {
                biased;
                answer = answers.next() => answer,
                () = writer.abandoned() => return Ok(()),
            };
            match answer {
                Some((Reply::Failed(error), _)) => return end(writer, error).await,
                Some((answer, _)) => send_answer(quota, answer, writer).await?,
                None => {
                    writer.finish();
                    return Ok(());
                }
            }
            // A shutdown waits only for the first answer: a live query loses nothing by failing over.
            drop(drain_guard.take());
        }
    }

    /// Runs the query once, and subscribes to later answers.
    pub(super) async fn begin_live(
        &self,
        identity: &Role,
        LiveRequest { peer, claims, request, timeout_ms }: LiveRequest,
    ) -> Result<LiveAnswers, RequestError> {
        check_size(&request)?;
        let timeout_ms = timeout_ms.min(MAX_REQUEST_TIMEOUT_MS);
        let (name, client, data) = (peer.clone(), identity.client(), request.clone());
        let answer = self.events.ask(|reply| ClientEvent::Query {
            peer: name,
            client,
            claims: claims.clone(),
            request: data,
            is_live: true,
            timeout_ms,
            reply: reply.into(),
        });
        let first = answer.await?;
        let known = match &first {
            Reply::Live { reply: Err(reason), .. } if is_final(reason) => return Err(invalid(reason.clone())),
            Reply::Live { index, reply } => LiveUpdate::new(*index, reply.clone()),
            Reply::Failed(error) => return Err(error.clone()),
            _ => return Err(invalid("the answer does not belong to the query; this is a bug in zraft".to_owned())),
        };
        let (sender, updates) = mpsc::channel(MAX_WAITING_ANSWERS);
        let client = identity.client();
        let caller = Caller { client: client.clone(), claims: claims.to_claims(), ..Caller::default() };
        let watch = ClientEvent::WatchLive { peer, caller, client, request, known, updates: sender };
        self.events.send(watch).await?;
        Ok(LiveAnswers { first: Some(first), updates, drain: self.drain.clone() })
    }
}

/// Whether a live query ends if a run is refused for this reason.
fn is_final(reason: &str) -> bool {
    HostRefusal::decode(reason).is_some_and(HostRefusal::ends_live_query)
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
