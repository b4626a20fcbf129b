//! A client's twin has the same certificate and route, but connections that another runtime drives.

use std::sync::Arc;

use crate::client::Client;
use crate::client::connection::pool::Pool;
use crate::transport::{Endpoint, TransportError};
use crate::types::{Digest, NodeAddr};

/// Clients with equal keys can share a twin.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::client) struct TwinKey {
    certificate: Option<Digest>,
    cas: Digest,
    tunnel: Option<NodeAddr>,
}

impl Client {
    /// Whether an application has created this client. Those of nodes and of simulations have no twins.
    pub(in crate::client) fn is_of_application(&self) -> bool {
        self.inner.pool.renews_credentials()
    }

    pub(in crate::client) fn twin_key(&self) -> TwinKey {
        let endpoint = self.inner.pool.endpoint();
        let credentials = endpoint.credentials();
        TwinKey {
            certificate: credentials.certificate_digest(),
            cas: credentials.ca_digest(),
            tunnel: endpoint.tunnel(),
        }
    }

    /// Creates a twin on the current runtime. It keeps the present credentials, and follows no clusters.
    pub(in crate::client) fn twin(&self) -> Result<Self, TransportError> {
        let own = self.inner.pool.endpoint();
        let endpoint = match own.tunnel() {
            Some(address) => Endpoint::tunneled(own.credentials(), address)?,
            None => Endpoint::client(own.credentials())?,
        };
        Ok(Self::with_pool(Pool::new(endpoint, None)))
    }

    /// Returns a client that sends this one's requests over the connections of a twin.
    pub(in crate::client) fn through(&self, twin: &Self) -> Self {
        Self { inner: Arc::clone(&twin.inner), ..self.clone() }
    }
}
