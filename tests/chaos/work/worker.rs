//! One client: its connections, its random numbers, its pace, and the record of its operations.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use tokio::sync::watch;
use zraft::client::{Client, LightSession, Notices, Session, SessionFailure, SessionOptions};
use zraft::protocol::{PeerStatus, Reply, Request, RequestError};
use zraft::transport::Credentials;
use zraft::types::PeerId;
use zraft_test_support::chaos::history::{Answer, Call, Notice, Operation, Outcome, Recorder, SessionNotice, Workload};

use super::Target;
use super::http::Endpoint;

/// The timeouts for a whole request and for each attempt.
const OPTIONS: SessionOptions = SessionOptions {
    request_timeout: Duration::from_secs(5),
    attempt_timeout: Duration::from_secs(2),
    fail_timeout: Duration::from_secs(2),
    leader_fail_timeout: Duration::from_millis(500),
    retry_pause: Duration::from_millis(30),
};

/// All clients of a cluster [rest](Worker::rest) for this long at the end of each `REST_PERIOD`.
const REST: Duration = Duration::from_secs(45);
const REST_PERIOD: Duration = Duration::from_secs(120);

/// The stage of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Work,
    /// All faults are over, and clients are finishing their work.
    End,
    /// All writes have stopped.
    Quiet,
}

/// State shared by all clients.
#[derive(Clone)]
pub struct WorkerContext {
    pub target: Target,
    pub recorder: Recorder,
    seed: u64,
    stage: watch::Receiver<Stage>,
    numbers: Arc<Numbers>,
}

/// Counters for numbers that are unique in a run.
#[derive(Default)]
struct Numbers {
    client: AtomicU32,
    process: AtomicU32,
    value: AtomicU64,
    key: AtomicU32,
    list: AtomicU32,
}

impl WorkerContext {
    pub fn new(target: Target, recorder: Recorder, seed: u64, stage: watch::Receiver<Stage>) -> Self {
        Self { target, recorder, seed, stage, numbers: Arc::default() }
    }

    /// Creates a client with its own connections.
    pub fn worker(&self, workload: Workload) -> Result<Worker, String> {
        let credentials = Credentials::load(&self.target.tls).map_err(|error| error.to_string())?;
        let client = Client::new(credentials).map_err(|error| error.to_string())?;
        let number = self.numbers.client.fetch_add(1, Ordering::Relaxed);
        let process = self.numbers.process.fetch_add(1, Ordering::Relaxed);
        let rng = ChaCha8Rng::seed_from_u64(self.seed.wrapping_mul(1_000_003).wrapping_add(number.into()));
        Ok(Worker { shared: self.clone(), client, workload, number, process, rng })
    }
}

/// A client.
pub struct Worker {
    shared: WorkerContext,
    client: Client,
    workload: Workload,
    number: u32,
    process: u32,
    pub rng: ChaCha8Rng,
}

impl Worker {
    pub fn is_stopped(&self) -> bool {
        *self.shared.stage.borrow() > Stage::Work
    }

    /// Returns whether all writes have stopped.
    pub fn is_quiet(&self) -> bool {
        *self.shared.stage.borrow() == Stage::Quiet
    }

    /// Waits until all writes have stopped.
    pub fn until_quiet(&self) -> impl Future<Output = ()> + use<> {
        let mut stage = self.shared.stage.clone();
        // The sender is dropped only if the run was aborted.
        async move { drop(stage.wait_for(|stage| *stage == Stage::Quiet).await) }
    }

    /// Waits for about this long, or until the run ends.
    pub async fn pause(&mut self, about: Duration) {
        let pause = about.mul_f64(self.rng.random_range(0.5..1.5));
        self.wait(pause).await;
    }

    /// If a rest period is in progress, waits until it or the run ends.
    pub async fn rest(&self) {
        let period_ns = REST_PERIOD.as_nanos() as u64;
        let left = Duration::from_nanos(period_ns - self.shared.recorder.now_ns() % period_ns);
        if left < REST {
            self.wait(left).await;
        }
    }

    async fn wait(&self, time: Duration) {
        let mut stage = self.shared.stage.clone();
        let _ = tokio::time::timeout(time, stage.wait_for(|stage| *stage > Stage::Work)).await;
    }

    /// Returns a value that is unique within the run.
    pub fn value(&self) -> u64 {
        self.shared.numbers.value.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Returns a key that is unique within the run.
    pub fn key(&self) -> u32 {
        self.shared.numbers.key.fetch_add(1, Ordering::Relaxed)
    }

    /// Allocates a journal list for this client. Lists are numbered from 0 without gaps.
    pub fn list(&self) -> u32 {
        self.shared.numbers.list.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns the cluster's HTTP endpoint on a random node.
    pub fn endpoint(&mut self, cluster: &'static str) -> Endpoint {
        let Target { http_nodes, token, .. } = &self.shared.target;
        let addresses = http_nodes.borrow();
        let address = addresses[self.rng.random_range(0..addresses.len())].to_string();
        Endpoint { address, cluster, token: token.clone(), timeout: OPTIONS.request_timeout }
    }

    /// Returns the time since the start of the run.
    pub fn now_ns(&self) -> u64 {
        self.shared.recorder.now_ns()
    }

    pub fn target(&self) -> &Target {
        &self.shared.target
    }

    /// Returns the number of nodes.
    pub fn nodes(&self) -> usize {
        self.shared.target.addresses.len()
    }

    /// Creates a light session that can use any node.
    pub fn light(&self, cluster: &str) -> LightSession {
        self.light_at(self.shared.target.peers(cluster))
    }

    /// Creates a light session that begins with the peer on `node`.
    pub fn light_on(&self, cluster: &str, node: usize) -> LightSession {
        self.light_at(vec![self.shared.target.peers(cluster).swap_remove(node)])
    }

    /// Queries one of the nodes that now have the clusters, or the leader to which it redirects. Unlike a session, it
    /// does not avoid a silent node.
    pub fn query_at(
        &self,
        node: usize,
        cluster: &str,
        request: Bytes,
    ) -> impl Future<Output = Result<Bytes, String>> + use<> {
        let client = self.client.clone();
        let address = self.shared.target.http_nodes.borrow()[node].clone();
        let timeout = OPTIONS.request_timeout;
        let query = Request::Query { peer: cluster.to_owned(), request, timeout_ms: timeout.as_millis() as u64 };
        async move {
            let mut reply = client.call(&address, &query, timeout).await;
            if let Ok(Reply::Failed(RequestError::NotLeader { leader: Some(leader) })) = &reply {
                reply = client.call(leader.node(), &query, timeout).await;
            }
            match reply {
                Ok(Reply::Answered { reply }) => reply,
                other => Err(format!("{other:?}")),
            }
        }
    }

    /// Asks a peer's node for its status.
    pub async fn status_of(&self, peer: &PeerId) -> Option<PeerStatus> {
        let status = self.client.status(peer.node()).await.ok()?;
        status.peers.into_iter().find(|status| status.peer == *peer)
    }

    fn light_at(&self, peers: Vec<PeerId>) -> LightSession {
        LightSession::with_options(self.client.clone(), peers, OPTIONS)
    }

    /// Opens a session. Returns `None` if the run ends first.
    pub async fn session(&mut self, cluster: &str, timeout: Duration) -> Option<(Session, Notices)> {
        while !self.is_stopped() {
            if let Ok(session) = self.try_session(cluster, timeout).await {
                return Some(session);
            }
            self.pause(Duration::from_millis(200)).await;
        }
        None
    }

    pub async fn try_session(&self, cluster: &str, timeout: Duration) -> Result<(Session, Notices), SessionFailure> {
        Session::connect_with(self.client.clone(), self.shared.target.peers(cluster), timeout, OPTIONS).await
    }

    /// Performs an operation and records it.
    pub async fn record(&mut self, call: Call, act: impl Future<Output = Outcome>) -> Outcome {
        let called_ns = self.now_ns();
        let outcome = act.await;
        self.record_since(called_ns, call, outcome.clone());
        outcome
    }

    /// Records an operation that ends now.
    pub fn record_since(&mut self, called_ns: u64, call: Call, outcome: Outcome) {
        let (workload, client, process, ended_ns) = (self.workload, self.number, self.process, self.now_ns());
        if matches!(outcome, Outcome::Unknown(_)) {
            self.process = self.shared.numbers.process.fetch_add(1, Ordering::Relaxed);
        }
        self.shared.recorder.operation(Operation { workload, client, process, call, called_ns, ended_ns, outcome });
    }

    /// Retries a read until it succeeds, for up to a minute.
    pub async fn record_until_ok<F: Future<Output = Outcome>>(
        &mut self,
        call: Call,
        act: impl Fn() -> F,
    ) -> Option<Answer> {
        const MAX_WAIT: Duration = Duration::from_secs(60);
        let deadline = tokio::time::Instant::now() + MAX_WAIT;
        while tokio::time::Instant::now() < deadline {
            if let Outcome::Ok(answer) = self.record(call, act()).await {
                return Some(answer);
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        None
    }

    /// Returns a reporter that can record the session's notices from a separate task.
    pub fn reporter(&self, session: &Session) -> Reporter {
        Reporter {
            recorder: self.shared.recorder.clone(),
            workload: self.workload,
            client: self.number,
            session: session.id().0,
        }
    }
}

/// Records the notices of a session.
#[derive(Clone)]
pub struct Reporter {
    recorder: Recorder,
    workload: Workload,
    client: u32,
    session: u64,
}

impl Reporter {
    pub fn notice(&self, notice: Notice) {
        let (workload, client, session) = (self.workload, self.client, self.session);
        self.recorder.notice(SessionNotice { workload, client, session, at_ns: self.recorder.now_ns(), notice });
    }

    /// Records notices until the session has ended or is dropped. Calls `fired` for each trigger that has fired.
    pub async fn follow(self, mut notices: Notices, fired: impl Fn(u64)) {
        use zraft::client::{Ending, Notice as ClientNotice};
        use zraft::protocol::TriggerReason;
        while let Some(received) = notices.next().await {
            match received {
                ClientNotice::Fired { trigger, reason } => {
                    self.notice(Notice::Fired {
                        trigger: trigger.0,
                        data_changed: reason == TriggerReason::DataChanged,
                    });
                    fired(trigger.0);
                }
                ClientNotice::Suspended => self.notice(Notice::Suspended),
                ClientNotice::Resumed => self.notice(Notice::Resumed),
                ClientNotice::Ended(how @ (Ending::Closed | Ending::Expired)) => {
                    self.notice(Notice::Ended { how: how.to_string() });
                }
                // A client that was refused does not know whether its session has ended.
                ClientNotice::Ended(Ending::Refused(_)) => {}
            }
        }
    }
}
