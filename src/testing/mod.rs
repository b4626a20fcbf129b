//! Real nodes for the tests of your application.
//!
//! ```no_run
//! # async fn example() -> zraft::Result<()> {
//! use zraft::testing::TestNodes;
//!
//! let nodes = TestNodes::start(3).await?;
//! let zraft = nodes.connect().await?;
//! let kv = zraft.create::<zraft::KvApi>("app", zraft::bundled::KV).await?;
//! kv.put("greeting", "hello").await?;
//!
//! nodes.stop(nodes.leader("app").await?).await;
//! assert!(kv.get("greeting").await?.is_some());
//! # Ok(())
//! # }
//! ```
//!
//! The nodes have their own threads, ports and files, so they work in any `#[tokio::test]`, and tests can run in
//! parallel. They use the real time, so do not pause tokio's clock.
//!
//! A process compiles each component only once. An unoptimized compiler is still slow, so add this to `Cargo.toml`:
//!
//! ```toml
//! [profile.dev.package]
//! cranelift-codegen = { opt-level = 2 }
//! regalloc2 = { opt-level = 2 }
//! ```

mod node_set;

use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use crate::client::Client;
use crate::client::fleet::Nodes;
use crate::client::front::{Error, ErrorKind, Result, Zraft};
use crate::protocol::MAX_PEERS;
use crate::tools::local::LocalError;
use crate::transport::Credentials;
use crate::types::NodeAddr;
use node_set::NodeSet;

/// The timeout of requests. Unoptimized nodes on a busy machine need more than the default.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Nodes in this process, on free ports of the loopback interface. They are numbered from 0.
///
/// Dropping this value stops them and deletes their files, also if the test panics. So keep it until the test ends.
#[must_use = "the nodes stop when this is dropped"]
pub struct TestNodes {
    set: Arc<Mutex<NodeSet>>,
    nodes: Nodes,
    certs: PathBuf,
    admin: Credentials,
}

impl TestNodes {
    /// Starts `count` nodes without clusters. A cluster needs three to survive the loss of one.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] unless `count` is from 1 to [`MAX_PEERS`]. It also fails if the system refuses ports,
    /// files or threads.
    pub async fn start(count: usize) -> Result<Self> {
        if !(1..=MAX_PEERS).contains(&count) {
            return Err(Error::new(ErrorKind::InvalidInput, format!("start 1 to {MAX_PEERS} nodes, not {count}")));
        }

        run_blocking(move || {
            let set = NodeSet::start(count)?;
            let nodes = set.local().nodes();
            let certs = set.local().certs();
            let admin = set.local().admin_credentials()?;
            Ok(Self { set: Arc::new(Mutex::new(set)), nodes, certs, admin })
        })
        .await
    }

    /// Returns a new client with an admin certificate. The clusters that it creates have a peer on each node.
    ///
    /// Its requests time out after a minute. To test an outage, shorten that with [`Zraft::with_timeout`].
    ///
    /// # Errors
    /// Fails if the system refuses a socket.
    pub async fn connect(&self) -> Result<Zraft> {
        let zraft = Zraft::new(Client::new(self.admin.clone())?, self.nodes.clone());
        Ok(zraft.with_replicas(self.addresses().len()).with_timeout(TIMEOUT))
    }

    /// Stops a node without handing over its leadership. It keeps its files and its port. Does nothing if the node is
    /// already stopped.
    ///
    /// # Panics
    /// If there is no such node, or if the node had failed.
    pub async fn stop(&self, number: usize) {
        if let Err(error) = self.change(number, NodeSet::stop).await {
            panic!("cannot stop node {number}: {error}");
        }
    }

    /// Starts a node again from its files, after stopping it if it runs. Its peers then catch up in the background.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] if there is no such node. It also fails if the node cannot start.
    pub async fn restart(&self, number: usize) -> Result<()> {
        self.change(number, NodeSet::restart).await
    }

    /// Returns the number of the node that leads a cluster. Waits for an election, if there is one.
    ///
    /// # Errors
    /// Fails if there is no such cluster, or if it has no leader within a minute.
    pub async fn leader(&self, cluster: &str) -> Result<usize> {
        let peers = self.nodes.peers(cluster).map_err(|error| Error::caused_by(ErrorKind::InvalidInput, error))?;
        let leader = Client::new(self.admin.clone())?.admin(peers).serving_leader(TIMEOUT).await?;

        let number = self.addresses().iter().position(|node| node == leader.node());
        number
            .ok_or_else(|| Error::new(ErrorKind::NotFound, format!("the leader, {leader}, is on none of these nodes")))
    }

    /// The address of each node.
    #[must_use]
    pub fn addresses(&self) -> &[NodeAddr] {
        self.nodes.as_slice()
    }

    /// The directory of the certificates. It has the CA and its key, and a certificate named `admin`.
    #[must_use]
    pub fn certs(&self) -> PathBuf {
        self.certs.clone()
    }

    /// The variables `ZRAFT_CERTS` and `ZRAFT_NODES`, for [`Command::envs`](std::process::Command::envs). With them, a
    /// child process reaches these nodes through [`connect_from_env`](crate::connect_from_env) or the command line.
    ///
    /// `ZRAFT_IDENTITY` and `ZRAFT_TUNNEL` are empty, which counts as unset, so the child does not inherit yours.
    #[must_use]
    pub fn env(&self) -> Vec<(&'static str, OsString)> {
        vec![
            ("ZRAFT_CERTS", self.certs().into()),
            (Nodes::VARIABLE, self.nodes.to_string().into()),
            ("ZRAFT_IDENTITY", OsString::new()),
            ("ZRAFT_TUNNEL", OsString::new()),
        ]
    }

    async fn change(&self, number: usize, change: fn(&mut NodeSet, usize) -> Result<(), LocalError>) -> Result<()> {
        let last = self.addresses().len() - 1;
        if number > last {
            return Err(Error::new(ErrorKind::InvalidInput, format!("the nodes are numbered from 0 to {last}")));
        }

        let set = Arc::clone(&self.set);
        run_blocking(move || change(&mut set.lock().unwrap_or_else(PoisonError::into_inner), number)).await
    }
}

impl fmt::Debug for TestNodes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TestNodes").field("nodes", &self.nodes).field("certs", &self.certs).finish_non_exhaustive()
    }
}

/// Leaves the test's thread free meanwhile, since it might have sessions to keep alive.
async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, LocalError> + Send + 'static) -> Result<T> {
    let done = tokio::task::spawn_blocking(work).await.map_err(|error| Error::caused_by(ErrorKind::Other, error))?;
    done.map_err(|error| Error::caused_by(ErrorKind::Other, error))
}
