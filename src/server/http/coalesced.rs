//! Request coalescing: concurrent callers share one result.
//!
//! The data for the console or a scrape costs the event loop, or this thread, more than most requests. It is therefore
//! computed once for all waiting callers, with a pause between computations.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::util::task;

/// Minimum time between the end of one computation and the start of the next.
const MIN_PAUSE: Duration = Duration::from_millis(50);

/// A computation that concurrent callers share.
pub(super) struct Coalesced<T>(Arc<Mutex<Pending<T>>>);

struct Pending<T> {
    /// The callers that are waiting for the computation in progress. Empty if there is none.
    waiting: Vec<oneshot::Sender<T>>,
    may_begin_at: Option<Instant>,
}

impl<T> Default for Coalesced<T> {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(Pending { waiting: Vec::new(), may_begin_at: None })))
    }
}

impl<T: Clone + Send + 'static> Coalesced<T> {
    /// Joins the computation in progress, or starts `compute` if there is none. Returns `None` if it panicked.
    pub(super) async fn get<F>(&self, compute: F) -> Option<T>
    where
        F: Future<Output = T> + Send + 'static,
    {
        let (reply, answer) = oneshot::channel();
        let begin_at = {
            let mut pending = lock(&self.0);
            pending.waiting.push(reply);
            (pending.waiting.len() == 1).then_some(pending.may_begin_at)
        };
        if let Some(begin_at) = begin_at {
            // Use a separate task, so that the others still get their result if the first caller is cancelled.
            task::spawn(Self::compute_for_all(Arc::clone(&self.0), begin_at, compute));
        }
        answer.await.ok()
    }

    async fn compute_for_all(
        pending: Arc<Mutex<Pending<T>>>,
        begin_at: Option<Instant>,
        compute: impl Future<Output = T> + Send + 'static,
    ) {
        if let Some(begin_at) = begin_at {
            tokio::time::sleep_until(begin_at).await;
        }
        let computed = task::spawn(compute).await;
        let waiting = {
            let mut pending = lock(&pending);
            pending.may_begin_at = Some(Instant::now() + MIN_PAUSE);
            std::mem::take(&mut pending.waiting)
        };
        if let Ok(answer) = computed {
            // Sending fails for callers that were cancelled, which is fine.
            waiting.into_iter().for_each(|reply| drop(reply.send(answer.clone())));
        }
    }
}

fn lock<T>(pending: &Mutex<Pending<T>>) -> MutexGuard<'_, Pending<T>> {
    // Each change is a single step, so a panic cannot leave it half done.
    pending.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::task::Poll;

    use super::*;

    fn runtime() -> tokio::runtime::Runtime {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
    }

    #[test]
    fn concurrent_callers_share_one_result_even_if_the_first_is_cancelled() {
        let (coalesced, computed) = (Coalesced::default(), Arc::new(AtomicU32::new(0)));
        let compute = || {
            let computed = Arc::clone(&computed);
            async move {
                tokio::task::yield_now().await;
                computed.fetch_add(1, Ordering::Relaxed) + 1
            }
        };
        runtime().block_on(async {
            let mut first = Box::pin(coalesced.get(compute()));
            assert!(poll_fn(|context| Poll::Ready(first.as_mut().poll(context).is_pending())).await);
            drop(first);
            assert_eq!(tokio::join!(coalesced.get(compute()), coalesced.get(compute())), (Some(1), Some(1)));
            assert_eq!(coalesced.get(compute()).await, Some(2));
        });
    }

    #[test]
    fn a_panic_does_not_affect_the_next_computation() {
        let coalesced = Coalesced::default();
        runtime().block_on(async {
            assert_eq!(coalesced.get(async { panic!("on purpose") }).await, None::<u32>);
            assert_eq!(coalesced.get(async { 1 }).await, Some(1));
        });
    }
}
