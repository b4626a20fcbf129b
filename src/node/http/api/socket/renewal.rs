//! The token of a socket, which its client can replace before it expires.

use tokio::sync::watch;

use crate::node::http::api::error::ApiError;
use crate::node::http::api::identity::Identity;
use crate::node::http::state::HttpState;

/// The identity of a socket's client. Cheap to clone.
#[derive(Clone)]
pub(super) struct RenewableIdentity {
    http: HttpState,
    present: watch::Sender<Identity>,
}

impl RenewableIdentity {
    pub(super) fn new(http: HttpState, identity: Identity) -> Self {
        Self { http, present: watch::Sender::new(identity) }
    }

    /// Replaces the token. After an error, the previous token stays in effect.
    pub(super) async fn renew(&self, token: &str) -> Result<(), ApiError> {
        let present = self.present.borrow().clone();
        self.present.send_replace(present.renewed(&self.http, token).await?);
        Ok(())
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
