//! Creates a cluster under a name.

use std::collections::BTreeSet;
use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::target::BACKOFF;
use super::untyped::UntypedCluster;
use super::{Cluster, ClusterApi, Error, ErrorKind, Result, Zraft};
use crate::access::AccessList;
use crate::client::NewCluster;
use crate::client::boxed::BoxFuture;
use crate::client::fleet::Zones;
use crate::protocol::MAX_PEERS;
use crate::settings::Settings;
use crate::types::{Digest, PeerId};

/// How long to wait for another creation that holds the name, and may be compiling.
const RACE_TIMEOUT: Duration = Duration::from_secs(120);

/// The first bytes of every component and core module.
const WASM_MAGIC: &[u8] = b"\0asm";

/// A cluster to be created, from [`Zraft::create`]. Await it to get the [`Cluster`].
#[must_use = "the cluster is created only when this is awaited"]
pub struct Create<A> {
    untyped: UntypedCreate,
    api: PhantomData<fn() -> A>,
}

struct UntypedCreate {
    zraft: Zraft,
    name: String,
    /// Its peers are chosen for each attempt.
    new: NewCluster,
    may_exist: bool,
    is_service: bool,
}

impl Zraft {
    /// Uploads a component, and creates a cluster that runs it. That needs an admin certificate.
    ///
    /// ```no_run
    /// # async fn example(zraft: zraft::Zraft) -> zraft::Result<()> {
    /// let kv = zraft.create::<zraft::KvApi>("app", zraft::bundled::KV).if_absent().await?;
    /// kv.put("greeting", "hello").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ErrorKind::AlreadyExists`] if the name is taken. After an error that [may be applied](Error::may_be_applied),
    /// the cluster may exist.
    pub fn create<A: ClusterApi>(&self, name: &str, component: impl Into<Bytes>) -> Create<A> {
        Create { untyped: UntypedCreate::new(self, name, component.into(), A::IS_SERVICE), api: PhantomData }
    }
}

impl<A: ClusterApi> Create<A> {
    /// Opens the cluster if it exists, so that all instances of a program can run this when they start. An existing
    /// cluster stays as it is. If it runs another component, that is logged as a warning.
    pub fn if_absent(mut self) -> Self {
        self.untyped.may_exist = true;
        self
    }

    /// Sets the configuration that the component's `init` gets. It is empty by default.
    pub fn config(mut self, config: impl Into<Bytes>) -> Self {
        self.untyped.new.config = config.into();
        self
    }

    /// Sets the number of replicas. In a fleet, the default is three. On other nodes, it is one on each given node, of
    /// which there must then be at least three.
    pub fn replicas(mut self, replicas: usize) -> Self {
        self.untyped.zraft.replicas = Some(replicas);
        self
    }

    /// Sets the cluster's settings.
    pub fn settings(mut self, settings: Settings) -> Self {
        self.untyped.new.settings = settings;
        self
    }

    /// Sets the access list. By default, every client with a certificate may read and write.
    pub fn access(mut self, access: AccessList) -> Self {
        self.untyped.new.access = access;
        self
    }
}

impl<A: ClusterApi + 'static> IntoFuture for Create<A> {
    type Output = Result<Cluster<A>>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        let creating = self.untyped.run();
        Box::pin(async move { creating.await.map(Cluster::new) })
    }
}

impl<A> fmt::Debug for Create<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Create").field("name", &self.untyped.name).finish_non_exhaustive()
    }
}

impl UntypedCreate {
    fn new(zraft: &Zraft, name: &str, component: Bytes, is_service: bool) -> Self {
        let new = NewCluster::new(Vec::new(), component);
        Self { zraft: zraft.clone(), name: name.to_owned(), new, may_exist: false, is_service }
    }

    #[inline(never)]
    fn run(self) -> BoxFuture<'static, Result<Arc<UntypedCluster>>> {
        Box::pin(async move { if self.may_exist { self.open_or_create().await } else { self.create().await } })
    }

    /// Concurrent creations can all lose, each on another node. So a loser both looks for the winner and tries again.
    async fn open_or_create(&self) -> Result<Arc<UntypedCluster>> {
        let deadline = Instant::now() + RACE_TIMEOUT;
        let mut backoff = BACKOFF;
        loop {
            // A name that is only reserved is unavailable. The nodes refuse to create it twice.
            let not_opened = match self.open_existing().await {
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Unavailable) => error,
                result => return result,
            };
            let taken = match self.create().await {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => error,
                result => return result,
            };

            if Instant::now() >= deadline {
                return Err(if not_opened.kind() == ErrorKind::Unavailable { not_opened } else { taken });
            }
            sleep(backoff.next_pause()).await;
        }
    }

    async fn open_existing(&self) -> Result<Arc<UntypedCluster>> {
        let cluster = self.zraft.open(&self.name, self.is_service).await?;
        if let Ok((peer, _)) = cluster.target.admin().locate().await {
            self.warn_of_other_component(&peer).await;
        }
        Ok(cluster)
    }

    async fn warn_of_other_component(&self, peer: &PeerId) {
        let Ok(node) = self.zraft.client().status(peer.node()).await else { return };
        let wanted = Digest::of(&self.new.component);
        if node.peers.iter().any(|status| status.peer.name() == self.name && status.component != wanted) {
            tracing::warn!(cluster = self.name, "the cluster exists with another component, and was not upgraded");
        }
    }

    async fn create(&self) -> Result<Arc<UntypedCluster>> {
        let Self { zraft, name, .. } = self;
        if zraft.replicas.is_some_and(|replicas| !(1..=MAX_PEERS).contains(&replicas)) {
            return Err(Error::new(ErrorKind::InvalidInput, format!("a cluster has 1 to {MAX_PEERS} replicas")));
        }
        if !self.new.component.starts_with(WASM_MAGIC) {
            let message = "the component is not binary WebAssembly: pass the contents of its .wasm file";
            return Err(Error::new(ErrorKind::InvalidInput, message));
        }
        let target = zraft.target(name)?;

        let peers = zraft.fleet().place_new(name, zraft.replicas, Zones::Spread, &BTreeSet::new()).await;
        let new = NewCluster { peers: peers.map_err(Error::of_read)?, ..self.new.clone() };
        zraft.client().create(new).await?;

        // The name may have stood for an earlier cluster on other nodes.
        zraft.client().forget_lists_with(&target.peers);
        UntypedCluster::open(target, self.is_service).await.map_err(|error| error.after("the cluster was created"))
    }
}
