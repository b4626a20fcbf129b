//! Shows the progress of a long operation as one line on standard error, which is overwritten in place and removed at
//! the end. Prints nothing unless standard error is a terminal.

use std::io::{IsTerminal as _, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::cli::common::{printable, units};

/// The interval between updates. An operation that finishes sooner shows no progress.
const INTERVAL: Duration = Duration::from_millis(500);

/// Longer lines are truncated, because a line that wraps cannot be overwritten.
const MAX_LINE_CHARS: usize = 79;

static IS_HIDDEN: AtomicBool = AtomicBool::new(false);

/// Shows no progress from now on. Concurrent operations would overwrite each other's line.
pub(in crate::cli) fn hide() {
    IS_HIDDEN.store(true, Ordering::Relaxed);
}

/// The progress line of one operation.
pub(in crate::cli) struct Progress {
    is_terminal: bool,
    began: Instant,
    /// When the line was last written.
    written: Instant,
    has_line: bool,
}

impl Progress {
    pub(in crate::cli) fn begin() -> Self {
        let now = Instant::now();
        Self {
            is_terminal: !IS_HIDDEN.load(Ordering::Relaxed) && std::io::stderr().is_terminal(),
            began: now,
            written: now,
            has_line: false,
        }
    }

    /// Updates the line, unless it was updated recently.
    pub(in crate::cli) fn show(&mut self, what: impl FnOnce() -> String) {
        if !self.is_terminal || self.written.elapsed() < INTERVAL {
            return;
        }
        let line = line(&what(), self.began.elapsed());
        // Progress is optional, so errors are ignored.
        let _ = write!(std::io::stderr(), "\r{line}\x1b[K");
        (self.written, self.has_line) = (Instant::now(), true);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.has_line {
            let _ = write!(std::io::stderr(), "\r\x1b[K");
        }
    }
}

/// Waits for a call, and meanwhile shows what `describe` returns.
pub(in crate::cli) async fn during<T>(call: impl Future<Output = T>, mut describe: impl AsyncFnMut() -> String) -> T {
    let mut progress = Progress::begin();
    if !progress.is_terminal {
        return call.await;
    }
    let mut call = std::pin::pin!(call);
    loop {
        let next = async {
            tokio::time::sleep(INTERVAL).await;
            describe().await
        };
        tokio::select! {
            biased;
            result = &mut call => return result,
            what = next => progress.show(|| what),
        }
    }
}

/// Formats how many bytes of a total are done.
pub(in crate::cli) fn amount(done_bytes: u64, total_bytes: u64) -> String {
    let percent = u128::from(done_bytes) * 100 / u128::from(total_bytes.max(1));
    format!("{} of {}, {}%", units::size(done_bytes), units::size(total_bytes), percent.min(100))
}

fn line(what: &str, elapsed: Duration) -> String {
    let time = format!(", {} s", elapsed.as_secs());
    let what: String = printable::in_line(what.as_bytes()).chars().take(MAX_LINE_CHARS - time.len()).collect();
    what + &time
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_stays_a_line() {
        assert_eq!(line("compiling", Duration::from_millis(12_900)), "compiling, 12 s");
        let long = line(&"\x1b[2J\n".repeat(50), Duration::from_secs(100));
        assert!(long.chars().count() == MAX_LINE_CHARS && long.ends_with(", 100 s"), "{long}");
        assert!(!long.contains(char::is_control), "{long:?}");
    }

    #[test]
    fn an_amount_has_a_share_whatever_was_announced() {
        assert_eq!(amount(512 << 10, 2 << 20), "512.0 KiB of 2.0 MiB, 25%");
        assert_eq!(amount(3, 2), "3 bytes of 2 bytes, 100%");
        assert_eq!(amount(0, 0), "0 bytes of 0 bytes, 0%");
    }
}
