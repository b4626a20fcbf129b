//! The token of a socket, which its client can replace before it expires.

use tokio::sync::watch;

use crate::client::ServiceError;
use crate::server::http::api::claims::StreamClaims;
use crate::server::http::api::error::ApiError;
use crate::server::http::api::identity::Identity;

/// The identity of a socket's client. Cheap to clone.
#[derive(Clone)]
pub(super) struct RenewableIdentity {
    claims: StreamClaims,
    present: watch::Sender<Identity>,
}

impl RenewableIdentity {
    pub(super) fn new(claims: StreamClaims, identity: Identity) -> Self {
        Self { claims, present: watch::Sender::new(identity) }
    }

    /// Replaces the token. After an error, the previous token stays in effect.
    pub(super) async fn renew(&self, token: &str) -> Result<(), ApiError> {
        self.present.send_replace(self.present().renewed(self.claims.gateway.http(), token).await?);
        Ok(())
    }

    pub(super) fn is_anonymous(&self) -> bool {
        self.present.borrow().role.is_anonymous()
    }

    /// Whether the socket's claims differ from those that the latest token would get.
    pub(super) async fn has_other_claims(&self) -> bool {
        self.claims.are_outdated(&self.present()).await
    }

    /// Waits until an upgrade has changed the claims that the latest token gets.
    pub(super) async fn claims_outdated(&self) {
        self.claims.outdated(|| self.present()).await;
    }

    /// See [`StreamClaims::explain`].
    pub(super) async fn outdated_claims_explain(&self, error: &ServiceError) -> bool {
        self.claims.explain(error, &self.present()).await
    }

    fn present(&self) -> Identity {
        self.present.borrow().clone()
    }

    /// Waits until the latest token is no longer valid, and returns the reason.
    pub(super) async fn expiry(&self) -> String {
        let mut present = self.present.subscribe();
        loop {
            let expiry = present.borrow_and_update().expiry();
            tokio::select! {
                biased;
                Ok(()) = present.changed() => {}
                reason = expiry => return reason,
            }
        }
    }
}
