//! Live queries as server-sent events.
//!
//! The first event carries the current answer, whatever the client has seen before, and each later event a changed one.
//! So a client that reconnects misses nothing, and needs `Last-Event-ID` only to detect whether anything has changed.

use std::convert::Infallible;
use std::fmt::Display;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};

use crate::client::{Live, ServiceError};
use crate::interface::json::CompactJson;
use crate::protocol::HostRefusal;
use crate::server::http::api::arguments::{ACCESS_TOKEN, query_value};
use crate::server::http::api::body::charged;
use crate::server::http::api::claims::StreamClaims;
use crate::server::http::api::error::ApiError;
use crate::server::http::api::headers::LAST_EVENT_ID;
use crate::server::http::api::identity::Identity;
use crate::server::http::api::limits::{Limits, StreamPermit};
use crate::server::http::api::request::ClusterRequest;
use crate::server::http::listener::connections::OpenStream;
use crate::server::http::monitoring::status_counts::CountedAs;
use crate::types::Index;

/// The interval between keep-alive comments. Proxies close connections that are idle for half a minute or more.
const KEEP_ALIVE: Duration = Duration::from_secs(15);

/// The reconnection delay that clients are asked to use.
pub(super) const RETRY_MS: u32 = 500;

/// The minimum reconnection delay after a refusal. Jitter of up to the same amount spreads out browsers that were
/// refused together.
const RETRY_AFTER_REFUSAL_MS: u32 = 1_000;

/// The name of the event that carries an error instead of an answer. Browsers use `error` for lost connections.
const PROBLEM: &str = "problem";

/// The index of an answer and the JSON of its result or returned error, or why there is no answer.
type Answer = Result<(Index, Result<Arc<str>, String>), ServiceError>;

/// The state of an event stream.
struct Answers {
    live: Live,
    limits: Limits,
    identity: Identity,
    claims: StreamClaims,
    ending: Pin<Box<dyn Future<Output = ()> + Send>>,
    _stream: OpenStream,
    _permit: StreamPermit,
}

/// Streams the answers to a query as events. If the query cannot start, the response has an error status.
pub(super) async fn events(
    target: &ClusterRequest,
    arguments: CompactJson,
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
    let first = answer_event(first, Some(RETRY_MS), &limits)?;
    let (identity, claims, ending) = (target.identity.clone(), target.stream_claims(), ending(target, &stream));
    let answers = Answers { live, limits, identity, claims, ending, _stream: stream, _permit: permit };
    let later = stream::unfold(Some(answers), |answers| async { next(answers?).await });
    Ok(respond(stream::iter([first]).chain(later)))
}

/// Completes when the caller's token becomes invalid, its claims are outdated, or the connection should close.
pub(super) fn ending(target: &ClusterRequest, stream: &OpenStream) -> Pin<Box<dyn Future<Output = ()> + Send>> {
    let (ended, expired) = (stream.ending(), target.identity.expiry());
    let (identity, claims) = (target.identity.clone(), target.stream_claims());
    Box::pin(async move {
        tokio::select! {
            () = ended => {}
            _ = expired => {}
            () = claims.outdated(|| identity.clone()) => {}
        }
    })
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
    let mut response = respond(stream::iter([problem_event(&error, Some(retry_ms))]));
    response.extensions_mut().insert(CountedAs(status));
    Ok(response)
}

pub(super) fn respond(events: impl Stream<Item = Bytes> + Send + 'static) -> Response {
    let headers = [
        (header::CONTENT_TYPE, "text/event-stream"),
        (header::CACHE_CONTROL, "no-store"),
        // Some proxies would buffer the events.
        (HeaderName::from_static("x-accel-buffering"), "no"),
    ];
    (headers, Body::from_stream(events.map(Ok::<_, Infallible>))).into_response()
}

/// Whether a live query survives this error: the function itself failed, and might succeed with other data. A function
/// that writes or is for other callers ends the query.
pub(super) fn is_recoverable(error: &ServiceError) -> bool {
    match error {
        ServiceError::Refused(reason) => !HostRefusal::decode(reason)
            .is_some_and(|refusal| refusal == HostRefusal::QueryWrites || refusal.ends_live_query()),
        _ => false,
    }
}

/// Returns the next event or comment, and the state of the stream unless it ends with that.
async fn next(mut answers: Answers) -> Option<(Bytes, Option<Answers>)> {
    let answer = tokio::select! {
        answer = answers.live.next_json() => answer,
        () = tokio::time::sleep(KEEP_ALIVE) => return Some((Bytes::from_static(b":\n\n"), Some(answers))),
        () = &mut answers.ending => return None,
    };
    if let Err(error) = &answer
        && answers.claims.explain(error, &answers.identity).await
    {
        return None;
    }
    let continues = answer.as_ref().err().is_none_or(is_recoverable);
    Some(match answer_event(answer, None, &answers.limits) {
        Ok(event) => (event, continues.then_some(answers)),
        Err(error) => (problem_event(&error, None), None),
    })
}

/// Fails if the caller has too many unread bytes.
fn answer_event(answer: Answer, retry_ms: Option<u32>, limits: &Limits) -> Result<Bytes, ApiError> {
    let event = match answer {
        Ok((index, Ok(json))) => encode(("id", index.0), &json, retry_ms),
        Ok((_, Err(json))) => problem_event(&ApiError::returned(json), retry_ms),
        Err(error) => problem_event(&error.into(), retry_ms),
    };
    let charge = limits.bytes(event.len())?;
    Ok(charged(event, charge))
}

pub(super) fn problem_event(error: &ApiError, retry_ms: Option<u32>) -> Bytes {
    encode(("event", PROBLEM), &error.to_text(), retry_ms)
}

/// Encodes an event. Compact JSON has no line breaks, so it needs only one field. axum's events are not used, because
/// their bytes cannot carry a charge.
fn encode((name, value): (&str, impl Display), json: &str, retry_ms: Option<u32>) -> Bytes {
    let retry = retry_ms.map(|ms| format!("retry: {ms}\n")).unwrap_or_default();
    [&format!("{name}: {value}\ndata: "), json, "\n", &retry, "\n"].concat().into()
}
