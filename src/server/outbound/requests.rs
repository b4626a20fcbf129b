//! Sends the pending requests of a service, and commits their responses.
//!
//! Each endpoint has a queue of its own, so a dead one delays no other. A queue has only IDs: an attempt reads its request
//! from the machine, and so learns whether that is still pending.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use super::backoff::{Failed, is_temporary};
use super::endpoint::failure_of;
use super::leader::Leader;
use crate::machine::{Machine, OutboundView, OutsideCommand};
use crate::protocol::outbound::header_bytes;
use crate::protocol::{HttpResponse, SendFailure};
use crate::service::StoreError;

/// An entry takes no further response once it has this many bytes.
const MAX_BATCH_BYTES: usize = 512 << 10;

/// The bytes that a response takes in an entry, besides its headers and its body.
const RESPONSE_OVERHEAD_BYTES: usize = 256;

/// How long an attempt waits for its machine. Meanwhile it holds a slot that the node's other clusters want too.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a request is held back without an attempt at its endpoint.
const DISKS_FULL: &str = "the cluster's disks are full, and have no room for the response";

/// The requests of one cluster.
pub(super) struct Requests {
    leader: Arc<Leader>,
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    is_paused: bool,
    /// As the machine counts them.
    pending: u64,
    /// The highest ID that was found.
    last_id: u64,
    /// Up to the machine's limit for each endpoint, and those that have ended since their last attempt.
    tracked: BTreeMap<u64, Tracked>,
    queues: BTreeMap<String, Queue>,
}

struct Tracked {
    endpoint: String,
    /// The machine's own deadline is no later than this.
    expires_at: Instant,
    failure: Option<SendFailure>,
}

#[derive(Default)]
struct Queue {
    /// By the time of their next attempt.
    waiting: BTreeSet<(Instant, u64)>,
    /// The attempts in progress, and the responses that are not committed yet.
    busy: usize,
}

/// How an attempt has ended.
enum Attempt {
    Answered(HttpResponse),
    Failed(Failed),
    /// The request is no longer pending.
    Gone,
}

impl Tracked {
    /// Records a failed attempt, and returns the pause before the next. `lacks_space` says whether disks are full now.
    fn record(&mut self, failed: Failed, lacks_space: bool) -> Duration {
        // The time that a request was held back must not lengthen the pauses for its endpoint.
        let is_held = failed.reason == DISKS_FULL;
        self.failure.take_if(|last| last.reason == DISKS_FULL && !is_held);
        let pause = failed.record(&mut self.failure);

        let has_missed_release = is_held && !lacks_space;
        if has_missed_release { Duration::ZERO } else { pause }
    }
}

impl State {
    /// Ends the backoff of the requests that are chosen by their ID and last failure. Returns whether any was waiting.
    fn make_due(&mut self, now: Instant, is_chosen: impl Fn(u64, Option<&SendFailure>) -> bool) -> bool {
        let failure = |id: &u64| self.tracked.get(id)?.failure.as_ref();
        let mut was_waiting = false;
        for queue in self.queues.values_mut() {
            let due: Vec<_> = queue.waiting.extract_if(.., |(_, id)| is_chosen(*id, failure(id))).collect();
            was_waiting |= !due.is_empty();
            queue.waiting.extend(due.into_iter().map(|(due_at, id)| (due_at.min(now), id)));
        }
        was_waiting
    }

    /// Other requests keep their pause, which their endpoint may have asked for.
    fn release_held(&mut self, now: Instant) {
        self.make_due(now, |_, failure| failure.is_some_and(|failure| failure.reason == DISKS_FULL));
    }
}

impl Requests {
    pub(super) fn new(leader: Arc<Leader>) -> Self {
        Self { leader, state: Mutex::default(), changed: Notify::new() }
    }

    pub(super) fn last_id(&self) -> u64 {
        self.state().last_id
    }

    /// Whether sending is paused, and the numbers of pending and of failing requests.
    pub(super) fn counts(&self) -> (bool, u64, u64) {
        let state = self.state();
        let failing = state.tracked.values().filter(|request| request.failure.is_some()).count() as u64;
        (state.is_paused, state.pending, failing.min(state.pending))
    }

    pub(super) fn failure(&self, id: u64) -> Option<SendFailure> {
        self.state().tracked.get(&id)?.failure.clone()
    }

    /// Takes what the machine has now. A new request has its ID, its endpoint, and the time until its deadline.
    pub(super) fn update(&self, is_paused: bool, pending: u64, new: Vec<(u64, String, Duration)>) {
        let (mut state, now) = (self.state(), Instant::now());
        if !new.is_empty() || is_paused != state.is_paused {
            self.changed.notify_one();
        }
        (state.is_paused, state.pending) = (is_paused, pending);
        for (id, endpoint, time_left) in new {
            state.last_id = id;
            state.queues.entry(endpoint.clone()).or_default().waiting.insert((now, id));
            state.tracked.insert(id, Tracked { endpoint, expires_at: now + time_left, failure: None });
        }
    }

    /// Makes one request due now, or all. Returns whether any was waiting.
    pub(super) fn retry(&self, only: Option<u64>) -> bool {
        let was_waiting = self.state().make_due(Instant::now(), |id, _| only.is_none_or(|only| only == id));
        self.changed.notify_one();
        was_waiting
    }

    /// Makes the requests due that full disks have held back.
    pub(super) fn release_held(&self) {
        self.state().release_held(Instant::now());
        self.changed.notify_one();
    }

    /// Runs the attempts. Never returns.
    pub(super) async fn run(&self) {
        let (mut attempts, mut commits) = (JoinSet::new(), JoinSet::new());
        let mut responses = Vec::new();
        loop {
            let wake_at = self.start_due(&mut attempts);
            if commits.is_empty() && !responses.is_empty() {
                commits.spawn(commit(Arc::clone(&self.leader), take_batch(&mut responses)));
            }

            tokio::select! {
                Some(ended) = attempts.join_next() => match ended {
                    Ok((id, Attempt::Answered(response))) => responses.push((id, response)),
                    Ok((id, Attempt::Failed(failed))) => self.postpone(id, failed),
                    Ok((id, Attempt::Gone)) => self.forget(id),
                    Err(_) => {}
                },
                Some(committed) = commits.join_next() => committed.into_iter().flatten().for_each(|id| self.forget(id)),
                () = self.changed.notified() => {}
                () = sleep_until(wake_at.unwrap_or_else(Instant::now)), if wake_at.is_some() => {}
            }
        }
    }

    /// Starts the attempts that are due and have room. Returns when the next one is due.
    fn start_due(&self, attempts: &mut JoinSet<(u64, Attempt)>) -> Option<Instant> {
        let (mut state, now) = (self.state(), Instant::now());
        let State { is_paused: false, tracked, queues, .. } = &mut *state else { return None };

        let mut wake_at = None;
        for (name, queue) in queues {
            // As many responses as attempts can wait for their entry, so that no connection idles meanwhile.
            let endpoint = self.leader.endpoints.endpoint(&self.leader.name, name);
            let max_busy = endpoint.map_or(1, |endpoint| 2 * endpoint.max_concurrency);
            while let Some(&(due_at, id)) = queue.waiting.first() {
                if due_at > now {
                    wake_at = Some(wake_at.map_or(due_at, |earlier: Instant| earlier.min(due_at)));
                    break;
                }
                if tracked.get(&id).is_none_or(|request| request.expires_at <= now) {
                    tracked.remove(&id);
                } else if queue.busy < max_busy {
                    queue.busy += 1;
                    let (leader, name) = (Arc::clone(&self.leader), name.clone());
                    attempts
                        .spawn(async move { (id, attempt(&leader, &name, id).await.unwrap_or_else(Attempt::Failed)) });
                } else {
                    break;
                }
                queue.waiting.pop_first();
            }
        }
        wake_at
    }

    fn postpone(&self, id: u64, failed: Failed) {
        let State { tracked, queues, .. } = &mut *self.state();
        let request = tracked.get_mut(&id).expect("a request is tracked during its attempt");
        self.leader.warn(&request.endpoint, &failed.reason);

        let pause = request.record(failed, self.leader.lacks_space.load(Ordering::Relaxed));
        let due_at = request.expires_at.min(Instant::now() + pause);
        let queue = queues.get_mut(&request.endpoint).expect("a tracked request has a queue");
        queue.busy -= 1;
        queue.waiting.insert((due_at, id));
    }

    fn forget(&self, id: u64) {
        let mut state = self.state();
        let request = state.tracked.remove(&id).expect("a request is tracked during its attempt");
        state.queues.get_mut(&request.endpoint).expect("a tracked request has a queue").busy -= 1;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn attempt(leader: &Leader, endpoint: &str, id: u64) -> Result<Attempt, Failed> {
    let endpoint = leader.endpoints.endpoint(&leader.name, endpoint);
    let slot = match endpoint {
        Ok(endpoint) => Ok(endpoint.slot().await),
        Err(reason) => Err(reason),
    };

    let read = move |view: OutboundView| {
        let request = view.state.map(|state| state.request(id)).transpose();
        // The request outlives its deadline while the cluster's timers are off.
        let request = request?.flatten().filter(|it| it.deadline_ms > view.time_ms);
        Ok::<_, StoreError>((view.is_paused, view.is_full, request))
    };
    let reading = timeout(READ_TIMEOUT, leader.feed.read_view(Machine::outbound, read));
    let read = reading.await.map_err(|_| "the machine was too busy to return the request".to_owned())?;
    let (is_paused, is_full, request) = read.map_err(|error| error.to_string())?;
    let Some(request) = request else { return Ok(Attempt::Gone) };
    if is_paused {
        return Err("sending is paused".to_owned().into());
    }
    if is_full {
        return Err("the state is over its quota, and has no room for the response".to_owned().into());
    }
    if leader.lacks_space.load(Ordering::Relaxed) {
        return Err(DISKS_FULL.to_owned().into());
    }

    let response = slot?.send(&request.request, &request.key).await?;
    if is_temporary(response.status) { Err(failure_of(&response)) } else { Ok(Attempt::Answered(response)) }
}

/// Removes the responses for the next entry.
fn take_batch(responses: &mut Vec<(u64, HttpResponse)>) -> Vec<(u64, HttpResponse)> {
    let mut size_bytes = 0;
    let fits = |(_, response): &&(u64, HttpResponse)| {
        let has_room = size_bytes < MAX_BATCH_BYTES;
        size_bytes += RESPONSE_OVERHEAD_BYTES + header_bytes(&response.headers) + response.body.len();
        has_room
    };
    let count = responses.iter().take_while(fits).count();
    responses.drain(..count).collect()
}

/// Returns the IDs of the requests, once their responses are in the log.
async fn commit(leader: Arc<Leader>, responses: Vec<(u64, HttpResponse)>) -> Vec<u64> {
    let ids = responses.iter().map(|(id, _)| *id).collect();
    leader.commit(OutsideCommand::Responses(responses)).await;
    ids
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_on_the_disks_ends_no_pause_that_an_endpoint_has_asked_for() {
        let mut state = State::default();
        let now = Instant::now();
        let later = now + Duration::from_secs(3_600);
        for (id, reason) in [(1, "the endpoint has answered with the status 429"), (2, DISKS_FULL)] {
            let failure = Some(SendFailure { attempts: 1, reason: reason.to_owned(), retry_at_ms: 0 });
            state.tracked.insert(id, Tracked { endpoint: "post".to_owned(), expires_at: later, failure });
            state.queues.entry("post".to_owned()).or_default().waiting.insert((later, id));
        }

        state.release_held(now);
        assert_eq!(state.queues["post"].waiting, BTreeSet::from([(now, 2), (later, 1)]));
    }

    /// Returns a request that has been held back for so long that its pauses take minutes.
    fn held_request() -> Tracked {
        let mut request = Tracked { endpoint: "post".to_owned(), expires_at: Instant::now(), failure: None };
        let longest = (0..10).map(|_| request.record(DISKS_FULL.to_owned().into(), true)).max();
        assert!(longest > Some(Duration::from_secs(60)));
        request
    }

    #[test]
    fn the_backoff_of_a_held_request_starts_again_at_its_endpoint() {
        let pause = held_request().record("the connection was refused".to_owned().into(), false);
        assert!(!pause.is_zero() && pause < Duration::from_secs(1), "{pause:?}");
    }

    #[test]
    fn a_request_is_due_at_once_if_the_disks_got_room_during_its_attempt() {
        assert_eq!(held_request().record(DISKS_FULL.to_owned().into(), false), Duration::ZERO);
    }
}
