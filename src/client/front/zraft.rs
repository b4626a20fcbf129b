//! The handle of a set of nodes, which finds clusters by their names.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::target::{Target, retry_until};
use super::untyped::UntypedCluster;
use super::{Cluster, ClusterApi, Error, ErrorKind, Result};
use crate::client::boxed::BoxFuture;
use crate::client::deadline::with_deadline;
use crate::client::fleet::{FleetAdmin, Nodes};
use crate::client::{Client, SessionOptions};
use crate::protocol::MAX_SESSION_TIMEOUT_MS;
use crate::types::PeerId;

/// The longest timeout of a request. The implicit session must be able to outlast it.
const MAX_TIMEOUT: Duration = Duration::from_millis(MAX_SESSION_TIMEOUT_MS);

/// The connection to a set of nodes. It opens, creates and deletes their clusters.
///
/// Get one from [`connect_from_env`](super::connect_from_env) or [`connect`](fn@super::connect). Clones are cheap, and
/// share their connections. It works as long as the tokio runtime in which it was created.
#[derive(Clone)]
pub struct Zraft {
    client: Client,
    nodes: Nodes,
    options: SessionOptions,
    pub(super) replicas: Option<usize>,
}

impl Zraft {
    /// Uses a client of your own, such as one that [acts as a user](Client::as_user). Nothing is sent yet.
    #[must_use]
    pub fn new(client: Client, nodes: Nodes) -> Self {
        Self { client, nodes, options: SessionOptions::default(), replicas: None }
    }

    /// Sets how long each call may take with all its retries, for the clusters that are opened through the returned handle.
    /// The default is ten seconds, and the maximum is a day.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.options.request_timeout = timeout.min(MAX_TIMEOUT);
        self
    }

    /// Sets the default for the [replicas](super::Create::replicas) of new clusters.
    #[must_use]
    pub fn with_replicas(self, replicas: usize) -> Self {
        Self { replicas: Some(replicas), ..self }
    }

    /// Opens the cluster with this name. Keep the handle and clone it, instead of opening one for each call.
    ///
    /// # Errors
    /// [`NotFound`](ErrorKind::NotFound) if there is no such cluster. [`WrongApi`](ErrorKind::WrongApi)
    /// if it runs a service where `A` is a backend, or the reverse.
    pub async fn cluster<A: ClusterApi>(&self, name: &str) -> Result<Cluster<A>> {
        self.open(name, A::IS_SERVICE).await.map(Cluster::new)
    }

    #[inline(never)]
    pub(super) fn open<'a>(&'a self, name: &'a str, is_service: bool) -> BoxFuture<'a, Result<Arc<UntypedCluster>>> {
        Box::pin(async move {
            let target = self.target(name)?;
            let deadline = target.deadline();
            let members = self.resolve(name).await?;
            self.client.forget_outdated_list(&target.peers, &members);
            with_deadline(deadline, UntypedCluster::open(target, is_service)).await
        })
    }

    /// Deletes a cluster with all its data. That needs an admin certificate, or admin access to the cluster.
    ///
    /// # Errors
    /// [`NotFound`](ErrorKind::NotFound) if there is no such cluster.
    /// [`Unavailable`](ErrorKind::Unavailable) if one of its nodes is down.
    pub async fn delete_cluster(&self, name: &str) -> Result<()> {
        self.delete_cluster_boxed(name).await
    }

    #[inline(never)]
    fn delete_cluster_boxed<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let members = self.resolve(name).await?;
            Ok(self.client.admin(members).delete(self.options.request_timeout).await?)
        })
    }

    /// Returns the lower-level client, for example to [renew its certificate](Client::renew).
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the nodes that were given.
    #[must_use]
    pub fn nodes(&self) -> &Nodes {
        &self.nodes
    }

    pub(super) fn fleet(&self) -> FleetAdmin {
        self.client.fleet(self.nodes.clone())
    }

    pub(super) fn target(&self, name: &str) -> Result<Target> {
        Target::new(self.client.clone(), &self.nodes, name, self.options)
    }

    async fn resolve(&self, name: &str) -> Result<Vec<PeerId>> {
        let timeout = self.options.request_timeout;
        let deadline = Instant::now() + timeout;
        let attempt = || async {
            let Ok(resolved) = timeout_at(deadline, self.fleet().resolve(name)).await else {
                let message = format!("the nodes did not find '{name}' within {} ms", timeout.as_millis());
                return Err(Error::new(ErrorKind::Unavailable, message));
            };
            resolved.map_err(Error::of_read)
        };
        retry_until(deadline, attempt).await
    }
}

impl fmt::Debug for Zraft {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Zraft").field("nodes", &self.nodes.to_string()).finish_non_exhaustive()
    }
}
