//! Tracks how many machines are still starting after the node's startup, for the log and `zraft status`.
//!
//! This takes a while on a node with many peers, since each worker thread builds one machine at a time.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::types::Incarnation;

/// Minimum time between two progress lines in the log.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// The peers found at startup whose machines are not ready yet.
pub(crate) struct StartupProgress {
    waiting: BTreeSet<Incarnation>,
    total: usize,
    started_at: Instant,
    logged_at: Instant,
}

impl StartupProgress {
    pub(crate) fn new(found: impl IntoIterator<Item = Incarnation>, now: Instant) -> Self {
        let waiting: BTreeSet<_> = found.into_iter().collect();
        Self { total: waiting.len(), waiting, started_at: now, logged_at: now }
    }

    /// Returns how many machines are still starting.
    pub(crate) fn waiting(&self) -> u64 {
        self.waiting.len() as u64
    }

    /// Whether this peer's machine is still starting.
    pub(crate) fn is_waiting(&self, incarnation: Incarnation) -> bool {
        self.waiting.contains(&incarnation)
    }

    /// Records that a peer's machine has started, or never will.
    pub(crate) fn done(&mut self, incarnation: Incarnation, now: Instant) {
        if !self.waiting.remove(&incarnation) {
            return;
        }
        let (done, total) = (self.total - self.waiting.len(), self.total);
        if self.waiting.is_empty() {
            let took_ms = now.duration_since(self.started_at).as_millis();
            tracing::info!(peers = total, took_ms, "all machines are started");
        } else if now.duration_since(self.logged_at) >= LOG_INTERVAL {
            self.logged_at = now;
            tracing::info!("{done} of {total} machines are started");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn startup_is_complete_once_every_machine_has_started() {
        let now = Instant::now();
        let mut progress = StartupProgress::new([1, 2].map(Incarnation), now);
        progress.done(Incarnation(1), now);
        progress.done(Incarnation(1), now);
        progress.done(Incarnation(7), now);
        assert_eq!(progress.waiting(), 1);
        progress.done(Incarnation(2), now);
        assert_eq!(progress.waiting(), 0);
    }
}
