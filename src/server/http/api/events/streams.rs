//! A stream of events as server-sent events. The listener polls the cluster only as fast as its client reads.

use std::io::Write as _;
use std::pin::Pin;
use std::sync::Arc;

use axum::extract::Request;
use axum::http::{StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use data_encoding::BASE64;
use futures_util::{StreamExt as _, stream};

use crate::client::{Cursor, EventEntry, Events, EventsError, Start};
use crate::interface::json::MAX_JSON_TEXT_BYTES;
use crate::protocol::{ParseCursorError, StreamRefusal};
use crate::server::http::api::arguments::query_value;
use crate::server::http::api::body::charged;
use crate::server::http::api::claims::StreamClaims;
use crate::server::http::api::error::ApiError;
use crate::server::http::api::gateway::Route;
use crate::server::http::api::headers::LAST_EVENT_ID;
use crate::server::http::api::identity::Identity;
use crate::server::http::api::limits::{Limits, StreamPermit};
use crate::server::http::api::live::{RETRY_MS, ending, is_event_source, problem_event, respond, retry_by_event};
use crate::server::http::api::request::ClusterRequest;
use crate::server::http::listener::connections::OpenStream;
use crate::server::http::monitoring::status_counts::CountedAs;
use crate::server::http::problem_type::ProblemType;
use crate::transport::Charge;

/// A chunk of the response takes no further message once it has this size.
const FULL_CHUNK_BYTES: usize = 64 << 10;

/// Maximum size of a message without its events.
const MAX_ENVELOPE_BYTES: usize = 256;

/// The ID of the event that reports an expired cursor to an `EventSource`. The browser reconnects with it, gets the
/// status 410, and gives up.
const EXPIRED_ID: &str = "expired";

/// The state of a response.
struct Follower {
    events: Events,
    stream_name: String,
    route: Arc<Route>,
    /// For the rest of the page that `events` holds.
    buffered: Charge,
    identity: Identity,
    claims: StreamClaims,
    ending: Pin<Box<dyn Future<Output = ()> + Send>>,
    _stream: OpenStream,
    _permit: StreamPermit,
}

/// Follows a stream. If that cannot begin, the response has an error status.
pub(in crate::server::http::api) async fn follow(
    target: Result<ClusterRequest, ApiError>,
    request: Request,
) -> Result<Response, ApiError> {
    if request.headers().get(LAST_EVENT_ID).is_some_and(|id| id == EXPIRED_ID) {
        let detail = "the cursor has expired; start again, or export the table again if you keep a copy of one";
        return Err(ApiError::new(StatusCode::GONE, detail).with_type(ProblemType::CursorExpired));
    }

    let accepts_only_events = request.headers().get(header::ACCEPT).is_some_and(|it| it == "text/event-stream");
    let (is_event_source, start) = (is_event_source(&request), start(&request));
    let answered = async { begin(target?, start?).await }.await;
    match answered {
        Err(error) if is_event_source && accepts_only_events && error.status() == StatusCode::GONE => {
            Ok(expiry_as_event(&error))
        }
        Err(error) if is_event_source => retry_by_event(error),
        answered => answered,
    }
}

/// A page cannot see the status of an `EventSource`, so it would take an expired cursor for an expired token.
fn expiry_as_event(error: &ApiError) -> Response {
    let event = [format!("id: {EXPIRED_ID}\n").as_bytes(), &problem_event(error, Some(0))].concat();
    let mut response = respond(stream::iter([event.into()]));
    response.extensions_mut().insert(CountedAs(error.status()));
    response
}

fn start(request: &Request) -> Result<Start, ApiError> {
    let resumed = request.headers().get(LAST_EVENT_ID).map(|id| String::from_utf8_lossy(id.as_bytes()).into_owned());
    let after = resumed.filter(|id| !id.is_empty()).or_else(|| query_value(request.uri().query()?, "after"));
    after.map_or(Ok(Start::Now), |text| text.parse()).map_err(|error: ParseCursorError| {
        let detail = format!("`after` and Last-Event-ID must be a cursor, `start` or `now`, and {error}");
        ApiError::new(StatusCode::BAD_REQUEST, detail)
    })
}

async fn begin(mut target: ClusterRequest, start: Start) -> Result<Response, ApiError> {
    let (stream, permit) = (target.take_stream()?, target.route.limits.stream()?);
    let events = target.in_time(false, target.route.session().events(&target.function, start)).await?;

    let first = format!("retry: {RETRY_MS}\n{}", progress(events.cursor()));
    let follower = Follower {
        buffered: target.route.limits.bytes(events.buffered_bytes())?,
        events,
        stream_name: target.function.clone(),
        route: Arc::clone(&target.route),
        identity: target.identity.clone(),
        claims: target.stream_claims(),
        ending: ending(&target, &stream),
        _stream: stream,
        _permit: permit,
    };
    let later = stream::unfold(Some(follower), |follower| async { follower?.next().await });
    Ok(respond(stream::iter([first.into()]).chain(later)))
}

impl Follower {
    /// Returns the next chunk, and this state unless the response ends with it.
    async fn next(mut self) -> Option<(Bytes, Option<Self>)> {
        let arrived = tokio::select! {
            biased;
            () = &mut self.ending => return None,
            arrived = self.events.wait_for_page() => arrived,
        };
        // The client reconnects, and then has the claims that the stream's new rule names.
        let is_forbidden = matches!(arrived, Err(EventsError::Refused(StreamRefusal::Forbidden(_))));
        if is_forbidden && self.claims.are_outdated(&self.identity).await {
            return None;
        }

        let chunk = async {
            arrived?;
            self.next_chunk().await
        };
        Some(match chunk.await {
            Ok(chunk) => (chunk, Some(self)),
            Err(error) => (problem_event(&error, None), None),
        })
    }

    /// Renders entries that have arrived, or else a progress mark.
    async fn next_chunk(&mut self) -> Result<Bytes, ApiError> {
        self.buffered.clear();
        let chunk = match next_large_entry(&self.events) {
            Some(cursor) => {
                let mut before = self.events.skip_entry();
                let limits = self.route.limits.clone();
                let render = move || charge(render_next(&mut before)?, &limits);
                self.route.large_entries.text(&self.stream_name, cursor, render).await?
            }
            None => charge(render_small_entries(&mut self.events)?, &self.route.limits)?,
        };
        self.buffered = self.route.limits.bytes(self.events.buffered_bytes())?;
        Ok(chunk)
    }
}

/// The cursor of the next entry, if that fills a chunk by itself.
fn next_large_entry(events: &Events) -> Option<Cursor> {
    let (cursor, size_bytes) = events.peek()?;
    (size_bytes >= FULL_CHUNK_BYTES).then_some(cursor)
}

fn charge(chunk: Vec<u8>, limits: &Limits) -> Result<Bytes, ApiError> {
    limits.bytes(chunk.len()).map(|charge| charged(chunk.into(), charge))
}

/// Renders one entry, or else a progress mark.
fn render_next(events: &mut Events) -> Result<Vec<u8>, EventsError> {
    let Some(entry) = events.try_next_within(MAX_JSON_TEXT_BYTES)? else { return Ok(progress(events.cursor()).into()) };
    let mut chunk = Vec::new();
    write_entry(&mut chunk, &entry);
    Ok(chunk)
}

fn render_small_entries(events: &mut Events) -> Result<Vec<u8>, EventsError> {
    let mut chunk = render_next(events)?;
    // An entry that cannot be read is still the next one, and ends the response after this chunk.
    while chunk.len() < FULL_CHUNK_BYTES
        && next_large_entry(events).is_none()
        && let Ok(Some(entry)) = events.try_next_within(MAX_JSON_TEXT_BYTES)
    {
        write_entry(&mut chunk, &entry);
    }
    Ok(chunk)
}

fn progress(cursor: Cursor) -> String {
    format!("event: progress\nid: {cursor}\ndata: {{\"cursor\":\"{cursor}\"}}\n\n")
}

/// Compact JSON has no line breaks, so an entry needs only one field.
fn write_entry(out: &mut Vec<u8>, EventEntry { index, time_ms, cursor, events, is_json }: &EventEntry) {
    // Growing afterwards would copy a large entry.
    out.reserve(MAX_ENVELOPE_BYTES + events.iter().map(|event| event.len() + 1).sum::<usize>());
    let head = write!(out, "id: {cursor}\ndata: {{\"cursor\":\"{cursor}\",\"index\":{index},\"time_ms\":{time_ms},");
    head.expect("a vector takes any write");
    out.extend_from_slice(if *is_json { b"\"events\":[" } else { b"\"base64\":true,\"events\":[" });
    for (position, event) in events.iter().enumerate() {
        out.extend((position > 0).then_some(b','));
        if *is_json {
            out.extend_from_slice(event);
        } else {
            out.extend_from_slice(format!("\"{}\"", BASE64.encode(event)).as_bytes());
        }
    }
    out.extend_from_slice(b"]}\n\n");
}

impl From<EventsError> for ApiError {
    fn from(error: EventsError) -> Self {
        let refusal = match error {
            EventsError::Session(error) => return error.into(),
            EventsError::Refused(refusal) => refusal,
        };
        let (status, kind) = match refusal {
            StreamRefusal::Unauthenticated => return Self::no_credentials(),
            StreamRefusal::NoSuchStream => (StatusCode::NOT_FOUND, ProblemType::NoSuchStream),
            StreamRefusal::Forbidden(_) => (StatusCode::FORBIDDEN, ProblemType::StreamForbidden),
            StreamRefusal::Expired(_) => (StatusCode::GONE, ProblemType::CursorExpired),
        };
        Self::new(status, refusal.to_string()).with_type(kind)
    }
}
