//! Sends the pending requests of a service, and commits their responses, as their [`RequestQueue`] decides.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use super::backoff::{Failed, Now, is_temporary, random};
use super::endpoint::{failure_of, limit_headers};
use super::leader::Leader;
use super::request_queue::{Action, DISKS_FULL, NewRequest, Outcome, RequestQueue};
use crate::machine::{Machine, OutboundView, OutsideCommand};
use crate::service::StoreError;

/// How long an attempt waits for its machine. Meanwhile it holds a slot that the node's other clusters want too.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// The requests of one cluster.
pub(super) struct Requests {
    leader: Arc<Leader>,
    queue: Mutex<RequestQueue>,
    /// Wakes [`run`](Self::run) when another task has changed the queue.
    changed: Notify,
}

impl Requests {
    pub(super) fn new(leader: Arc<Leader>) -> Self {
        Self { leader, queue: Mutex::default(), changed: Notify::new() }
    }

    pub(super) fn inspect<T>(&self, read: impl FnOnce(&RequestQueue) -> T) -> T {
        read(&self.queue())
    }

    /// Takes what the machine has now.
    pub(super) fn update(&self, is_paused: bool, pending: u64, new: Vec<NewRequest>) {
        let has_changed = self.queue().update(is_paused, pending, new, Instant::now());
        if has_changed {
            self.changed.notify_one();
        }
    }

    /// Makes one request due now, or all. Returns whether any was waiting.
    pub(super) fn retry(&self, only: Option<u64>) -> bool {
        let was_waiting = self.queue().retry(only, Instant::now());
        self.changed.notify_one();
        was_waiting
    }

    pub(super) fn set_lacks_space(&self, lacks_space: bool) {
        self.queue().set_lacks_space(lacks_space, Instant::now());
        self.changed.notify_one();
    }

    /// Carries out the queue's actions. Never returns.
    pub(super) async fn run(self: &Arc<Self>) {
        let Leader { name: cluster, endpoints, .. } = &*self.leader;
        let max_concurrency = |name: &str| Some(endpoints.endpoint(cluster, name).ok()?.max_concurrency);
        let mut tasks = JoinSet::new();
        loop {
            let now = Instant::now();
            let actions = self.queue().poll(now, max_concurrency);
            for action in actions {
                tasks.spawn(Arc::clone(self).perform(action));
            }

            let wake_at = self.queue().wake_at(now);
            tokio::select! {
                Some(ended) = tasks.join_next() => {
                    if let Ok(outcome) = ended {
                        self.queue().handle(outcome, Now::read(), random());
                    }
                }
                () = self.changed.notified() => {}
                () = sleep_until(wake_at.unwrap_or(now)), if wake_at.is_some() => {}
            }
        }
    }

    async fn perform(self: Arc<Self>, action: Action) -> Outcome {
        match action {
            Action::Attempt { id, endpoint } => match self.attempt(id, &endpoint).await {
                Ok(outcome) => outcome,
                Err(failed) => {
                    self.leader.warn(&endpoint, &failed.reason);
                    Outcome::Failed { id, failed }
                }
            },
            Action::Commit(responses) => {
                self.leader.commit(OutsideCommand::Responses(responses)).await;
                Outcome::Committed
            }
        }
    }

    async fn attempt(&self, id: u64, endpoint: &str) -> Result<Outcome, Failed> {
        let Leader { name: cluster, endpoints, feed, .. } = &*self.leader;
        let slot = match endpoints.endpoint(cluster, endpoint) {
            Ok(endpoint) => Ok(endpoint.slot().await),
            Err(reason) => Err(reason),
        };

        // The wait for a slot can be long, so the reasons not to send are checked after it.
        let read = move |mut view: OutboundView| {
            let request = view.state.take().map(|state| state.request(id)).transpose();
            // The request outlives its deadline while the cluster's timers are off.
            let request = request?.flatten().filter(|it| it.deadline_ms > view.time_ms);
            Ok::<_, StoreError>((view, request))
        };
        let reading = timeout(READ_TIMEOUT, feed.read_view(Machine::outbound, read));
        let read = reading.await.map_err(|_| "the machine was too busy to return the request".to_owned())?;
        let (OutboundView { is_paused, is_full, .. }, request) = read.map_err(|error| error.to_string())?;
        let Some(request) = request else { return Ok(Outcome::Gone { id }) };
        if is_paused {
            return Err("sending is paused".to_owned().into());
        }
        if is_full {
            return Err("the state is over its quota, and has no room for the response".to_owned().into());
        }
        if self.queue().lacks_space() {
            return Err(DISKS_FULL.to_owned().into());
        }

        let mut response = slot?.send(&request.request, &request.key).await?;
        if is_temporary(response.status) {
            return Err(failure_of(&response));
        }
        let omitted = limit_headers(&mut response.headers);
        if !omitted.is_empty() {
            self.leader.warn_of_omitted_headers(endpoint, id, &omitted);
        }
        Ok(Outcome::Answered { id, response })
    }

    fn queue(&self) -> MutexGuard<'_, RequestQueue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
