//! Serves the requests of this node's own HTTP listener, on that listener's threads and without QUIC. They have the
//! rights and the quota of their caller, like those that other nodes forward.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

use crate::access::SharedClaims;
use crate::client::CallError;
use crate::client::local::{BoxFuture, LocalAnswers, LocalNode, SharedJson};
use crate::protocol::extension::EventsRequest;
use crate::protocol::session_deadlines::WireSessionRequest;
use crate::protocol::{Reply, Request, RequestError, SessionStart};
use crate::server::node::messages::event::ClientEvent;
use crate::server::node::messages::loop_handle::LoopHandle;
use crate::server::node::messages::replies::{Outgoing, ReplyTo, over_budget};
use crate::server::node::messages::session_events::SessionSender;
use crate::server::node::rpc::Listener;
use crate::server::node::rpc::data_requests::{DataRequest, session_event};
use crate::server::node::rpc::limits::{check_reply_size, too_many_live_queries};
use crate::server::node::rpc::live::{LiveAnswers, LiveRequest};
use crate::server::node::rpc::policy::{Policy, QuotaGuard};
use crate::server::node::rpc::quota::Quota;
use crate::transport::{Charge, Role};
use crate::types::NodeAddr;
use crate::util::task;

/// Maximum number of writes and queries that go to the event loop as one event.
const MAX_BATCH_REQUESTS: usize = 64;

/// Maximum number of requests that wait for their batch. Further callers wait in front of the queue, where they can give up.
const MAX_QUEUED_REQUESTS: usize = 4 * MAX_BATCH_REQUESTS;

/// This node, as one caller of its HTTP listener reaches it.
#[derive(Clone)]
pub(in crate::server::node) struct LocalCaller {
    listener: Arc<Listener>,
    address: NodeAddr,
    identity: Arc<Role>,
    claims: SharedClaims,
    quota: Arc<Quota>,
}

/// A live query of a local caller, with what counts it against the limits.
struct LocalLive {
    answers: LiveAnswers,
    quota: Arc<Quota>,
    _held: (QuotaGuard, Charge, OwnedSemaphorePermit),
}

impl LocalCaller {
    pub(in crate::server::node) fn new(
        listener: Arc<Listener>,
        address: NodeAddr,
        identity: Arc<Role>,
        claims: SharedClaims,
    ) -> Self {
        let quota = listener.quotas.of(&identity);
        Self { listener, address, identity, claims, quota }
    }

    async fn answer(&self, request: Request) -> Result<Reply, RequestError> {
        let policy = request.policy();
        if !request.may_be_multiplexed() {
            let _held = self.admit(policy, 0)?;
            return task::boxed(self.listener.answer_without_upload(&self.identity, request)).await;
        }
        let is_query = matches!(request, Request::Query { .. });
        let request = DataRequest::check(request)?;
        let held = self.admit(policy, request.data_bytes())?;

        let queue = self.listener.local_requests.get_or_init(|| start_batching(self.listener.events.clone()));
        let slot = queue.reserve().await.map_err(|_| RequestError::Stopping)?;
        let (reply_to, reply) = oneshot::channel();
        slot.send(request.into_event(&self.identity, &self.claims, ReplyTo::local(reply_to, held)));

        // An event loop that drops a write might have proposed it.
        let reply = reply.await.map_err(|_| if is_query { RequestError::Stopping } else { RequestError::Unknown })?;
        check_reply_size(reply.answer_bytes(), matches!(reply, Reply::Written { .. }))?;
        Ok(if self.quota.bytes().charge().add(reply.answer_bytes()) { reply } else { over_budget(&reply) })
    }

    /// Checks the caller's role, and counts a request with this much data against its quota.
    fn admit(&self, policy: Policy, bytes: usize) -> Result<(QuotaGuard, Charge), RequestError> {
        let held = policy.admit(&self.identity, &self.quota)?;
        let mut charge = self.quota.bytes().charge();
        if !charge.add(bytes) {
            return Err(RequestError::Overloaded);
        }
        Ok((held, charge))
    }

    async fn begin_live(&self, live: LiveRequest) -> Result<LocalLive, RequestError> {
        let _drain_guard = self.listener.drain.request_unless_closing().ok_or(RequestError::Stopping)?;
        let (permit, charge) = self.admit(Policy::LIVE, live.request.len())?;
        let slot = Arc::clone(&self.listener.local_live_slots).try_acquire_owned();
        let slot = slot.map_err(|_| too_many_live_queries())?;
        let answers = self.listener.begin_live(&self.identity, live).await?;
        Ok(LocalLive { answers, quota: Arc::clone(&self.quota), _held: (permit, charge, slot) })
    }

    async fn serve_session(
        self,
        (peer, start): (String, SessionStart),
        mut requests: mpsc::Receiver<WireSessionRequest>,
        on_frame: Box<dyn Fn(Bytes) + Send + Sync>,
    ) {
        let (queue, mut outgoing) = mpsc::unbounded_channel();
        let sender = SessionSender::new(0, queue, self.quota.bytes());
        let (stream, events) = (self.listener.new_session_stream(), &self.listener.events);
        let held = (self.listener.drain.request_unless_closing(), self.admit(Policy::SESSION, 0));
        match &held {
            (None, _) => sender.end(RequestError::Stopping),
            (_, Err(error)) => sender.end(error.clone()),
            // If the event loop has stopped, dropping the event ends the stream with that reason.
            _ => {
                let (identity, claims) = (self.identity.to_string(), self.claims.clone());
                drop(events.send(ClientEvent::AttachSession { stream, peer, identity, claims, start, sender }).await);
            }
        }
        loop {
            tokio::select! {
                biased;
                event = outgoing.recv() => {
                    let Some(Outgoing::Event(event)) = event else { return };
                    let is_last = event.is_last;
                    on_frame(event.into_bytes());
                    if is_last {
                        return;
                    }
                }
                request = requests.recv() => {
                    let Some(request) = request else { break };
                    drop(events.send(session_event((stream, &self.identity), request)).await);
                }
            }
        }
        drop(events.send(ClientEvent::DetachSession { stream }).await);
    }
}

impl LocalNode for LocalCaller {
    fn address(&self) -> &NodeAddr {
        &self.address
    }

    fn call(&self, request: Request, timeout: Duration) -> BoxFuture<'_, Result<Reply, CallError>> {
        Box::pin(async move {
            // This error sends the caller to another node without a pause.
            let stopping = CallError::Absent(RequestError::Stopping);
            let _drain_guard = self.listener.drain.request_unless_closing().ok_or(stopping)?;
            let answering = pin!(self.answer(request));
            match tokio::time::timeout(timeout, answering).await {
                Ok(answer) => Ok(answer.unwrap_or_else(Reply::Failed)),
                Err(_) => Err(CallError::Timeout { node: self.address.clone(), after: timeout }),
            }
        })
    }

    fn events(&self, peer: String, request: EventsRequest, timeout_ms: u64) -> BoxFuture<'_, Reply> {
        let answering = async move {
            let _held = self.admit(request.policy(), 0)?;
            self.listener.answer_events((&self.identity, self.claims.to_claims()), peer, request, timeout_ms).await
        };
        Box::pin(async { answering.await.unwrap_or_else(Reply::Failed) })
    }

    fn live(
        &self,
        peer: String,
        request: Bytes,
        timeout_ms: u64,
    ) -> BoxFuture<'_, Result<Box<dyn LocalAnswers>, RequestError>> {
        let beginning = self.begin_live(LiveRequest { peer, claims: self.claims.clone(), request, timeout_ms });
        Box::pin(async { Ok(Box::new(beginning.await?) as Box<dyn LocalAnswers>) })
    }

    fn attach(
        &self,
        peer: String,
        start: SessionStart,
        requests: mpsc::Receiver<WireSessionRequest>,
        on_frame: Box<dyn Fn(Bytes) + Send + Sync>,
    ) {
        task::spawn(self.clone().serve_session((peer, start), requests, on_frame));
    }
}

impl LocalAnswers for LocalLive {
    fn next(&mut self) -> BoxFuture<'_, Option<(Reply, SharedJson)>> {
        Box::pin(async {
            let (reply, json) = self.answers.next().await?;
            let has_room = self.quota.bytes().charge().add(reply.answer_bytes());
            Some((if has_room { reply } else { over_budget(&reply) }, json))
        })
    }
}

/// Returns a queue whose writes and queries reach the event loop in batches.
///
/// The event loop is faster than HTTP. If it got each request at once, it would wake up, write the log and send messages
/// for every few of them.
fn start_batching(events: LoopHandle) -> mpsc::Sender<ClientEvent> {
    let (queue, mut requests) = mpsc::channel(MAX_QUEUED_REQUESTS);
    task::spawn(async move {
        while let Some(first) = requests.recv().await {
            // The thread first runs its other ready tasks, which can add requests. A lone request does not wait.
            if 1 + requests.len() < MAX_BATCH_REQUESTS {
                tokio::task::yield_now().await;
            }

            let count = MAX_BATCH_REQUESTS.min(1 + requests.len());
            let mut batch = Vec::with_capacity(count);
            batch.push(first);
            requests.recv_many(&mut batch, count - 1).await;
            match events.reserve().await {
                Ok(slot) => slot.send(ClientEvent::Requests(batch).into()),
                Err(_) => batch.into_iter().for_each(refuse_as_stopping),
            }
        }
    });
    queue
}

/// Refuses a request that never reached the event loop. Dropping a write would leave its outcome unknown.
fn refuse_as_stopping(request: ClientEvent) {
    if let ClientEvent::Write { reply, .. } | ClientEvent::Query { reply, .. } = request {
        reply.send(Reply::Failed(RequestError::Stopping));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::node::messages::event;

    async fn write(queue: mpsc::Sender<ClientEvent>) -> Option<Reply> {
        let (reply_to, reply) = oneshot::channel::<Reply>();
        let request = Request::Write { peer: "kv".to_owned(), data: Bytes::new(), timeout_ms: 1_000 };
        let request = DataRequest::check(request).unwrap();
        let event = request.into_event(&Role::anonymous(), &SharedClaims::default(), reply_to.into());
        queue.send(event).await.ok()?;
        reply.await.ok()
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn the_requests_of_ready_tasks_share_a_batch() {
        let (events, mut event_loop) = LoopHandle::channel();
        let queue = start_batching(events);
        for count in [1, 8] {
            let writes: Vec<_> = (0..count).map(|_| write(queue.clone())).collect();
            // On the worker, so that all of them are ready before the first runs.
            tokio::spawn(async { writes.into_iter().for_each(|write| drop(tokio::spawn(write))) });
            let Some(event::Event::Client(ClientEvent::Requests(batch))) = event_loop.recv().await else {
                panic!("no batch")
            };
            assert_eq!(batch.len(), count);
        }
    }

    #[tokio::test]
    async fn a_write_that_misses_the_event_loop_is_known_not_to_be_applied() {
        let (events, _) = LoopHandle::channel();
        assert_eq!(write(start_batching(events)).await, Some(Reply::Failed(RequestError::Stopping)));
    }
}
