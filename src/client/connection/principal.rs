//! The client on whose behalf a node or an administrator sends requests.

use crate::access::Claims;
use crate::protocol::Request;

/// An identity with the claims of its token. Two tokens of one client are different principals if their claims differ,
/// so they never share a stream.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::client) struct Principal {
    pub(in crate::client) identity: String,
    pub(in crate::client) claims: Claims,
}

impl Principal {
    /// Wraps a request that begins a stream. Without claims, nodes of earlier versions understand the result.
    pub(in crate::client) fn wrap(&self, request: Request) -> Request {
        let (identity, request) = (self.identity.clone(), Box::new(request));
        if self.claims.0.is_empty() {
            return Request::OnBehalfOf { identity, request };
        }
        Request::WithClaims { identity, claims: self.claims.clone(), request }
    }
}
