//! The lines that wait for standard error. A reader that stalls then blocks one thread, and no cluster.
//!
//! tracing-appender does the same, but bounds its queue in lines, and does not report a gap in the log.

use std::collections::VecDeque;
use std::io::{ErrorKind, Write};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Once this many bytes wait, further lines are dropped until half of them are written. So a slow reader gets few gaps.
const MAX_QUEUED_BYTES: usize = 4 << 20;

/// The additional room for lines of [`Priority::High`].
const RESERVED_BYTES: usize = 64 << 10;

/// The pause before another attempt, if standard error is full and another process has made it non-blocking.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Priority {
    Normal,
    /// The line explains a gap in the log, or its end.
    High,
}

#[derive(Default)]
pub(super) struct Queue {
    state: Mutex<State>,
    has_lines: Condvar,
    is_idle: Condvar,
}

#[derive(Default)]
struct State {
    lines: VecDeque<Line>,
    bytes: usize,
    /// The number of dropped lines that have not been reported.
    dropped: usize,
    /// The number of lines whose writes have failed in a row, as on a full disk.
    failed: usize,
    /// Whether the output ends in the middle of a line.
    is_torn: bool,
    writing_since: Option<Instant>,
}

struct Line {
    text: Vec<u8>,
    priority: Priority,
}

impl Queue {
    /// Adds a line, or counts it as dropped. Never waits for the reader.
    pub(super) fn push(&self, text: &[u8], priority: Priority) {
        let mut state = self.lock();
        let has_room = match priority {
            Priority::Normal => state.bytes < MAX_QUEUED_BYTES && state.dropped == 0,
            Priority::High => state.bytes < MAX_QUEUED_BYTES + RESERVED_BYTES,
        };
        if !has_room {
            state.dropped += 1;
            return;
        }

        if state.lines.is_empty() {
            self.has_lines.notify_one();
        }
        state.bytes += text.len();
        state.lines.push_back(Line { text: text.to_vec(), priority });
    }

    /// Waits for a line, and writes it. At the end of a gap, `report` gets the number of dropped lines, and may push one.
    pub(super) fn write_next(&self, out: &mut impl Write, report: impl Fn(usize)) {
        let state = self.has_lines.wait_while(self.lock(), |state| state.lines.is_empty());
        let mut state = state.unwrap_or_else(PoisonError::into_inner);
        let line = state.lines.pop_front().expect("it has waited for one");
        state.bytes -= line.text.len();
        state.writing_since = Some(Instant::now());
        let dropped = if state.bytes <= MAX_QUEUED_BYTES / 2 { std::mem::take(&mut state.dropped) } else { 0 };
        let text = if state.is_torn { [b"\n", &line.text[..]].concat() } else { line.text };
        drop(state);

        if dropped > 0 {
            report(dropped);
        }
        let written = write_patiently(out, &text);
        let failed = self.lock().note_write(&text, written);
        if failed > 0 {
            report(failed);
        }

        let mut state = self.lock();
        state.writing_since = None;
        if state.lines.is_empty() {
            self.is_idle.notify_all();
        }
    }

    /// Waits until all lines are written. The timeout includes the time for which the reader has already stalled.
    pub(super) fn flush(&self, timeout: Duration) {
        let state = self.lock();
        let stalled = state.writing_since.map_or(Duration::ZERO, |since| since.elapsed());
        let is_busy = |state: &mut State| state.writing_since.is_some() || !state.lines.is_empty();
        drop(self.is_idle.wait_timeout_while(state, timeout.saturating_sub(stalled), is_busy));
    }

    /// Drops the waiting lines, except the last one and those of high priority.
    pub(super) fn skip_to_end(&self) {
        let mut state = self.lock();
        let before = state.lines.len();
        let last = state.lines.pop_back();
        state.lines.retain(|line| line.priority == Priority::High);
        state.lines.extend(last);

        state.dropped += before - state.lines.len();
        state.bytes = state.lines.iter().map(|line| line.text.len()).sum();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Records how many bytes of a line were written. Returns the number of lost lines if this one has ended a gap.
    fn note_write(&mut self, text: &[u8], written: usize) -> usize {
        if written == text.len() {
            self.is_torn = false;
            return std::mem::take(&mut self.failed);
        }
        if let Some(last) = text[..written].last() {
            self.is_torn = *last != b'\n';
        }
        self.failed += 1;
        0
    }
}

/// Returns how many bytes were written before an error. With one write each, lines stay whole in a pipe that processes
/// share.
fn write_patiently(out: &mut impl Write, text: &[u8]) -> usize {
    let mut written = 0;
    while written < text.len() {
        match out.write(&text[written..]) {
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => std::thread::sleep(RETRY_PAUSE),
            Ok(0) | Err(_) => break,
            Ok(count) => written += count,
        }
    }
    written
}

#[cfg(test)]
mod tests {
    use super::*;

    const CAPACITY: usize = MAX_QUEUED_BYTES / 1024;

    /// A queue that has dropped seven lines, and then got an error.
    fn overflowed() -> Queue {
        let queue = Queue::default();
        for _ in 0..CAPACITY + 7 {
            queue.push(&[b'.'; 1024], Priority::Normal);
        }
        queue.push(b"error, ", Priority::High);
        queue
    }

    fn drain(queue: &Queue) -> String {
        let mut written = Vec::new();
        while !queue.lock().lines.is_empty() {
            queue.write_next(&mut written, |count| queue.push(format!("{count} dropped").as_bytes(), Priority::High));
        }
        String::from_utf8(written).unwrap()
    }

    #[test]
    fn a_full_queue_counts_what_it_drops_and_has_room_for_the_last_error() {
        let queue = overflowed();
        assert_eq!(&drain(&queue)[MAX_QUEUED_BYTES..], "error, 7 dropped");

        queue.push(b"later", Priority::Normal);
        assert_eq!(drain(&queue), "later");
    }

    #[test]
    fn lines_that_a_full_disk_has_lost_are_reported_on_a_new_line() {
        let queue = Queue::default();
        let mut disk = [0; 6];
        let mut room = &mut disk[..];
        for line in ["one\n", "two\n", "three\n"] {
            queue.push(line.as_bytes(), Priority::Normal);
            queue.write_next(&mut room, |_| panic!("the gap has not ended"));
        }
        assert_eq!(&disk, b"one\ntw");

        queue.push(b"four\n", Priority::Normal);
        assert_eq!(drain(&queue), "\nfour\n2 dropped");
    }

    #[test]
    fn a_non_blocking_pipe_loses_nothing() {
        /// Takes one byte at every other attempt.
        struct Pipe(usize);
        impl Write for Pipe {
            fn write(&mut self, _: &[u8]) -> std::io::Result<usize> {
                self.0 += 1;
                if self.0.is_multiple_of(2) { Ok(1) } else { Err(ErrorKind::WouldBlock.into()) }
            }
            fn flush(&mut self) -> std::io::Result<()> {
                Ok(())
            }
        }
        assert_eq!(write_patiently(&mut Pipe(0), b"one"), 3);
    }

    #[test]
    fn the_last_error_can_overtake_a_backlog() {
        let queue = overflowed();
        queue.skip_to_end();
        assert_eq!(drain(&queue), format!("error, {} dropped", CAPACITY + 7));
    }
}
