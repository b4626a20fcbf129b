//! `Cluster`, the handle of a cluster, and its general methods. Those for a particular kind of API are in `kinds`.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::api::{decode, decode_written, encode};
use super::untyped::UntypedCluster;
use super::{ClusterSession, Result, Trigger, Updates};
#[cfg(doc)]
use super::{Error, ErrorKind};
use crate::client::{Api, ClusterAdmin, EventEntry, Indexed, LightSession, Start};
use crate::types::PeerId;

/// The handle of a cluster that runs a component with the API `A`. The handle finds the leader, and keeps track of the
/// cluster when the cluster moves to other nodes.
///
/// The available methods depend on `A`. A [`CallsApi`](super::CallsApi) has `call` and `follow`. Any [`Api`] has
/// [`write`](Self::write) and [`read`](Self::read). [`KvApi`](super::KvApi), [`LockApi`](super::LockApi) and
/// [`ServiceApi`](super::ServiceApi) each have methods of their own.
///
/// # Exactly once
///
/// Clones of a handle are cheap, and share one *implicit session*, which the handle manages for you. The session lets
/// the cluster recognize a write that is sent again after a failover. The session opens at the first write or trigger,
/// opens again if it has expired, and closes when the last clone is dropped. The session holds no ephemeral data. Your
/// component is notified when the session ends, and otherwise never sees it.
///
/// The implicit session sends keepalives, which stop the nodes from unloading an idle cluster. So drop the handles that
/// you no longer use.
///
/// Up to 256 writes can be in flight, and further writes wait. Concurrent writes run in any order. Dropping the future
/// of a write does not withdraw the write.
///
/// # Overload
///
/// Each call has one [deadline](super::Zraft::with_timeout). A call that cannot meet its deadline is dropped before it
/// runs, and fails with [`ErrorKind::Unavailable`].
pub struct Cluster<A> {
    pub(super) untyped: Arc<UntypedCluster>,
    api: PhantomData<fn() -> A>,
}

/// The calls of a backend.
impl<A: Api> Cluster<A> {
    /// Applies a command exactly once, even through a failover, and returns the backend's reply.
    ///
    /// # Errors
    /// - [`ErrorKind::Refused`] if the backend refuses the command.
    /// - [`ErrorKind::Unavailable`] if the write was dropped because of overload, or could not be sent in time.
    /// - [`ErrorKind::Unknown`] if the write was sent, but no answer arrived before the deadline passed or the session
    ///   expired.
    ///
    /// Retry only if [`Error::may_be_applied`] returns false.
    pub async fn write(&self, command: &A::Command) -> Result<A::Reply> {
        Ok(self.write_indexed(command).await?.value)
    }

    /// Like [`write`](Self::write), and also returns the command's log index. A later command has a higher index, so
    /// the index can serve as a fencing token: a number by which an outside resource rejects the former holder of a
    /// lock.
    pub async fn write_indexed(&self, command: &A::Command) -> Result<Indexed<A::Reply>> {
        let written = self.untyped.write(encode::<A>(command)?).await?;
        Ok(Indexed { index: written.index, value: decode_written::<A>(&written.reply)? })
    }

    /// Like [`write`](Self::write), with your own idempotency key. You can retry with the same `request_id` and command
    /// after any error, and after a crash of your program. [`LightSession::write_once`] says how long the cluster
    /// remembers the key.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] if a retry encodes the command to different bytes than the first attempt did. This
    /// can happen if the command contains a `HashMap` or has gained a field. Despite this error, the first attempt
    /// [may have been applied](Error::may_be_applied).
    pub async fn write_once(&self, request_id: &str, command: &A::Command) -> Result<A::Reply> {
        let written = self.untyped.write_once(request_id, encode::<A>(command)?).await?;
        decode_written::<A>(&written.reply)
    }

    /// Runs a query. The answer reflects every write that was acknowledged before the call.
    pub async fn read(&self, query: &A::Query) -> Result<A::Reply> {
        decode::<A>(&self.untyped.read(encode::<A>(query)?).await?)
    }

    /// Runs a query, and arms a trigger that fires when the query's answer might have changed.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] if this handle and its clones already have 1,024 triggers and followed queries.
    pub async fn watch(&self, query: &A::Query) -> Result<(A::Reply, Trigger)> {
        let (reply, trigger) = self.untyped.watch(encode::<A>(query)?).await?;
        Ok((decode::<A>(&reply)?, trigger))
    }

    /// Follows a query: yields the current answer, and then each answer that differs from the previous one. A slow
    /// reader gets only the newest answer.
    ///
    /// If the backend refuses the query, the refusal is yielded as an error item.
    ///
    /// A backend can name the keys that an answer depends on. The query then runs again when one of those keys changes.
    /// If the backend names no keys, the query runs again after any write, at most ten times a second.
    pub fn follow(&self, query: &A::Query) -> Updates<A::Reply>
    where
        A::Reply: Send + 'static,
    {
        self.untyped.follow(encode::<A>(query)).decoded(decode::<A>)
    }
}

/// The methods that work with any cluster, whatever its API.
impl<A> Cluster<A> {
    pub(super) fn new(untyped: Arc<UntypedCluster>) -> Self {
        Self { untyped, api: PhantomData }
    }

    /// Returns the cluster's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.untyped.target.name
    }

    /// Opens a session of your own, for ephemeral data. The session expires if the cluster does not hear from this
    /// program for `timeout`.
    pub async fn session(&self, timeout: Duration) -> Result<ClusterSession<A>> {
        self.untyped.session(timeout).await.map(ClusterSession::new)
    }

    /// Follows a stream of events. Each entry arrives once and in order. To continue after a restart, store the
    /// [cursor](Updates::cursor), and pass it in [`Start::After`].
    ///
    /// # Errors
    /// [`ErrorKind::NotFound`] if there is no such stream. [`ErrorKind::CursorExpired`] if the stream can no longer
    /// deliver the next events. That error comes either from this call or as the last item of the updates.
    pub async fn events(&self, stream: &str, start: Start) -> Result<Updates<EventEntry>> {
        self.untyped.events(stream, start).await
    }

    /// Upgrades the running cluster to another build of its component. Does nothing if the cluster already runs that
    /// build. Needs an admin certificate.
    ///
    /// A *trial* first tries the upgrade on a copy of the cluster's state, and its warnings are logged. The trial and
    /// the upgrade may each take five minutes, or the handle's timeout if that is longer.
    ///
    /// To pass an argument to the code that migrates the state, use [`ClusterAdmin::upgrade`].
    ///
    /// # Errors
    /// See [`ClusterAdmin::upgrade`]. If [`Error::may_be_applied`] returns false, the cluster continues with its
    /// present build.
    pub async fn upgrade(&self, component: impl Into<Bytes>) -> Result<()> {
        self.untyped.upgrade(component.into()).await
    }

    /// Returns a handle for administrative calls, such as backups.
    #[must_use]
    pub fn admin(&self) -> ClusterAdmin {
        self.untyped.target.admin()
    }

    /// Returns a lower-level handle of this cluster. Use it to construct a client that `zraft generate rust` has
    /// generated.
    #[must_use]
    pub fn light_session(&self) -> LightSession {
        self.untyped.target.light_session()
    }

    /// Returns the addresses that the lower-level [`client`](crate::client) uses to find this cluster. There is one
    /// address for each node that your program listed when it connected. An address consists of that node and the
    /// cluster's name.
    ///
    /// A listed node might host no member of the cluster. To get the members, call [`ClusterAdmin::members`].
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
