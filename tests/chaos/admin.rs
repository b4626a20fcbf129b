//! Administrative operations of the harness: status queries, membership changes, leadership transfers and upgrades.

use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use zraft::client::{Client, LightSession, MembershipError, Service, SessionOptions};
use zraft::protocol::{ArchiveStatus, NodeReport, NodeStatus, PeerStatus, ServiceUsage, TimerInfo, TimerPage};
use zraft::transport::{Credentials, TlsFiles};
use zraft::types::{NodeAddr, PeerId, RoleName};

use crate::work::{self, ClusterInfo};

/// Timeout after which the harness considers an operation broken. It is generous because concurrent faults can delay an
/// operation, and a node on a busy machine can take minutes to compile a component.
pub const MAX_WAIT: Duration = Duration::from_secs(300);
const STATUS_TIMEOUT: Duration = Duration::from_millis(1500);
const CALL_TIMEOUT: Duration = Duration::from_secs(8);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(8);
/// Timeout of the first attempt at a membership change. New peers that are not ready in time are discarded, so each
/// retry doubles the timeout, up to `MAX_CHANGE_TIMEOUT`.
const FIRST_CHANGE_TIMEOUT: Duration = Duration::from_secs(8);
const MAX_CHANGE_TIMEOUT: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(100);

/// A client that connects to all nodes with an admin certificate.
pub struct Admin {
    client: Client,
    nodes: Vec<NodeAddr>,
}

impl Admin {
    /// Creates a client that authenticates with `tls`.
    pub fn new(tls: &TlsFiles, nodes: Vec<NodeAddr>) -> Result<Self, String> {
        let credentials = Credentials::load(tls).map_err(|error| error.to_string())?;
        Ok(Self { client: Client::new(credentials).map_err(|error| error.to_string())?, nodes })
    }

    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Creates a cluster with the same settings as those of the workloads.
    pub async fn create(&self, cluster: &ClusterInfo) -> Result<(), String> {
        work::create(&self.client, cluster).await
    }

    /// Returns the status of a node, or `None` if it does not respond.
    pub async fn status(&self, node: usize) -> Option<NodeStatus> {
        tokio::time::timeout(STATUS_TIMEOUT, self.client.status(&self.nodes[node])).await.ok()?.ok()
    }

    /// Returns the status of the cluster's peer on `node`, if there is one.
    pub async fn peer(&self, cluster: &str, node: usize) -> Option<PeerStatus> {
        let status = self.status(node).await?;
        status.peers.into_iter().find(|peer| peer.peer.name() == cluster)
    }

    /// Returns the node that leads the cluster, and its term. If several claim to lead, the highest term wins.
    pub async fn leader(&self, cluster: &str) -> Option<(usize, u64)> {
        let mut leader = None;
        for node in 0..self.nodes.len() {
            let Some(peer) = self.peer(cluster, node).await.filter(|peer| peer.role == RoleName::Leader) else {
                continue;
            };
            if leader.is_none_or(|(_, term)| term < peer.term.0) {
                leader = Some((node, peer.term.0));
            }
        }
        leader
    }

    /// Waits until a cluster has a leader.
    pub async fn until_leader(&self, cluster: &str) -> Result<(usize, u64), String> {
        until_some(&format!("cluster {cluster} has a leader"), async || self.leader(cluster).await).await
    }

    /// Waits until a node responds.
    pub async fn until_answers(&self, node: usize) -> Result<(), String> {
        until_some(&format!("node {node} answers"), async || self.status(node).await.map(drop)).await
    }

    /// Waits until a node answers an HTTP probe with status 200.
    pub async fn until_probe(&self, node: usize, path: &str) -> Result<(), String> {
        let passes = async || self.probe(node, path).await.filter(|answer| answer.starts_with("HTTP/1.1 200"));
        let Err(error) = until_some(&format!("node {node} passes {path}"), passes).await else { return Ok(()) };
        let answer = self.probe(node, path).await.unwrap_or_default();
        Err(format!("{error}: {}", answer.lines().last().unwrap_or("it does not answer")))
    }

    async fn probe(&self, node: usize, path: &str) -> Option<String> {
        let address = self.nodes[node].as_str();
        let request = format!("GET {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n");
        let exchange = async {
            let mut stream = TcpStream::connect(address).await?;
            stream.write_all(request.as_bytes()).await?;
            let mut answer = String::new();
            stream.read_to_string(&mut answer).await.map(|_| answer)
        };
        tokio::time::timeout(CALL_TIMEOUT, exchange).await.ok()?.ok()
    }

    /// Waits until the cluster's peer on `node` satisfies `is_met` or has left the cluster. `what` describes the
    /// condition in the timeout error.
    pub async fn until_peer(
        &self,
        cluster: &str,
        node: usize,
        what: &str,
        is_met: impl Fn(&PeerStatus) -> bool,
    ) -> Result<(), String> {
        let find = async || match self.peer(cluster, node).await {
            Some(peer) => is_met(&peer).then_some(()),
            None => (!self.members(cluster).await.ok()?.contains(&node)).then_some(()),
        };
        until_some(&format!("the peer of {cluster} on node {node} {what}"), find).await
    }

    /// Returns a light session with a cluster.
    pub fn session(&self, cluster: &str) -> LightSession {
        let options = SessionOptions { request_timeout: CALL_TIMEOUT, ..SessionOptions::default() };
        let peers = (0..self.nodes.len()).map(|node| self.peer_on(cluster, node)).collect();
        LightSession::with_options(self.client.clone(), peers, options)
    }

    /// Connects to a service.
    pub async fn service(&self, cluster: &str) -> Result<Service, String> {
        let connect = async || Service::new(self.session(cluster)).await.ok();
        until_some(&format!("service {cluster} answers"), connect).await
    }

    /// Returns the state and timer statistics that a service's leader reports.
    pub async fn usage(&self, cluster: &str) -> Option<ServiceUsage> {
        self.report_of_leader(cluster).await?.services.remove(cluster)
    }

    /// Returns the state of a cluster's archive, as its leader reports it.
    pub async fn archive(&self, cluster: &str) -> Option<ArchiveStatus> {
        self.report_of_leader(cluster).await?.archives.remove(cluster)
    }

    async fn report_of_leader(&self, cluster: &str) -> Option<NodeReport> {
        let (leader, _) = self.leader(cluster).await?;
        tokio::time::timeout(STATUS_TIMEOUT, self.client.report(&self.nodes[leader])).await.ok()?.ok()
    }

    /// Returns the timers that `zraft timers --failing` would list.
    pub async fn failing_timers(&self, cluster: &str) -> Option<Vec<TimerInfo>> {
        let (leader, _) = self.leader(cluster).await?;
        let page = TimerPage { only_failing: true, ..TimerPage::default() };
        self.client.timers(&self.peer_on(cluster, leader), &page, STATUS_TIMEOUT).await.ok()
    }

    /// Returns the ID of the cluster's peer on `node`.
    pub fn peer_on(&self, cluster: &str, node: usize) -> PeerId {
        PeerId::new(cluster, self.nodes[node].clone()).expect("the names of clusters are names of peers")
    }

    /// Waits until no membership change is in progress, then returns the member nodes as reported by the leader.
    pub async fn members(&self, cluster: &str) -> Result<Vec<usize>, String> {
        let what = format!("the members of cluster {cluster} are known");
        until_some(&what, async || {
            for node in 0..self.nodes.len() {
                let reply = self.client.get_conf(&self.peer_on(cluster, node), STATUS_TIMEOUT).await;
                if let Some(membership) = reply.ok().filter(zraft::protocol::Membership::is_stable) {
                    let number = |peer: &PeerId| self.nodes.iter().position(|node| node == peer.node());
                    return Some(membership.peers.iter().filter_map(number).collect());
                }
            }
            None
        })
        .await
    }

    /// Changes the cluster's membership to exactly the nodes in `new`. Retries, since faults can make an attempt fail.
    pub async fn set_members(&self, cluster: &str, new: &[usize]) -> Result<(), String> {
        let (mut last, mut timeout) = (String::new(), FIRST_CHANGE_TIMEOUT);
        let deadline = tokio::time::Instant::now() + MAX_WAIT;
        while tokio::time::Instant::now() < deadline {
            let old = self.members(cluster).await?;
            if is_same(&old, new) {
                return Ok(());
            }
            let peers = |nodes: &[usize]| nodes.iter().map(|node| self.peer_on(cluster, *node)).collect::<Vec<_>>();
            // Prefer peers that stay in the cluster, since the others might be down.
            let all_leave = !old.iter().any(|node| new.contains(node));
            for node in old.iter().filter(|node| all_leave || new.contains(node)) {
                let asked = self.peer_on(cluster, *node);
                match self.client.set_new_conf(&asked, &peers(new), &peers(&old), timeout).await {
                    Ok(()) => return Ok(()),
                    Err(error) => last = error.to_string(),
                }
            }
            timeout = (timeout * 2).min(MAX_CHANGE_TIMEOUT);
            tokio::time::sleep(POLL).await;
        }
        Err(format!("cannot change the members of {cluster} to nodes {new:?}: {last}"))
    }

    /// Transfers leadership of a cluster to its peer on another node.
    pub async fn transfer(&self, cluster: &str, from: usize, to: usize) -> Result<PeerId, MembershipError> {
        self.client.transfer(&self.peer_on(cluster, from), Some(&self.peer_on(cluster, to)), TRANSFER_TIMEOUT).await
    }

    /// Upgrades a cluster to another component. Returns the index of the upgrade entry, or `None` if the cluster
    /// already runs that component.
    pub async fn upgrade(&self, cluster: &str, component: &bytes::Bytes) -> Result<Option<u64>, String> {
        let mut last = String::new();
        let deadline = tokio::time::Instant::now() + MAX_WAIT;
        while tokio::time::Instant::now() < deadline {
            for node in 0..self.nodes.len() {
                let asked = self.peer_on(cluster, node);
                match self.client.upgrade(&asked, component.clone(), None, MAX_CHANGE_TIMEOUT).await {
                    Ok(index) => return Ok(index.map(|index| index.0)),
                    Err(error) => last = error.to_string(),
                }
            }
            tokio::time::sleep(POLL).await;
        }
        Err(format!("cannot upgrade cluster {cluster}: {last}"))
    }

    /// Asks a node once for an upgrade, and returns whether the new component has refused the state.
    pub async fn is_upgrade_refused(&self, cluster: &str, node: usize, component: &bytes::Bytes) -> bool {
        let upgraded =
            self.client.upgrade(&self.peer_on(cluster, node), component.clone(), None, MAX_CHANGE_TIMEOUT).await;
        upgraded.is_err_and(|error| error.to_string().contains("this backend reads"))
    }

    /// Waits until all peers of a cluster have applied their entire logs and have identical states.
    pub async fn until_equal(&self, cluster: &str) -> Result<(), String> {
        let mut seen = String::new();
        let deadline = tokio::time::Instant::now() + MAX_WAIT;
        while tokio::time::Instant::now() < deadline {
            let mut peers = Vec::new();
            for node in self.members(cluster).await? {
                peers.push((node, self.peer(cluster, node).await));
            }
            if let Some(all) = peers.iter().map(|(_, peer)| peer.as_ref()).collect::<Option<Vec<_>>>()
                && all.iter().all(|peer| is_equal(peer, all[0]))
            {
                return Ok(());
            }
            seen = peers.iter().map(|(node, peer)| describe(*node, peer.as_ref())).collect::<Vec<_>>().join("; ");
            tokio::time::sleep(POLL).await;
        }
        Err(format!("the replicas of {cluster} have not become equal: {seen}"))
    }
}

fn is_same(left: &[usize], right: &[usize]) -> bool {
    left.len() == right.len() && left.iter().all(|node| right.contains(node))
}

fn is_equal(peer: &PeerStatus, first: &PeerStatus) -> bool {
    let is_well = peer.quarantine.is_none() && peer.stopped.is_none();
    is_well && peer.applied == first.applied && peer.chain == first.chain && peer.applied == peer.last
}

fn describe(node: usize, peer: Option<&PeerStatus>) -> String {
    let Some(peer) = peer else { return format!("node {node} does not answer or has no peer") };
    let PeerStatus { role, term, last, applied, chain, quarantine, stopped, .. } = peer;
    format!(
        "node {node}: {role} in term {term}, last {last}, applied {applied}, chain {chain}, quarantine {quarantine:?}, stopped {stopped:?}"
    )
}

/// Polls `find` until it returns a value. `what` describes the condition in the timeout error.
pub async fn until_some<T>(what: &str, find: impl AsyncFn() -> Option<T>) -> Result<T, String> {
    let deadline = tokio::time::Instant::now() + MAX_WAIT;
    loop {
        if let Some(found) = find().await {
            return Ok(found);
        }
        if tokio::time::Instant::now() >= deadline {
            return Err(format!("gave up waiting until {what}"));
        }
        tokio::time::sleep(POLL).await;
    }
}
