//! Pending requests to endpoints.
//!
//! A request is a row that the leader's node reads, and a timer that is due at its deadline, with the outcome "unknown". A
//! response rewrites that timer, and makes it due at once. Removing the timer removes the row, so whichever comes first
//! decides, and the handler runs once.

use serde::{Deserialize, Serialize};

use crate::codec;
use crate::component::{Fault, Key, Moment};
use crate::description::outside::with_response;
use crate::protocol::{HttpRequest, HttpResponse, SendOptions};
use crate::service::call::changes::Changed;
use crate::service::call::overlay::Overlay;
use crate::service::limits::{MAX_PENDING_REQUESTS, RESPONSE_HEADROOM_BYTES};
use crate::service::state::layout::{self, PENDING_COUNT, REQUEST, TIMER};
use crate::service::{KeyRange, Order, Service, State, StoreError, UnknownReason};
use crate::types::Index;

/// Separates the kind of a request from its ID, in the name of its timer.
const INFIX: &str = "/request-";

/// A request that has no outcome yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingRequest {
    /// Later requests have higher IDs.
    pub id: u64,
    /// The entry that has recorded it.
    pub index: Index,
    /// Its kind.
    pub kind: String,
    /// Its endpoint.
    pub endpoint: String,
    /// The host's unique key. It is the signed ID of all attempts, and their idempotency key by default.
    pub key: String,
    /// When its outcome becomes unknown, in milliseconds since the Unix epoch.
    pub deadline_ms: u64,
    /// What to send.
    pub request: HttpRequest,
    /// What the service has chosen. The row ends before default options, so that earlier versions can read it.
    #[serde(skip)]
    pub options: SendOptions,
}

impl PendingRequest {
    /// The idempotency key of all its attempts, before an endpoint scopes it.
    #[must_use]
    pub fn idempotency_key(&self) -> &str {
        self.options.key.as_deref().unwrap_or(&self.key)
    }

    /// The name of the timer that runs its handler.
    pub(crate) fn timer(&self) -> String {
        format!("{}{INFIX}{}", self.kind, self.id)
    }

    pub(in crate::service) fn encode(&self) -> Vec<u8> {
        if self.options == SendOptions::default() { codec::encode(self) } else { codec::encode(&(self, &self.options)) }
    }

    pub(in crate::service) fn decode(value: &[u8]) -> Result<Self, StoreError> {
        let damaged = |_| layout::damaged("a request");
        let (mut request, used) = codec::decode_prefix::<Self>(value).map_err(damaged)?;
        if used < value.len() {
            request.options = codec::decode(&value[used..]).map_err(damaged)?;
        }
        Ok(request)
    }
}

impl Service {
    /// Whether no further request may be sent.
    pub(crate) fn lacks_room_for_responses(&self) -> bool {
        self.state.size_bytes() > self.component.max_state_bytes.saturating_add(RESPONSE_HEADROOM_BYTES)
    }

    /// Makes the handlers of requests due, each with its response or without one. Returns how many of the requests were
    /// still pending, and the changed keys.
    ///
    /// # Errors
    /// [`Fault::Host`] if this node cannot read the state.
    pub fn end_requests<'a>(
        &mut self,
        at: Moment,
        outcomes: impl Iterator<Item = (u64, Option<&'a HttpResponse>)>,
    ) -> Result<(usize, Vec<Key>), Fault> {
        let mut changed = Changed::default();
        let mut ended = 0;
        for (id, response) in outcomes {
            ended += usize::from(self.change(&mut changed, |overlay| overlay.end_request(id, response, at.time_ms))?);
        }
        Ok((ended, changed.into_keys()))
    }
}

impl State {
    /// The pending request with this ID.
    ///
    /// # Errors
    /// [`StoreError::Host`] if this node cannot read the state.
    pub fn request(&self, id: u64) -> Result<Option<PendingRequest>, StoreError> {
        self.get(&row(id))?.map(|value| PendingRequest::decode(&value)).transpose()
    }

    /// The pending requests with higher IDs than this, in order.
    pub fn requests_after(&self, id: u64) -> impl Iterator<Item = Result<PendingRequest, StoreError>> {
        let range = KeyRange { start: row(id.saturating_add(1)), ..layout::all(Key::from_static(REQUEST)) };
        self.entries(&range, Order::Ascending).map(|entry| PendingRequest::decode(&entry?.1))
    }

    /// The number of pending requests.
    ///
    /// # Errors
    /// [`StoreError::Host`] if this node cannot read the state.
    pub fn pending_requests(&self) -> Result<u64, StoreError> {
        let counts = self.entries(&layout::all(Key::from_static(PENDING_COUNT)), Order::Ascending);
        counts.map(|entry| layout::decode_count(&entry?.1)).sum()
    }
}

impl Overlay {
    /// Applies [`MAX_PENDING_REQUESTS`].
    pub(in crate::service) fn check_backlog(&self, endpoint: &str) -> Result<(), StoreError> {
        if layout::count_or_zero(self.get(&count_of(endpoint))?.as_ref())? >= MAX_PENDING_REQUESTS {
            return Err(StoreError::Refused(format!(
                "the endpoint {endpoint} has {MAX_PENDING_REQUESTS} pending requests, which is the limit: see \
                 `zraft requests`"
            )));
        }
        Ok(())
    }

    /// Records a request, and the timer for its deadline.
    pub(in crate::service) fn add_request(&mut self, request: &PendingRequest, data: &[u8]) -> Result<(), StoreError> {
        let PendingRequest { id, endpoint, deadline_ms, .. } = request;
        self.set_timer(&request.timer(), *deadline_ms, data)?;
        self.change_count(count_of(endpoint), |count| count + 1)?;
        self.set(row(*id), Some(request.encode().into()))
    }

    /// Whether the timer with this name waits for a request.
    pub(in crate::service) fn has_request(&self, timer: &str) -> Result<bool, StoreError> {
        self.request_of(timer).map(|request| request.is_some())
    }

    /// Removes the request for which a timer waits, if there is one. Returns why the timer has no response.
    pub(in crate::service) fn remove_request(&mut self, timer: &str) -> Result<UnknownReason, StoreError> {
        if !timer.contains(INFIX) {
            return Ok(UnknownReason::default());
        }
        let request = self.request_of(timer)?;
        if let Some(request) = &request {
            self.change_count(count_of(&request.endpoint), |count| count.saturating_sub(1))?;
            self.set(row(request.id), None)?;
        }
        self.take_unknown_reason(timer, request.map(|request| request.id))
    }

    pub(super) fn request(&self, id: u64) -> Result<Option<PendingRequest>, StoreError> {
        self.get(&row(id))?.map(|value| PendingRequest::decode(&value)).transpose()
    }

    fn request_of(&self, timer: &str) -> Result<Option<PendingRequest>, StoreError> {
        let Some(id) = timer.split_once(INFIX).and_then(|(_, id)| id.parse().ok()) else { return Ok(None) };
        Ok(self.request(id)?.filter(|request| request.timer() == timer))
    }

    /// Makes the handler of a request due at `at_ms`. Returns false if the request is not pending.
    pub(super) fn end_request(
        &mut self,
        id: u64,
        response: Option<&HttpResponse>,
        at_ms: u64,
    ) -> Result<bool, StoreError> {
        let Some(timer) = self.request(id)?.map(|request| request.timer()) else { return Ok(false) };
        let stored = self.get(&layout::named(TIMER, timer.as_bytes()))?.ok_or_else(|| layout::damaged("a request"))?;
        let (_, unknown) = layout::decode_timer(&stored)?;

        match response.and_then(|response| with_response(&unknown, response)) {
            Some(answered) => self.set_timer(&timer, at_ms, &answered).map(|()| true),
            None => self.reschedule_timer(&timer, at_ms),
        }
    }
}

fn row(id: u64) -> Key {
    [REQUEST, &id.to_be_bytes()].concat().into()
}

fn count_of(endpoint: &str) -> Key {
    [PENDING_COUNT, endpoint.as_bytes()].concat().into()
}
