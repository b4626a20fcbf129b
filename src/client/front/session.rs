//! A session that the application opens and closes itself.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use futures_util::stream;

#[cfg(doc)]
use super::ErrorKind;
use super::api::{decode, decode_written, encode};
use super::untyped::UntypedSession;
use super::{Result, Trigger, Updates};
use crate::client::session::SessionStatus;
use crate::client::{Api, Session};
use crate::types::SessionId;

/// A session with a cluster, from [`Cluster::session`](super::Cluster::session). Its ephemeral data is removed when it
/// ends.
///
/// ```no_run
/// # async fn work() {}
/// # async fn example(kv: zraft::Cluster<zraft::KvApi>) -> zraft::Result<()> {
/// let worker = kv.session(std::time::Duration::from_secs(10)).await?;
/// worker.put_ephemeral("workers/7", "10.0.0.7:8080").await?;
/// tokio::select! {
///     () = work() => worker.close().await?,
///     () = worker.suspended() => println!("the others may think that this worker is dead"),
/// }
/// # Ok(())
/// # }
/// ```
///
/// It survives failovers and a blocked runtime, and its writes run exactly once. After it has ended, its calls fail with
/// [`ErrorKind::SessionEnded`]. It is not opened again, because your program must know that its data is gone.
///
/// Clones are cheap, and share the session. Dropping the last one closes it in the background, so a program that is
/// about to exit should call [`close`](Self::close).
pub struct ClusterSession<A> {
    pub(super) untyped: Arc<UntypedSession>,
    api: PhantomData<fn() -> A>,
}

/// What a program knows about its [`ClusterSession`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SessionState {
    /// The session is alive, and has been since it was opened.
    Active,
    /// The cluster has been out of reach for the session's timeout, so the session may have expired. Stop whatever
    /// relies on its ephemeral data.
    Suspended,
    /// The session was closed, or has expired.
    Ended,
}

/// The calls of a backend.
impl<A: Api> ClusterSession<A> {
    /// Applies a command exactly once, unless the session has ended. Unlike that of [`Cluster::write`](super::Cluster::write),
    /// a write that times out stays queued, so that none is left out.
    pub async fn write(&self, command: &A::Command) -> Result<A::Reply> {
        decode_written::<A>(&self.untyped.write(encode::<A>(command)?).await?.reply)
    }

    /// Like [`write`](Self::write), but the backend removes what the command writes when the session ends.
    pub async fn write_ephemeral(&self, command: &A::Command) -> Result<A::Reply> {
        decode_written::<A>(&self.untyped.write_ephemeral(encode::<A>(command)?).await?.reply)
    }

    /// Runs a query. The answer reflects every write that was acknowledged before the call.
    pub async fn read(&self, query: &A::Query) -> Result<A::Reply> {
        decode::<A>(&self.untyped.read(encode::<A>(query)?).await?)
    }

    /// Runs a query, and arms a trigger that fires when its answer might have changed.
    pub async fn watch(&self, query: &A::Query) -> Result<(A::Reply, Trigger)> {
        let (reply, trigger) = self.untyped.watch(encode::<A>(query)?).await?;
        Ok((decode::<A>(&reply)?, trigger))
    }

    /// Follows a query, like [`Cluster::follow`](super::Cluster::follow), until the session ends.
    pub fn follow(&self, query: &A::Query) -> Updates<A::Reply>
    where
        A::Reply: Send + 'static,
    {
        self.untyped.follow(encode::<A>(query)).decoded(decode::<A>)
    }
}

/// The calls of every session.
impl<A> ClusterSession<A> {
    pub(super) fn new(untyped: Arc<UntypedSession>) -> Self {
        Self { untyped, api: PhantomData }
    }

    /// Returns the ID that the component sees with ephemeral commands.
    #[must_use]
    pub fn id(&self) -> SessionId {
        self.untyped.session.id()
    }

    /// Returns whether the session may have expired, or has ended.
    #[must_use]
    pub fn is_suspended(&self) -> bool {
        self.untyped.session.is_suspended()
    }

    /// Waits until the session may have expired, or has ended. If this program cannot reach the cluster, that is before
    /// the cluster removes its ephemeral data. Cancel safe.
    pub async fn suspended(&self) {
        self.untyped.suspended().await;
    }

    /// Follows the session's state: the current one, and then each change, up to [`SessionState::Ended`].
    pub fn states(&self) -> Updates<SessionState> {
        SessionState::follow(self.raw())
    }

    /// Closes the session once its writes are answered, which removes its ephemeral data. Its triggers fire and its
    /// streams end, even if the cluster is out of reach.
    ///
    /// # Errors
    /// [`ErrorKind::Unknown`] if the cluster does not confirm that in time. The session then closes later, or expires.
    /// [`ErrorKind::Crashed`] if the backend has failed to remove the data. The session has then ended, and the cluster tries
    /// again after an upgrade or a change of budgets.
    pub async fn close(&self) -> Result<()> {
        self.untyped.close().await
    }

    /// Returns the lower-level session, for a generated client's `in_session`, or to [pipeline](Session::submit) writes
    /// in order. Its [notices](crate::client::Notices) are discarded.
    #[must_use]
    pub fn raw(&self) -> &Session {
        &self.untyped.session
    }
}

impl SessionState {
    fn follow(session: &Session) -> Updates<Self> {
        Updates::new(stream::unfold((session.status(), None), |(mut status, last)| async move {
            if last == Some(Self::Ended) {
                return None;
            }
            let has_changed = |status: &SessionStatus| Some(Self::of(status)) != last;
            let state = status.wait_for(has_changed).await.map_or(Self::Ended, |it| Self::of(&it));
            Some((Ok(state), (status, Some(state))))
        }))
    }

    fn of(status: &SessionStatus) -> Self {
        if status.has_ended() {
            Self::Ended
        } else if status.is_in_doubt() {
            Self::Suspended
        } else {
            Self::Active
        }
    }
}

impl<A> Clone for ClusterSession<A> {
    fn clone(&self) -> Self {
        Self::new(Arc::clone(&self.untyped))
    }
}

impl<A> fmt::Debug for ClusterSession<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterSession").field("cluster", &self.untyped.target.name).field("id", &self.id()).finish()
    }
}
