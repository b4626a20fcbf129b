//! The way from here to the clusters that have a peer on this node.
//!
//! All requests share one client with the node's own certificate, which speaks for the callers. What it takes to find a
//! cluster and the functions of its service is kept for each caller, so most requests need neither this node's status nor
//! further questions. A second later the cluster is looked up again: it may have been deleted, and another one may have its
//! name.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::http::StatusCode;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use crate::access::level_of_client;
use crate::client::{Client, LightSession, Service, ServiceError, SessionOptions};
use crate::feature_level::FeatureLevel;
use crate::node::http::api::error::ApiError;
use crate::node::http::api::limits::Limits;
use crate::node::http::state::HttpState;
use crate::protocol::{PeerStatus, RequestError};
use crate::transport::Role;
use crate::types::{ClusterId, Digest, PeerId};

/// From this age on, what is known of a cluster is looked up again, while requests still use it.
const CHECK_AFTER: Duration = Duration::from_secs(1);

/// From this age on, requests wait for that.
const MAX_AGE: Duration = Duration::from_secs(5);

/// Ways that are kept, over all clusters and callers. The one that was not used for longest makes room.
const MAX_WAYS: usize = 1_024;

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
    /// By the names of their peers on this node.
    clusters: HashMap<String, Cluster>,
    /// Counts uses, to find the oldest.
    uses: u64,
}

struct Cluster {
    facts: Facts,
    level: FeatureLevel,
    checked_at: Instant,
    is_being_checked: bool,
    ways: BTreeMap<Arc<Role>, (u64, Arc<Way>)>,
}

/// What makes the kept ways useless when it changes.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Facts {
    cluster: ClusterId,
    component: Digest,
    /// This node's own peer comes first, and is asked first.
    peers: Vec<PeerId>,
}

/// The way of one caller to one cluster.
pub(super) struct Way {
    client: Client,
    /// This node's own peer is the first.
    peers: Vec<PeerId>,
    session: LightSession,
    service: OnceCell<Service>,
    pub(super) limits: Limits,
}

impl Gateway {
    pub(super) fn new(http: HttpState) -> Self {
        Self(Arc::new(Shared { http, known: Mutex::default() }))
    }

    pub(super) fn http(&self) -> &HttpState {
        &self.0.http
    }

    /// The way of a caller to the cluster whose peer on this node has this name.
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

    /// None if the cluster must be looked up first.
    fn known_way(&self, name: &str, role: &Arc<Role>) -> Result<Option<Arc<Way>>, ApiError> {
        let mut known = self.known();
        let Some(cluster) = known.clusters.get_mut(name) else { return Ok(None) };
        let age = cluster.checked_at.elapsed();
        if age >= MAX_AGE || cluster.check_level(role).is_err() {
            return Ok(None);
        }
        if age >= CHECK_AFTER && !std::mem::replace(&mut cluster.is_being_checked, true) {
            let (this, name) = (self.clone(), name.to_owned());
            // A failure comes back to the requests that wait for the next attempt.
            tokio::spawn(async move { drop(this.check(&name).await) });
        }
        if let Some(way) = known.find(name, role) {
            return Ok(Some(way));
        }
        let client = self.client(&mut known)?.on_behalf_of(role);
        Ok(known.add(name, role, client))
    }

    /// Looks a cluster up.
    async fn check(&self, name: &str) -> Result<(), ApiError> {
        let status = self.0.http.status().await?;
        let found = status.peers.iter().find(|peer| peer.peer.name() == name);
        self.known().note(name, found.map(|peer| (Facts::of(peer), peer.level)), Instant::now());
        Ok(())
    }

    /// The client that all share.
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
    /// Notes what a cluster is now; none if there is no such peer any more.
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
                let cluster = Cluster { facts, level, checked_at: now, is_being_checked: false, ways: BTreeMap::new() };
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

    /// Adds a way for a caller, whose limits hold for all clusters.
    fn add(&mut self, name: &str, role: &Arc<Role>, client: Client) -> Option<Arc<Way>> {
        let of_role = self.clusters.values().find_map(|cluster| cluster.ways.get(role));
        let limits = of_role.map(|(_, way)| way.limits.clone()).unwrap_or_default();
        if self.clusters.values().map(|cluster| cluster.ways.len()).sum::<usize>() >= MAX_WAYS {
            self.forget_oldest();
        }
        let cluster = self.clusters.get_mut(name)?;
        let way = Arc::new(Way::new(client, cluster.facts.peers.clone(), limits));
        cluster.ways.insert(Arc::clone(role), (self.uses, Arc::clone(&way)));
        Some(way)
    }

    fn forget_oldest(&mut self) {
        let ages = self.clusters.iter().flat_map(|(name, cluster)| {
            cluster.ways.iter().map(move |(role, (used, _))| (*used, name.clone(), Arc::clone(role)))
        });
        if let Some((_, name, role)) = ages.min_by_key(|(used, ..)| *used) {
            self.clusters.get_mut(&name).map(|cluster| cluster.ways.remove(&role));
        }
    }
}

impl Way {
    fn new(client: Client, peers: Vec<PeerId>, limits: Limits) -> Self {
        let session = session(&client, &peers);
        Self { client, peers, session, service: OnceCell::new(), limits }
    }

    /// The service that the cluster runs. The first request asks for its functions.
    pub(super) async fn service(&self) -> Result<&Service, ServiceError> {
        self.service.get_or_try_init(|| Service::new(session(&self.client, &self.peers))).await
    }

    /// The name of the cluster's peer on this node.
    pub(super) fn name(&self) -> &str {
        self.peers[0].name()
    }

    /// For commands and queries as bytes.
    pub(super) fn session(&self) -> &LightSession {
        &self.session
    }

    /// What opens a session takes: a client, and the cluster's peers.
    pub(super) fn for_session(&self) -> (Client, Vec<PeerId>) {
        (self.client.clone(), self.peers.clone())
    }
}

fn session(client: &Client, peers: &[PeerId]) -> LightSession {
    LightSession::beginning_with_first(client.clone(), peers.to_vec(), SessionOptions::default())
}
