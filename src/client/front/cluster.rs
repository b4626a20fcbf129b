//! The handle of a cluster, and its calls for any backend.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use super::api::{decode, decode_written, encode};
use super::untyped::UntypedCluster;
use super::{ClusterSession, Result, Trigger, Updates};
#[cfg(doc)]
use super::{Error, ErrorKind};
use crate::client::{Api, ClusterAdmin, EventEntry, Indexed, LightSession, Start};
use crate::types::PeerId;

/// A cluster that runs a component with the API `A`. It finds the leader, and follows the cluster when that moves.
///
/// The calls depend on `A`: a [`CallsApi`](super::CallsApi) has `call` and `follow`, any [`Api`] has
/// [`write`](Self::write) and [`read`](Self::read), and
/// [`KvApi`](super::KvApi), [`LockApi`](super::LockApi) and [`ServiceApi`](super::ServiceApi) have their own.
///
/// # Exactly once
///
/// Clones are cheap, and share one *implicit session*, in which the cluster recognizes a write that is sent again after
/// a failover. The session opens at the first write or trigger, opens again if it has expired, and closes with the last
/// clone. It holds no ephemeral data, so a component notices only its end. Its keepalives keep an idle cluster from
/// being unloaded, so drop the handles that you no longer use.
///
/// Up to 256 writes are in flight, and further ones wait. Concurrent writes run in any order. Dropping the future of a
/// write does not withdraw it.
///
/// # Overload
///
/// Each call has one [deadline](super::Zraft::with_timeout). A call that cannot meet it is dropped before it runs, and fails
/// with [`ErrorKind::Unavailable`].
pub struct Cluster<A> {
    pub(super) untyped: Arc<UntypedCluster>,
    api: PhantomData<fn() -> A>,
}

/// The calls of a backend.
impl<A: Api> Cluster<A> {
    /// Applies a command exactly once, even through a failover, and returns the backend's reply.
    ///
    /// # Errors
    /// [`ErrorKind::Refused`] if the backend refuses the command. [`ErrorKind::Unavailable`] if the write was dropped,
    /// or could not be sent in time. [`ErrorKind::Unknown`] if it was sent and no answer comes in time, or the session expires
    /// first. Retry only if the error [cannot have been applied](Error::may_be_applied).
    pub async fn write(&self, command: &A::Command) -> Result<A::Reply> {
        Ok(self.write_indexed(command).await?.value)
    }

    /// Like [`write`](Self::write), and also returns the command's log index, which can serve as a fencing token.
    pub async fn write_indexed(&self, command: &A::Command) -> Result<Indexed<A::Reply>> {
        let written = self.untyped.write(encode::<A>(command)?).await?;
        Ok(Indexed { index: written.index, value: decode_written::<A>(&written.reply)? })
    }

    /// Like [`write`](Self::write), with your own idempotency key. You can retry with the same `request_id` and command
    /// after any error, and after a crash of your program. See [`LightSession::write_once`] for how long.
    ///
    /// # Errors
    /// A retry must encode to the same bytes, which a `HashMap` or a new field can prevent. Otherwise it fails with
    /// [`ErrorKind::InvalidInput`], and the first attempt [may have been applied](Error::may_be_applied).
    pub async fn write_once(&self, request_id: &str, command: &A::Command) -> Result<A::Reply> {
        let written = self.untyped.write_once(request_id, encode::<A>(command)?).await?;
        decode_written::<A>(&written.reply)
    }

    /// Runs a query. The answer reflects every write that was acknowledged before the call.
    pub async fn read(&self, query: &A::Query) -> Result<A::Reply> {
        decode::<A>(&self.untyped.read(encode::<A>(query)?).await?)
    }

    /// Runs a query, and arms a trigger that fires when its answer might have changed.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] if this handle and its clones already have 1,024 triggers and followed queries.
    pub async fn watch(&self, query: &A::Query) -> Result<(A::Reply, Trigger)> {
        let (reply, trigger) = self.untyped.watch(encode::<A>(query)?).await?;
        Ok((decode::<A>(&reply)?, trigger))
    }

    /// Follows a query: its current answer, and then each that differs. A slow reader gets only the newest one.
    ///
    /// A refusal is an item too. Unless the backend watches keys for the query, it is asked again after any write, at most
    /// ten times a second.
    pub fn follow(&self, query: &A::Query) -> Updates<A::Reply>
    where
        A::Reply: Send + 'static,
    {
        self.untyped.follow(encode::<A>(query)).decoded(decode::<A>)
    }
}

/// The calls of every cluster.
impl<A> Cluster<A> {
    pub(super) fn new(untyped: Arc<UntypedCluster>) -> Self {
        Self { untyped, api: PhantomData }
    }

    /// Returns the cluster's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.untyped.target.name
    }

    /// Opens a session of your own, for ephemeral data. It expires if the cluster does not hear from this program for
    /// `timeout`.
    pub async fn session(&self, timeout: Duration) -> Result<ClusterSession<A>> {
        self.untyped.session(timeout).await.map(ClusterSession::new)
    }

    /// Follows a stream of events. Each entry arrives once and in order. To continue after a restart, store the
    /// [cursor](Updates::cursor), and pass it in [`Start::After`].
    ///
    /// # Errors
    /// [`ErrorKind::NotFound`] if there is no such stream. [`ErrorKind::CursorExpired`], here or as the last item, if
    /// events would be missed.
    pub async fn events(&self, stream: &str, start: Start) -> Result<Updates<EventEntry>> {
        self.untyped.events(stream, start).await
    }

    /// Returns the administrative calls, such as upgrades and backups.
    #[must_use]
    pub fn admin(&self) -> ClusterAdmin {
        self.untyped.target.admin()
    }

    /// Returns a lower-level handle, as the clients from `zraft generate rust` take it.
    #[must_use]
    pub fn light_session(&self) -> LightSession {
        self.untyped.target.light_session()
    }

    /// Returns the list that stands for this cluster in the lower-level [`client`](crate::client): its name on each
    /// given node. [`ClusterAdmin::members`] returns its members.
    #[must_use]
    pub fn peers(&self) -> &[PeerId] {
        &self.untyped.target.peers
    }
}

impl<A> Clone for Cluster<A> {
    fn clone(&self) -> Self {
        Self::new(Arc::clone(&self.untyped))
    }
}

impl<A> fmt::Debug for Cluster<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").field("name", &self.name()).finish_non_exhaustive()
    }
}
