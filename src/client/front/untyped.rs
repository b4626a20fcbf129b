//! The handles of clusters and sessions, without the type parameter for their API. They take and return encoded
//! messages.
//!
//! Nothing here is generic, so this code is compiled once, in this crate. A user's crate compiles only the typed
//! handles, which just encode, await and decode. `UntypedCluster` and `UntypedSession` are always in an `Arc`, so that
//! their destructors are compiled in this crate too.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::implicit_session::ImplicitSession;
use super::target::{Owner, Target};
use super::watch::{Answers, FollowIn};
use super::{Error, ErrorKind, Result, Trigger, Updates};
use crate::client::boxed::{BoxFuture, SyncFuture};
use crate::client::session::ScopedSession;
use crate::client::{EventEntry, LightSession, Service, SessionError, SessionFailure, Start, Written};
use crate::protocol::RequestError;

/// Minimum timeout of an upgrade. It is long because the nodes must compile the new component, and move the whole state
/// into it.
const UPGRADE_TIMEOUT: Duration = Duration::from_secs(300);

/// What the clones of a [`Cluster`](super::Cluster) share.
pub(super) struct UntypedCluster {
    pub(super) target: Arc<Target>,
    pub(super) implicit: Arc<ImplicitSession>,
    light: LightSession,
    /// Set exactly if the API is `ServiceApi`.
    pub(super) service: Option<Service>,
}

/// What the clones of a [`ClusterSession`](super::ClusterSession) share.
pub(super) struct UntypedSession {
    pub(super) target: Arc<Target>,
    pub(super) session: ScopedSession,
    /// Set exactly if the API is `ServiceApi`.
    pub(super) service: Option<Service>,
}

impl UntypedCluster {
    /// Opens a handle, after checking that the cluster runs a service if `is_service` is set, and a backend otherwise.
    /// Whether a backend matches the handle's API is not checked, since only the backend knows its message types.
    pub(super) async fn open(target: Target, is_service: bool) -> Result<Arc<Self>> {
        let wrong_api = |problem| Err(Error::new(ErrorKind::WrongApi, format!("'{}' {problem}", target.name)));
        let light = target.light_session();
        let service = match light.interface().await {
            Ok(interface) if is_service => Some(Service::with_interface(target.light_session(), interface.into())),
            Ok(_) => return wrong_api("runs a service, and not a backend: open it with `ServiceApi`".to_owned()),
            Err(SessionError::Failed(RequestError::Invalid { reason })) if is_service => {
                return wrong_api(format!("cannot be opened with `ServiceApi`: {reason}"));
            }
            Err(SessionError::Failed(RequestError::Invalid { .. })) => None,
            Err(error) => return Err(Error::of_read(error)),
        };

        let target = Arc::new(target);
        let implicit = Arc::new(ImplicitSession::new(Arc::clone(&target)));
        Ok(Arc::new(Self { target, implicit, light, service }))
    }

    #[inline(never)]
    pub(super) fn write(&self, command: Bytes) -> SyncFuture<'_, Result<Written>> {
        Box::pin(async move {
            let command = &command;
            let write = self.implicit.run(|session| async move { Ok(session.write(command.clone()).await?) });
            write.await.map_err(Error::of_command)
        })
    }

    #[inline(never)]
    pub(super) fn write_once<'a>(&'a self, request_id: &'a str, command: Bytes) -> BoxFuture<'a, Result<Written>> {
        Box::pin(async move { self.light.write_once(request_id, command).await.map_err(Error::of_command) })
    }

    #[inline(never)]
    pub(super) fn read(&self, query: Bytes) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async move { self.light.query(query).await.map_err(Error::of_read) })
    }

    #[inline(never)]
    pub(super) fn watch(&self, query: Bytes) -> SyncFuture<'_, Result<(Bytes, Trigger)>> {
        Box::pin(async move {
            let query = &query;
            let armed = self.implicit.run(|session| async move {
                let (reply, trigger) = Trigger::arm(&session, query.clone()).await?;
                Ok((reply, trigger.keeping_open(session)))
            });
            armed.await
        })
    }

    pub(super) fn follow(&self, query: Result<Bytes>) -> Updates<Bytes> {
        Updates::following(&self.target, Answers::new(FollowIn::Implicit(Arc::clone(&self.implicit)), query))
    }

    #[inline(never)]
    pub(super) fn session(&self, timeout: Duration) -> BoxFuture<'_, Result<Arc<UntypedSession>>> {
        Box::pin(async move {
            // The session opens in a separate task, which continues if the caller gives up. The session is then dropped
            // as soon as it is open, and so is closed instead of being left to expire.
            let opening = Arc::clone(&self.target).open_session(Owner::Application, timeout, self.target.deadline());
            let opened = tokio::spawn(opening).await;
            let session = opened.map_err(|_| Error::of_read(SessionFailure::Dropped))??;
            Ok(Arc::new(UntypedSession { target: Arc::clone(&self.target), session, service: self.service.clone() }))
        })
    }

    #[inline(never)]
    pub(super) fn upgrade(&self, component: Bytes) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let timeout = self.target.options.request_timeout.max(UPGRADE_TIMEOUT);
            self.target.admin().upgrade(component, None, timeout).await?;
            Ok(())
        })
    }

    #[inline(never)]
    pub(super) fn events<'a>(&'a self, stream: &'a str, start: Start) -> BoxFuture<'a, Result<Updates<EventEntry>>> {
        Box::pin(async move {
            match self.light.events(stream, start).await {
                Ok(events) => Ok(Updates::of_events(&self.target, events)),
                Err(error) => Err(Error::from(error).with_context(&format!("cannot follow the stream '{stream}'"))),
            }
        })
    }
}

impl UntypedSession {
    #[inline(never)]
    pub(super) fn write(&self, command: Bytes) -> SyncFuture<'_, Result<Written>> {
        Box::pin(async move { self.session.write(command).await.map_err(Error::of_command) })
    }

    #[inline(never)]
    pub(super) fn write_ephemeral(&self, command: Bytes) -> SyncFuture<'_, Result<Written>> {
        Box::pin(async move { self.session.write_ephemeral(command).await.map_err(Error::of_command) })
    }

    #[inline(never)]
    pub(super) fn read(&self, query: Bytes) -> SyncFuture<'_, Result<Bytes>> {
        Box::pin(async move { self.session.query(query).await.map_err(Error::of_read) })
    }

    #[inline(never)]
    pub(super) fn watch(&self, query: Bytes) -> SyncFuture<'_, Result<(Bytes, Trigger)>> {
        Box::pin(Trigger::arm(&self.session, query))
    }

    pub(super) fn follow(&self, query: Result<Bytes>) -> Updates<Bytes> {
        Updates::following(&self.target, Answers::new(FollowIn::Explicit(self.session.handle()), query))
    }

    #[inline(never)]
    pub(super) fn suspended(&self) -> SyncFuture<'_, ()> {
        Box::pin(self.session.suspended())
    }

    #[inline(never)]
    pub(super) fn close(&self) -> SyncFuture<'_, Result<()>> {
        Box::pin(async move {
            self.session.close().await.map_err(|failure| match failure {
                SessionFailure::Timeout { .. } => Error::caused_by(ErrorKind::Unknown, failure),
                SessionFailure::Failed(error) if error.is_of_orphan() => Error::caused_by(ErrorKind::Crashed, error),
                failure => failure.into(),
            })
        })
    }
}
