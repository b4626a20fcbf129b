//! What all clients of this process know about a node together.
//!
//! A process with thousands of clients can be so busy that each of them finds the node slow. If they all concluded that
//! it is down, and dialed other nodes, the handshakes would keep the process busy for good. So they take turns to dial,
//! and are more patient with a node that others hear from.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tokio::runtime::{self, Handle};
use tokio::sync::{Notify, Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};

use crate::types::NodeAddr;

/// Maximum number of concurrent handshakes with one node. That keeps a CPU busy, and leaves the node room for others.
const MAX_DIALS: usize = 32;

/// How long a client waits for its turn to dial a node that answers others. It must cover the handshakes of tens of
/// thousands of clients, since each that gives up dials another node as well.
pub(in crate::client) const MAX_WAIT_FOR_TURN: Duration = Duration::from_secs(120);

static NODES: Mutex<BTreeMap<NodeAddr, Weak<NodeActivity>>> = Mutex::new(BTreeMap::new());

pub(in crate::client) struct NodeActivity {
    node: NodeAddr,
    dials: Semaphore,
    created_at: Instant,
    /// When the node was last heard, in microseconds after the creation. Zero if it never was.
    heard_us: AtomicU64,
    exit_watches: Mutex<Vec<Weak<ExitWatch>>>,
}

/// What the streams to one process share, to notice its exit.
pub(in crate::client) struct ExitWatch {
    /// The node's name can resolve to a new address while streams still wait for the old one.
    remote: SocketAddr,
    /// A runtime that is not being driven must not hold up the streams of another.
    runtime: runtime::Id,
    /// Has one permit, for the stream that watches.
    pub(in crate::client) turn: Semaphore,
    pub(in crate::client) ended: Notify,
}

impl NodeActivity {
    pub(in crate::client) fn of(node: &NodeAddr) -> Arc<Self> {
        let mut nodes = nodes();
        nodes.get(node).and_then(Weak::upgrade).unwrap_or_else(|| {
            let activity = Arc::new(Self {
                node: node.clone(),
                dials: Semaphore::new(MAX_DIALS),
                created_at: Instant::now(),
                heard_us: AtomicU64::new(0),
                exit_watches: Mutex::default(),
            });
            nodes.insert(node.clone(), Arc::downgrade(&activity));
            activity
        })
    }

    /// Records that the node has completed a handshake, or sent a frame.
    pub(in crate::client) fn note_answer(&self, now: Instant) {
        let now_us = u64::try_from((now - self.created_at).as_micros()).unwrap_or(u64::MAX);
        self.heard_us.store(now_us.max(1), Ordering::Relaxed);
    }

    pub(in crate::client) fn heard_at(&self) -> Option<Instant> {
        let heard_us = self.heard_us.load(Ordering::Relaxed);
        (heard_us > 0).then(|| self.created_at + Duration::from_micros(heard_us))
    }

    pub(in crate::client) fn was_heard_since(&self, time: Instant) -> bool {
        self.heard_at().is_some_and(|heard_at| heard_at > time)
    }

    /// Returns the watch for the node's process at this address.
    pub(in crate::client) fn exit_watch(&self, remote: SocketAddr) -> Arc<ExitWatch> {
        let runtime = Handle::current().id();
        let mut watches = self.exit_watches.lock().unwrap_or_else(PoisonError::into_inner);
        watches.retain(|watch| watch.strong_count() > 0);
        let is_same = |watch: &Arc<ExitWatch>| watch.remote == remote && watch.runtime == runtime;
        if let Some(watch) = watches.iter().filter_map(Weak::upgrade).find(is_same) {
            return watch;
        }

        let watch = Arc::new(ExitWatch { remote, runtime, turn: Semaphore::new(1), ended: Notify::new() });
        watches.push(Arc::downgrade(&watch));
        watch
    }

    /// Whether a new attempt to dial would have to wait for its turn.
    pub(in crate::client) fn is_crowded(&self) -> bool {
        self.dials.available_permits() == 0
    }

    /// Waits for a turn to dial. Returns `None` if the node has answered nobody for `silence_timeout`.
    pub(in crate::client) async fn turn_to_dial(&self, silence_timeout: Duration) -> Option<SemaphorePermit<'_>> {
        let (mut turn, began) = (pin!(self.dials.acquire()), Instant::now());
        while began.elapsed() < MAX_WAIT_FOR_TURN {
            let since = Instant::now();
            match timeout(silence_timeout, turn.as_mut()).await {
                Ok(permit) => return permit.ok(),
                Err(_) if self.was_heard_since(since) => {}
                Err(_) => break,
            }
        }
        None
    }
}

impl Drop for NodeActivity {
    fn drop(&mut self) {
        let mut nodes = nodes();
        // Another client might have begun anew since the last reference went.
        if nodes.get(&self.node).is_some_and(|activity| activity.strong_count() == 0) {
            nodes.remove(&self.node);
        }
    }
}

fn nodes() -> MutexGuard<'static, BTreeMap<NodeAddr, Weak<NodeActivity>>> {
    NODES.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SILENCE: Duration = Duration::from_millis(5);

    #[tokio::test]
    async fn clients_wait_for_their_turn_only_while_the_node_answers_others() {
        let address: NodeAddr = "activity.test:1".parse().unwrap();
        let (node, same) = (NodeActivity::of(&address), NodeActivity::of(&address));
        let turns = node.dials.try_acquire_many(MAX_DIALS as u32).unwrap();
        assert!(same.turn_to_dial(SILENCE).await.is_none());

        // An answer in the future is more recent than any check.
        node.heard_us.store(u64::from(u32::MAX), Ordering::Relaxed);
        {
            let mut waiting = pin!(same.turn_to_dial(SILENCE));
            assert!(timeout(4 * SILENCE, waiting.as_mut()).await.is_err());
            drop(turns);
            assert!(waiting.await.is_some());
        }

        drop((node, same));
        assert!(!nodes().contains_key(&address));
    }
}
