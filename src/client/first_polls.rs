//! Queues the first polls of a stream's consumers. They cannot be shared, since each must see all earlier writes, and
//! thousands at once would time out while they compete for the streams of a connection.

use std::pin::pin;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};

use crate::client::SessionError;

/// Maximum number of first polls in flight for one stream. A connection carries 1,024 requests at a time.
const MAX_IN_FLIGHT: usize = 64;

pub(super) struct FirstPolls {
    turns: Semaphore,
    answered_at: Mutex<Instant>,
}

impl FirstPolls {
    pub(super) fn new() -> Self {
        Self { turns: Semaphore::new(MAX_IN_FLIGHT), answered_at: Mutex::new(Instant::now()) }
    }

    /// Runs `poll` in its turn. Stops waiting for that if the cluster answers none of the others for `max_silence`.
    pub(super) async fn run<T>(
        &self,
        max_silence: Duration,
        poll: impl Future<Output = Result<T, SessionError>>,
    ) -> Result<T, SessionError> {
        let _turn = self.turn(max_silence).await?;
        poll.await.inspect(|_| *self.answered_at() = Instant::now())
    }

    async fn turn(&self, max_silence: Duration) -> Result<SemaphorePermit<'_>, SessionError> {
        let started = Instant::now();
        let mut turn = pin!(self.turns.acquire());
        let mut time_left = max_silence;
        loop {
            if let Ok(turn) = timeout(time_left, &mut turn).await {
                return Ok(turn.expect("the semaphore is never closed"));
            }
            time_left = max_silence.saturating_sub(self.answered_at().elapsed());
            if time_left.is_zero() {
                let last = "the consumers of this stream that were opened earlier got no answer".to_owned();
                return Err(SessionError::Timeout { after: started.elapsed(), last });
            }
        }
    }

    fn answered_at(&self) -> MutexGuard<'_, Instant> {
        self.answered_at.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    /// Runs ten rounds of polls that take 2 s each. Returns the number of successes, and the simulated seconds.
    async fn open_many(result: Result<(), SessionError>) -> (usize, u64) {
        let polls = FirstPolls::new();
        let started = Instant::now();
        let poll = async || {
            tokio::time::sleep(Duration::from_secs(2)).await;
            result.clone()
        };
        let results = join_all((0..10 * MAX_IN_FLIGHT).map(|_| polls.run(Duration::from_secs(3), poll()))).await;
        (results.iter().flatten().count(), started.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn consumers_wait_for_their_turn_only_while_the_cluster_answers() {
        assert_eq!(open_many(Ok(())).await, (10 * MAX_IN_FLIGHT, 20));
        assert_eq!(open_many(Err(SessionError::NoPeers)).await, (0, 4));
    }
}
