//! Routes requests to the clusters that have a peer on this node, or on another node of its fleet.
//!
//! All requests share one client, which uses the node's certificate and acts on behalf of the callers. It reaches
//! this node directly, and others over QUIC. A cluster's peers and the interface of its service are cached per caller,
//! so most requests need neither this node's status nor an extra round trip. The cluster is looked up again after a
//! second, because it might have been deleted and its name reused.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::http::StatusCode;
use tokio::sync::{OnceCell, watch};
use tokio::time::Instant;

use crate::access::{SharedClaims, level_of_client};
use crate::client::{Client, LightSession, Live, Service, ServiceError, SessionError, SessionOptions};
use crate::feature_level::FeatureLevel;
use crate::interface::Interface;
use crate::interface::json::CompactJson;
use crate::machine::Kind;
use crate::protocol::{PeerStatus, RequestError};
use crate::server::http::admissions::{Admission, Admissions};
use crate::server::http::api::error::ApiError;
use crate::server::http::api::events::large_entries::LargeEntries;
use crate::server::http::api::identity::Identity;
use crate::server::http::api::limits::Limits;
use crate::server::http::api::remote::{Remote, RemoteClusters};
use crate::server::http::api::visitors::{Visit, Visitors};
use crate::server::http::state::HttpState;
use crate::transport::Role;
use crate::types::{ClusterId, Digest, NodeAddr, PeerId};
use crate::util::cache;
use crate::util::task;

/// Cached metadata of this age is refreshed in the background.
const CHECK_AFTER: Duration = Duration::from_secs(1);

/// Cached metadata of this age is no longer used: requests wait for the refresh.
const MAX_AGE: Duration = Duration::from_secs(5);

/// A cluster that had no request for this long is forgotten, like its routes. Nothing reports that it was deleted.
const MAX_UNUSED_TIME: Duration = Duration::from_secs(600);

/// How long a request waits for the peer of a new cluster to apply its feature level.
const LEVEL_TIMEOUT: Duration = Duration::from_secs(2);

/// The memory of a cached route, without its claims.
const ROUTE_BYTES: usize = 4 << 10;

/// How long a live query looks for another peer after losing one. This node might be the partitioned one, so its client
/// should soon try another node instead of showing a stale answer.
const LIVE_FAILOVER_TIMEOUT: Duration = Duration::from_secs(2);

/// The listener's access to clusters. Cheap to clone.
#[derive(Clone)]
pub(super) struct Gateway(Arc<Shared>);

struct Shared {
    http: HttpState,
    cache: Mutex<Cache>,
    /// Fetched by the first request after the node has started.
    admissions: OnceCell<Admissions>,
    remote: RemoteClusters,
    visitors: Visitors,
    /// Apart from those of anonymous callers, who must not crowd out a provider.
    webhook_limits: Limits,
}

/// A caller with the claims that it has in one cluster. Tokens of one client share a route only if these are equal.
pub(super) type RouteKey = (Arc<Role>, SharedClaims);

struct Cache {
    /// Opened by the first request, since it belongs to the runtime that serves it.
    client: Option<Client>,
    /// Keyed by the name of the cluster's peer on this node.
    clusters: HashMap<String, Cluster>,
    /// The limits of each caller, over all clusters. They outlive the caller's routes while anything counts against
    /// them.
    limits: HashMap<Arc<Role>, Limits>,
    /// The number of limits at which the unused ones are next removed, which visits all of them.
    prune_at: usize,
    /// By the [generation](Cluster::generation) of the cluster. Open streams and sockets survive the eviction of theirs.
    routes: cache::Cache<(u64, RouteKey), Arc<Route>>,
    generations: u64,
}

struct Cluster {
    metadata: Metadata,
    level: FeatureLevel,
    checked_at: Instant,
    is_being_checked: bool,
    interface: SharedInterface,
    /// Other metadata gets a new number, so that the routes of the old one are no longer found.
    generation: u64,
}

/// The functions of a cluster's service as last fetched, so that thousands of callers share one copy of them.
#[derive(Clone, Default)]
struct SharedInterface(Arc<Mutex<Arc<Interface>>>);

/// The metadata of a cluster. A change invalidates its cached routes.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Metadata {
    cluster: ClusterId,
    component: Digest,
    /// The peer on this node comes first. If there is none, that name still leads to the cluster's current members.
    peers: Vec<PeerId>,
    is_local: bool,
}

/// The route of one caller to one cluster.
pub(super) struct Route {
    client: Client,
    /// This node's own peer comes first.
    peers: Vec<PeerId>,
    is_local: bool,
    session: LightSession,
    service: OnceCell<Service>,
    interface: SharedInterface,
    pub(super) limits: Limits,
    pub(super) claims: SharedClaims,
    pub(super) large_entries: LargeEntries,
}

impl Gateway {
    pub(super) fn new(http: HttpState) -> Self {
        Self(Arc::new(Shared {
            cache: Mutex::new(Cache::new(http.cache_bytes())),
            http,
            admissions: OnceCell::new(),
            remote: RemoteClusters::default(),
            visitors: Visitors::default(),
            webhook_limits: Limits::of(&Role::anonymous()),
        }))
    }

    pub(super) fn webhook_limits(&self) -> &Limits {
        &self.0.webhook_limits
    }

    pub(super) fn http(&self) -> &HttpState {
        &self.0.http
    }

    /// Returns how the cluster of the peer with this name admits callers.
    pub(super) async fn admission(&self, name: &str) -> Result<watch::Receiver<Arc<Admission>>, ApiError> {
        let node = &self.0.http.parts()?.node;
        let admissions = self.0.admissions.get_or_try_init(|| node.admissions()).await?;
        let local = match admissions.of(name) {
            Some(local) if local.borrow().is_complete() => return Ok(local),
            local => local,
        };

        // A peer that joins or replays its log knows less than the other members.
        match (Box::pin(self.find_remote(name)).await, local) {
            (Ok(Some(remote)), _) => Ok(remote.admission),
            (_, Some(local)) => Ok(local),
            (Ok(None), None) => Err(self.no_such_peer(name)),
            (Err(error), None) => Err(error),
        }
    }

    async fn find_remote(&self, name: &str) -> Result<Option<Remote>, ApiError> {
        let is_valid = PeerId::new(name, self.0.http.node().clone()).is_ok();
        match self.0.http.parts()?.node.fleet().filter(|_| is_valid) {
            Some(fleet) => self.0.remote.find(fleet, name).await,
            None => Ok(None),
        }
    }

    /// Admits a request without credentials. A final refusal is the same whether or not the cluster exists.
    pub(super) async fn admit_anonymous(&self, name: &str, address: Option<IpAddr>) -> Result<Identity, ApiError> {
        match self.admission(name).await.map(|admission| admission.borrow().admits_anonymous) {
            Ok(Some(true)) => Ok(Identity::anonymous(self.visit(address)?)),
            Ok(None) => Err(ApiError::replaying()),
            Err(error) if error.status() == StatusCode::SERVICE_UNAVAILABLE && !self.is_unheard_of(name) => Err(error),
            _ => Err(ApiError::no_credentials()),
        }
    }

    /// Counts a request without credentials against its address.
    pub(super) fn visit(&self, address: Option<IpAddr>) -> Result<Option<Visit>, ApiError> {
        self.0.visitors.admit(address)
    }

    /// Whether no node of the fleet had this name at its last answer. While one is down, such a name must look like a
    /// private cluster, or strangers could tell which ones exist.
    fn is_unheard_of(&self, name: &str) -> bool {
        let fleet = self.0.http.parts().ok().and_then(|parts| parts.node.fleet());
        let knows_its_names = self.0.admissions.get().is_some_and(|admissions| !admissions.may_lack_names());
        knows_its_names && fleet.is_some_and(|fleet| !fleet.has_heard_of(name, None))
    }

    /// Returns a caller's route to the cluster whose peer on this node has this name.
    pub(super) async fn route(&self, name: &str, key: &RouteKey) -> Result<Arc<Route>, ApiError> {
        if let Some(route) = self.cached_route(name, key)? {
            return Ok(route);
        }
        if matches!(&*key.0, Role::Client(client) if level_of_client(client) > FeatureLevel::FIRST) {
            Box::pin(self.wait_for_level(name)).await;
        }
        Box::pin(self.check(name)).await?;
        if let Some(cluster) = self.cache().clusters.get(name) {
            cluster.check_level(&key.0)?;
        }
        self.cached_route(name, key)?.ok_or_else(|| self.no_such_peer(name))
    }

    /// Whether the last lookup of a [route](Self::route) has found this cluster.
    pub(super) fn has_found(&self, name: &str) -> bool {
        self.cache().clusters.contains_key(name)
    }

    /// A creation returns once the leader has raised the feature level, and followers apply that entry a moment later.
    async fn wait_for_level(&self, name: &str) {
        let Ok(mut admission) = self.admission(name).await else { return };
        let raised = admission.wait_for(|admission| admission.level > FeatureLevel::FIRST);
        // If the cluster stays at the first level, the request is refused with that reason.
        let _ = tokio::time::timeout(LEVEL_TIMEOUT, raised).await;
    }

    fn no_such_peer(&self, name: &str) -> ApiError {
        // Clients and proxies take 404 as final, and try another node after 503.
        let admissions = self.0.admissions.get();
        if admissions.is_some_and(Admissions::may_lack_names) {
            let detail = format!(
                "this node has no peer '{name}', and does not know yet which peers it has lost: try another node"
            );
            return ApiError::new(StatusCode::SERVICE_UNAVAILABLE, detail);
        }
        if admissions.is_some_and(|admissions| admissions.is_elsewhere(name)) {
            let detail =
                format!("the cluster '{name}' runs on other nodes, and has no peer on this one: try another node");
            return ApiError::new(StatusCode::SERVICE_UNAVAILABLE, detail);
        }
        RequestError::NoSuchPeer { name: name.to_owned(), node: self.0.http.node().clone() }.into()
    }

    fn cache(&self) -> MutexGuard<'_, Cache> {
        // Each change is complete before anything can panic.
        self.0.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns `None` if the cluster must be looked up first.
    fn cached_route(&self, name: &str, key @ (role, claims): &RouteKey) -> Result<Option<Arc<Route>>, ApiError> {
        let (now, mut cache) = (Instant::now(), self.cache());
        let Some(cluster) = cache.clusters.get_mut(name) else { return Ok(None) };
        let age = now - cluster.checked_at;
        if age >= MAX_AGE || cluster.check_level(role).is_err() {
            return Ok(None);
        }
        if age >= CHECK_AFTER && !std::mem::replace(&mut cluster.is_being_checked, true) {
            let (this, name) = (self.clone(), name.to_owned());
            // If this fails, requests eventually wait for a lookup and get its error.
            task::spawn(async move { drop(this.check(&name).await) });
        }
        if let Some(route) = cache.find(name, key, now) {
            return Ok(Some(route));
        }
        let http = &self.0.http;
        let local = Arc::clone(&http.parts()?.node).local_caller(http.node().clone(), Arc::clone(role), claims.clone());
        let client = self.client(&mut cache)?.acting_as(role, claims.to_claims()).with_local(local);
        Ok(cache.add(name, key, client, now))
    }

    /// Refreshes the cached metadata of a cluster.
    async fn check(&self, name: &str) -> Result<(), ApiError> {
        let status = self.0.http.status().await?;
        let found = match status.peers.iter().find(|peer| peer.peer.name() == name) {
            Some(peer) => Some((Metadata::of(peer), peer.level)),
            None => self.find_remote(name).await?.and_then(|it| Metadata::of_remote(name, self.0.http.node(), &it)),
        };
        self.cache().update(name, found, Instant::now());
        Ok(())
    }

    /// Returns the shared client, and opens it on first use.
    fn client(&self, cache: &mut Cache) -> Result<Client, ApiError> {
        if let Some(client) = &cache.client {
            return Ok(client.clone());
        }
        let mut credentials = self.0.http.credentials();
        let opened = Client::new(credentials.borrow_and_update().clone());
        let client = opened.map_err(|error| {
            let detail = format!("this node cannot reach its clusters: {error}");
            ApiError::new(StatusCode::SERVICE_UNAVAILABLE, detail)
        })?;
        cache.client = Some(client.clone());
        let renewed = client.clone();
        task::spawn(async move {
            while credentials.changed().await.is_ok() {
                let new = credentials.borrow_and_update().clone();
                if let Err(error) = renewed.renew(new) {
                    tracing::warn!(%error, "HTTP calls continue with the old certificate");
                }
            }
        });
        Ok(client)
    }
}

impl Cluster {
    /// Checks that all peers can serve this caller. Older versions refuse qualified names.
    fn check_level(&self, role: &Role) -> Result<(), ApiError> {
        let Role::Client(client) = role else { return Ok(()) };
        let (needs, has) = (level_of_client(client), self.level);
        if has >= needs {
            return Ok(());
        }
        let detail = format!(
            "the client '{client}' needs feature level {needs}, and the cluster has {has}: upgrade zraft on all its nodes, \
             and remove the setting feature_level; if the cluster or this node has just started, try again"
        );
        Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, detail))
    }
}

impl Metadata {
    fn of(status: &PeerStatus) -> Self {
        let others = status.members.iter().filter(|peer| **peer != status.peer);
        let peers = [&status.peer].into_iter().chain(others).cloned().collect();
        Self { cluster: status.cluster, component: status.component, peers, is_local: true }
    }

    fn of_remote(name: &str, own: &NodeAddr, remote: &Remote) -> Option<(Self, FeatureLevel)> {
        let Admission { cluster, component, level, .. } = **remote.admission.borrow();
        let here = PeerId::new(name, own.clone()).ok()?;
        let others = remote.nodes.iter().filter(|node| *node != own).map(|node| here.on(node.clone()));
        let peers = [here.clone()].into_iter().chain(others).collect();
        Some((Self { cluster, component: component?, peers, is_local: false }, level))
    }
}

impl Cache {
    fn new(max_bytes: usize) -> Self {
        let routes = cache::Cache::new(max_bytes);
        Self { client: None, clusters: HashMap::new(), limits: HashMap::new(), prune_at: 0, routes, generations: 0 }
    }

    /// Stores the result of a lookup. `found` is `None` if the peer no longer exists.
    fn update(&mut self, name: &str, found: Option<(Metadata, FeatureLevel)>, now: Instant) {
        let Some((metadata, level)) = found else {
            self.clusters.remove(name);
            return;
        };
        match self.clusters.get_mut(name) {
            Some(cluster) if cluster.metadata == metadata => {
                cluster.level = level;
                cluster.checked_at = now;
                cluster.is_being_checked = false;
            }
            _ => {
                self.clusters.retain(|_, cluster| now < cluster.checked_at + MAX_UNUSED_TIME);
                self.generations += 1;
                let (interface, generation) = (SharedInterface::default(), self.generations);
                let cluster =
                    Cluster { metadata, level, checked_at: now, is_being_checked: false, interface, generation };
                self.clusters.insert(name.to_owned(), cluster);
            }
        }
    }

    fn find(&mut self, name: &str, key: &RouteKey, now: Instant) -> Option<Arc<Route>> {
        let generation = self.clusters.get(name)?.generation;
        self.routes.get(&(generation, key.clone()), now.into_std()).cloned()
    }

    /// Adds a route for a caller. The caller's limits are shared by all its routes.
    fn add(&mut self, name: &str, key @ (role, claims): &RouteKey, client: Client, now: Instant) -> Option<Arc<Route>> {
        if self.limits.len() >= self.prune_at {
            self.limits.retain(|_, limits| !limits.are_unused());
            self.prune_at = 2 * self.limits.len();
        }

        let cluster = self.clusters.get(name)?;
        let limits = self.limits.entry(Arc::clone(role)).or_insert_with(|| Limits::of(role)).clone();
        let route = Arc::new(Route::new(client, cluster, limits, claims.clone()));
        // The route and its client have a copy each.
        let bytes = ROUTE_BYTES + 2 * claims.to_claims().size_bytes();
        self.routes.insert((cluster.generation, key.clone()), Arc::clone(&route), bytes, now.into_std());
        Some(route)
    }
}

impl SharedInterface {
    /// Returns the shared copy if it equals `fetched`. Otherwise `fetched` becomes the shared copy.
    fn share(&self, fetched: Arc<Interface>) -> Arc<Interface> {
        let mut shared = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if *shared != fetched {
            *shared = fetched;
        }
        Arc::clone(&shared)
    }
}

impl Route {
    fn new(client: Client, cluster: &Cluster, limits: Limits, claims: SharedClaims) -> Self {
        let (Metadata { cluster: id, peers, is_local, .. }, interface) =
            (cluster.metadata.clone(), cluster.interface.clone());
        // Below that level, a member might run a version that knows no IDs in requests.
        let client = if !is_local && cluster.level >= FeatureLevel::SECRET_SEED { client.only_for(id) } else { client };
        let session = session(&client, &peers, is_local);
        Self {
            client,
            peers,
            is_local,
            session,
            service: OnceCell::new(),
            large_entries: LargeEntries::default(),
            interface,
            limits,
            claims,
        }
    }

    /// The service that the cluster runs. Each caller's first request asks for its functions, which checks the caller's
    /// access.
    pub(super) async fn service(&self) -> Result<&Service, ServiceError> {
        let fetch = || async {
            let interface = Box::pin(self.fetch_interface()).await?;
            Ok(Service::with_interface(session(&self.client, &self.peers, self.is_local), interface))
        };
        self.service.get_or_try_init(fetch).await
    }

    /// The kind of the cluster's component. Like [`service`](Self::service), it checks the caller's access.
    pub(super) async fn kind(&self) -> Result<Kind, ServiceError> {
        match self.service().await {
            Ok(_) => Ok(Kind::Service),
            // That is how a peer says that it has no interface.
            Err(ServiceError::Session(SessionError::Failed(RequestError::Invalid { .. }))) => Ok(Kind::Backend),
            Err(error) => Err(error),
        }
    }

    /// Asks for the current functions of the service, which checks the caller's current access.
    pub(super) async fn fetch_interface(&self) -> Result<Arc<Interface>, ServiceError> {
        let fetched = Service::new(session(&self.client, &self.peers, self.is_local)).await?.interface();
        Ok(self.interface.share(fetched))
    }

    /// Starts a live query that fails quickly if this node loses contact with the cluster.
    pub(super) async fn live(&self, function: &str, arguments: CompactJson) -> Result<Live, ServiceError> {
        let live = self.service().await?.live_text(function, arguments).await?;
        Ok(live.with_failover_timeout(LIVE_FAILOVER_TIMEOUT))
    }

    /// The name of the cluster's peer on this node.
    pub(super) fn name(&self) -> &str {
        self.peers[0].name()
    }

    /// The session for raw commands and queries.
    pub(super) fn session(&self) -> &LightSession {
        &self.session
    }

    /// Returns the client and the peers with which to open a session.
    pub(super) fn for_session(&self) -> (Client, Vec<PeerId>) {
        (self.client.clone(), self.peers.clone())
    }
}

fn session(client: &Client, peers: &[PeerId], is_local: bool) -> LightSession {
    let begin = if is_local { LightSession::beginning_with_first } else { LightSession::with_options };
    begin(client.clone(), peers.to_vec(), SessionOptions::default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::Credentials;
    use crate::transport::issue::CertificateAuthority;

    #[tokio::test]
    async fn a_callers_limits_outlive_its_route_while_it_has_streams() {
        const ROUTES: usize = 100;
        let authority = CertificateAuthority::create("test CA", 1).unwrap();
        let (ca, issued) = (authority.pem().cert_pem.as_bytes(), authority.issue_client("ann", 1).unwrap());
        let credentials = Credentials::from_pem(ca, issued.cert_pem.as_bytes(), issued.key_pem.as_bytes());
        let client = Client::new(credentials.unwrap()).unwrap();
        let peers = vec!["seats@127.0.0.1:7400".parse().unwrap()];
        let (mut cache, now) = (Cache::new(ROUTES * ROUTE_BYTES), Instant::now());
        let metadata = Metadata { cluster: ClusterId(1), component: Digest::of(b""), peers, is_local: true };
        cache.update("seats", Some((metadata, FeatureLevel::NEWEST)), now);
        let role = |number: usize| (Arc::new(Role::Client(number.to_string())), SharedClaims::default());
        let mut route = |number| {
            let role = role(number);
            cache.find("seats", &role, now).or_else(|| cache.add("seats", &role, client.clone(), now)).unwrap()
        };
        let _streams: Vec<_> = std::iter::from_fn(|| route(0).limits.stream().ok()).collect();
        let evicted = Arc::downgrade(&route(0));
        (1..=10 * ROUTES).for_each(|number| drop(route(number)));
        assert!(evicted.upgrade().is_none());
        assert!(route(0).limits.stream().is_err());
        assert!(cache.limits.len() <= 3 * ROUTES);
    }

    #[test]
    fn clusters_that_get_no_more_requests_are_forgotten() {
        let (mut cache, start) = (Cache::new(ROUTE_BYTES), Instant::now());
        let metadata =
            Metadata { cluster: ClusterId(1), component: Digest::of(b""), peers: Vec::new(), is_local: true };
        for number in 0..100 {
            let now = start + MAX_UNUSED_TIME / 10 * number;
            for name in ["busy".to_owned(), format!("deleted-{number}")] {
                cache.update(&name, Some((metadata.clone(), FeatureLevel::NEWEST)), now);
            }
        }
        assert_eq!(cache.clusters.len(), 1 + 10);
        assert_eq!(cache.clusters["busy"].generation, 1, "it has lost its routes");
    }
}
