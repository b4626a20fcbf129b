//! Counts the listener's responses by status, for `/metrics`.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use axum::http::StatusCode;
use axum::response::Response;

/// These statuses are exported as 0 from the start, because Prometheus sees no increase in a counter that first appears
/// at 1.
const USUAL: [u16; 15] = [101, 200, 400, 401, 403, 404, 408, 409, 413, 422, 429, 500, 503, 504, 507];

/// How many responses had each status.
pub(in crate::server::http) struct StatusCounts(Mutex<BTreeMap<u16, u64>>);

/// Marks a response that reports an error with status 200, so that it is counted under the error's status.
#[derive(Clone, Copy)]
pub(in crate::server::http) struct CountedAs(pub(in crate::server::http) StatusCode);

impl Default for StatusCounts {
    fn default() -> Self {
        Self(Mutex::new(USUAL.map(|code| (code, 0)).into()))
    }
}

impl StatusCounts {
    pub(in crate::server::http) fn count_response(&self, response: &Response) {
        self.count(response.extensions().get().map_or(response.status(), |CountedAs(status)| *status));
    }

    pub(in crate::server::http) fn count(&self, status: StatusCode) {
        *self.counts().entry(status.as_u16()).or_default() += 1;
    }

    pub(in crate::server::http) fn read(&self) -> BTreeMap<u16, u64> {
        self.counts().clone()
    }

    fn counts(&self) -> MutexGuard<'_, BTreeMap<u16, u64>> {
        // Each change is a single step.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
