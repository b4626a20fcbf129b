//! Keeps the request of a `next` alive when its future is dropped.
//!
//! `select!` drops the other branches whenever one is ready. A request that lived in the dropped future would be sent
//! again each time, and never be answered beside a branch that is faster than a round trip.
//!
//! The request runs on a task, and not as a stored future. So its answer is read, and its timeouts are judged, even if
//! nobody asks for the result for a long time.

use tokio::task::JoinSet;

/// At most one request in flight. Dropping this cancels it.
pub(super) struct Pending<T>(JoinSet<T>);

impl<T: Send + 'static> Pending<T> {
    pub(super) fn new() -> Self {
        Self(JoinSet::new())
    }

    /// Waits for the request in flight, which `start` creates if there is none. Returns `None` if the request's runtime
    /// has shut down. Cancel safe.
    pub(super) async fn finish<F>(&mut self, start: impl FnOnce() -> F) -> Option<T>
    where
        F: Future<Output = T> + Send + 'static,
    {
        if self.0.is_empty() {
            self.0.spawn(start());
        }
        match self.0.join_next().await.expect("a request is in flight") {
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            finished => finished.ok(),
        }
    }
}

#[cfg(all(test, feature = "server"))]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Duration;

    use bytes::Bytes;
    use tokio::sync::mpsc;
    use tokio::time::{Instant, sleep, timeout};

    use crate::client::connection::local::{BoxFuture, LocalAnswers, LocalNode};
    use crate::client::routing::tests::{Network, TIMEOUT, frame};
    use crate::client::{CallError, Client, Cursor, LightSession, Session, SessionError, Start};
    use crate::codec;
    use crate::protocol::extension::EventsRequest;
    use crate::protocol::session_deadlines::WireSessionRequest;
    use crate::protocol::{
        Page, Record, Reply, Request, RequestError, SessionEvent, SessionRequest, SessionStart, StreamRefusal,
        TriggerReason,
    };
    use crate::types::{Index, NodeAddr, PeerId, SessionId};

    const TICK: Duration = Duration::from_millis(1);
    const ROUND_TRIP: Duration = Duration::from_millis(140);

    /// Longer than any timeout of a call.
    const LONG_PAUSE: Duration = Duration::from_secs(100);

    /// A node far away, whose state changes after each read. The index of an answer is the number of reads so far.
    struct DistantNode {
        address: NodeAddr,
        reads: AtomicU64,
    }

    impl LocalNode for DistantNode {
        fn address(&self) -> &NodeAddr {
            &self.address
        }

        fn call(&self, _: Request, _: Duration) -> BoxFuture<'_, Result<Reply, CallError>> {
            unreachable!()
        }

        fn live(&self, _: String, _: Bytes, _: u64) -> BoxFuture<'_, Result<Box<dyn LocalAnswers>, RequestError>> {
            unreachable!()
        }

        fn events(&self, _: String, _: EventsRequest, _: u64) -> BoxFuture<'_, Reply> {
            let after = Cursor { timeline: 1, index: Index(self.reads.fetch_add(1, Ordering::SeqCst)) };
            let through = after.index.next();
            let mut records = Vec::new();
            Record::write(&mut records, through, 0, [Bytes::from_static(b"event")].iter());
            let page = Page { after, through, format_id: 0, format: Bytes::new(), records: records.into() };
            Box::pin(async move {
                sleep(ROUND_TRIP).await;
                Reply::Answered { reply: Ok(codec::encode(&Ok::<_, StreamRefusal>(page)).into()) }
            })
        }

        fn attach(
            &self,
            _: String,
            _: SessionStart,
            mut requests: mpsc::Receiver<WireSessionRequest>,
            on_frame: Box<dyn Fn(Bytes) + Send + Sync>,
        ) {
            let send = move |event: SessionEvent| on_frame(codec::encode(&event).into());
            tokio::spawn(async move {
                send(SessionEvent::Attached { session: SessionId(1) });
                let mut index = Index::ZERO;
                while let Some(request) = requests.recv().await {
                    let request = request.as_public().unwrap().clone();
                    if let SessionRequest::Ping { number } = request {
                        send(SessionEvent::Pong { number });
                    } else if let SessionRequest::Query { id, request, .. } = request {
                        sleep(ROUND_TRIP).await;
                        index = index.next();
                        let result = Ok(Ok(index.to_string().into()));
                        send(SessionEvent::Answered { id, index, result, watched: vec![request] });
                        send(SessionEvent::Fired { id, reason: TriggerReason::LeaderChanged });
                    }
                }
            });
        }
    }

    fn client_and_peers() -> (Client, Vec<PeerId>) {
        let peer: PeerId = "kv@127.0.0.1:1".parse().unwrap();
        let node = DistantNode { address: peer.node().clone(), reads: AtomicU64::new(0) };
        (Network::new().client.with_local(Arc::new(node)), vec![peer])
    }

    /// Drops the future of `next` at each tick, until one has completed.
    async fn between_ticks<T>(mut next: impl AsyncFnMut() -> T) -> T {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            assert!(Instant::now() < deadline, "nothing is delivered");
            if let Ok(item) = timeout(TICK, next()).await {
                return item;
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn events_arrive_between_ticks_and_after_a_long_pause() {
        let (client, peers) = client_and_peers();
        let mut events = LightSession::new(client, peers).events("stream", Start::Oldest).await.unwrap();
        for index in 1..=3 {
            assert_eq!(between_ticks(async || events.next().await).await.unwrap().index, Index(index));
        }

        timeout(TICK, events.next()).await.unwrap_err();
        sleep(LONG_PAUSE).await;
        assert_eq!(events.cursor().index(), Index(3));
        assert_eq!(timeout(TICK, events.next_or_progress()).await.unwrap().unwrap().unwrap().index, Index(4));
    }

    #[tokio::test(start_paused = true)]
    async fn followed_answers_arrive_between_ticks_and_after_a_long_pause() {
        let (client, peers) = client_and_peers();
        let (session, _notices) = Session::connect(client, peers, TIMEOUT).await.unwrap();
        let mut follow = session.follow("query");
        for index in 1..=3 {
            assert_eq!(between_ticks(async || follow.next().await).await.unwrap().index, Index(index));
        }

        timeout(TICK, follow.next()).await.unwrap_err();
        sleep(LONG_PAUSE).await;
        assert_eq!(timeout(TICK, follow.next()).await.unwrap().unwrap().index, Index(4));
    }

    #[tokio::test]
    async fn the_reason_for_an_aborted_backup_arrives_between_ticks() {
        let network = Network::new();
        let reason = frame(Reply::Failed(RequestError::Stopping));
        let peer =
            network.node([vec![frame(Reply::BackupFollows), Bytes::from_static(b"state"), Bytes::new(), reason]]);
        let mut backup = network.client.admin(vec![peer]).backup(TIMEOUT).await.unwrap();

        assert_eq!(between_ticks(async || backup.next().await).await.unwrap().unwrap(), "state");
        let aborted = between_ticks(async || backup.next().await).await;
        assert!(matches!(aborted, Err(SessionError::Failed(RequestError::Stopping))), "{aborted:?}");
    }
}
