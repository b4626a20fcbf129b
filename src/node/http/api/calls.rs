//! The handlers for calls and queries: typed for services, and raw bytes for backends.

use axum::extract::Request;
use axum::response::Response;
use serde_json::Value;

use crate::client::{ServiceError, SessionFailure};
use crate::interface::openapi_of_cluster;
use crate::node::http::api::error::ApiError;
use crate::node::http::api::limits::RequestPermit;
use crate::node::http::api::live;
use crate::node::http::api::request::{ClusterRequest, answer, json, request_id};
use crate::node::http::api::{accept, arguments, body};
use crate::protocol::MAX_DATA_BYTES;

const BYTES: &str = "application/octet-stream";

/// Calls a function as a command.
pub(super) async fn call(asked: ClusterRequest, request: Request) -> Result<Response, ApiError> {
    let id = request_id(request.headers())?;
    let (arguments, permit) = read_arguments(&asked, request).await?;
    let calling = async {
        let service = asked.way.service().await?;
        service.call(&asked.function, &arguments, id.as_deref()).await
    };
    let called = asked.in_time(true, calling).await?;
    json(&called.result, Some(called.index), permit)
}

/// Calls a function as a query, either once or whenever the answer changes.
pub(super) async fn get_query(asked: Result<ClusterRequest, ApiError>, request: Request) -> Result<Response, ApiError> {
    let is_live = accept::prefers_events(request.headers());
    let is_event_source = is_live && live::is_event_source(&request);
    let answered = async { query_by_url(asked?, request, is_live).await }.await;
    if is_event_source { answered.or_else(live::retry_by_event) } else { answered }
}

async fn query_by_url(asked: ClusterRequest, request: Request, is_live: bool) -> Result<Response, ApiError> {
    let service = asked.in_time(false, asked.way.service()).await?;
    let interface = service.interface();
    let unknown = || {
        let (name, functions) = (asked.function.clone(), interface.functions.keys().cloned().collect());
        ApiError::from(ServiceError::NoSuchFunction { name, functions })
    };
    let function = interface.functions.get(&asked.function).ok_or_else(unknown)?;
    let arguments = arguments::from_query(request.uri().query().unwrap_or_default(), function)?;
    if is_live {
        return live::events(&asked, &arguments, request.extensions()).await;
    }
    let permit = asked.way.limits.request(0)?;
    let result = asked.in_time(false, service.query(&asked.function, &arguments)).await?;
    json(&result, None, permit)
}

/// Calls a function as a query, with arguments that are too long for a URL.
pub(super) async fn post_query(asked: ClusterRequest, request: Request) -> Result<Response, ApiError> {
    let (arguments, permit) = read_arguments(&asked, request).await?;
    let querying = async { asked.way.service().await?.query(&asked.function, &arguments).await };
    let result = asked.in_time(false, querying).await?;
    json(&result, None, permit)
}

/// Sends a raw command to a backend.
pub(super) async fn write(asked: ClusterRequest, request: Request) -> Result<Response, ApiError> {
    let id = request_id(request.headers())?;
    let (data, permit) = body::read(request.into_body(), MAX_DATA_BYTES, &asked.way.limits).await?;
    let session = asked.way.session();
    let writing = async {
        match &id {
            Some(id) => session.write_once(id, data).await,
            None => session.write(data).await,
        }
    };
    let written = asked.in_time(true, writing).await?;
    answer((BYTES, written.reply), Some(written.index), permit)
}

/// Sends a raw query to a backend.
pub(super) async fn raw_query(asked: ClusterRequest, request: Request) -> Result<Response, ApiError> {
    let (data, permit) = body::read(request.into_body(), MAX_DATA_BYTES, &asked.way.limits).await?;
    let reply = asked.in_time(false, asked.way.session().query(data)).await?;
    answer((BYTES, reply), None, permit)
}

/// Returns the OpenAPI description of a service.
pub(super) async fn openapi(asked: ClusterRequest) -> Result<Response, ApiError> {
    let permit = asked.way.limits.request(0)?;
    let service = asked.in_time(false, asked.way.service()).await?;
    json(&openapi_of_cluster(&service.interface(), asked.way.name()), None, permit)
}

/// Reads the arguments in the body of a request.
async fn read_arguments(asked: &ClusterRequest, request: Request) -> Result<(Value, RequestPermit), ApiError> {
    let (body, permit) = body::read(request.into_body(), body::MAX_JSON_BYTES, &asked.way.limits).await?;
    let arguments = arguments::from_body(&body)?;
    if body.len() > MAX_DATA_BYTES {
        // Only the encoded call shows whether such a body is too large. Running the call reports any other error.
        let service = asked.in_time(false, asked.way.service()).await?;
        let size_bytes = service.prepare(&asked.function, &arguments).map_or(0, |call| call.data.len());
        if size_bytes > MAX_DATA_BYTES {
            return Err(SessionFailure::TooLarge { size_bytes }.into());
        }
    }
    Ok((arguments, permit))
}
