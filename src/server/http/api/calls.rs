//! The handlers for calls and queries: typed for services, and raw bytes for backends.
//!
//! Each request allocates and copies its handler's future. To keep that small, the handlers pin their work instead of moving
//! it into another future, and box what is rare.

use std::pin::pin;

use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;

use crate::client::{Service, ServiceError};
use crate::interface::json::CompactJson;
use crate::interface::openapi_of_cluster;
use crate::protocol::MAX_DATA_BYTES;
use crate::server::http::api::error::ApiError;
use crate::server::http::api::live;
use crate::server::http::api::request::{ClusterRequest, answer, json};
use crate::server::http::api::{accept, arguments, body};

const BYTES: &str = "application/octet-stream";

/// Calls a function as a command.
pub(super) async fn call(target: ClusterRequest, request: Request) -> Result<Response, ApiError> {
    let id = target.request_id(request.headers())?;
    let (body, permit) = body::read(request.into_body(), body::MAX_JSON_BYTES, &target.route.limits).await?;
    let calling = pin!(async {
        let (service, arguments) = admit(&target, body).await?;
        service.call_text(&target.function, arguments, id.as_deref()).await.map_err(ApiError::from)
    });
    let (index, result) = target.in_time(true, calling).await?;
    json(result.map_err(ApiError::returned)?, Some(index), permit)
}

/// Calls a function as a query, either once or whenever the answer changes.
pub(super) async fn get_query(
    target: Result<ClusterRequest, ApiError>,
    request: Request,
) -> Result<Response, ApiError> {
    let is_live = accept::prefers_events(request.headers());
    let is_event_source = is_live && live::is_event_source(&request);
    let answered = async { query_by_url(target?, request, is_live).await }.await;
    if is_event_source { answered.or_else(live::retry_by_event) } else { answered }
}

async fn query_by_url(mut target: ClusterRequest, request: Request, is_live: bool) -> Result<Response, ApiError> {
    let stream = is_live.then(|| target.take_stream()).transpose()?;
    let service = target.in_time(false, target.route.service()).await?;
    let mut interface = service.interface();
    if !interface.functions.contains_key(&target.function) {
        let _permit = target.route.limits.request(0)?;
        interface = target.in_time(false, service.refresh()).await?;
    }
    let unknown = || {
        let (name, functions) = (target.function.clone(), interface.functions.keys().cloned().collect());
        ApiError::from(ServiceError::NoSuchFunction { name, functions })
    };
    let function = interface.functions.get(&target.function).ok_or_else(unknown)?;
    let arguments = arguments::from_query(request.uri().query().unwrap_or_default(), function)?;
    if let Some(stream) = stream {
        return Box::pin(live::events(&target, arguments, stream)).await;
    }
    let permit = target.route.limits.request(0)?;
    let result = target.in_time(false, pin!(service.query_text(&target.function, arguments))).await?;
    json(result.map_err(ApiError::returned)?, None, permit)
}

/// Calls a function as a query, with arguments that are too long for a URL.
pub(super) async fn post_query(target: ClusterRequest, request: Request) -> Result<Response, ApiError> {
    accept::check_single_answer(request.headers(), "application/json")?;
    let (body, permit) = body::read(request.into_body(), body::MAX_JSON_BYTES, &target.route.limits).await?;
    let querying = pin!(async {
        let (service, arguments) = admit(&target, body).await?;
        service.query_text(&target.function, arguments).await.map_err(ApiError::from)
    });
    let result = target.in_time(false, querying).await?;
    json(result.map_err(ApiError::returned)?, None, permit)
}

/// Sends a raw command to a backend.
pub(super) async fn write(target: ClusterRequest, request: Request) -> Result<Response, ApiError> {
    let id = target.request_id(request.headers())?;
    let (data, permit) = body::read(request.into_body(), MAX_DATA_BYTES, &target.route.limits).await?;
    let session = target.route.session();
    let writing = pin!(async {
        let written = match &id {
            Some(id) => session.write_once(id, data).await,
            None => session.write(data).await,
        };
        written.map_err(ApiError::of_command)
    });
    let written = target.in_time(true, writing).await?;
    answer(BYTES, written.reply, Some(written.index), permit)
}

/// Sends a raw query to a backend.
pub(super) async fn raw_query(target: ClusterRequest, request: Request) -> Result<Response, ApiError> {
    accept::check_single_answer(request.headers(), BYTES)?;
    let (data, permit) = body::read(request.into_body(), MAX_DATA_BYTES, &target.route.limits).await?;
    let reply = target.in_time(false, pin!(target.route.session().query(data))).await?;
    answer(BYTES, reply, None, permit)
}

/// Returns the OpenAPI description of a service.
pub(super) async fn openapi(target: ClusterRequest) -> Result<Response, ApiError> {
    let permit = target.route.limits.request(0)?;
    let interface = target.in_time(false, target.route.fetch_interface()).await?;
    json(openapi_of_cluster(&interface, target.route.name()).to_string(), None, permit)
}

/// Checks the caller's access to the service, and only then parses the arguments in its body.
async fn admit(target: &ClusterRequest, body: Bytes) -> Result<(&Service, CompactJson), ApiError> {
    let service = target.route.service().await?;
    Ok((service, arguments::from_body(&body)?))
}
