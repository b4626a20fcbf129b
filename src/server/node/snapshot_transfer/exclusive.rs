//! Ensures that a peer receives only one snapshot at a time.
//!
//! A later offer replaces an earlier one, whose connection might be dead without this node knowing. However, a snapshot
//! from an earlier term never replaces one from a later term.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

use crate::types::{Incarnation, Term};

/// How long a replaced transfer may take to release its file.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// The per-peer locks for receiving snapshots.
#[derive(Default)]
pub(super) struct ReceiveLocks {
    holders: Mutex<BTreeMap<Incarnation, LockHolder>>,
}

/// A transfer's exclusive right to receive a snapshot for a peer.
pub(super) struct ReceiveLock<'a> {
    locks: &'a ReceiveLocks,
    peer: Incarnation,
    cancelled: oneshot::Receiver<()>,
}

/// The transfer that holds a lock.
struct LockHolder {
    /// The term of the leader that sends the snapshot.
    term: Term,
    /// `None` once the transfer has been asked to release the lock.
    cancel: Option<oneshot::Sender<()>>,
    /// Closed once the lock is released.
    released: Arc<Semaphore>,
}

impl ReceiveLocks {
    /// Acquires a peer's lock. Asks the current holder to release it, or fails if the holder has a later term.
    pub(super) async fn take(&self, peer: Incarnation, term: Term) -> Result<ReceiveLock<'_>, &'static str> {
        loop {
            let released = match self.try_take(peer, term)? {
                Ok(lock) => return Ok(lock),
                Err(released) => released,
            };
            // The semaphore has no permits: this returns when it is closed.
            if timeout(RELEASE_TIMEOUT, released.acquire()).await.is_err() {
                return Err("an earlier transfer does not release the peer's snapshot file");
            }
        }
    }

    /// Takes the lock, or returns the semaphore that the current holder closes when it releases the lock.
    fn try_take(&self, peer: Incarnation, term: Term) -> Result<Result<ReceiveLock<'_>, Arc<Semaphore>>, &'static str> {
        let mut holders = self.lock();
        if let Some(holder) = holders.get_mut(&peer) {
            if term < holder.term {
                return Err("a later leader's snapshot is being received");
            }
            // Sending only fails if the transfer is already ending.
            holder.cancel.take().map(|cancel| cancel.send(()));
            return Ok(Err(Arc::clone(&holder.released)));
        }
        let (cancel, cancelled) = oneshot::channel();
        holders.insert(peer, LockHolder { term, cancel: Some(cancel), released: Arc::new(Semaphore::new(0)) });
        Ok(Ok(ReceiveLock { locks: self, peer, cancelled }))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Incarnation, LockHolder>> {
        self.holders.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ReceiveLock<'_> {
    /// Waits until another transfer wants the lock.
    pub(super) async fn cancelled(&mut self) {
        if (&mut self.cancelled).await.is_err() {
            std::future::pending().await
        }
    }
}

impl Drop for ReceiveLock<'_> {
    fn drop(&mut self) {
        if let Some(holder) = self.locks.lock().remove(&self.peer) {
            holder.released.close();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: Incarnation = Incarnation(1);

    #[tokio::test]
    async fn a_later_offer_replaces_an_earlier_one_unless_its_term_is_lower() {
        let locks = ReceiveLocks::default();
        let mut first = locks.take(PEER, Term(2)).await.unwrap();
        let other = locks.take(Incarnation(2), Term(1)).await.unwrap();
        assert!(locks.take(PEER, Term(1)).await.is_err());
        let second = async { locks.take(PEER, Term(2)).await.unwrap() };
        let releasing = async {
            first.cancelled().await;
            drop(first);
        };
        let (second, ()) = tokio::join!(second, releasing);
        drop((second, other));
        assert!(locks.lock().is_empty());
    }
}
