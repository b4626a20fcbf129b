//! Polls all nodes for their status, but only while the console is open.
//!
//! One task owns the collected data, so any number of open pages costs the nodes no more than one. A silent node does
//! not delay the page: it is polled again in the background.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use crate::client::status_poll::{Polled, StatusPoll};
use crate::protocol::{NodeReport, PeerStatus, RequestError};
use crate::server::http::console::overview::{NodeInfo, Overview};
use crate::server::http::console::remote::{self, FullReport, NodeAnswer, RemoteError};
use crate::server::http::problem::Problem;
use crate::server::http::state::HttpState;
use crate::sys::clock::wall_clock_ms;
use crate::transport::{Connection, Endpoint};
use crate::types::NodeAddr;
use crate::util::task;

/// Maximum age of the data that a page gets. Pages that refresh within this time share one overview.
pub(super) const MAX_AGE: Duration = Duration::from_millis(900);

/// How long a page waits for nodes that are not known to be silent.
const POLL_WAIT: Duration = Duration::from_millis(700);

/// A node that does not respond within this time is shown as silent.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The connections to other nodes are closed after this long without a request from a page.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of other nodes that are polled and shown.
const MAX_OTHER_NODES: usize = 127;

/// Capacity of the queue of requests from pages. Further requests wait to enter it.
const MAX_WAITING_PAGES: usize = 64;

/// A page's request: the maximum age of the overview, and the reply channel.
type PageRequest = (Duration, oneshot::Sender<Result<Arc<Overview>, Problem>>);

/// A handle to the task that polls the nodes. The first request starts the task.
#[derive(Clone, Default)]
pub(super) struct Collector {
    pages: Arc<OnceLock<mpsc::Sender<PageRequest>>>,
}

impl Collector {
    /// Returns an overview of all nodes that is at most `max_age` old.
    pub(super) async fn overview(&self, http: &HttpState, max_age: Duration) -> Result<Arc<Overview>, Problem> {
        let pages = self.pages.get_or_init(|| {
            let (pages, waiting) = mpsc::channel(MAX_WAITING_PAGES);
            task::spawn(Nodes::new(http.clone()).serve(waiting));
            pages
        });
        let (page, overview) = oneshot::channel();
        let stopping = || Problem::from(RequestError::Stopping);
        pages.send((max_age, page)).await.map_err(|_| stopping())?;
        overview.await.map_err(|_| stopping())?
    }
}

/// Another node's response, with the connection that it arrived on.
struct Answered {
    connection: Connection,
    answer: NodeAnswer,
}

struct Nodes {
    http: HttpState,
    others: BTreeMap<NodeAddr, OtherNode>,
    poll: StatusPoll<Result<Answered, RemoteError>>,
    latest: Option<(Instant, Arc<Overview>)>,
}

#[derive(Default)]
struct OtherNode {
    connection: Option<Connection>,
    /// The last response and its arrival time, in milliseconds since the Unix epoch.
    answer: Option<(u64, NodeAnswer)>,
    /// The error from the last poll, if it failed.
    silence: Option<String>,
}

impl Nodes {
    fn new(http: HttpState) -> Self {
        Self { http, others: BTreeMap::new(), poll: StatusPoll::new(), latest: None }
    }

    async fn serve(mut self, mut waiting: mpsc::Receiver<PageRequest>) {
        loop {
            let page = match timeout(IDLE_TIMEOUT, waiting.recv()).await {
                Ok(page) => page,
                Err(_) => {
                    self.others.values_mut().for_each(|node| node.connection = None);
                    waiting.recv().await
                }
            };
            let Some((max_age, page)) = page else { return };
            // Sending only fails if the page has disconnected.
            let _ = page.send(self.overview(max_age).await);
        }
    }

    async fn overview(&mut self, max_age: Duration) -> Result<Arc<Overview>, Problem> {
        if let Some((at, overview)) = &self.latest
            && at.elapsed() < max_age
        {
            return Ok(Arc::clone(overview));
        }
        let (status, report) = tokio::join!(self.http.status(), self.http.report());
        let (status, report) = (status?, report?);
        let endpoint = self.http.endpoint()?.clone();
        self.poll_others(&endpoint, &status.peers, &report).await;

        let (load, events) = (self.http.recent_load(), self.http.recent_events());
        let now_ms = wall_clock_ms();
        let own = NodeInfo {
            node: self.http.node(),
            answered_ms: Some(now_ms),
            silence: None,
            status: Some(&status),
            report: &report,
            load: &load,
            events: &events,
        };
        let empty = FullReport::default();
        let others = self.others.iter().map(|(node, seen)| seen.describe(node, &empty));
        let seen: Vec<_> = std::iter::once(own).chain(others).collect();
        let before = self.latest.as_ref().map(|(_, overview)| &**overview);
        let overview = Arc::new(Overview::new(before, now_ms, &seen));
        self.latest = Some((Instant::now(), Arc::clone(&overview)));
        Ok(overview)
    }

    /// Polls the nodes of the fleet, and those that share clusters with this one, directly or transitively.
    async fn poll_others(&mut self, endpoint: &Endpoint, own_peers: &[PeerStatus], own: &NodeReport) {
        let deadline = Instant::now() + POLL_WAIT;
        let mut started = BTreeSet::new();
        // Earlier calls did not wait for silent nodes, so their responses might have arrived since.
        while let Some(polled) = self.poll.try_next() {
            self.record(polled);
        }

        loop {
            self.find_others(own_peers, own);
            for (node, seen) in &mut self.others {
                if !self.poll.is_pending(node) && started.insert(node.clone()) {
                    self.poll.ask(node.clone(), fetch(endpoint.clone(), node.clone(), seen.connection.take()));
                }
            }
            if !self.others.iter().any(|(node, seen)| self.poll.is_pending(node) && seen.silence.is_none()) {
                return;
            }
            let Ok(Some(polled)) = timeout_at(deadline, self.poll.next()).await else { return };
            self.record(polled);
        }
    }

    /// Adds the nodes that are reachable through cluster memberships, starting from this node's peers, and forgets all
    /// others. Otherwise a removed node would stay forever, because its last response names itself.
    fn find_others(&mut self, own_peers: &[PeerStatus], own: &NodeReport) {
        let mut nodes: BTreeSet<_> = own.fleet.keys().filter(|node| *node != self.http.node()).cloned().collect();
        let of_fleet = nodes.iter().filter_map(|node| self.others.get(node)?.answer.as_ref());
        let mut answers: Vec<_> =
            of_fleet.map(|(_, answer)| answer.status.peers.as_slice()).chain([own_peers]).collect();
        while let Some(peers) = answers.pop() {
            for peer in peers.iter().flat_map(|peer| peer.members.iter().chain(&peer.joining).chain(&peer.leaving)) {
                if peer.node() != self.http.node() && nodes.insert(peer.node().clone()) {
                    let answer = self.others.get(peer.node()).and_then(|other| other.answer.as_ref());
                    answers.extend(answer.map(|(_, answer)| answer.status.peers.as_slice()));
                }
            }
        }
        self.others.retain(|node, _| nodes.contains(node));
        for node in nodes {
            if self.others.len() < MAX_OTHER_NODES {
                self.others.entry(node).or_default();
            }
        }
    }

    fn record(&mut self, Polled { node, result }: Polled<Result<Answered, RemoteError>>) {
        let Some(seen) = self.others.get_mut(&node) else { return };
        match result {
            Ok(Answered { connection, answer }) => {
                seen.connection = Some(connection);
                seen.answer = Some((wall_clock_ms(), answer));
                seen.silence = None;
            }
            Err(error) => seen.silence = Some(error.to_string()),
        }
    }
}

impl OtherNode {
    fn describe<'a>(&'a self, node: &'a NodeAddr, empty: &'a FullReport) -> NodeInfo<'a> {
        let (answered_ms, status, full) = match &self.answer {
            Some((at_ms, answer)) => (Some(*at_ms), Some(&answer.status), &answer.report),
            None => (None, None, empty),
        };
        let FullReport { report, load, events } = full;
        NodeInfo { node, answered_ms, silence: self.silence.as_deref(), status, report, load, events }
    }
}

async fn fetch(endpoint: Endpoint, node: NodeAddr, connection: Option<Connection>) -> Result<Answered, RemoteError> {
    let request = async {
        let connection = match connection {
            Some(connection) => connection,
            None => remote::connect(&endpoint, &node).await?,
        };
        let answer = remote::fetch_status(&connection).await?;
        Ok(Answered { connection, answer })
    };
    timeout(ANSWER_TIMEOUT, request).await.unwrap_or(Err(RemoteError::Timeout(ANSWER_TIMEOUT)))
}
