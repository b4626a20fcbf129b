//! Live queries as server-sent events.
//!
//! The first event has the present answer, whatever the client has seen before, and each further one another answer. So a
//! client that connects again misses nothing: it has `Last-Event-ID` only to tell whether anything has changed.

use std::convert::Infallible;
use std::pin::Pin;
use std::time::Duration;

use axum::extract::Request;
use axum::http::{Extensions, HeaderValue, StatusCode, header};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures_util::{Stream, stream};
use serde_json::Value;

use crate::client::{Live, LiveAnswer, ServiceError};
use crate::node::http::api::arguments::{ACCESS_TOKEN, query_value};
use crate::node::http::api::error::ApiError;
use crate::node::http::api::headers::LAST_EVENT_ID;
use crate::node::http::api::limits::StreamPermit;
use crate::node::http::api::request::ClusterRequest;
use crate::node::http::listener::connections::{Connection, OpenStream};
use crate::node::http::monitoring::status_counts::CountedAs;
use crate::protocol::HostRefusal;

/// How often a comment shows that the connection is alive. Proxies end silent ones after half a minute or more.
const KEEP_ALIVE: Duration = Duration::from_secs(15);

/// How soon a client should connect again.
const RETRY: Duration = Duration::from_millis(500);

/// How soon a browser should connect again after a refusal, at the least. A random part of up to as much again spreads the
/// browsers that were refused together.
const RETRY_AFTER_REFUSAL_MS: u32 = 1_000;

/// The name of the event that has an error instead of an answer. Browsers use `error` for lost connections.
const PROBLEM: &str = "problem";

/// The answers that are still to come.
struct Answers {
    live: Live,
    first: Option<Result<LiveAnswer, ServiceError>>,
    /// Ready when the token is no longer valid or the connection should end.
    ending: Pin<Box<dyn Future<Output = ()> + Send>>,
    _stream: OpenStream,
    _permit: StreamPermit,
}

/// Answers a query with an event for each answer. If it cannot begin, the status says so.
pub(super) async fn events(
    asked: &ClusterRequest,
    arguments: &Value,
    extensions: &Extensions,
) -> Result<Response, ApiError> {
    let missing = || ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, "the connection is unknown; a defect of zraft");
    let stream = extensions.get::<Connection>().ok_or_else(missing)?.open_stream()?;
    let permit = asked.way.limits.stream()?;
    let beginning = async {
        let mut live = asked.way.live(&asked.function, arguments).await?;
        match live.next().await {
            Err(error) if !may_go_on(&error) => Err(error),
            first => Ok((live, first)),
        }
    };
    let (live, first) = asked.in_time(false, beginning).await?;
    let (ended, expired) = (stream.ending(), asked.identity.expiry());
    let ending = Box::pin(async move {
        tokio::select! {
            () = ended => {}
            _ = expired => {}
        }
    });
    let answers = Answers { live, first: Some(first), ending, _stream: stream, _permit: permit };
    let events = stream::unfold(Some(answers), |answers| async { next(answers?).await });
    Ok(respond(events))
}

/// Whether a request for an event stream seems to come from a browser's `EventSource`. That cannot set `Authorization`, so it
/// has its token in the URL; with a certificate it shows only when it reconnects. Other clients read the status, and use it to
/// fail over and to give up in time.
pub(super) fn is_event_source(request: &Request) -> bool {
    let has_token_in_url = request.uri().query().is_some_and(|query| query_value(query, ACCESS_TOKEN).is_some());
    let headers = request.headers();
    !headers.contains_key(header::AUTHORIZATION) && (has_token_in_url || headers.contains_key(LAST_EVENT_ID))
}

/// Reports a temporary error as a stream of one event, because an `EventSource` never reconnects after a status other than 200.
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
    // Some proxies would collect the events.
    response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// Whether the function itself has failed, which it need not do with other data. A function that writes is the caller's
/// mistake, and ends the query.
pub(super) fn may_go_on(error: &ServiceError) -> bool {
    match error {
        ServiceError::Returned(_) => true,
        ServiceError::Refused(reason) => HostRefusal::decode(reason) != Some(HostRefusal::QueryWrites),
        _ => false,
    }
}

async fn next(mut answers: Answers) -> Option<(Result<Event, Infallible>, Option<Answers>)> {
    if let Some(first) = answers.first.take() {
        return Some((Ok(event(first).retry(RETRY)), Some(answers)));
    }
    let answer = tokio::select! {
        answer = answers.live.next() => answer,
        () = &mut answers.ending => return None,
    };
    let goes_on = answer.as_ref().err().is_none_or(may_go_on);
    Some((Ok(event(answer)), goes_on.then_some(answers)))
}

fn event(answer: Result<LiveAnswer, ServiceError>) -> Event {
    match answer {
        Ok(LiveAnswer { index, result }) => Event::default().id(index.0.to_string()).data(result.to_string()),
        Err(error) => problem_event(&error.into()),
    }
}

fn problem_event(error: &ApiError) -> Event {
    Event::default().event(PROBLEM).data(error.to_json().to_string())
}
