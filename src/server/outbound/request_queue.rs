//! Decides when each pending request of a cluster is attempted, and when responses are committed. It does no I/O, and
//! reads no clock.
//!
//! Each endpoint has a queue of its own, so a dead one delays no other. A queue has only IDs: an attempt reads its request
//! from the machine, and so learns whether that is still pending.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;

use tokio::time::Instant;

use super::backoff::{Failed, Now};
use crate::protocol::outbound::header_bytes;
use crate::protocol::{HttpResponse, SendFailure};

/// An entry takes no further response once it has this many bytes.
pub(super) const MAX_BATCH_BYTES: usize = 512 << 10;

/// The bytes that a response takes in an entry, besides its headers and its body.
const RESPONSE_OVERHEAD_BYTES: usize = 256;

/// Why a request is held back without an attempt at its endpoint.
pub(super) const DISKS_FULL: &str = "the cluster's disks are full, and have no room for the response";

/// The requests of one cluster. Its driver calls [`poll`](Self::poll) after each change, and at
/// [`wake_at`](Self::wake_at).
///
/// - A tracked request is either waiting or busy. So it has one attempt at a time, and none after its response.
/// - No attempt begins during a pause, after the deadline, or beyond the endpoint's limit.
/// - At most one commit is in progress.
#[derive(Default)]
pub(super) struct RequestQueue {
    is_paused: bool,
    /// Whether full disks keep the cluster from taking writes.
    lacks_space: bool,
    /// As the machine counts them.
    pending: u64,
    /// The highest ID that was found.
    last_id: u64,
    /// Up to the machine's limit for each endpoint, and those that have ended since their last attempt.
    tracked: BTreeMap<u64, Tracked>,
    endpoints: BTreeMap<String, EndpointQueue>,
    /// Those that wait for the next commit, each after its ID, as an entry has them.
    responses: Vec<(u64, HttpResponse)>,
    /// The requests of the commit in progress.
    committing: Vec<u64>,
}

/// A request that the machine has added.
pub(super) struct NewRequest {
    pub(super) id: u64,
    pub(super) endpoint: String,
    /// The time until its deadline.
    pub(super) time_left: Duration,
}

/// What the driver must do.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Make one attempt. Ends with [`Outcome::Answered`], [`Outcome::Failed`] or [`Outcome::Gone`].
    Attempt { id: u64, endpoint: String },
    /// Put these responses into the log. Ends with [`Outcome::Committed`].
    Commit(Vec<(u64, HttpResponse)>),
}

/// How an action has ended.
#[derive(Debug)]
pub(super) enum Outcome {
    Answered {
        id: u64,
        response: HttpResponse,
    },
    Failed {
        id: u64,
        failed: Failed,
    },
    /// The request is no longer pending.
    Gone {
        id: u64,
    },
    Committed,
}

/// The numbers of a queue.
pub(super) struct RequestCounts {
    pub(super) is_paused: bool,
    pub(super) pending: u64,
    /// The pending requests whose last attempt has failed.
    pub(super) failing: u64,
}

struct Tracked {
    endpoint: String,
    /// The machine's own deadline is no later than this.
    expires_at: Instant,
    failure: Option<SendFailure>,
}

#[derive(Default)]
struct EndpointQueue {
    waiting: BTreeSet<Waiting>,
    /// The attempts in progress, and the responses that are not committed yet.
    busy: BTreeSet<u64>,
}

/// Ordered by the time of the next attempt.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Waiting {
    due_at: Instant,
    id: u64,
}

impl RequestQueue {
    /// Takes what the machine has now, with its requests after [`last_id`](Self::last_id). Returns whether that can
    /// have made an action due.
    pub(super) fn update(&mut self, is_paused: bool, pending: u64, new: Vec<NewRequest>, now: Instant) -> bool {
        let has_changed = !new.is_empty() || is_paused != self.is_paused;
        self.is_paused = is_paused;
        self.pending = pending;

        for NewRequest { id, endpoint, time_left } in new {
            // The state can come from an edited backup, which might have an ID twice.
            if self.tracked.contains_key(&id) {
                continue;
            }
            self.last_id = id;
            self.endpoints.entry(endpoint.clone()).or_default().waiting.insert(Waiting { due_at: now, id });
            self.tracked.insert(id, Tracked { endpoint, expires_at: now + time_left, failure: None });
        }
        has_changed
    }

    /// Returns the actions that are due. `max_concurrency` returns an endpoint's setting, if the node has that
    /// endpoint.
    pub(super) fn poll(&mut self, now: Instant, max_concurrency: impl Fn(&str) -> Option<usize>) -> Vec<Action> {
        let mut actions = Vec::new();
        if !self.is_paused {
            for (name, queue) in &mut self.endpoints {
                // As many responses as attempts can wait for their entry, so that no connection idles meanwhile.
                let max_busy = max_concurrency(name).map_or(1, |attempts| 2 * attempts);
                while let Some(id) = queue.begin_next(now, max_busy, &mut self.tracked) {
                    actions.push(Action::Attempt { id, endpoint: name.clone() });
                }
            }
        }

        if self.committing.is_empty() && !self.responses.is_empty() {
            let batch = self.take_batch();
            self.committing = batch.iter().map(|(id, _)| *id).collect();
            actions.push(Action::Commit(batch));
        }
        actions
    }

    /// When time alone makes an action due, after a poll at `now`. A request that is due already waits for an outcome.
    pub(super) fn wake_at(&self, now: Instant) -> Option<Instant> {
        if self.is_paused {
            return None;
        }
        let firsts = self.endpoints.values().filter_map(|queue| queue.waiting.first());
        firsts.map(|first| first.due_at).filter(|due_at| *due_at > now).min()
    }

    /// Takes the outcome of an action. `random` spreads the retries.
    pub(super) fn handle(&mut self, outcome: Outcome, now: Now, random: u32) {
        match outcome {
            Outcome::Answered { id, response } => {
                assert!(self.queue_of(id).busy.contains(&id), "a response follows its attempt");
                self.responses.push((id, response));
            }
            Outcome::Failed { id, failed } => self.postpone(id, failed, now, random),
            Outcome::Gone { id } => self.forget(id),
            Outcome::Committed => {
                assert!(!self.committing.is_empty(), "a commit follows its proposal");
                for id in mem::take(&mut self.committing) {
                    self.forget(id);
                }
            }
        }
    }

    /// Makes one request due now, or all. Returns whether any was waiting.
    pub(super) fn retry(&mut self, only: Option<u64>, now: Instant) -> bool {
        self.make_due(now, |id, _| only.is_none_or(|only| only == id))
    }

    /// Room on the disks makes the held requests due. The others keep their pause, which their endpoint may have asked
    /// for.
    pub(super) fn set_lacks_space(&mut self, lacks_space: bool, now: Instant) {
        if self.lacks_space && !lacks_space {
            self.make_due(now, |_, request| request.is_held());
        }
        self.lacks_space = lacks_space;
    }

    /// Whether an attempt must fail with [`DISKS_FULL`] instead of sending.
    pub(super) fn lacks_space(&self) -> bool {
        self.lacks_space
    }

    pub(super) fn last_id(&self) -> u64 {
        self.last_id
    }

    pub(super) fn counts(&self) -> RequestCounts {
        let failing = self.tracked.values().filter(|request| request.failure.is_some()).count() as u64;
        RequestCounts { is_paused: self.is_paused, pending: self.pending, failing: failing.min(self.pending) }
    }

    pub(super) fn failure(&self, id: u64) -> Option<SendFailure> {
        self.tracked.get(&id)?.failure.clone()
    }

    fn postpone(&mut self, id: u64, failed: Failed, now: Now, random: u32) {
        self.queue_of(id).release(id);
        let request = self.tracked.get_mut(&id).expect("a busy request is tracked");

        // The time that a request was held back must not lengthen the pauses for its endpoint.
        let is_held = failed.reason == DISKS_FULL;
        if request.is_held() && !is_held {
            request.failure = None;
        }
        let pause = failed.record(&mut request.failure, now, random);

        let has_missed_release = is_held && !self.lacks_space;
        let pause = if has_missed_release { Duration::ZERO } else { pause };
        let due_at = request.expires_at.min(now.instant + pause);
        self.queue_of(id).waiting.insert(Waiting { due_at, id });
    }

    fn forget(&mut self, id: u64) {
        self.queue_of(id).release(id);
        self.tracked.remove(&id);
    }

    /// Ends the backoff of the chosen requests. Returns whether any was waiting.
    fn make_due(&mut self, now: Instant, is_chosen: impl Fn(u64, &Tracked) -> bool) -> bool {
        let mut was_waiting = false;
        for queue in self.endpoints.values_mut() {
            let chosen: Vec<_> = queue.waiting.extract_if(.., |it| is_chosen(it.id, &self.tracked[&it.id])).collect();
            was_waiting |= !chosen.is_empty();
            queue.waiting.extend(chosen.into_iter().map(|it| Waiting { due_at: it.due_at.min(now), ..it }));
        }
        was_waiting
    }

    /// Removes the responses for the next entry.
    fn take_batch(&mut self) -> Vec<(u64, HttpResponse)> {
        let mut size_bytes = 0;
        let mut count = 0;
        while size_bytes < MAX_BATCH_BYTES
            && let Some((_, response)) = self.responses.get(count)
        {
            size_bytes += RESPONSE_OVERHEAD_BYTES + header_bytes(&response.headers) + response.body.len();
            count += 1;
        }
        self.responses.drain(..count).collect()
    }

    fn queue_of(&mut self, id: u64) -> &mut EndpointQueue {
        let request = self.tracked.get(&id).expect("a busy request is tracked");
        self.endpoints.get_mut(&request.endpoint).expect("a tracked request has a queue")
    }
}

impl Tracked {
    /// Whether full disks have prevented its last attempt.
    fn is_held(&self) -> bool {
        self.failure.as_ref().is_some_and(|failure| failure.reason == DISKS_FULL)
    }
}

impl EndpointQueue {
    /// Makes the first request busy, if it is due and there is room. Forgets the expired ones before it.
    fn begin_next(&mut self, now: Instant, max_busy: usize, tracked: &mut BTreeMap<u64, Tracked>) -> Option<u64> {
        loop {
            let id = self.waiting.first().filter(|first| first.due_at <= now)?.id;
            if tracked[&id].expires_at <= now {
                self.waiting.pop_first();
                tracked.remove(&id);
                continue;
            }
            if self.busy.len() >= max_busy {
                return None;
            }

            self.waiting.pop_first();
            let was_idle = self.busy.insert(id);
            assert!(was_idle, "a waiting request is not busy");
            return Some(id);
        }
    }

    fn release(&mut self, id: u64) {
        let was_busy = self.busy.remove(&id);
        assert!(was_busy, "an outcome follows its attempt");
    }
}
