//! A lock or a leadership that is held.

use std::fmt;

use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::client::SessionFailure;
use crate::client::boxed::SyncFuture;
use crate::client::session::ScopedSession;

/// A lock or a leadership that is held. Dropping it releases it in the background, so a program that is about to exit
/// should call [`release`](Self::release).
///
/// A process can pause at any time, even right after it has checked its lease. So send the [token](Self::token) with
/// each request to the resource that the lease protects, and let that refuse a token below the highest it has seen.
#[must_use = "dropping it releases it"]
pub struct Lease {
    token: u64,
    session: ScopedSession,
    /// Whether another client has taken it away, or may have done so unnoticed.
    is_revoked: watch::Sender<bool>,
    /// The task that finds that out, if it is possible.
    watcher: JoinSet<()>,
}

impl Lease {
    /// Waits until the session that was granted the lease is known to be alive.
    pub(super) async fn confirm(session: ScopedSession, token: u64) -> Result<Self, SessionFailure> {
        session.confirmed().await?;
        Ok(Self { token, session, is_revoked: watch::Sender::new(false), watcher: JoinSet::new() })
    }

    /// Starts a task that reports whether it counts as revoked.
    pub(super) fn watched_by<F>(mut self, watcher: impl FnOnce(watch::Sender<bool>) -> F) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.watcher.spawn(watcher(self.is_revoked.clone()));
        self
    }

    /// Returns the fencing token, which is higher than that of every earlier holder.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Returns false if the lease may have passed to another client. It is true again if the cluster then confirms that
    /// it has not.
    #[must_use]
    pub fn is_held(&self) -> bool {
        !self.session.is_suspended() && !*self.is_revoked.borrow()
    }

    /// Waits until the lease may have passed to another client. If this client cannot reach the cluster, that is before
    /// the cluster lets it expire. Stop the protected work then, and drop the lease. Cancel safe.
    ///
    /// After the machine has slept, this can take up to five seconds to notice. [`is_held`](Self::is_held) knows at
    /// once.
    pub async fn lost(&self) {
        self.lost_boxed().await
    }

    #[inline(never)]
    fn lost_boxed(&self) -> SyncFuture<'_, ()> {
        Box::pin(async move {
            let mut is_revoked = self.is_revoked.subscribe();
            tokio::select! {
                () = self.session.suspended() => {}
                _ = is_revoked.wait_for(|is_revoked| *is_revoked) => {}
            }
        })
    }

    /// Releases the lease, and waits until the cluster has passed it on.
    ///
    /// # Errors
    /// [`SessionFailure`]. The lease then expires. After [`SessionFailure::Unanswered`], it may have passed on already.
    pub async fn release(self) -> Result<(), SessionFailure> {
        self.release_boxed().await
    }

    #[inline(never)]
    fn release_boxed(self) -> SyncFuture<'static, Result<(), SessionFailure>> {
        Box::pin(async move {
            // The whole lease lives until its session is closed.
            let lease = self;
            lease.session.close().await.map_err(|failure| match failure {
                // `Timeout` would say that nothing has changed.
                SessionFailure::Timeout { after, trouble } => SessionFailure::Unanswered { after, trouble },
                failure => failure,
            })
        })
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lease").field("token", &self.token).finish_non_exhaustive()
    }
}
