//! Typed calls of services.

mod error;
mod live;
mod prepared;
mod retry;
mod rust_values;
#[cfg(all(test, feature = "server"))]
mod tests;
#[cfg(feature = "server")]
mod text;

use std::borrow::Cow;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::Instant;

pub use error::ServiceError;
pub use live::{Live, LiveAnswer};
pub(in crate::client) use prepared::Arguments;
pub use prepared::Prepared;

use crate::client::boxed::BoxFuture;
use crate::client::{LightSession, Session, SessionFailure, Written};
use crate::interface::Interface;
use crate::types::{Index, PeerId};

/// A call that does not match the cached interface triggers a refresh, unless the interface is younger than this.
const MIN_INTERFACE_AGE: Duration = Duration::from_secs(1);

/// A client of a cluster that runs a service. Any number of calls can run concurrently. Cheap to clone.
///
/// An upgrade can change the functions while clients are running. Calls then use the new types, provided that their
/// arguments match.
#[derive(Clone)]
pub struct Service {
    shared: Arc<Shared>,
}

struct Shared {
    session: LightSession,
    interface: Mutex<CachedInterface>,
}

/// The most recently fetched interface.
struct CachedInterface {
    interface: Arc<Interface>,
    fetched_at: Instant,
}

/// A call as it was sent, and its encoded reply.
type CallResult = Result<(Prepared, Written), ServiceError>;

/// How a call is sent.
#[derive(Clone, Copy)]
enum CallKind<'a> {
    Command { request_id: Option<&'a str> },
    Query,
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq)]
pub struct Called {
    /// The command's index in the log.
    pub index: Index,
    /// The function's result; null if it returns nothing.
    pub result: Value,
}

impl Service {
    /// Fetches the interface of the cluster's service.
    ///
    /// # Errors
    /// [`ServiceError`], including when the cluster runs a backend instead of a service.
    pub async fn new(session: LightSession) -> Result<Self, ServiceError> {
        let interface = session.interface().await?;
        Ok(Self::with_interface(session, interface.into()))
    }

    /// Like [`new`](Self::new), with an interface that is already known, for example from another session with the same
    /// cluster.
    #[must_use]
    pub fn with_interface(session: LightSession, interface: Arc<Interface>) -> Self {
        let interface = Mutex::new(CachedInterface { interface, fetched_at: Instant::now() });
        Self { shared: Arc::new(Shared { session, interface }) }
    }

    /// The most recently fetched interface.
    #[must_use]
    pub fn interface(&self) -> Arc<Interface> {
        Arc::clone(&self.cached().interface)
    }

    /// Fetches the interface again. Calls do so automatically when it has changed.
    ///
    /// # Errors
    /// [`ServiceError::Session`]
    pub async fn refresh(&self) -> Result<Arc<Interface>, ServiceError> {
        let interface = self.session().interface().await?;
        Ok(self.learn(interface))
    }

    /// Fetches the interface from the peer that rejected a call.
    async fn refresh_from(&self, peer: &PeerId) -> Result<Arc<Interface>, ServiceError> {
        let interface = self.session().interface_of(peer).await?;
        Ok(self.learn(interface))
    }

    /// Calls a function as a command. `arguments` is an array of all arguments, or an object with their names. With a
    /// request ID, the call runs only once, however often it is retried. A retry gets the first answer, even after an
    /// upgrade has changed or removed the function.
    ///
    /// # Errors
    /// [`ServiceError`]. After [`SessionError::Unknown`](crate::client::SessionError::Unknown) the command may have
    /// been applied.
    pub async fn call(
        &self,
        function: &str,
        arguments: &Value,
        request_id: Option<&str>,
    ) -> Result<Called, ServiceError> {
        let (call, written) = self.command_boxed(function, &Arguments::of_json(arguments), request_id).await?;
        Ok(Called { index: written.index, result: call.read(&written.reply)? })
    }

    /// Like [`call`](Self::call), but leaves it to the caller to decode the reply.
    #[inline(never)]
    pub(in crate::client) fn command_boxed<'a>(
        &'a self,
        function: &'a str,
        arguments: &'a Arguments<'a>,
        request_id: Option<&'a str>,
    ) -> BoxFuture<'a, CallResult> {
        Box::pin(self.run_command(function, arguments, request_id))
    }

    async fn run_command(&self, function: &str, arguments: &Arguments<'_>, request_id: Option<&str>) -> CallResult {
        match (self.run(function, arguments, CallKind::Command { request_id }).await, request_id) {
            (Err(error), Some(id)) if error.depends_on_signature() => {
                self.retry_with_former_signatures(function, arguments, id).await?.ok_or(error)
            }
            (result, _) => result,
        }
    }

    /// Like [`call`](Self::call), with Rust types for arguments and result. The arguments are a tuple, or a struct with
    /// their names. Names are those in WIT, so most types need `#[serde(rename_all = "kebab-case")]`. A client from
    /// `zraft generate rust` has such types ready.
    ///
    /// ```no_run
    /// # async fn example(seats: zraft::client::Service) -> Result<(), zraft::client::ServiceError> {
    /// #[derive(serde::Deserialize)]
    /// #[serde(rename_all = "kebab-case")]
    /// struct Ticket {
    ///     id: u64,
    ///     until_ms: u64,
    /// }
    ///
    /// let ticket: Ticket = seats.call_as("hold", ("concert", 2)).await?;
    /// println!("ticket {} is held until {}", ticket.id, ticket.until_ms);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The same as [`call`](Self::call). After [`ServiceError::Malformed`] the command was applied.
    pub async fn call_as<R: DeserializeOwned>(
        &self,
        function: &str,
        arguments: impl Serialize,
    ) -> Result<R, ServiceError> {
        let (call, written) = self.command_boxed(function, &Arguments::of_rust(&arguments)?, None).await?;
        call.read_as(&written.reply)
    }

    /// Calls a function as a query, which cannot write. The answer reflects every command that was acknowledged before.
    ///
    /// # Errors
    /// [`ServiceError`]
    pub async fn query(&self, function: &str, arguments: &Value) -> Result<Value, ServiceError> {
        let (call, answer) = self.query_boxed(function, &Arguments::of_json(arguments)).await?;
        call.read(&answer.reply)
    }

    /// Like [`query`](Self::query), with Rust types as for [`call_as`](Self::call_as).
    ///
    /// # Errors
    /// [`ServiceError`]
    pub async fn query_as<R: DeserializeOwned>(
        &self,
        function: &str,
        arguments: impl Serialize,
    ) -> Result<R, ServiceError> {
        let (call, answer) = self.query_boxed(function, &Arguments::of_rust(&arguments)?).await?;
        call.read_as(&answer.reply)
    }

    #[inline(never)]
    fn query_boxed<'a>(&'a self, function: &'a str, arguments: &'a Arguments<'a>) -> BoxFuture<'a, CallResult> {
        Box::pin(self.run(function, arguments, CallKind::Query))
    }

    /// Subscribes to a query, which is answered immediately and whenever the answer changes.
    ///
    /// # Errors
    /// [`ServiceError`] if the arguments do not match the function. [`Live::next`] reports all other errors.
    pub async fn live(&self, function: &str, arguments: &Value) -> Result<Live, ServiceError> {
        self.live_with(function, Arguments::Json(Cow::Owned(arguments.clone()))).await
    }

    #[inline(never)]
    pub(in crate::client) fn live_with<'a>(
        &'a self,
        function: &'a str,
        arguments: Arguments<'static>,
    ) -> BoxFuture<'a, Result<Live, ServiceError>> {
        Box::pin(async move {
            let call = self.prepare_with_refresh(function, &arguments).await?;
            Ok(Live::new(self.clone(), function, arguments, call))
        })
    }

    /// Encodes a call with the cached interface, for use in a [`Session`]: as a write or a query, with ephemeral data
    /// or a trigger.
    ///
    /// ```no_run
    /// # async fn example(seats: zraft::client::Service, session: zraft::client::Session)
    /// # -> Result<(), Box<dyn std::error::Error>> {
    /// let call = seats.prepare("here", &serde_json::json!(["concert"]))?;
    /// // What the function writes is removed when the session ends.
    /// let written = session.write_ephemeral(call.data.clone()).await?;
    /// println!("{}", call.read(&written.reply)?);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ServiceError::NoSuchFunction`] or [`ServiceError::Arguments`]. [`refresh`](Self::refresh) the interface first
    /// if it might have changed, and whenever the session refuses a call with
    /// [`INTERFACE_CHANGED`](crate::protocol::INTERFACE_CHANGED).
    pub fn prepare(&self, function: &str, arguments: &Value) -> Result<Prepared, ServiceError> {
        Prepared::new(self.interface(), function, &Arguments::of_json(arguments))
    }

    /// Like [`run_in`](Self::run_in), for generic callers.
    #[inline(never)]
    pub(in crate::client) fn run_in_boxed<'a>(
        &'a self,
        session: &'a Session,
        function: &'a str,
        arguments: &'a Arguments<'a>,
        is_ephemeral: bool,
    ) -> BoxFuture<'a, Result<CallResult, SessionFailure>> {
        Box::pin(self.run_in(session, function, arguments, is_ephemeral))
    }

    /// Calls a function as a command of a session. Like [`run`](Self::run), it is retried once after an upgrade.
    pub(in crate::client) async fn run_in(
        &self,
        session: &Session,
        function: &str,
        arguments: &Arguments<'_>,
        is_ephemeral: bool,
    ) -> Result<CallResult, SessionFailure> {
        let mut prepared = self.prepare_with_refresh(function, arguments).await;
        let mut may_retry = true;
        loop {
            let call = match prepared {
                Ok(call) => call,
                Err(error) => return Ok(Err(error)),
            };
            let data = call.data.clone();
            let written = if is_ephemeral { session.write_ephemeral(data).await } else { session.write(data).await };
            let error = match written {
                Ok(written) => return Ok(Ok((call, written))),
                Err(SessionFailure::Refused(reason)) => ServiceError::refused(reason),
                Err(failure) => return Err(failure),
            };
            if !matches!(error, ServiceError::InterfaceChanged) || !std::mem::take(&mut may_retry) {
                return Ok(Err(error));
            }
            prepared = self.refresh().await.and_then(|interface| Prepared::new(interface, function, arguments));
        }
    }

    /// Sends a call. If an upgrade has changed the function, the call had no effect, and is retried once with the new
    /// interface.
    async fn run(&self, function: &str, arguments: &Arguments<'_>, kind: CallKind<'_>) -> CallResult {
        let call = self.prepare_with_refresh(function, arguments).await?;
        match self.send(&call, kind).await {
            Err(ServiceError::InterfaceChanged) => {
                let call = Prepared::new(self.refresh().await?, function, arguments)?;
                let answer = self.send(&call, kind).await?;
                Ok((call, answer))
            }
            answer => Ok((call, answer?)),
        }
    }

    async fn send(&self, call: &Prepared, kind: CallKind<'_>) -> Result<Written, ServiceError> {
        let (session, data) = (self.session(), call.data.clone());
        Ok(match kind {
            CallKind::Command { request_id: None } => session.write(data).await?,
            CallKind::Command { request_id: Some(id) } => session.write_once(id, data).await?,
            // A query has no entry of its own.
            CallKind::Query => Written { index: Index::ZERO, reply: session.query(data).await? },
        })
    }

    /// Encodes a call. If it does not match the cached interface, refreshes the interface and tries again.
    async fn prepare_with_refresh(&self, function: &str, arguments: &Arguments<'_>) -> Result<Prepared, ServiceError> {
        let refused = match Prepared::new(self.interface(), function, arguments) {
            Err(error) => error,
            prepared => return prepared,
        };
        if self.cached().fetched_at.elapsed() < MIN_INTERFACE_AGE {
            return Err(refused);
        }
        Prepared::new(self.refresh().await?, function, arguments)
    }

    fn session(&self) -> &LightSession {
        &self.shared.session
    }

    fn learn(&self, interface: Interface) -> Arc<Interface> {
        let interface = Arc::new(interface);
        *self.cached() = CachedInterface { interface: Arc::clone(&interface), fetched_at: Instant::now() };
        interface
    }

    fn cached(&self) -> MutexGuard<'_, CachedInterface> {
        self.shared.interface.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
