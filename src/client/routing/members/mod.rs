//! Follows clusters when their members change.
//!
//! For each list of peers that a client is given, one task (`watcher`) learns the current members. All sessions and
//! calls with that list share it. It outlives them, so that a program can open its next session with the same list.
//!
//! A list is forgotten once its cluster is gone, or another one has taken its place. The next session then starts
//! afresh, as it would in a new process. Running sessions stay with their cluster.

mod view;
mod watcher;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use crate::types::PeerId;

/// Maximum number of clusters that a client follows while nothing uses them.
const MAX_UNUSED: usize = 256;

/// Maximum number of clusters whose changes are pushed to a client. Each takes a stream. Further clusters are polled.
const MAX_PUSHED: usize = 16;

/// The peers to ask for one cluster. Its watcher runs as long as there is a clone of this.
pub(in crate::client) type Members = watch::Receiver<Vec<PeerId>>;

/// The clusters that a client follows, by the peers that it was given.
pub(in crate::client) struct Directory {
    /// Light sessions can be created outside of a runtime.
    runtime: Handle,
    push_slots: Arc<Semaphore>,
    clusters: Mutex<BTreeMap<Vec<PeerId>, Followed>>,
}

struct Followed {
    members: Members,
    sender: watch::Sender<Vec<PeerId>>,
    used_at: Instant,
}

impl Directory {
    pub(in crate::client) fn new() -> Self {
        Self {
            runtime: Handle::current(),
            push_slots: Arc::new(Semaphore::new(MAX_PUSHED)),
            clusters: Mutex::default(),
        }
    }

    /// Returns the members for a list of peers. If they need a new watcher, also returns the sender for it.
    fn entry(&self, given: &[PeerId]) -> (Members, Option<watch::Sender<Vec<PeerId>>>) {
        let mut clusters = self.clusters();
        // A cluster that has given up a name has no claim to it: another one might have taken its place.
        let has_given_name = |member: &PeerId| given.iter().any(|peer| peer.name() == member.name());
        if let Some(followed) = clusters.get_mut(given)
            && followed.members.borrow().iter().any(has_given_name)
        {
            followed.used_at = Instant::now();
            return (followed.members.clone(), None);
        }

        let unused = clusters.iter().filter(|(_, followed)| followed.sender.receiver_count() == 1);
        let mut unused: Vec<_> = unused.map(|(given, followed)| (followed.used_at, given.clone())).collect();
        unused.sort_unstable();
        for (_, oldest) in unused.iter().rev().skip(MAX_UNUSED) {
            clusters.remove(oldest);
        }

        let (sender, members) = watch::channel(given.to_vec());
        let followed = Followed { members: members.clone(), sender: sender.clone(), used_at: Instant::now() };
        clusters.insert(given.to_vec(), followed);
        (members, Some(sender))
    }

    /// Forgets the list whose watcher has this sender.
    fn forget(&self, sender: &watch::Sender<Vec<PeerId>>) {
        self.clusters().retain(|_, followed| !followed.sender.same_channel(sender));
    }

    fn clusters(&self) -> MutexGuard<'_, BTreeMap<Vec<PeerId>, Followed>> {
        self.clusters.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
