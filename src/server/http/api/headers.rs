//! The headers that the API adds to standard HTTP.

use axum::http::HeaderName;

/// The response header with the log index of the entry that ran the command.
pub(super) const INDEX: HeaderName = HeaderName::from_static("zraft-index");
/// The request header with the timeout, in milliseconds.
pub(super) const TIMEOUT: HeaderName = HeaderName::from_static("zraft-timeout-ms");
/// The request header with the request ID.
pub(super) const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
/// The request header with which a browser resumes an event stream.
pub(super) const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
