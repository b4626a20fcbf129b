//! Everything that faults can affect.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use rand::RngExt as _;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand_chacha::ChaCha8Rng;
use tokio::sync::watch;
use zraft::client::{Client, LightSession, SessionOptions};
use zraft::transport::Credentials;
use zraft::types::NodeAddr;
use zraft_test_support::chaos::history::Recorder;

use crate::admin::Admin;
use crate::net::Network;
use crate::nodes::Nodes;
use crate::scratch::Scratch;

/// Short, so that some requests end while a fault lasts.
const STRANGER_TIMEOUT: Duration = Duration::from_millis(1500);

/// A cluster that the workloads use.
pub struct Cluster {
    /// The name of its peers.
    pub name: String,
    /// The builds of its component that upgrades can switch between.
    pub builds: Vec<Bytes>,
}

/// The nodes, their network and what runs on them.
pub struct World {
    /// Declared first so that the nodes are dropped before their network.
    pub nodes: Nodes,
    pub network: Network,
    pub admin: Admin,
    pub clusters: Vec<Cluster>,
    /// What the clients have done so far.
    pub recorder: Recorder,
    /// The nodes that HTTP clients use.
    pub http_nodes: watch::Sender<Vec<NodeAddr>>,
    /// The nodes that are currently claimed by a fault.
    claims: Rc<RefCell<BTreeSet<usize>>>,
    /// The nodes whose files were damaged. Their peers are allowed to enter quarantine.
    damaged: RefCell<BTreeSet<usize>>,
    /// Contains the nodes' disks, so it must be dropped last.
    pub scratch: Scratch,
}

/// A fault's exclusive claim on a node. It is released when dropped.
pub struct Claim {
    claims: Rc<RefCell<BTreeSet<usize>>>,
    pub node: usize,
}

impl World {
    pub fn new(
        nodes: Nodes,
        network: Network,
        admin: Admin,
        clusters: Vec<Cluster>,
        recorder: Recorder,
        http_nodes: watch::Sender<Vec<NodeAddr>>,
        scratch: Scratch,
    ) -> Self {
        Self {
            nodes,
            network,
            admin,
            clusters,
            recorder,
            http_nodes,
            claims: Rc::default(),
            damaged: RefCell::default(),
            scratch,
        }
    }

    /// Returns a light session of a new client that knows only a cluster's name and one node.
    pub fn stranger(&self, cluster: &str, node: usize) -> Result<LightSession, String> {
        let credentials = Credentials::load(&self.nodes.client()).map_err(|error| error.to_string())?;
        let client = Client::new(credentials).map_err(|error| error.to_string())?;
        let options = SessionOptions { request_timeout: STRANGER_TIMEOUT, ..SessionOptions::default() };
        Ok(LightSession::with_options(client, vec![self.admin.peer_on(cluster, node)], options))
    }

    /// Returns a random cluster.
    pub fn some_cluster(&self, random: &mut ChaCha8Rng) -> &Cluster {
        self.clusters.choose(random).expect("there is a cluster")
    }

    /// Returns the cluster with the most log entries, which is likely to take the next snapshot.
    pub async fn busiest_cluster(&self) -> &str {
        let (mut busiest, mut most) = (self.clusters[0].name.as_str(), 0);
        for cluster in &self.clusters {
            let leader = self.admin.leader(&cluster.name).await.map_or(0, |(node, _)| node);
            let last = self.admin.peer(&cluster.name, leader).await.map_or(0, |peer| peer.last.0);
            if last > most {
                (busiest, most) = (&cluster.name, last);
            }
        }
        busiest
    }

    /// Claims a node for a fault. Returns `None` if another fault has claimed it.
    pub fn claim(&self, node: usize) -> Option<Claim> {
        self.claims.borrow_mut().insert(node).then(|| Claim { claims: Rc::clone(&self.claims), node })
    }

    /// Claims a random unclaimed node.
    pub fn claim_any(&self, random: &mut ChaCha8Rng) -> Option<Claim> {
        let first = random.random_range(0..self.nodes.count());
        (0..self.nodes.count()).find_map(|step| self.claim((first + step) % self.nodes.count()))
    }

    /// Claims a node that has a peer of a random cluster.
    pub async fn claim_member(&self, random: &mut ChaCha8Rng) -> Result<Option<Claim>, String> {
        let mut members = self.admin.members(&self.some_cluster(random).name).await?;
        members.shuffle(random);
        Ok(members.into_iter().find_map(|node| self.claim(node)))
    }

    /// Three times out of four, claims the leader of a random cluster if it is free; otherwise claims any free node.
    pub async fn claim_leader_or_any(&self, random: &mut ChaCha8Rng) -> Option<Claim> {
        if random.random_bool(0.75)
            && let Some((node, _)) = self.admin.leader(&self.some_cluster(random).name).await
            && let Some(claim) = self.claim(node)
        {
            return Some(claim);
        }
        self.claim_any(random)
    }

    /// Records that a node's files were damaged.
    pub fn was_damaged(&self, node: usize) {
        self.damaged.borrow_mut().insert(node);
    }

    /// Returns the nodes whose files were damaged.
    pub fn damaged(&self) -> BTreeSet<usize> {
        self.damaged.borrow().clone()
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.claims.borrow_mut().remove(&self.node);
    }
}
