//! The queue of operations for the writer thread.

use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, MutexGuard};

use bytes::Bytes;

use crate::raft::{Entry, Write, WriteToken};
use crate::store::StoreError;
use crate::types::Incarnation;

/// Maximum size of all queued operations, in bytes. Raft's limits on in-flight entries keep the queue far below this.
/// Exceeding the maximum is a bug in the caller, and the store then stops instead of letting the queue grow.
pub const MAX_QUEUED_BYTES: usize = 256 << 20;

/// Fixed overhead that each operation adds to the size of the queue, in bytes.
const OPERATION_BYTES: usize = 256;

/// A change to make durable.
#[derive(Debug)]
pub enum Operation {
    /// Adds a peer with its first write, as [`Store::create_peer`](crate::store::Store::create_peer) does.
    Create {
        /// The peer. It must not exist.
        incarnation: Incarnation,
        /// The node's description of the peer.
        record: Bytes,
        /// The peer's first write.
        bootstrap: Write,
    },
    /// Removes a peer, as [`Store::remove_peer`](crate::store::Store::remove_peer) does.
    Remove(Incarnation),
    /// A write of a peer. Dropped if the peer does not exist.
    Write(Incarnation, Write),
    /// Reclaims disk space, as [`Store::reclaim`](crate::store::Store::reclaim) does.
    Reclaim,
}

/// An operation that has become durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Completion {
    /// The peer was created, with its bootstrap write.
    Created(Incarnation),
    /// The peer was removed.
    Removed(Incarnation),
    /// The write with this token is durable.
    Written(Incarnation, WriteToken),
}

impl Operation {
    fn size_bytes(&self) -> usize {
        let entries = |write: &Write| write.entries.iter().map(Entry::size_bytes).sum::<usize>();
        OPERATION_BYTES
            + match self {
                Self::Create { record, bootstrap, .. } => record.len() + entries(bootstrap),
                Self::Remove(_) | Self::Reclaim => 0,
                Self::Write(_, write) => entries(write),
            }
    }
}

/// A bounded queue with many producers and one consumer. Producers never wait. The consumer takes all operations that
/// fit in a batch at once.
#[derive(Debug, Default)]
pub(in crate::store) struct WriteQueue {
    state: Mutex<QueueState>,
    changed: Condvar,
}

/// Invariant: `size_bytes` is the sum of the sizes of the operations, and at most [`MAX_QUEUED_BYTES`].
#[derive(Debug, Default)]
struct QueueState {
    operations: VecDeque<(Operation, usize)>,
    size_bytes: usize,
    /// Makes the next `take` return an empty list without waiting.
    is_interrupted: bool,
    /// Whether the consumer is asleep. Notifying a busy consumer would waste a system call, and a node with many busy
    /// clusters adds dozens of operations while one batch is being synced.
    is_idle: bool,
    status: QueueStatus,
}

impl QueueState {
    fn add(&mut self, operation: Operation) {
        let size_bytes = operation.size_bytes();
        if self.status != QueueStatus::Open {
            return;
        }
        if self.size_bytes + size_bytes > MAX_QUEUED_BYTES {
            self.status = QueueStatus::Overflowed;
        } else {
            self.size_bytes += size_bytes;
            self.operations.push_back((operation, size_bytes));
        }
    }
}

/// Whether the queue still accepts operations.
#[derive(Debug, Default, PartialEq, Eq)]
enum QueueStatus {
    #[default]
    Open,
    Closed,
    Overflowed,
}

impl WriteQueue {
    /// Adds an operation; drops it when the queue is closed.
    pub(in crate::store) fn push(&self, operation: Operation) {
        self.push_all([operation]);
    }

    /// Adds operations atomically, or drops them if the queue is closed. If they were pushed one by one, the consumer
    /// would wake up and sync the first operation alone, while the others wait.
    pub(in crate::store) fn push_all(&self, operations: impl IntoIterator<Item = Operation>) {
        let mut state = self.lock();
        for operation in operations {
            state.add(operation);
        }
        self.wake(state);
    }

    /// Makes the current or next call of `take` return an empty list.
    pub(in crate::store) fn interrupt(&self) {
        let mut state = self.lock();
        state.is_interrupted = true;
        self.wake(state);
    }

    /// Closes the queue. The consumer still gets the operations in it.
    pub(in crate::store) fn close(&self) {
        let mut state = self.lock();
        if state.status == QueueStatus::Open {
            state.status = QueueStatus::Closed;
        }
        self.wake(state);
    }

    /// Wakes the consumer if it is asleep.
    fn wake(&self, mut state: MutexGuard<'_, QueueState>) {
        let is_idle = std::mem::take(&mut state.is_idle);
        // Unlock first, because the consumer needs the lock as soon as it wakes up.
        drop(state);
        if is_idle {
            self.changed.notify_one();
        }
    }

    /// Closes the queue and drops the operations in it.
    pub(super) fn abandon(&self) {
        *self.lock() = QueueState { status: QueueStatus::Closed, ..QueueState::default() };
    }

    /// Waits for operations and returns as many as fit in `max_bytes`, but at least one. Returns an empty list after an
    /// [interrupt](Self::interrupt), and `None` once the queue is closed and empty. A consumer with other work
    /// (`is_busy`) does not wait and may get an empty list.
    ///
    /// # Errors
    /// [`StoreError::QueueFull`] once an operation has been dropped for exceeding [`MAX_QUEUED_BYTES`].
    pub(in crate::store) fn take(&self, max_bytes: usize, is_busy: bool) -> Result<Option<Vec<Operation>>, StoreError> {
        let is_idle = |state: &mut QueueState| {
            let is_open = state.status == QueueStatus::Open;
            state.is_idle = is_open && state.operations.is_empty() && !state.is_interrupted && !is_busy;
            state.is_idle
        };
        let mut state =
            self.changed.wait_while(self.lock(), is_idle).expect("no thread panics while it holds the queue");

        if state.status == QueueStatus::Overflowed {
            return Err(StoreError::QueueFull { max_bytes: MAX_QUEUED_BYTES });
        }
        if std::mem::take(&mut state.is_interrupted) {
            return Ok(Some(Vec::new()));
        }

        let mut taken = Vec::new();
        let mut left_bytes = max_bytes;
        while let Some((_, size_bytes)) = state.operations.front() {
            if !taken.is_empty() && *size_bytes > left_bytes {
                break;
            }
            let (operation, size_bytes) = state.operations.pop_front().expect("the front was just seen");
            left_bytes = left_bytes.saturating_sub(size_bytes);
            state.size_bytes -= size_bytes;
            taken.push(operation);
        }
        debug_assert_eq!(state.size_bytes == 0, state.operations.is_empty(), "only queued operations are counted");

        Ok((!taken.is_empty() || state.status == QueueStatus::Open).then_some(taken))
    }

    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock().expect("no thread panics while it holds the queue")
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::mpsc::channel;
    use std::time::{Duration, Instant};

    use super::*;

    fn tokens(operations: Option<Vec<Operation>>) -> Option<Vec<u64>> {
        let token = |operation| match operation {
            Operation::Write(_, write) => write.token.0,
            other => panic!("{other:?}"),
        };
        operations.map(|operations| operations.into_iter().map(token).collect())
    }

    fn write(token: u64) -> Operation {
        Operation::Write(Incarnation(1), Write::new(WriteToken(token)))
    }

    #[test]
    fn a_batch_takes_what_fits_and_at_least_one() {
        let queue = WriteQueue::default();
        (1..=5).for_each(|token| queue.push(write(token)));
        assert_eq!(tokens(queue.take(2 * OPERATION_BYTES, false).unwrap()), Some(vec![1, 2]));
        assert_eq!(tokens(queue.take(1, false).unwrap()), Some(vec![3]));
        queue.close();
        queue.push(write(6));
        assert_eq!(tokens(queue.take(MAX_QUEUED_BYTES, false).unwrap()), Some(vec![4, 5]));
        assert_eq!(tokens(queue.take(MAX_QUEUED_BYTES, false).unwrap()), None);
    }

    #[test]
    fn every_change_wakes_a_waiting_consumer() {
        const MAX_WAIT: Duration = Duration::from_secs(10);
        let queue = Arc::new(WriteQueue::default());
        let (taken, takes) = channel();
        let consumer = Arc::clone(&queue);
        std::thread::spawn(
            move || while taken.send(tokens(consumer.take(MAX_QUEUED_BYTES, false).unwrap())).is_ok() {},
        );

        let changes: [(&dyn Fn(), _); 4] = [
            (&|| queue.push(write(1)), Some(vec![1])),
            // Pushed together, so they share one sync.
            (&|| queue.push_all((2..=50).map(write)), Some((2..=50).collect())),
            (&|| queue.interrupt(), Some(Vec::new())),
            (&|| queue.close(), None),
        ];
        for (change, expected) in changes {
            let deadline = Instant::now() + MAX_WAIT;
            while !queue.lock().is_idle {
                assert!(Instant::now() < deadline, "the consumer does not wait before {expected:?}");
                std::thread::yield_now();
            }
            change();
            assert_eq!(takes.recv_timeout(MAX_WAIT), Ok(expected));
        }
    }

    #[test]
    fn an_overflow_is_an_error_and_the_excess_is_dropped() {
        let queue = WriteQueue::default();
        let record = Bytes::from(vec![0; MAX_QUEUED_BYTES / 2]);
        for _ in 0..2 {
            let bootstrap = Write::new(WriteToken(0));
            queue.push(Operation::Create { incarnation: Incarnation(1), record: record.clone(), bootstrap });
        }
        assert!(matches!(queue.take(1, false), Err(StoreError::QueueFull { .. })));
        assert!(queue.lock().size_bytes <= MAX_QUEUED_BYTES);
    }
}
