//! The task of a leader that sends its cluster's requests and pushes.
//!
//! All that matters is in the replicated state, so a new leader starts a new sender. It repeats whatever has no outcome in the
//! log yet, under the same keys. Only the counts and the backoff of failed attempts are lost.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::AbortHandle;
use tokio::time::sleep;

use super::pushes::Pushes;
use super::request_queue::{MAX_NEW_REQUESTS, NewRequest, RequestQueue};
use super::requests::{FAILURE_PAUSE, Requests};
use crate::machine::{Machine, OutboundView};
use crate::protocol::{HttpRequest, OutboundStatus, RequestError, RequestInfo, Retry, SendFailure};
use crate::server::outbound::leader::Leader;
use crate::service::{PendingRequest, StoreError};
use crate::types::{Index, PeerId, Term};
use crate::util::task;

/// The least time between two looks at the machine.
const MIN_PAUSE: Duration = Duration::from_millis(5);

/// Maximum number of cancelled requests in one look. The entry that ends them causes the next look.
const MAX_CANCELLED_REQUESTS: usize = 1_000;

/// A running sender. Dropping it stops the attempts in progress.
pub(crate) struct Sender {
    pub(crate) handle: SenderHandle,
    task: AbortHandle,
    /// What the requests were last told. It spares the event loop their lock in each round.
    lacks_space: bool,
}

/// What operators see of a sender. Cheap to clone.
#[derive(Clone)]
pub(crate) struct SenderHandle {
    leader: Arc<Leader>,
    requests: Arc<Requests>,
    pub(crate) pushes: Arc<Pushes>,
}

/// The numbers of a sender.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SenderMetrics {
    pub(crate) is_paused: bool,
    pub(crate) pending_requests: u64,
    /// Those of them whose last attempt has failed.
    pub(crate) failing_requests: u64,
    pub(crate) failing_pushes: u64,
    pub(crate) stopped_pushes: u64,
}

/// The result of one look at the machine.
struct Look {
    /// Without its state.
    view: OutboundView,
    pending: u64,
    new: Vec<NewRequest>,
    cancelled: BTreeSet<u64>,
}

impl SenderMetrics {
    /// Warnings for an operator, one sentence each.
    pub(crate) fn warnings(&self, peer: &PeerId) -> Vec<String> {
        let Self { is_paused, pending_requests, failing_requests, failing_pushes, stopped_pushes } = *self;
        let paused = is_paused.then(|| {
            format!(
                "sending is paused at {peer}, with {pending_requests} pending requests: `zraft outbound {peer} --resume` \
                 allows it"
            )
        });
        let requests = (failing_requests > 0).then(|| {
            format!(
                "{failing_requests} of the requests of {peer} failed and will be retried: `zraft requests {peer} \
                 --failing` shows why"
            )
        });
        let pushes = (failing_pushes + stopped_pushes > 0).then(|| {
            format!(
                "of the pushes of {peer}, {stopped_pushes} have stopped and {failing_pushes} are failing: `zraft push \
                 list {peer}` shows why"
            )
        });
        [paused, requests, pushes].into_iter().flatten().collect()
    }
}

impl Sender {
    /// Starts the sender of the leader of `term`.
    pub(crate) fn start(leader: Leader, term: Term, lacks_space: bool) -> Self {
        let leader = Arc::new(leader);
        let requests = Arc::new(Requests::new(Arc::clone(&leader)));
        requests.set_lacks_space(lacks_space);
        let pushes = Arc::new(Pushes::new(Arc::clone(&leader)));
        let handle = SenderHandle { leader, requests, pushes };

        let running = handle.clone();
        let task = task::spawn(async move {
            tokio::select! {
                () = running.follow(term) => {}
                () = running.requests.run() => {}
            }
        });
        Self { handle, task: task.abort_handle(), lacks_space }
    }

    /// Lets no further attempt begin, because the node is about to stop. Returns whether a response is still expected, or
    /// not committed yet.
    pub(crate) fn wind_down(&self) -> bool {
        let has_requests = self.handle.requests.wind_down();
        let has_pushes = self.handle.pushes.wind_down();
        has_requests || has_pushes
    }

    /// Holds requests back while full disks would refuse their responses.
    pub(crate) fn set_lacks_space(&mut self, lacks_space: bool) {
        if self.lacks_space != lacks_space {
            self.lacks_space = lacks_space;
            self.handle.requests.set_lacks_space(lacks_space);
        }
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        self.task.abort();
        self.handle.pushes.close();
    }
}

impl SenderHandle {
    pub(crate) fn metrics(&self) -> SenderMetrics {
        let pushes = self.pushes.counts();
        let requests = self.requests.inspect(RequestQueue::counts);
        SenderMetrics {
            is_paused: requests.is_paused,
            pending_requests: requests.pending,
            failing_requests: requests.failing,
            failing_pushes: pushes.failing,
            stopped_pushes: pushes.stopped,
        }
    }

    /// Ends the backoff of something. Returns whether it was waiting.
    pub(crate) fn retry(&self, retry: &Retry) -> bool {
        match retry {
            Retry::Request(id) => self.requests.retry(Some(*id)),
            Retry::AllRequests => self.requests.retry(None),
            Retry::Push(name) => self.pushes.retry(name),
        }
    }

    /// Adds what only the sender knows.
    pub(crate) fn complete(&self, status: &mut OutboundStatus) {
        for request in status.requests.iter_mut().filter(|request| request.failure.is_none()) {
            request.failure =
                self.requests.inspect(|queue| queue.failure(request.id)).or_else(|| self.delay_of(request));
        }
        for push in &mut status.pushes {
            self.pushes.describe(push);
        }
    }

    /// Why a request has had no attempt yet, if its endpoint holds it up.
    fn delay_of(&self, request: &RequestInfo) -> Option<SendFailure> {
        if self.requests.inspect(|queue| queue.is_sending(request.id)) {
            return None;
        }
        let Leader { name: cluster, endpoints, .. } = &*self.leader;
        endpoints.endpoint(cluster, &request.endpoint).ok()?.wait_reason(cluster).map(waiting)
    }

    /// Passes on what each entry has changed, until the feed ends.
    async fn follow(&self, term: Term) {
        let mut visible = self.leader.feed.visible();
        loop {
            let through = *visible.borrow_and_update();
            match self.look(term, through).await {
                Ok(has_more) if has_more => continue,
                Ok(_) => sleep(MIN_PAUSE).await,
                Err(error) => {
                    tracing::debug!(cluster = self.leader.name, %error, "the sender cannot read the machine");
                    sleep(FAILURE_PAUSE).await;
                    visible.mark_changed();
                }
            }
            if visible.changed().await.is_err() {
                return;
            }
        }
    }

    /// Looks at the machine. Returns whether it has more new requests.
    async fn look(&self, term: Term, visible: Index) -> Result<bool, RequestError> {
        let after = self.requests.inspect(RequestQueue::last_id);
        let read = move |mut view: OutboundView| {
            let Some(state) = view.state.take() else {
                return Ok(Look { view, pending: 0, new: Vec::new(), cancelled: BTreeSet::new() });
            };
            let mut new = Vec::new();
            for request in state.requests_after(after).take(if view.is_paused { 0 } else { MAX_NEW_REQUESTS }) {
                let request = request?;
                if request.index > visible {
                    break;
                }
                new.push(NewRequest::new(request, view.time_ms));
            }
            let cancelled = state.cancelled_requests().take(MAX_CANCELLED_REQUESTS).collect::<Result<_, _>>()?;
            Ok::<_, StoreError>(Look { view, pending: state.pending_requests()?, new, cancelled })
        };
        let Look { view, pending, new, cancelled } = self.leader.feed.read_view(Machine::outbound, read).await?;

        // The entries of earlier terms can have answered a request, or have paused the cluster.
        if view.applied.term != term {
            return Ok(false);
        }
        let has_more = new.len() == MAX_NEW_REQUESTS;
        self.requests.update(view.is_paused, pending, new);
        self.requests.set_cancelled(cancelled);
        if view.is_paused {
            self.pushes.pause().await;
        } else {
            self.pushes.update(view.pushes);
        }
        Ok(has_more)
    }
}

/// What the replicated state says, with the requests after an ID.
pub(crate) fn read_status(mut view: OutboundView, after: u64) -> Result<OutboundStatus, StoreError> {
    let mut status = OutboundStatus { is_paused: view.is_paused, ..OutboundStatus::default() };
    status.pushes = view.pushes.into_iter().map(super::pushes::info).collect();
    let advise = if view.is_paused { super::pushes::might_not_continue } else { super::pushes::cannot_continue };
    for push in &mut status.pushes {
        push.stopped = view.expired_pushes.remove(&push.name).map(advise);
    }
    let Some(state) = view.state else { return Ok(status) };

    status.pending = state.pending_requests()?;
    for request in state.requests_after(after).take(OutboundStatus::MAX_LISTED) {
        let request = request?;
        let key = request.idempotency_key().to_owned();
        let PendingRequest { id, kind, endpoint, deadline_ms, request, .. } = request;
        let HttpRequest { method, path, .. } = request;
        let failure = if state.is_cancelled(id)? {
            Some(waiting("cancelled: waits for the outcome of its last attempt".to_owned()))
        } else {
            (deadline_ms <= view.time_ms).then(|| waiting("past its deadline: waits for its timer to run".to_owned()))
        };
        status.requests.push(RequestInfo { id, kind, endpoint, method, path, key, deadline_ms, failure });
    }
    Ok(status)
}

fn waiting(reason: String) -> SendFailure {
    SendFailure { attempts: 0, reason, retry_at_ms: 0 }
}
