//! Chooses between a single answer and an event stream, based on the `Accept` header (RFC 9110, section 12.5.1).

use axum::http::{HeaderMap, StatusCode, header};

use crate::server::http::api::error::ApiError;

/// Whether the client names `text/event-stream`, and does not prefer JSON. A wildcard alone never selects a stream,
/// since such a client would wait for the end of the response.
pub(super) fn prefers_events(headers: &HeaderMap) -> bool {
    let events = weight(headers, "text/event-stream").unwrap_or(0.0);
    // The most specific range takes precedence.
    let json = ["application/json", "application/*", "*/*"].into_iter().find_map(|range| weight(headers, range));
    events > 0.0 && events >= json.unwrap_or(0.0)
}

/// Refuses a query by POST whose client accepts nothing but an event stream. It would take the single answer for one.
pub(super) fn check_single_answer(headers: &HeaderMap, media_type: &str) -> Result<(), ApiError> {
    let is_named = |range| weight(headers, range).is_some_and(|weight| weight > 0.0);
    if !is_named("text/event-stream") || [media_type, "application/*", "*/*"].into_iter().any(is_named) {
        return Ok(());
    }
    let detail = "a query by POST is answered once: follow a function of a service with GET, or any query on the \
                  WebSocket at /v1/CLUSTER/session";
    Err(ApiError::new(StatusCode::NOT_ACCEPTABLE, detail))
}

/// The weight of a media range, if the client names it.
fn weight(headers: &HeaderMap, range: &str) -> Option<f32> {
    let values = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).find_map(|item| {
        let mut parts = item.split(';').map(str::trim);
        parts.next().filter(|name| name.eq_ignore_ascii_case(range))?;
        let weight = parts.filter_map(|part| part.split_once('=')).find(|(name, _)| name.eq_ignore_ascii_case("q"));
        Some(weight.and_then(|(_, weight)| weight.parse().ok()).unwrap_or(1.0))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_single_answer_is_refused_only_to_a_client_that_wants_nothing_but_a_stream() {
        let is_answered = |accept: &str| {
            let headers = HeaderMap::from_iter([(header::ACCEPT, accept.parse().unwrap())]);
            check_single_answer(&headers, "application/json").is_ok()
        };
        let answered = ["", "text/plain", "text/event-stream, */*;q=0.1", "application/json, text/event-stream"];
        assert_eq!(answered.map(is_answered), [true; 4]);
        assert!(!is_answered("text/event-stream"));
    }

    #[test]
    fn a_stream_is_sent_only_to_a_client_that_prefers_it() {
        for (accept, is_stream) in [
            ("text/event-stream", true),
            ("Text/Event-Stream; charset=utf-8", true),
            ("application/json, text/event-stream", true),
            ("*/*;q=0.1, text/event-stream;q=0.5", true),
            ("*/*, application/json;q=0, text/event-stream;q=0.5", true),
            ("application/json, text/event-stream;q=0", false),
            ("text/event-stream; Q=0.0", false),
            ("text/event-stream;q=0.5, */*", false),
            ("text/event-streams", false),
            ("*/*", false),
            ("", false),
        ] {
            let headers = HeaderMap::from_iter([(header::ACCEPT, accept.parse().unwrap())]);
            assert_eq!(prefers_events(&headers), is_stream, "{accept}");
        }
    }
}
