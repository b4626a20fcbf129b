//! Leader elections on the bundled backend `kv`.

use std::time::Duration;

use tokio::sync::watch;

use super::{Lease, LeaseError, Sessions};
use crate::client::session::ScopedSession;
use crate::client::{
    Client, CompareAndSet, Follow, KvEntry, KvError, KvExpected, KvSession, Session, SessionFailure, SessionOptions,
};
use crate::types::PeerId;

/// Elects one leader among programs, in a cluster that runs the bundled backend `kv`. Cheap to clone.
///
/// The leader has an ephemeral entry under the election's key, with a value such as its address. So other programs find
/// it with [`Cluster::follow_key`](crate::Cluster::follow_key), and the entry's index is its fencing token.
/// Deleting or overwriting the entry deposes the leader, which learns of that a moment later.
///
/// A campaign fails if the cluster stays unreachable. A daemon should use
/// [`Cluster::campaign`](crate::Cluster::campaign), which waits through outages.
#[derive(Clone)]
pub struct Election {
    sessions: Sessions,
    key: Vec<u8>,
}

impl Election {
    /// Names the cluster by some of its peers, and the election by its key. Nothing is sent yet.
    #[must_use]
    pub fn new(client: Client, peers: Vec<PeerId>, key: impl Into<Vec<u8>>) -> Self {
        Self { sessions: Sessions::new(client, peers), key: key.into() }
    }

    /// Sets how long a leader that has crashed, or cannot reach the cluster, stays in office. The default is 10 s.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { sessions: Sessions { timeout, ..self.sessions }, ..self }
    }

    pub(in crate::client) fn with_options(mut self, options: SessionOptions) -> Self {
        self.sessions.options = options;
        self
    }

    /// Waits until this program is the leader, and publishes `value`. Dropping the future withdraws.
    ///
    /// # Errors
    /// [`LeaseError`], for example if the cluster stays unreachable. A failover only prolongs the wait.
    pub async fn campaign(&self, value: impl Into<Vec<u8>>) -> Result<Lease, LeaseError> {
        let value = value.into();
        self.sessions.contend(|session| self.wait_for_office(session, &value)).await
    }

    async fn wait_for_office(&self, session: ScopedSession, value: &[u8]) -> Result<Lease, LeaseError> {
        let kv = KvSession::new(session.handle());
        loop {
            let attempt = kv.compare_and_set_ephemeral(self.key.clone(), KvExpected::Absent, Some(value.to_vec()));
            let outcome = attempt.await?;

            if let CompareAndSet::Done(index) = outcome {
                session.set_revocable();
                let timeout = self.sessions.timeout;
                let office = Office { session: session.handle(), key: self.key.clone(), token: index.0, timeout };
                let lease = Lease::confirm(session, index.0).await?;
                return Ok(lease.watched_by(|is_revoked| office.watch(is_revoked)));
            }

            let mut leader = kv.follow(self.key.clone());
            while leader.next().await?.value.is_some() {}
        }
    }
}

/// The entry of an elected leader.
struct Office {
    session: Session,
    key: Vec<u8>,
    token: u64,
    timeout: Duration,
}

impl Office {
    /// Revokes the lease when the entry changes. After a suspension, only a new read of the entry restores the lease:
    /// that the session has survived says nothing about that.
    async fn watch(self, is_revoked: watch::Sender<bool>) {
        let kv = KvSession::new(self.session.handle());
        let mut leader = kv.follow(self.key.clone());
        loop {
            let is_deposed = tokio::select! {
                () = self.deposed(&mut leader) => true,
                () = self.session.suspended() => false,
            };
            is_revoked.send_replace(true);

            leader = kv.follow(self.key.clone());
            if is_deposed || self.session.confirmed().await.is_err() || !self.is_confirmed(&mut leader).await {
                return;
            }
            is_revoked.send_replace(false);
        }
    }

    async fn deposed(&self, leader: &mut Follow<Option<KvEntry>, KvError>) {
        loop {
            leader.outdated().await;
            if !self.is_confirmed(leader).await {
                return;
            }
        }
    }

    /// Gives up after the timeout, because on a slow link the session can stay alive for longer than its queries take.
    async fn is_confirmed(&self, leader: &mut Follow<Option<KvEntry>, KvError>) -> bool {
        tokio::time::timeout(self.timeout, is_in_office(leader, self.token)).await == Ok(true)
    }
}

async fn is_in_office(leader: &mut Follow<Option<KvEntry>, KvError>, token: u64) -> bool {
    loop {
        match leader.refresh().await {
            Ok(None) => return true,
            Ok(Some(entry)) => return entry.value.is_some_and(|entry| entry.index == token),
            // The lease's timeout can be longer than that of a call.
            Err(KvError::InSession(SessionFailure::Timeout { .. })) => {}
            Err(_) => return false,
        }
    }
}

#[cfg(all(test, feature = "server"))]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use tokio::sync::mpsc;
    use tokio::time::{Instant, timeout};

    use super::*;
    use crate::client::connection::local::{BoxFuture, LocalAnswers, LocalNode};
    use crate::client::routing::tests::Network;
    use crate::client::{CallError, KvReply};
    use crate::codec;
    use crate::protocol::extension::EventsRequest;
    use crate::protocol::session_deadlines::WireSessionRequest;
    use crate::protocol::{Reply, Request, RequestError, SessionEvent, SessionRequest, SessionStart};
    use crate::types::{Index, NodeAddr, SessionId};

    const TIMEOUT: Duration = Duration::from_secs(25);

    /// Grants each office, and answers pings.
    struct CongestedNode {
        address: NodeAddr,
        trouble: Trouble,
    }

    #[derive(Clone, Copy)]
    enum Trouble {
        /// Queries get no answer, as behind data.
        StuckQueries,
        /// It loses the stream whenever it has a trigger.
        LostTriggers,
        /// Likewise, until then. Afterwards, its queries work or are stuck.
        Outage { until: Instant, answers: bool },
    }

    impl LocalNode for CongestedNode {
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
            unreachable!()
        }

        fn attach(
            &self,
            _: String,
            _: SessionStart,
            mut requests: mpsc::Receiver<WireSessionRequest>,
            on_frame: Box<dyn Fn(Bytes) + Send + Sync>,
        ) {
            let send = move |event: SessionEvent| on_frame(codec::encode(&event).into());
            let trouble = self.trouble;
            tokio::spawn(async move {
                send(SessionEvent::Attached { session: SessionId(1) });
                while let Some(request) = requests.recv().await {
                    let (loses_triggers, answers) = match trouble {
                        Trouble::StuckQueries => (false, false),
                        Trouble::Outage { until, answers } if Instant::now() >= until => (false, answers),
                        Trouble::LostTriggers | Trouble::Outage { .. } => (true, true),
                    };
                    match *request.as_public().unwrap() {
                        SessionRequest::Ping { number } => send(SessionEvent::Pong { number }),
                        SessionRequest::Write { seq, .. } => {
                            let reply = codec::encode(&KvReply::Written { index: 7 }).into();
                            send(SessionEvent::Written { seq, result: Ok((Index(7), Ok(reply))) });
                        }
                        SessionRequest::Query { id, .. } if answers => {
                            let entry =
                                KvEntry { key: "office".into(), value: "me".into(), index: 7, session: Some(1) };
                            let result = Ok(Ok(codec::encode(&KvReply::Entry(Some(entry))).into()));
                            send(SessionEvent::Answered {
                                id,
                                index: Index(7),
                                result,
                                watched: vec!["office".into()],
                            });
                            if loses_triggers {
                                return send(SessionEvent::Detached(RequestError::Overloaded));
                            }
                        }
                        SessionRequest::Rearm { .. } if loses_triggers => {
                            return send(SessionEvent::Detached(RequestError::Overloaded));
                        }
                        _ => {}
                    }
                }
            });
        }
    }

    async fn elect(trouble: Trouble) -> Lease {
        let peer: PeerId = "kv@127.0.0.1:1".parse().unwrap();
        let node = CongestedNode { address: peer.node().clone(), trouble };
        let client = Network::new().client.with_local(Arc::new(node));
        Election::new(client, vec![peer], "office").with_timeout(TIMEOUT).campaign("me").await.unwrap()
    }

    async fn time_in_office(trouble: Trouble) -> Duration {
        let lease = elect(trouble).await;
        let elected_at = Instant::now();
        timeout(2 * TIMEOUT, lease.lost()).await.expect("the leader stays in office");
        elected_at.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn an_office_that_cannot_be_confirmed_ends_after_the_timeout_although_its_session_lives() {
        assert!(time_in_office(Trouble::StuckQueries).await >= TIMEOUT, "the shorter timeout of a query has ended it");
    }

    #[tokio::test(start_paused = true)]
    async fn an_office_whose_deletion_would_go_unnoticed_ends_after_the_timeout_although_its_session_resumes() {
        assert_eq!(time_in_office(Trouble::LostTriggers).await.as_secs_f64().round(), TIMEOUT.as_secs_f64());
    }

    #[tokio::test(start_paused = true)]
    async fn a_suspended_office_is_held_again_only_once_its_entry_has_been_read() {
        for answers in [false, true] {
            // The outage ends with the suspension.
            let until = Instant::now() + TIMEOUT;
            let lease = elect(Trouble::Outage { until, answers }).await;
            timeout(2 * TIMEOUT, lease.lost()).await.expect("the leader stays in office");

            tokio::time::sleep(TIMEOUT / 2).await;
            assert_eq!(lease.is_held(), answers);
        }
    }
}
