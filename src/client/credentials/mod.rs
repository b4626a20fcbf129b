//! Keeps a client's credentials up to date: it reads their files again, and warns before they expire.
//!
//! This is the only part of the client that reads files or the wall clock. Simulated clients do without it, and so do
//! those of a node, which renews its own credentials.

mod warnings;
mod watcher;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};

use self::watcher::Watcher;
use crate::transport::{Credentials, Endpoint, TransportError};

#[cfg(feature = "server")]
pub(crate) use warnings::print_warnings_with;
pub(in crate::client) use warnings::warn;

/// How long connections outlast the CA of their handshake. Their nodes usually have new certificates by then, so the pool
/// replaces them in that time, and no request fails.
const RETIRED_CA_GRACE: Duration = Duration::from_secs(10);

/// Passes the latest credentials to a client's endpoint.
pub(in crate::client) struct Renewal {
    endpoint: Endpoint,
    /// The application may call [`renew`](Self::renew) from any thread.
    runtime: Handle,
    /// Locked while the endpoint gets new credentials, so that earlier files never override an explicit renewal.
    subscription: Mutex<Subscription>,
    renewed: Notify,
}

struct Subscription {
    watcher: Arc<Watcher>,
    latest: watch::Receiver<Option<Credentials>>,
}

impl Renewal {
    /// Must be called within a tokio runtime.
    pub(in crate::client) fn new(endpoint: Endpoint) -> Self {
        let runtime = Handle::current();
        let subscription = Mutex::new(Subscription::new(endpoint.credentials(), &runtime));
        Self { endpoint, runtime, subscription, renewed: Notify::new() }
    }

    /// Uses these credentials. From now on, only their files are read, if they have any.
    pub(in crate::client) fn renew(&self, credentials: Credentials) -> Result<(), TransportError> {
        let mut subscription = self.subscription();
        self.endpoint.renew(credentials.clone())?;
        *subscription = Subscription::new(credentials, &self.runtime);
        self.renewed.notify_one();
        Ok(())
    }

    /// Makes the endpoint use what the files hold now.
    pub(in crate::client) async fn refresh(&self) {
        let watcher = Arc::clone(&self.subscription().watcher);
        watcher.read_now().await;
        if self.apply_latest() {
            self.renewed.notify_one();
        }
    }

    /// Waits until the endpoint may have other credentials. One task must keep calling this, since it also passes on
    /// what the periodic reads find. Cancel safe.
    pub(in crate::client) async fn renewed(&self) {
        let mut latest = self.subscription().latest.clone();
        tokio::select! {
            // An error means that an explicit renewal has ended the watcher.
            _ = latest.changed() => {}
            () = self.renewed.notified() => {}
        }
        self.apply_latest();
    }

    /// Returns whether the watcher had new credentials.
    fn apply_latest(&self) -> bool {
        let mut subscription = self.subscription();
        if !subscription.latest.has_changed().unwrap_or(false) {
            return false;
        }
        let Some(latest) = subscription.latest.borrow_and_update().clone() else { return false };
        let has_other_cas = latest.ca_digest() != self.endpoint.credentials().ca_digest();
        // This only fails for another identity, which the watcher has refused with a warning.
        if self.endpoint.replace_credentials(latest).is_err() {
            return false;
        }

        if has_other_cas {
            let endpoint = self.endpoint.clone();
            self.runtime.spawn(async move {
                tokio::time::sleep(RETIRED_CA_GRACE).await;
                endpoint.close_untrusted();
            });
        } else {
            self.endpoint.close_untrusted();
        }
        true
    }

    fn subscription(&self) -> MutexGuard<'_, Subscription> {
        self.subscription.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Subscription {
    fn new(credentials: Credentials, runtime: &Handle) -> Self {
        let watcher = Watcher::of(credentials, runtime);
        Self { latest: watcher.subscribe(), watcher }
    }
}

#[cfg(all(test, feature = "server"))]
mod tests;
