//! The calls of a service.

use std::marker::PhantomData;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::client::boxed::BoxFuture;
use crate::client::front::updates::Source;
use crate::client::front::{Cluster, ClusterSession, Error, Result, ServiceApi, Updates};
use crate::client::generated::{FromJson, LiveQuery, Query, ToJson};
use crate::client::typed::service::Arguments;
use crate::client::{Live, Prepared, Service, Written};

/// The calls of a service.
///
/// The arguments are a tuple, or a struct with their names. Names are those in WIT, so most types need
/// `#[serde(rename_all = "kebab-case")]`. If a function returns a `result`, `R` is the type of its success, and
/// [`Error::returned`] has its error.
impl Cluster<ServiceApi> {
    /// Calls a function as a command, exactly once, like [`write`](Cluster::write).
    ///
    /// ```no_run
    /// # async fn example(seats: zraft::Cluster<zraft::ServiceApi>) -> zraft::Result<()> {
    /// let ticket: serde_json::Value = seats.call("hold", ("concert", 2)).await?;
    /// let free: u32 = seats.query("free", ("concert",)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn call<R: DeserializeOwned>(&self, function: &str, arguments: impl Serialize) -> Result<R> {
        let arguments = Arguments::of_rust(&arguments)?;
        let (call, written) = self.call_boxed(function, &arguments).await?;
        Ok(call.read_as(&written.reply)?)
    }

    #[inline(never)]
    fn call_boxed<'a>(
        &'a self,
        function: &'a str,
        arguments: &'a Arguments<'a>,
    ) -> BoxFuture<'a, Result<(Prepared, Written)>> {
        let service = self.service();
        Box::pin(self.untyped.implicit.run(move |session| async move {
            let result = service.run_in(&session, function, arguments, false).await?;
            Ok(result?)
        }))
    }

    /// Like [`call`](Self::call), with your own idempotency key, as for [`write_once`](Cluster::write_once).
    pub async fn call_once<R: DeserializeOwned>(
        &self,
        request_id: &str,
        function: &str,
        arguments: impl Serialize,
    ) -> Result<R> {
        let arguments = Arguments::of_rust(&arguments)?;
        let (call, written) =
            self.untyped.target.in_time(self.service().command_boxed(function, &arguments, Some(request_id))).await?;
        Ok(call.read_as(&written.reply)?)
    }

    /// Calls a function as a query. The answer reflects every command that was acknowledged before the call.
    pub async fn query<R: DeserializeOwned>(&self, function: &str, arguments: impl Serialize) -> Result<R> {
        self.untyped.target.in_time(self.service().query_as(function, arguments)).await.map_err(Error::of_read)
    }

    /// Follows a query: its current answer, and then each that differs. A slow reader gets only the newest one.
    pub async fn live<R>(&self, function: &str, arguments: impl Serialize) -> Result<Updates<R>>
    where
        R: DeserializeOwned + Send + 'static,
    {
        let live = self.service().live_with(function, Arguments::of_rust(&arguments)?).await?;
        Ok(Updates::following(&self.untyped.target, TypedLive { live, answer: PhantomData }))
    }

    /// Like [`live`](Self::live), for a query of this cluster's client from `zraft generate rust`.
    pub async fn subscribe<T, E>(&self, query: Query<T, E>) -> Result<Updates<T>>
    where
        T: FromJson + Send + 'static,
        E: FromJson + ToJson + 'static,
    {
        Ok(Updates::following(&self.untyped.target, query.live().await?))
    }

    fn service(&self) -> &Service {
        self.untyped.service.as_ref().expect("it was opened as a service")
    }
}

/// The calls of a service.
impl ClusterSession<ServiceApi> {
    /// Calls a function exactly once, like [`Cluster::call`], unless the session has ended.
    pub async fn call<R: DeserializeOwned>(&self, function: &str, arguments: impl Serialize) -> Result<R> {
        self.run(function, Arguments::of_rust(&arguments)?, false).await
    }

    /// Like [`call`](Self::call), but the rows that the function creates are removed when the session ends.
    pub async fn call_ephemeral<R: DeserializeOwned>(&self, function: &str, arguments: impl Serialize) -> Result<R> {
        self.run(function, Arguments::of_rust(&arguments)?, true).await
    }

    async fn run<R: DeserializeOwned>(
        &self,
        function: &str,
        arguments: Arguments<'_>,
        is_ephemeral: bool,
    ) -> Result<R> {
        let service = self.untyped.service.as_ref().expect("it was opened as a service");
        let (call, written) =
            self.untyped.target.in_time(service.run_in_boxed(self.raw(), function, &arguments, is_ephemeral)).await??;
        Ok(call.read_as(&written.reply)?)
    }
}

struct TypedLive<R> {
    live: Live,
    answer: PhantomData<R>,
}

impl<R: DeserializeOwned + Send + 'static> Source for TypedLive<R> {
    type Item = R;

    async fn next(&mut self) -> Result<R> {
        Ok(self.live.next_as().await?)
    }
}

impl<T: FromJson + Send + 'static, E: FromJson + ToJson + 'static> Source for LiveQuery<T, E> {
    type Item = T;

    async fn next(&mut self) -> Result<T> {
        Ok(LiveQuery::next(self).await?.value)
    }
}
