//! What the listener needs from the node that it serves.

use std::sync::Arc;

use crate::access::{Rules, SharedClaims};
use crate::client::local::{BoxFuture, LocalNode};
use crate::protocol::{NodeReport, NodeStatus, ProbeResult, Reply, Request, RequestError};
use crate::server::fleet::Fleet;
use crate::server::http::admissions::Admissions;
use crate::server::telemetry::metrics::NodeMetrics;
use crate::server::telemetry::recent::Recent;
use crate::transport::{Endpoint, Role};
use crate::types::{Digest, NodeAddr};

/// The answer of a node.
pub(crate) type Answer<'a, T> = BoxFuture<'a, Result<T, RequestError>>;

/// A node that has started.
pub(crate) trait NodeHandle: Send + Sync {
    /// Its QUIC endpoint.
    fn endpoint(&self) -> &Endpoint;

    /// Its fleet, if it has `seed_nodes`.
    fn fleet(&self) -> Option<&Fleet>;

    /// Its history of the last few minutes.
    fn recent(&self) -> &Recent;

    /// What `zraft status` shows.
    fn status(&self) -> Answer<'_, NodeStatus>;

    /// The warnings that `zraft status` shows.
    fn report(&self) -> Answer<'_, NodeReport>;

    /// The numbers behind `/metrics` and `/readyz`.
    fn metrics(&self) -> Answer<'_, NodeMetrics>;

    /// Asks the other nodes whether this one may stop. Must run on the node's runtime, which owns the connections.
    fn may_stop(&self) -> Answer<'_, ProbeResult>;

    /// Executes a client's request that has no upload, with the same checks as over QUIC.
    fn request<'a>(&'a self, identity: &'a Role, request: Request) -> Answer<'a, Reply>;

    /// The table in which the node publishes how its peers admit callers.
    fn admissions(&self) -> Answer<'_, Admissions>;

    /// The rules of a component, with the claims that it uses.
    fn rules(&self, component: Digest) -> Answer<'_, Rules>;

    /// The node at `address`, as a client with this identity reaches it without QUIC.
    fn local_caller(
        self: Arc<Self>,
        address: NodeAddr,
        identity: Arc<Role>,
        claims: SharedClaims,
    ) -> Arc<dyn LocalNode>;
}
