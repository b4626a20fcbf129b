//! The calls of a generated client.

use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;

use serde_json::Value as Json;

use super::{FromJson, FunctionError};
use crate::client::typed::service::Arguments;
use crate::client::{Indexed, LightSession, Live, LiveAnswer, Service, ServiceError, Session};

type Pending<T, E> = Pin<Box<dyn Future<Output = Result<T, FunctionError<E>>> + Send>>;

/// Sends the calls of a generated client, in a session or without one. Cheap to clone.
#[derive(Clone)]
pub struct Caller {
    service: Service,
    session: Option<Arc<Session>>,
}

impl Caller {
    /// Fetches the interface of the cluster's service. Each command gets a request ID.
    ///
    /// # Errors
    /// [`ServiceError`], including when the cluster runs a backend.
    pub async fn new(session: LightSession) -> Result<Self, ServiceError> {
        Ok(Self { service: Service::new(session.with_request_ids()).await?, session: None })
    }

    /// Returns a caller whose commands run in a session with the same cluster. It does not keep the session open.
    #[must_use]
    pub fn in_session(&self, session: &Session) -> Self {
        Self { service: self.service.clone(), session: Some(Arc::new(session.handle())) }
    }

    /// Prepares a command. `arguments` is an object with their names.
    pub fn command<T, E>(&self, function: &'static str, arguments: Json) -> Command<T, E> {
        Command { call: self.query(function, arguments), request_id: None, is_ephemeral: false }
    }

    /// Prepares a query. `arguments` is an object with their names.
    pub fn query<T, E>(&self, function: &'static str, arguments: Json) -> Query<T, E> {
        Query { caller: self.clone(), function, arguments, types: PhantomData }
    }
}

/// A command that returns `T` or fails with `E`. Await it to run it, exactly once.
#[must_use = "it runs only when it is awaited"]
pub struct Command<T, E> {
    call: Query<T, E>,
    request_id: Option<String>,
    is_ephemeral: bool,
}

impl<T, E> Command<T, E> {
    /// Uses your own request ID, so that you can retry too, even after a crash. It is not for calls in a session.
    pub fn request_id(self, id: impl Into<String>) -> Self {
        Self { request_id: Some(id.into()), ..self }
    }

    /// Makes the rows that it creates end with the session. It is only for calls in a session.
    pub fn ephemeral(self) -> Self {
        Self { is_ephemeral: true, ..self }
    }

    /// Calls the function as a query instead. That is for services without a description, whose functions all count as
    /// commands.
    pub fn into_query(self) -> Query<T, E> {
        self.call
    }
}

impl<T: FromJson + 'static, E: FromJson + 'static> IntoFuture for Command<T, E> {
    type Output = Result<Indexed<T>, FunctionError<E>>;
    type IntoFuture = Pending<Indexed<T>, E>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { call: Query { caller, function, arguments, .. }, request_id, is_ephemeral } = self;
        Box::pin(async move {
            let misused = |problem| Err(ServiceError::Arguments(format!("{function}: {problem}")).into());
            let arguments = Arguments::of_json(&arguments);
            let (call, written) = match (&caller.session, &request_id) {
                (None, _) if is_ephemeral => return misused("an ephemeral call needs a session"),
                (Some(_), Some(_)) => return misused("a call in a session takes no request ID"),
                (None, id) => caller.service.command_boxed(function, &arguments, id.as_deref()).await?,
                (Some(session), None) => {
                    caller.service.run_in_boxed(session, function, &arguments, is_ephemeral).await??
                }
            };
            Ok(Indexed { index: written.index, value: decode(&call.read(&written.reply)?)? })
        })
    }
}

/// A query that returns `T` or fails with `E`. Await it for one answer, or make it [live](Self::live).
#[must_use = "it runs only when it is awaited"]
pub struct Query<T, E> {
    caller: Caller,
    function: &'static str,
    arguments: Json,
    types: PhantomData<fn() -> (T, E)>,
}

impl<T: FromJson, E: FromJson> Query<T, E> {
    /// Subscribes to the query, which is answered at once and whenever the answer changes.
    ///
    /// # Errors
    /// [`FunctionError::Service`] if an upgrade has changed the function. [`LiveQuery::next`] reports all other errors.
    pub async fn live(self) -> Result<LiveQuery<T, E>, FunctionError<E>> {
        Ok(LiveQuery { live: self.caller.service.live(self.function, &self.arguments).await?, types: PhantomData })
    }
}

impl<T: FromJson + 'static, E: FromJson + 'static> IntoFuture for Query<T, E> {
    type Output = Result<T, FunctionError<E>>;
    type IntoFuture = Pending<T, E>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { caller, function, arguments, .. } = self;
        Box::pin(async move { decode(&caller.service.query(function, &arguments).await?) })
    }
}

/// The answers to a live query. Dropping it ends the query.
pub struct LiveQuery<T, E> {
    live: Live,
    types: PhantomData<fn() -> (T, E)>,
}

impl<T: FromJson, E: FromJson> LiveQuery<T, E> {
    /// Waits for the next answer, as [`Live::next`] does. Cancel safe.
    ///
    /// # Errors
    /// [`FunctionError`]. No error ends the query.
    pub async fn next(&mut self) -> Result<Indexed<T>, FunctionError<E>> {
        let LiveAnswer { index, result } = self.live.next().await?;
        Ok(Indexed { index, value: decode(&result)? })
    }
}

fn decode<T: FromJson, E>(result: &Json) -> Result<T, FunctionError<E>> {
    T::from_json(result)
        .map_err(|error| FunctionError::Service(ServiceError::Malformed(format!("{error}; generate the client again"))))
}
