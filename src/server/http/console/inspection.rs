//! Decides who may see the logs and the data of clusters, and gives the routes for them a client with those rights.
//!
//! Administrators may, and under `zraft dev` any visitor from the same host. The routes take POST requests, which the
//! [guard](crate::server::http::guard) refuses from other origins and under rebound host names.

use std::sync::{Arc, Mutex, PoisonError};

use axum::extract::{FromRequest, Request as HttpRequest};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::watch;

use crate::client::{Client, MembershipError};
use crate::server::http::caller::Caller;
use crate::server::http::console::actions;
use crate::server::http::console::collector::{Collector, MAX_AGE};
use crate::server::http::problem::{self, Problem};
use crate::server::http::state::HttpState;
use crate::transport::{Credentials, Role};
use crate::types::PeerId;

/// The administrator for whom the console of `zraft dev` reads.
const DEVELOPER: &str = "dev";

/// An authorized request about a cluster. `T` is what its body has besides the cluster.
pub(super) struct Inspection<T> {
    /// Acts on behalf of the visitor.
    pub(super) client: Client,
    /// A peer of the cluster whose node answers.
    pub(super) peer: PeerId,
    pub(super) wanted: T,
}

/// A body that only names the cluster.
#[derive(Deserialize)]
pub(super) struct Everything {}

#[derive(Deserialize)]
struct Body {
    /// The cluster's ID.
    cluster: String,
    #[serde(flatten)]
    wanted: Value,
}

/// The console's connections to nodes. They are opened by the first request, and again when the certificate is renewed.
#[derive(Clone, Default)]
pub(super) struct SharedClient(Arc<Mutex<Option<OpenClient>>>);

struct OpenClient {
    client: Client,
    credentials: watch::Receiver<Credentials>,
}

/// Returns the administrator with whose rights a visitor reads logs and data.
pub(super) fn inspector(http: &HttpState, caller: &Caller) -> Result<Role, Problem> {
    if http.is_for_development() { Ok(Role::Admin(DEVELOPER.to_owned())) } else { caller.require_admin().cloned() }
}

impl<T: DeserializeOwned> FromRequest<HttpState> for Inspection<T> {
    type Rejection = Problem;

    async fn from_request(request: HttpRequest, http: &HttpState) -> Result<Self, Problem> {
        let extensions = request.extensions();
        let admin = inspector(http, &extensions.get().cloned().unwrap_or_default())?;
        let collector = extensions.get::<Collector>().expect("the console's router adds it").clone();
        let client = extensions.get::<SharedClient>().expect("the console's router adds it").get(http)?;
        let Body { cluster, wanted } = actions::read(request).await?;
        let overview = collector.overview(http, MAX_AGE).await?;
        let peer = overview.cluster(&cluster).and_then(|cluster| cluster.answering_peer()).cloned();
        let missing = || Problem::new(StatusCode::NOT_FOUND, format!("no peer of a cluster {cluster} answers"));
        let invalid = |error| Problem::new(StatusCode::BAD_REQUEST, format!("the body: {error}"));
        let wanted = serde_json::from_value(wanted).map_err(invalid)?;
        Ok(Self { client: client.on_behalf_of(&admin), peer: peer.ok_or_else(missing)?, wanted })
    }
}

impl SharedClient {
    fn get(&self, http: &HttpState) -> Result<Client, Problem> {
        let mut open = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(open) = open.as_ref().filter(|open| !open.credentials.has_changed().unwrap_or(false)) {
            return Ok(open.client.clone());
        }
        let mut credentials = http.credentials();
        let client = Client::new(credentials.borrow_and_update().clone()).map_err(|error| {
            Problem::new(StatusCode::SERVICE_UNAVAILABLE, format!("this node cannot reach its clusters: {error}"))
        })?;
        Ok(open.insert(OpenClient { client, credentials }).client.clone())
    }
}

/// A response that no cache may keep.
pub(super) fn private_json(value: &impl ToString) -> Response {
    let mut response = problem::json(value);
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// The response if a cluster does not answer, or refuses.
pub(super) fn unanswered(error: MembershipError) -> Problem {
    match error {
        MembershipError::Failed(error) => error.into(),
        error => Problem::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
    }
}
