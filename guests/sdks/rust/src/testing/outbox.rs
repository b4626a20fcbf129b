//! The requests of a test cluster that have no outcome yet.

use std::collections::BTreeMap;

use super::request_rules;
use crate::bindings::zraft::service::context::HttpRequest;
use crate::described;
use crate::description::TimerSource;
use crate::description::schema::{Schema, TimerSchema};
use crate::types::{Type, Value};

/// The most bytes of a request's state. This limit and the following one match those of a node.
const MAX_STATE_BYTES: usize = 64 << 10;

/// The most pending requests to one endpoint.
const MAX_PENDING: usize = 10_000;

/// A request that a committed call has recorded, and that has no outcome yet.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PendingRequest {
    /// What `send` has returned.
    pub id: u64,
    /// The name of its kind.
    pub kind: &'static str,
    /// The name of its endpoint.
    pub endpoint: &'static str,
    /// The HTTP method.
    pub method: String,
    /// What follows the endpoint's URL.
    pub path: String,
    /// The headers that the service has set.
    pub headers: Vec<(String, String)>,
    /// The body.
    pub body: Vec<u8>,
    /// When its outcome becomes unknown, in milliseconds since the Unix epoch.
    pub deadline_ms: u64,
    pub(super) state: Vec<u8>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Outbox {
    requests: BTreeMap<u64, PendingRequest>,
    counts_by_endpoint: BTreeMap<&'static str, usize>,
}

impl Outbox {
    /// Records a request. Panics if a node would refuse it.
    pub(super) fn add(
        &mut self,
        schema: &Schema,
        id: u64,
        now_ms: u64,
        kind: &str,
        request: &HttpRequest,
        state: &[u8],
    ) {
        let Some(&TimerSchema { name: kind, data: Type::Tuple(ref data), source: TimerSource::Endpoint(endpoint) }) =
            schema.timer(kind)
        else {
            panic!("the description has no kind of request '{kind}': add it to `describe!`")
        };
        request_rules::check(request);
        let bytes = state.len();
        assert!(bytes <= MAX_STATE_BYTES, "the state of a request has {bytes} bytes; the limit is {MAX_STATE_BYTES}");
        let fits = described::read::<Value>(state).is_ok_and(|state| state.fits(&data[0]));
        assert!(fits, "the state of a request '{kind}' is no {:?}", data[0]);

        let count = self.counts_by_endpoint.entry(endpoint).or_default();
        assert!(*count < MAX_PENDING, "the endpoint '{endpoint}' already has {MAX_PENDING} pending requests");
        *count += 1;

        let HttpRequest { method, path, headers, body, timeout_ms } = request.clone();
        let (deadline_ms, state) = (now_ms + timeout_ms, state.to_vec());
        self.requests
            .insert(id, PendingRequest { id, kind, endpoint, method, path, headers, body, deadline_ms, state });
    }

    pub(super) fn remove(&mut self, id: u64) -> Option<PendingRequest> {
        let request = self.requests.remove(&id)?;
        self.counts_by_endpoint.entry(request.endpoint).and_modify(|count| *count -= 1);
        Some(request)
    }

    /// Returns the requests, oldest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = &PendingRequest> {
        self.requests.values()
    }
}
