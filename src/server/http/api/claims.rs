//! The claims of a token that a cluster gets: those that its service names, and never the token itself.
//!
//! Each route has fixed claims. A stream keeps its route, so it ends when an upgrade or a new token changes the claims
//! that it should have. Its client then reconnects.

use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;

use crate::access::{Claims, SharedClaims};
use crate::client::{CallRefusal, ServiceError};
use crate::feature_level::FeatureLevel;
use crate::server::http::api::error::ApiError;
use crate::server::http::api::gateway::{Gateway, Route};
use crate::server::http::api::identity::Identity;
use crate::server::http::problem_type::ProblemType;
use crate::util::task;

/// How often a stream asks again for the admission of a cluster whose nodes do not answer.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Returns the claims that the cluster of this peer gets from a caller.
pub(super) async fn kept_claims(gateway: &Gateway, peer: &str, identity: &Identity) -> Result<SharedClaims, ApiError> {
    let Some(payload) = identity.payload() else { return Ok(SharedClaims::default()) };
    let admission = Arc::clone(&gateway.admission(peer).await?.borrow());
    let node = &gateway.http().parts()?.node;
    let component = admission.component.ok_or_else(ApiError::replaying)?;
    let rules = admission.rules.get_or_try_init(|| node.rules(component)).await?;

    let mut claims = Claims::of_token(payload, &rules.claims);
    if claims.size_bytes() > Claims::MAX_BYTES && admission.level >= FeatureLevel::CLAIM_VALUES {
        claims.abridge(rules);
    }
    let size_bytes = claims.size_bytes();
    if size_bytes <= Claims::MAX_BYTES {
        return Ok(claims.into());
    }
    let names: Vec<_> = claims.0.into_keys().filter(|name| rules.claims.contains(name)).collect();
    let detail = format!(
        "the token's claims that this service uses ({}) have {size_bytes} bytes, and at most {} are allowed; have the \
         issuer put fewer values into them",
        names.join(", "),
        Claims::MAX_BYTES
    );
    Err(ApiError::new(StatusCode::FORBIDDEN, detail).with_type(ProblemType::ClaimsTooLarge))
}

/// Tells whether the claims of a stream's route are still those that its caller should have. Cheap to clone.
#[derive(Clone)]
pub(super) struct StreamClaims {
    pub(super) gateway: Gateway,
    pub(super) route: Arc<Route>,
}

impl StreamClaims {
    /// Whether a new request of this caller would not get the route's claims.
    pub(super) async fn are_outdated(&self, identity: &Identity) -> bool {
        // In a task of its own, because it may load the rules for all callers of the cluster. A stream does not poll
        // this future while it handles an answer or waits for a slow reader, and everyone would wait for that.
        let Self { gateway, route } = self.clone();
        let identity = identity.clone();
        let is_current = task::spawn(async move {
            kept_claims(&gateway, route.name(), &identity).await.is_ok_and(|claims| claims == route.claims)
        });
        !is_current.await.unwrap_or(false)
    }

    /// Whether a live query might have been refused only because an upgrade has outdated the claims.
    pub(super) async fn explain(&self, error: &ServiceError, identity: &Identity) -> bool {
        matches!(error.refusal(), Some(CallRefusal::Forbidden { .. })) && self.are_outdated(identity).await
    }

    /// Waits until an upgrade has outdated the claims. `identity` returns the caller with its latest token.
    pub(super) async fn outdated(&self, identity: impl Fn() -> Identity) {
        // An admission ends with its peer, and the fleet might then have another.
        loop {
            let mut admission = match Box::pin(self.gateway.admission(self.route.name())).await {
                Ok(admission) => admission,
                Err(error) if error.status() == StatusCode::SERVICE_UNAVAILABLE => {
                    tokio::time::sleep(RETRY_PAUSE).await;
                    continue;
                }
                Err(_) => break,
            };
            // An upgrade might have happened since the route was chosen.
            admission.mark_changed();
            while admission.changed().await.is_ok() {
                if self.are_outdated(&identity()).await {
                    return;
                }
            }
        }
        // The peer was removed. Its stream continues at the others, until its token expires.
        std::future::pending().await
    }
}
