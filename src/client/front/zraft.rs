//! The handle of a set of nodes, which finds clusters by their names.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use super::target::{BACKOFF, Target};
use super::untyped::UntypedCluster;
use super::{Cluster, ClusterApi, Error, ErrorKind, Result};
use crate::access::Claims;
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
    /// Uses a client of your own, such as one [with a tunnel](Client::with_tunnel). Nothing is sent yet.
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

    /// Returns a handle whose clusters see this user, as if it had sent a token with these claims. It shares this one's
    /// connections, and needs an admin certificate.
    #[must_use]
    pub fn as_user(&self, name: &str, claims: Claims) -> Self {
        Self { client: self.client.as_user(name, claims), ..self.clone() }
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
            let deadline = Instant::now() + self.options.request_timeout;
            let (nodes, members) = self.resolve(name).await?;
            let target = Target::new(self.client.clone(), &nodes, name, self.options)?;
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
            let (_, members) = self.resolve(name).await?;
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

    /// Returns the nodes that have found a cluster, and its members. Waits for nodes that are restarting.
    async fn resolve(&self, name: &str) -> Result<(Nodes, Vec<PeerId>)> {
        let timeout = self.options.request_timeout;
        let deadline = Instant::now() + timeout;
        let message = format!("no node has answered within {} ms where '{name}' is", timeout.as_millis());
        let mut outage = Error::new(ErrorKind::Unavailable, message);
        let mut backoff = BACKOFF;
        loop {
            match timeout_at(deadline, self.resolve_once(name)).await {
                Ok(Err(error)) if error.kind() == ErrorKind::Unavailable => outage = error,
                Ok(result) => return result,
                Err(_) => return Err(outage),
            }
            if timeout_at(deadline, sleep(backoff.next_pause())).await.is_err() {
                return Err(outage);
            }
        }
    }

    /// Asks the given nodes. If they cannot tell, they might have been replaced by those that the client has learned.
    async fn resolve_once(&self, name: &str) -> Result<(Nodes, Vec<PeerId>)> {
        let error = match self.fleet().resolve(name).await {
            Ok(members) => return Ok((self.nodes.clone(), members)),
            Err(error) => Error::of_read(error),
        };

        if error.kind() == ErrorKind::Unavailable
            && let Some(learned) = Nodes::from_addresses(self.client.learned_nodes(self.nodes.as_slice()))
            && let Ok(members) = self.client.fleet(learned.clone()).resolve(name).await
        {
            return Ok((learned, members));
        }
        Err(error)
    }
}

impl fmt::Debug for Zraft {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Zraft").field("nodes", &self.nodes.to_string()).finish_non_exhaustive()
    }
}
