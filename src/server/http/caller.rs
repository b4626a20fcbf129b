//! The identity of an HTTP client.

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::http::StatusCode;
use axum::http::request::Parts;

use crate::server::http::problem::Problem;
use crate::transport::Role;

/// The sender of a request: the owner of the connection's client certificate, if it has one. Plain HTTP has none.
#[derive(Clone, Debug, Default)]
pub(crate) struct Caller {
    identity: Option<Arc<Role>>,
    /// The address at the other end of the connection.
    pub(super) address: Option<IpAddr>,
}

impl Caller {
    pub(super) fn new(identity: Option<Role>, address: Option<IpAddr>) -> Self {
        Self { identity: identity.map(Arc::new), address }
    }

    pub(crate) fn identity(&self) -> Option<&Role> {
        self.identity.as_deref()
    }

    /// Returns a shared handle to the identity.
    pub(super) fn shared_identity(&self) -> Option<Arc<Role>> {
        self.identity.clone()
    }

    /// Returns the identity, or fails if the caller has no certificate.
    pub(crate) fn require_identity(&self) -> Result<&Role, Problem> {
        let unknown = || {
            let detail = "this needs a client certificate: connect over HTTPS with one from `zraft cert client`";
            Problem::new(StatusCode::UNAUTHORIZED, detail)
        };
        self.identity.as_deref().ok_or_else(unknown)
    }

    /// Returns the identity, or fails if the caller is not an administrator.
    pub(crate) fn require_admin(&self) -> Result<&Role, Problem> {
        let identity = self.require_identity()?;
        if identity.is_admin() {
            return Ok(identity);
        }
        let detail = format!("this needs an admin certificate; yours is for {identity}");
        Err(Problem::new(StatusCode::FORBIDDEN, detail))
    }
}

impl<S: Sync> FromRequestParts<S> for Caller {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Self, Infallible> {
        // The server adds this extension to each request.
        Ok(parts.extensions.get().cloned().unwrap_or_default())
    }
}
