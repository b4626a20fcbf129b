//! Routes requests to the clusters that have a peer on this node.
//!
//! All requests share one client, which uses the node's certificate and acts on behalf of the callers. A cluster's
//! peers and the interface of its service are cached per caller, so most requests need neither this node's status nor
//! an extra round trip. The cluster is looked up again after a second, because it might have been deleted and its name
//! reused.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::http::StatusCode;
use serde_json::Value;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use crate::access::level_of_client;
use crate::client::{Client, LightSession, Live, Service, ServiceError, SessionOptions};
use crate::feature_level::FeatureLevel;
use crate::interface::Interface;
use crate::node::http::api::error::ApiError;
use crate::node::http::api::limits::Limits;
use crate::node::http::state::HttpState;
use crate::protocol::{PeerStatus, RequestError};
use crate::transport::Role;
use crate::types::{ClusterId, Digest, PeerId};

/// Cached metadata of this age is refreshed in the background.
const CHECK_AFTER: Duration = Duration::from_secs(1);

/// Cached metadata of this age is no longer used: requests wait for the refresh.
const MAX_AGE: Duration = Duration::from_secs(5);

/// Maximum number of cached routes, over all clusters and callers. Open streams and sockets survive the eviction of
/// theirs.
const MAX_WAYS: usize = 16_384;

/// How many of the least recently used routes are evicted at that limit. Finding them requires a full scan.
const EVICTED_WAYS: usize = MAX_WAYS / 16;

/// How long a live query looks for another peer after losing one. This node might be the partitioned one, so its client
/// should soon try another node instead of showing a stale answer.
const LIVE_FAILOVER_TIMEOUT: Duration = Duration::from_secs(2);

/// The listener's access to clusters. Cheap to clone.
#[derive(Clone)]
pub(super) struct Gateway(Arc<Shared>);

struct Shared {
    http: HttpState,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    /// Opened by the first request, since it belongs to the runtime that serves it.
    client: Option<Client>,
    /// Keyed by the name of the cluster's peer on this node.
    clusters: HashMap<String, Cluster>,
    /// The limits of each caller, over all clusters. They outlive the caller's routes while anything counts against
    /// them.
    limits: BTreeMap<Arc<Role>, Limits>,
    /// A logical clock for finding the least recently used routes.
    uses: u64,
}

struct Cluster {
    facts: Facts,
    level: FeatureLevel,
    checked_at: Instant,
    is_being_checked: bool,
    interface: SharedInterface,
    ways: BTreeMap<Arc<Role>, (u64, Arc<Way>)>,
}

/// The functions of a cluster's service as last fetched, so that thousands of callers share one copy of them.
#[derive(Clone, Default)]
struct SharedInterface(Arc<Mutex<Arc<Interface>>>);

/// The metadata of a cluster. A change invalidates its cached routes.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Facts {
    cluster: ClusterId,
    component: Digest,
    /// This node's own peer comes first, and is tried first.
    peers: Vec<PeerId>,
}

/// The route of one caller to one cluster.
pub(super) struct Way {
    client: Client,
    /// This node's own peer comes first.
    peers: Vec<PeerId>,
    session: LightSession,
    service: OnceCell<Service>,
    interface: SharedInterface,
    pub(super) limits: Limits,
}

impl Gateway {
    pub(super) fn new(http: HttpState) -> Self {
        Self(Arc::new(Shared { http, known: Mutex::default() }))
    }

    pub(super) fn http(&self) -> &HttpState {
        &self.0.http
    }

    /// Returns a caller's route to the cluster whose peer on this node has this name.
    pub(super) async fn way(&self, name: &str, role: &Arc<Role>) -> Result<Arc<Way>, ApiError> {
        if let Some(way) = self.known_way(name, role)? {
            return Ok(way);
        }
        self.check(name).await?;
        if let Some(cluster) = self.known().clusters.get(name) {
            cluster.check_level(role)?;
        }
        let missing = || RequestError::NoSuchPeer { name: name.to_owned(), node: self.0.http.node().clone() }.into();
        self.known_way(name, role)?.ok_or_else(missing)
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        // Each change is complete before anything can panic.
        self.0.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns `None` if the cluster must be looked up first.
    fn known_way(&self, name: &str, role: &Arc<Role>) -> Result<Option<Arc<Way>>, ApiError> {
        let mut known = self.known();
        let Some(cluster) = known.clusters.get_mut(name) else { return Ok(None) };
        let age = cluster.checked_at.elapsed();
        if age >= MAX_AGE || cluster.check_level(role).is_err() {
            return Ok(None);
        }
        if age >= CHECK_AFTER && !std::mem::replace(&mut cluster.is_being_checked, true) {
            let (this, name) = (self.clone(), name.to_owned());
            // If this fails, requests eventually wait for a lookup and get its error.
            tokio::spawn(async move { drop(this.check(&name).await) });
        }
        if let Some(way) = known.find(name, role) {
            return Ok(Some(way));
        }
        let client = self.client(&mut known)?.on_behalf_of(role);
        Ok(known.add(name, role, client))
    }

    /// Refreshes the cached metadata of a cluster.
    async fn check(&self, name: &str) -> Result<(), ApiError> {
        let status = self.0.http.status().await?;
        let found = status.peers.iter().find(|peer| peer.peer.name() == name);
        self.known().note(name, found.map(|peer| (Facts::of(peer), peer.level)), Instant::now());
        Ok(())
    }

    /// Returns the shared client, and opens it on first use.
    fn client(&self, known: &mut Known) -> Result<Client, ApiError> {
        if let Some(client) = &known.client {
            return Ok(client.clone());
        }
        let mut credentials = self.0.http.credentials();
        let opened = Client::new(credentials.borrow_and_update().clone());
        let client = opened.map_err(|error| {
            let detail = format!("this node cannot reach its clusters: {error}");
            ApiError::new(StatusCode::SERVICE_UNAVAILABLE, detail)
        })?;
        known.client = Some(client.clone());
        let renewed = client.clone();
        tokio::spawn(async move {
            while credentials.changed().await.is_ok() {
                let new = credentials.borrow_and_update().clone();
                if let Err(error) = renewed.renew(new) {
                    tracing::warn!(%error, "calls by HTTP go on with the old certificate");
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
             and remove the setting feature_level"
        );
        Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, detail))
    }
}

impl Facts {
    fn of(status: &PeerStatus) -> Self {
        let others = status.members.iter().filter(|peer| **peer != status.peer);
        let peers = [&status.peer].into_iter().chain(others).cloned().collect();
        Self { cluster: status.cluster, component: status.component, peers }
    }
}

impl Known {
    /// Stores the result of a lookup. `found` is `None` if the peer no longer exists.
    fn note(&mut self, name: &str, found: Option<(Facts, FeatureLevel)>, now: Instant) {
        let Some((facts, level)) = found else {
            self.clusters.remove(name);
            return;
        };
        match self.clusters.get_mut(name) {
            Some(cluster) if cluster.facts == facts => {
                (cluster.level, cluster.checked_at, cluster.is_being_checked) = (level, now, false);
            }
            _ => {
                let (interface, ways) = Default::default();
                let cluster = Cluster { facts, level, checked_at: now, is_being_checked: false, interface, ways };
                self.clusters.insert(name.to_owned(), cluster);
            }
        }
    }

    fn find(&mut self, name: &str, role: &Arc<Role>) -> Option<Arc<Way>> {
        self.uses += 1;
        let (used, way) = self.clusters.get_mut(name)?.ways.get_mut(role)?;
        *used = self.uses;
        Some(Arc::clone(way))
    }

    /// Adds a route for a caller. The caller's limits are shared by all its routes.
    fn add(&mut self, name: &str, role: &Arc<Role>, client: Client) -> Option<Arc<Way>> {
        if self.clusters.values().map(|cluster| cluster.ways.len()).sum::<usize>() >= MAX_WAYS {
            self.forget_oldest();
        }
        // Prune only occasionally, since this visits all callers.
        if self.limits.len().is_multiple_of(EVICTED_WAYS) {
            self.limits.retain(|_, limits| !limits.are_unused());
        }
        let cluster = self.clusters.get_mut(name)?;
        let limits = self.limits.entry(Arc::clone(role)).or_default().clone();
        let way = Arc::new(Way::new(client, cluster, limits));
        cluster.ways.insert(Arc::clone(role), (self.uses, Arc::clone(&way)));
        Some(way)
    }

    fn forget_oldest(&mut self) {
        let ways = self.clusters.values().flat_map(|cluster| cluster.ways.values());
        let mut uses: Vec<u64> = ways.map(|(used, _)| *used).collect();
        let (_, &mut oldest_kept, _) = uses.select_nth_unstable(EVICTED_WAYS);
        self.clusters.values_mut().for_each(|cluster| cluster.ways.retain(|_, (used, _)| *used >= oldest_kept));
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

impl Way {
    fn new(client: Client, cluster: &Cluster, limits: Limits) -> Self {
        let (peers, interface) = (cluster.facts.peers.clone(), cluster.interface.clone());
        let session = session(&client, &peers);
        Self { client, peers, session, service: OnceCell::new(), interface, limits }
    }

    /// The service that the cluster runs. Each caller's first request asks for its functions, which checks the caller's access.
    pub(super) async fn service(&self) -> Result<&Service, ServiceError> {
        let session = || session(&self.client, &self.peers);
        let fetch = || async {
            let fetched = Service::new(session()).await?.interface();
            Ok(Service::with_interface(session(), self.interface.share(fetched)))
        };
        self.service.get_or_try_init(fetch).await
    }

    /// Starts a live query that fails quickly if this node loses contact with the cluster.
    pub(super) async fn live(&self, function: &str, arguments: &Value) -> Result<Live, ServiceError> {
        let live = self.service().await?.live(function, arguments).await?;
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

fn session(client: &Client, peers: &[PeerId]) -> LightSession {
    LightSession::beginning_with_first(client.clone(), peers.to_vec(), SessionOptions::default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::Credentials;
    use crate::transport::issue::CertificateAuthority;

    #[tokio::test]
    async fn a_callers_limits_outlive_its_way_while_it_has_streams() {
        let authority = CertificateAuthority::create("test CA", 1).unwrap();
        let (ca, issued) = (authority.pem().cert_pem.as_bytes(), authority.issue_client("ann", 1).unwrap());
        let credentials = Credentials::from_pem(ca, issued.cert_pem.as_bytes(), issued.key_pem.as_bytes());
        let client = Client::new(credentials.unwrap()).unwrap();
        let peers = vec!["seats@127.0.0.1:7400".parse().unwrap()];
        let mut known = Known::default();
        let facts = Facts { cluster: ClusterId(1), component: Digest::of(b""), peers };
        known.note("seats", Some((facts, FeatureLevel::NEWEST)), Instant::now());
        let role = |number: usize| Arc::new(Role::Client(number.to_string()));
        let mut way = |number| {
            let role = role(number);
            known.find("seats", &role).or_else(|| known.add("seats", &role, client.clone())).unwrap()
        };
        let _streams: Vec<_> = std::iter::from_fn(|| way(0).limits.stream().ok()).collect();
        let evicted = Arc::downgrade(&way(0));
        (1..=MAX_WAYS).for_each(|number| drop(way(number)));
        assert!(evicted.upgrade().is_none());
        assert!(way(0).limits.stream().is_err());
        assert!(known.limits.len() < MAX_WAYS && known.clusters["seats"].ways.len() < MAX_WAYS);
    }
}
