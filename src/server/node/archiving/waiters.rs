//! The requests that wait for an archiver.

use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::archive::{SealedBase, SegmentHeader};
use crate::server::node::archiving::jobs::Jobs;

/// How many requests an archiver serves at a time. Further ones queue, each within its client's quota.
pub(super) const MAX_WAITERS: usize = 64;

/// A request fails once uploads have kept failing for this long.
const FAILURE_GRACE: Duration = Duration::from_secs(15);

/// What a request waits for. That always includes the entries that were applied before it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Goal {
    /// Nothing else. The first failure ends the wait.
    Entries,
    /// A base for them, other than one from which they have turned out not to be restorable.
    Base { broken: Option<SealedBase> },
    /// A base that begins after the request.
    NewBase,
}

/// Receives the header of the latest segment. It is closed if the archiver stops.
pub(super) type Completion = oneshot::Receiver<Result<SegmentHeader, String>>;

pub(super) struct Waiter {
    goal: Goal,
    first_failure: Option<Instant>,
    reply: oneshot::Sender<Result<SegmentHeader, String>>,
}

/// The archiver admits waiters only between its rounds, so each round's plan has the entries that they wait for.
pub(super) struct Waiters {
    arriving: mpsc::Receiver<Waiter>,
    admitted: Vec<Waiter>,
}

impl Waiter {
    pub(super) fn new(goal: Goal) -> (Self, Completion) {
        let (reply, completion) = oneshot::channel();
        (Self { goal, first_failure: None, reply }, completion)
    }
}

impl Waiters {
    pub(super) fn new(arriving: mpsc::Receiver<Waiter>) -> Self {
        Self { arriving, admitted: Vec::new() }
    }

    /// Returns the next waiter, if there is room for it. It can be cancelled at any time.
    pub(super) async fn arrival(&mut self) -> Waiter {
        self.admitted.retain(|waiter| !waiter.reply.is_closed());
        if self.admitted.len() < MAX_WAITERS
            && let Some(waiter) = self.arriving.recv().await
        {
            return waiter;
        }
        std::future::pending().await
    }

    /// Admits a waiter, and those that have queued behind it.
    pub(super) fn admit(&mut self, first: Waiter, jobs: &mut Jobs) {
        let queued = std::iter::from_fn(|| self.arriving.try_recv().ok());
        for waiter in std::iter::once(first).chain(queued).take(MAX_WAITERS - self.admitted.len()) {
            if waiter.goal == Goal::NewBase {
                jobs.request_base();
            }
            self.admitted.push(waiter);
        }
        jobs.hurry();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.admitted.is_empty()
    }

    /// Whether a waiter has found that the latest entries cannot be restored from this base.
    pub(super) fn rejects(&self, base: SealedBase) -> bool {
        self.admitted.iter().any(|waiter| waiter.goal == Goal::Base { broken: Some(base) })
    }

    /// Whether [`complete`](Self::complete) would report a success.
    pub(super) fn any_done(&self, header: &SegmentHeader, jobs: &Jobs) -> bool {
        self.admitted.iter().any(|waiter| waiter.goal.is_reached(header, jobs))
    }

    /// Reports a round that has uploaded all its entries.
    pub(super) fn complete(&mut self, header: &SegmentHeader, jobs: &Jobs) {
        for waiter in self.admitted.extract_if(.., |waiter| waiter.goal.is_reached(header, jobs)) {
            let _ = waiter.reply.send(Ok(header.clone()));
        }
        if let Some(reason) = jobs.base_failure() {
            self.fail(&reason);
        } else if jobs.failure().is_none() {
            self.admitted.iter_mut().for_each(|waiter| waiter.first_failure = None);
        }
    }

    /// Reports a failure, to those whose grace is over.
    pub(super) fn fail(&mut self, reason: &str) {
        let gives_up = |waiter: &mut Waiter| {
            waiter.goal == Goal::Entries
                || waiter.first_failure.get_or_insert_with(Instant::now).elapsed() >= FAILURE_GRACE
        };
        for waiter in self.admitted.extract_if(.., gives_up) {
            let _ = waiter.reply.send(Err(reason.to_owned()));
        }
    }
}

impl Goal {
    fn is_reached(self, header: &SegmentHeader, jobs: &Jobs) -> bool {
        match self {
            Self::Entries => true,
            Self::Base { .. } => header.base.is_some(),
            Self::NewBase => header.base.is_some() && !jobs.has_pending_base(),
        }
    }
}
