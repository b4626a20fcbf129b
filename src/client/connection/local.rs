//! The node in this process. Its HTTP listener reaches it directly, instead of over QUIC.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::client::CallError;
use crate::protocol::extension::EventsRequest;
use crate::protocol::session_deadlines::WireSessionRequest;
use crate::protocol::{Reply, Request, RequestError, SessionStart};
use crate::types::NodeAddr;

pub(crate) type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The JSON of a live query's answer. All who get the same answer from the node in this process share it, and the first
/// of them encodes it.
pub(crate) type SharedJson = Arc<OnceLock<Arc<str>>>;

/// Serves the requests of one caller, with the same checks and quotas as over QUIC.
pub(crate) trait LocalNode: Send + Sync {
    /// The address under which other nodes know this one.
    fn address(&self) -> &NodeAddr;

    /// Executes a request that has one answer and no body.
    fn call(&self, request: Request, timeout: Duration) -> BoxFuture<'_, Result<Reply, CallError>>;

    /// Executes a request about events, and answers like [`call`](Self::call).
    fn events(&self, peer: String, request: EventsRequest, timeout_ms: u64) -> BoxFuture<'_, Reply>;

    /// Starts a live query at a peer, and returns its answers.
    fn live(
        &self,
        peer: String,
        request: Bytes,
        timeout_ms: u64,
    ) -> BoxFuture<'_, Result<Box<dyn LocalAnswers>, RequestError>>;

    /// Serves a session at a peer, on another task, until the sender of `requests` is dropped. `on_frame` receives the
    /// encoded events.
    fn attach(
        &self,
        peer: String,
        start: SessionStart,
        requests: mpsc::Receiver<WireSessionRequest>,
        on_frame: Box<dyn Fn(Bytes) + Send + Sync>,
    );
}

/// The answers to a live query. Dropping this ends the query.
pub(crate) trait LocalAnswers: Send {
    /// Waits for the next answer or refusal. Returns `None` if the peer has ended the query.
    fn next(&mut self) -> BoxFuture<'_, Option<(Reply, SharedJson)>>;
}
