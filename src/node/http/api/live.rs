//! Live queries as server-sent events.
//!
//! The first event carries the current answer, whatever the client has seen before, and each later event a changed one.
//! So a client that reconnects misses nothing, and needs `Last-Event-ID` only to detect whether anything has changed.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures_util::{Stream, stream};
use serde_json::Value;

use crate::client::{Live, ServiceError};
use crate::node::http::api::arguments::{ACCESS_TOKEN, query_value};
use crate::node::http::api::error::ApiError;
use crate::node::http::api::headers::LAST_EVENT_ID;
use crate::node::http::api::limits::{Limits, StreamPermit};
use crate::node::http::api::request::ClusterRequest;
use crate::node::http::listener::connections::OpenStream;
use crate::node::http::monitoring::status_counts::CountedAs;
use crate::protocol::HostRefusal;
use crate::transport::Charge;
use crate::types::Index;

/// The interval between keep-alive comments. Proxies close connections that are idle for half a minute or more.
const KEEP_ALIVE: Duration = Duration::from_secs(15);

/// The reconnection delay that clients are asked to use.
const RETRY: Duration = Duration::from_millis(500);

/// The minimum reconnection delay after a refusal. Jitter of up to the same amount spreads out browsers that were
/// refused together.
const RETRY_AFTER_REFUSAL_MS: u32 = 1_000;

/// The name of the event that carries an error instead of an answer. Browsers use `error` for lost connections.
const PROBLEM: &str = "problem";

/// The index of an answer and its JSON, or why there is none.
type Answer = Result<(Index, Arc<str>), ServiceError>;

/// The state of an event stream.
struct Answers {
    live: Live,
    limits: Limits,
    first: Option<Event>,
    /// Counts the latest event against the caller's limits. The connection asks for another once it has written that.
    unread: Option<Charge>,
    /// Completes when the token becomes invalid or the connection should close.
    ending: Pin<Box<dyn Future<Output = ()> + Send>>,
    _stream: OpenStream,
    _permit: StreamPermit,
}

/// Streams the answers to a query as events. If the query cannot start, the response has an error status.
pub(super) async fn events(
    target: &ClusterRequest,
    arguments: &Value,
    stream: OpenStream,
) -> Result<Response, ApiError> {
    let permit = target.route.limits.stream()?;
    let beginning = async {
        let mut live = target.route.live(&target.function, arguments).await?;
        match live.next_json().await {
            Err(error) if !is_recoverable(&error) => Err(error),
            first => Ok((live, first)),
        }
    };
    let (live, first) = target.in_time(false, beginning).await?;
    let limits = target.route.limits.clone();
    let (first, unread) = event(first, &limits)?;
    let (ended, expired) = (stream.ending(), target.identity.expiry());
    let ending = Box::pin(async move {
        tokio::select! {
            () = ended => {}
            _ = expired => {}
        }
    });
    let answers =
        Answers { live, limits, first: Some(first), unread: Some(unread), ending, _stream: stream, _permit: permit };
    let events = stream::unfold(Some(answers), |answers| async { next(answers?).await });
    Ok(respond(events))
}

/// Whether a request for an event stream appears to come from a browser's `EventSource`. An `EventSource` cannot set
/// `Authorization`, so its token is in the URL; one that uses a certificate is recognizable only when it reconnects.
/// Other clients rely on the status to fail over and to give up in time.
pub(super) fn is_event_source(request: &Request) -> bool {
    let has_token_in_url = request.uri().query().is_some_and(|query| query_value(query, ACCESS_TOKEN).is_some());
    let headers = request.headers();
    !headers.contains_key(header::AUTHORIZATION) && (has_token_in_url || headers.contains_key(LAST_EVENT_ID))
}

/// Reports a temporary error as a stream of one event, because an `EventSource` never reconnects after a status other
/// than 200.
pub(super) fn retry_by_event(error: ApiError) -> Result<Response, ApiError> {
    let status = error.status();
    if !matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT)
    {
        return Err(error);
    }
    let retry_ms = RETRY_AFTER_REFUSAL_MS + getrandom::u32().unwrap_or(0) % RETRY_AFTER_REFUSAL_MS;
    let mut response = respond(stream::iter([Ok(problem_event(&error).retry(Duration::from_millis(retry_ms.into())))]));
    response.extensions_mut().insert(CountedAs(status));
    Ok(response)
}

fn respond(events: impl Stream<Item = Result<Event, Infallible>> + Send + 'static) -> Response {
    let mut response = Sse::new(events).keep_alive(KeepAlive::new().interval(KEEP_ALIVE)).into_response();
    // Some proxies would buffer the events.
    response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// Whether a live query survives this error: the function itself failed, and might succeed with other data. A function
/// that writes is the caller's mistake, and ends the query.
pub(super) fn is_recoverable(error: &ServiceError) -> bool {
    match error {
        ServiceError::Returned(_) => true,
        ServiceError::Refused(reason) => HostRefusal::decode(reason) != Some(HostRefusal::QueryWrites),
        _ => false,
    }
}

async fn next(mut answers: Answers) -> Option<(Result<Event, Infallible>, Option<Answers>)> {
    if let Some(first) = answers.first.take() {
        return Some((Ok(first.retry(RETRY)), Some(answers)));
    }
    answers.unread = None;
    let answer = tokio::select! {
        answer = answers.live.next_json() => answer,
        () = &mut answers.ending => return None,
    };
    let continues = answer.as_ref().err().is_none_or(is_recoverable);
    match event(answer, &answers.limits) {
        Ok((event, unread)) => Some((Ok(event), continues.then_some(Answers { unread: Some(unread), ..answers }))),
        Err(error) => Some((Ok(problem_event(&error)), None)),
    }
}

/// Fails if the caller has too many unread bytes.
fn event(answer: Answer, limits: &Limits) -> Result<(Event, Charge), ApiError> {
    let (event, data) = match answer {
        Ok((index, json)) => (Event::default().id(index.0.to_string()), json),
        Err(error) => (Event::default().event(PROBLEM), ApiError::from(error).to_json().to_string().into()),
    };
    let unread = limits.bytes(data.len())?;
    Ok((event.data(&*data), unread))
}

fn problem_event(error: &ApiError) -> Event {
    Event::default().event(PROBLEM).data(error.to_json().to_string())
}
