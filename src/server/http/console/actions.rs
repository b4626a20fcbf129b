//! The console's administrative actions: transferring leadership of a cluster, and deleting a cluster.
//!
//! Both require an administrator's client certificate. The listener refuses cross-origin requests, and the body must be
//! JSON, which a cross-origin page cannot send without a CORS preflight. If another node leads the cluster, this node
//! forwards the request on the administrator's behalf.

use std::time::Duration;

use axum::Extension;
use axum::body::Bytes;
use axum::extract::{FromRequest as _, Request as HttpRequest, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::Response;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::protocol::{Reply, Request, RequestError};
use crate::server::http::caller::Caller;
use crate::server::http::console::collector::Collector;
use crate::server::http::console::remote::{self, RemoteError};
use crate::server::http::problem::{self, Problem};
use crate::server::http::state::HttpState;
use crate::types::PeerId;

/// Time limit for a leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);

/// Time limit for deleting a cluster.
const DELETE_TIMEOUT: Duration = Duration::from_secs(30);

/// Extra time to wait for a forwarded request, so that the other node's own timeout error arrives first.
const MARGIN: Duration = Duration::from_secs(2);

#[derive(Deserialize)]
struct Transfer {
    /// The cluster's ID.
    cluster: String,
    to: PeerId,
}

#[derive(Deserialize)]
struct Deletion {
    cluster: String,
    /// The cluster's name, as the user typed it to confirm.
    name: String,
}

pub(super) async fn transfer(
    State(http): State<HttpState>,
    Extension(collector): Extension<Collector>,
    caller: Caller,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let admin = caller.require_admin()?;
    let Transfer { cluster, to } = read(request).await?;
    let (_, leader) = leader_of(&http, &collector, &cluster).await?;
    let timeout_ms = u64::try_from(TRANSFER_TIMEOUT.as_millis()).unwrap_or(u64::MAX);
    let request = Request::Transfer { peer: leader.name().to_owned(), to: Some(to), timeout_ms };
    tracing::info!(%admin, %leader, "an administrator transfers leadership on the console");
    match execute_on_leader(&http, &caller, &leader, request, TRANSFER_TIMEOUT).await? {
        Reply::Transferred { leader } => Ok(problem::json(&json!({ "leader": leader.to_string() }))),
        _ => Err(mismatched()),
    }
}

pub(super) async fn delete(
    State(http): State<HttpState>,
    Extension(collector): Extension<Collector>,
    caller: Caller,
    request: HttpRequest,
) -> Result<Response, Problem> {
    let admin = caller.require_admin()?;
    let Deletion { cluster, name } = read(request).await?;
    let (its_name, leader) = leader_of(&http, &collector, &cluster).await?;
    if name != its_name {
        let detail = format!("the cluster was not deleted: its name is '{its_name}', and not '{name}'");
        return Err(Problem::new(StatusCode::BAD_REQUEST, detail));
    }
    let request = Request::Delete { peer: leader.name().to_owned(), is_forced: false };
    tracing::info!(%admin, %leader, cluster, "an administrator deletes a cluster on the console");
    match execute_on_leader(&http, &caller, &leader, request, DELETE_TIMEOUT).await? {
        Reply::Deleted => Ok(problem::json(&json!({ "deleted": cluster }))),
        _ => Err(mismatched()),
    }
}

/// Reads the body of a request. Call this only after authorization, so that only administrators can make the node wait.
pub(super) async fn read<T: DeserializeOwned>(request: HttpRequest) -> Result<T, Problem> {
    let headers = request.headers().clone();
    let body = Bytes::from_request(request, &()).await;
    let body = body.map_err(|rejection| Problem::new(rejection.status(), rejection.body_text()))?;
    parse(&headers, &body)
}

fn parse<T: DeserializeOwned>(headers: &HeaderMap, body: &Bytes) -> Result<T, Problem> {
    let content_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    if content_type.split(';').next().map(str::trim) != Some("application/json") {
        return Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "send JSON, as application/json"));
    }
    serde_json::from_slice(body).map_err(|error| Problem::new(StatusCode::BAD_REQUEST, format!("the body: {error}")))
}

/// Returns the cluster's name and its leader.
async fn leader_of(http: &HttpState, collector: &Collector, cluster: &str) -> Result<(String, PeerId), Problem> {
    // The leader might have changed since the page was rendered.
    let overview = collector.overview(http, Duration::ZERO).await?;
    let Some(found) = overview.cluster(cluster) else {
        return Err(Problem::new(StatusCode::NOT_FOUND, format!("there is no cluster {cluster} any more")));
    };
    let leader = found.leader().ok_or_else(|| Problem::from(RequestError::NoLeader))?;
    Ok((found.name().to_owned(), leader.clone()))
}

/// Executes a request on the leader's node.
async fn execute_on_leader(
    http: &HttpState,
    caller: &Caller,
    leader: &PeerId,
    request: Request,
    within: Duration,
) -> Result<Reply, Problem> {
    if leader.node() == http.node() {
        return http.request(caller, request).await;
    }
    let result = remote::execute(http.endpoint()?, leader.node(), &request, within + MARGIN).await;
    result.map_err(|error| match error {
        RemoteError::Refused(RequestError::PermissionDenied { .. }) => Problem::new(
            StatusCode::SERVICE_UNAVAILABLE,
            format!(
                "{} runs an earlier version that does not accept forwarded requests: use its own console, or `zraft`",
                leader.node()
            ),
        ),
        RemoteError::Refused(error) => error.into(),
        error => Problem::new(
            StatusCode::GATEWAY_TIMEOUT,
            format!("{}: {error}; check whether the request took effect", leader.node()),
        ),
    })
}

fn mismatched() -> Problem {
    Problem::new(StatusCode::BAD_GATEWAY, RemoteError::Mismatched.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_json_is_accepted() {
        let body = Bytes::from_static(br#"{"cluster":"c","name":"kv"}"#);
        let parsed = |content_type: &str| {
            let headers = HeaderMap::from_iter([(header::CONTENT_TYPE, content_type.parse().unwrap())]);
            parse::<Deletion>(&headers, &body).map(|deletion| deletion.name).map_err(|problem| problem.status)
        };
        assert_eq!(parsed("application/json; charset=utf-8"), Ok("kv".to_owned()));
        // The content types that forms on other sites can send without a preflight.
        for content_type in ["text/plain", "application/x-www-form-urlencoded", "multipart/form-data; boundary=x"] {
            assert_eq!(parsed(content_type), Err(StatusCode::UNSUPPORTED_MEDIA_TYPE));
        }
        assert!(parse::<Deletion>(&HeaderMap::new(), &body).is_err());
    }
}
