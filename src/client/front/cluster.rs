//! The handle of a cluster, and its calls for any backend.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use super::api::{decode, decode_written, encode};
use super::implicit_session::ImplicitSession;
use super::target::Target;
use super::watch::{Answers, FollowIn};
use super::{ClusterApi, ClusterSession, Error, ErrorKind, Result, Trigger, Updates};
use crate::client::{Api, ClusterAdmin, EventEntry, Indexed, LightSession, Service, SessionError, Start};
use crate::protocol::RequestError;
use crate::types::PeerId;

/// A cluster that runs a component with the API `A`. It finds the leader, and follows the cluster when that moves.
///
/// The calls depend on `A`: any [`Api`] has [`write`](Self::write) and [`read`](Self::read), and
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
    pub(super) target: Arc<Target>,
    pub(super) implicit: Arc<ImplicitSession>,
    light: Arc<LightSession>,
    /// Set exactly if `A` is `ServiceApi`.
    pub(super) service: Option<Service>,
    api: PhantomData<fn() -> A>,
}

impl<A: ClusterApi> Cluster<A> {
    /// Checks the kind of the cluster's component. The messages of a backend are only known to the backend.
    pub(super) async fn open(target: Target) -> Result<Self> {
        let wrong_api = |problem| Err(Error::new(ErrorKind::WrongApi, format!("'{}' {problem}", target.name)));
        let light = target.light_session();
        let service = match light.interface().await {
            Ok(interface) if A::IS_SERVICE => Some(Service::with_interface(target.light_session(), interface.into())),
            Ok(_) => return wrong_api("runs a service, and not a backend: open it with `ServiceApi`".to_owned()),
            Err(SessionError::Failed(RequestError::Invalid { reason })) if A::IS_SERVICE => {
                return wrong_api(format!("cannot be opened with `ServiceApi`: {reason}"));
            }
            Err(SessionError::Failed(RequestError::Invalid { .. })) => None,
            Err(error) => return Err(Error::of_read(error)),
        };

        let target = Arc::new(target);
        let implicit = Arc::new(ImplicitSession::new(Arc::clone(&target)));
        Ok(Self { target, implicit, light: Arc::new(light), service, api: PhantomData })
    }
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
        let data = &encode::<A>(command)?;
        let written = self.implicit.run(|session| async move { Ok(session.write(data.clone()).await?) }).await?;
        Ok(Indexed { index: written.index, value: decode_written::<A>(&written.reply)? })
    }

    /// Like [`write`](Self::write), with your own idempotency key. You can retry with the same `request_id` and command
    /// after any error, and after a crash of your program. See [`LightSession::write_once`] for how long.
    pub async fn write_once(&self, request_id: &str, command: &A::Command) -> Result<A::Reply> {
        let written = self.light.write_once(request_id, encode::<A>(command)?).await?;
        decode_written::<A>(&written.reply)
    }

    /// Runs a query. The answer reflects every write that was acknowledged before the call.
    pub async fn read(&self, query: &A::Query) -> Result<A::Reply> {
        decode::<A>(&self.light.query(encode::<A>(query)?).await.map_err(Error::of_read)?)
    }

    /// Runs a query, and arms a trigger on the keys that the backend watches for it.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] if this handle and its clones already have 1,024 triggers and followed queries.
    pub async fn watch(&self, query: &A::Query) -> Result<(A::Reply, Trigger)> {
        let request = &encode::<A>(query)?;
        let armed = self.implicit.run(|session| async move {
            let (reply, trigger) = Trigger::arm(&session, request.clone()).await?;
            Ok((reply, trigger.keeping_open(session)))
        });
        let (reply, trigger) = armed.await?;
        Ok((decode::<A>(&reply)?, trigger))
    }

    /// Follows a query: its current answer, and then each that differs. A slow reader gets only the newest one.
    ///
    /// This relies on triggers, so the backend must watch the keys that the query reads.
    pub fn follow(&self, query: &A::Query) -> Updates<A::Reply>
    where
        A::Reply: Send + 'static,
    {
        self.follow_as(query, decode::<A>)
    }

    pub(super) fn follow_as<T: Send + 'static>(&self, query: &A::Query, decode: fn(&[u8]) -> Result<T>) -> Updates<T> {
        let session = FollowIn::Implicit(Arc::clone(&self.implicit));
        Updates::following(&self.target, Answers::new(session, encode::<A>(query), decode))
    }
}

/// The calls of every cluster.
impl<A> Cluster<A> {
    /// Returns the cluster's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.target.name
    }

    /// Opens a session of your own, for ephemeral data. It expires if the cluster does not hear from this program for
    /// `timeout`.
    pub async fn session(&self, timeout: Duration) -> Result<ClusterSession<A>> {
        ClusterSession::open(Arc::clone(&self.target), self.service.clone(), timeout).await
    }

    /// Follows a stream of events. Each entry arrives once and in order. To continue after a restart, store the
    /// [cursor](Updates::cursor), and pass it in [`Start::After`].
    ///
    /// # Errors
    /// [`ErrorKind::NotFound`] if there is no such stream. [`ErrorKind::CursorExpired`], here or as the last item, if
    /// events would be missed.
    pub async fn events(&self, stream: &str, start: Start) -> Result<Updates<EventEntry>> {
        match self.light.events(stream, start).await {
            Ok(events) => Ok(Updates::of_events(&self.target, events)),
            Err(error) => Err(Error::from(error).with_context(&format!("cannot follow the stream '{stream}'"))),
        }
    }

    /// Returns the administrative calls, such as upgrades and backups.
    #[must_use]
    pub fn admin(&self) -> ClusterAdmin {
        self.target.client.admin(self.target.peers.clone())
    }

    /// Returns a lower-level handle, as the clients from `zraft generate rust` take it.
    #[must_use]
    pub fn light_session(&self) -> LightSession {
        self.target.light_session()
    }

    /// Returns the list that stands for this cluster in the lower-level [`client`](crate::client): its name on each
    /// given node. [`ClusterAdmin::members`] returns its members.
    #[must_use]
    pub fn peers(&self) -> &[PeerId] {
        &self.target.peers
    }
}

impl<A> Clone for Cluster<A> {
    fn clone(&self) -> Self {
        Self {
            target: Arc::clone(&self.target),
            implicit: Arc::clone(&self.implicit),
            light: Arc::clone(&self.light),
            service: self.service.clone(),
            api: PhantomData,
        }
    }
}

impl<A> fmt::Debug for Cluster<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").field("name", &self.name()).finish_non_exhaustive()
    }
}
