//! Busy polling: the event loop briefly spins for its next event before it sleeps.
//!
//! A single write crosses threads eight times. Waking a thread on another CPU takes tens of microseconds, and sometimes
//! hundreds in a virtual machine. Polling avoids this cost, which lowers the latency for a client that makes one call
//! at a time.
//!
//! Polling pauses when it does not help: when events are rare, when requests arrive in batches that share their
//! wake-ups, and when other work competes for the CPU, since a polling thread is rescheduled later than a sleeping one.

use std::time::{Duration, Instant};

/// Maximum duration of one poll. It covers an fsync on a fast disk, or a round trip on a local network.
const WINDOW: Duration = Duration::from_millis(1);

/// The pause after a useless poll doubles from `MIN_PAUSE` up to `MAX_PAUSE`. Useful polls shorten it again.
const MIN_PAUSE: Duration = Duration::from_millis(1);
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// A useful poll shortens the pause by this fraction, so the pause grows if more than about one poll in six is useless.
const PAUSE_DECAY_DIVISOR: u32 = 8;

/// The pause after a round with several requests. Under load many rounds have only one, so polls would appear useful.
const PAUSE_AFTER_BATCH: Duration = Duration::from_millis(20);

/// Decides when to poll.
pub(in crate::server::node) struct BusyPoll {
    next_pause: Duration,
    resumes_at: Instant,
    polled: Duration,
}

impl BusyPoll {
    pub(in crate::server::node) fn new(now: Instant) -> Self {
        Self { next_pause: MIN_PAUSE, resumes_at: now, polled: Duration::ZERO }
    }

    /// The total time of all polls, during which the thread has used the CPU without being busy.
    pub(in crate::server::node) fn polled(&self) -> Duration {
        self.polled
    }

    /// Returns when an event arrives or the window has passed, or immediately during a pause. The thread's other tasks
    /// keep running. `requests` is the number of requests that the last round passed to the store and the workers.
    pub(in crate::server::node) async fn wait(&mut self, requests: usize, has_event: impl Fn() -> bool) {
        let started_at = Instant::now();
        if !self.begin(started_at, requests) || has_event() {
            return;
        }
        loop {
            // The first turn polls the sockets. The tasks that they wake run in the second, before the CPU is given away.
            tokio::task::yield_now().await;
            if has_event() {
                break;
            }
            tokio::task::yield_now().await;
            if has_event() || started_at.elapsed() >= WINDOW {
                break;
            }
            // The thread that will send the event might be waiting for this CPU.
            std::thread::yield_now();
        }
        self.end(started_at, Instant::now());
    }

    /// Whether to poll now.
    fn begin(&mut self, now: Instant, requests: usize) -> bool {
        if requests > 1 {
            self.resumes_at = self.resumes_at.max(now + PAUSE_AFTER_BATCH);
        }
        now >= self.resumes_at
    }

    /// Records the result of a poll. It was useless if it saw no event within the window, even if the thread was
    /// preempted.
    fn end(&mut self, started_at: Instant, now: Instant) {
        // A longer poll was preempted.
        self.polled += WINDOW.min(now - started_at);
        if now - started_at >= WINDOW {
            self.resumes_at = now + self.next_pause;
            self.next_pause = MAX_PAUSE.min(2 * self.next_pause);
        } else {
            self.next_pause = MIN_PAUSE.max(self.next_pause - self.next_pause / PAUSE_DECAY_DIVISOR);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const SOON: Duration = Duration::from_micros(200);

    /// Simulates ten seconds of rounds, each given as its number of requests and the time to the next event. Returns
    /// the percentage of rounds after which the loop polled.
    fn polled_percent(poll: &mut BusyPoll, now: &mut Instant, rounds: &[(usize, Duration)]) -> u32 {
        let (end, mut polled, mut all) = (*now + Duration::from_secs(10), 0, 0);
        for &(requests, gap) in rounds.iter().cycle() {
            if *now >= end {
                break;
            }
            if poll.begin(*now, requests) {
                poll.end(*now, *now + gap.min(WINDOW));
                polled += 1;
            }
            *now += gap;
            all += 1;
        }
        100 * polled / all
    }

    #[test]
    fn polling_only_happens_while_single_requests_arrive_in_quick_succession() {
        let mut now = Instant::now();
        let mut poll = BusyPoll::new(now);
        let mut percent = |rounds: &[_]| polled_percent(&mut poll, &mut now, rounds);
        let lone = [(1, SOON), (0, SOON), (0, SOON), (0, SOON)];
        assert_eq!(percent(&lone), 100);
        assert_eq!(percent(&[vec![(2, SOON)], lone.repeat(5)].concat()), 0, "some batches among them");
        assert!(percent(&lone) >= 90, "a pause ends");
        assert!(percent(&[(1, SOON), (0, SOON), (0, SOON), (0, 10 * WINDOW)]) < 10, "requests with time between them");
        let with_hiccups = [lone.repeat(25), vec![(0, 3 * WINDOW)]].concat();
        assert!(percent(&with_hiccups) >= 80, "rare delays cause short pauses");
    }

    #[tokio::test]
    async fn a_poll_lets_other_tasks_run_and_ends_without_an_event() {
        let mut poll = BusyPoll::new(Instant::now());
        let other = tokio::spawn(async {});
        let started_at = Instant::now();
        poll.wait(1, || false).await;
        assert!(other.is_finished());
        assert!(poll.resumes_at >= started_at + WINDOW + MIN_PAUSE, "it was useless");
    }

    #[tokio::test]
    async fn a_poll_ends_at_the_first_event() {
        let checks = Cell::new(0);
        BusyPoll::new(Instant::now()).wait(1, || checks.replace(checks.get() + 1) > 0).await;
        assert_eq!(checks.get(), 2);
    }
}
