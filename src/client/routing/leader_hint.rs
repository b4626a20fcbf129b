//! The clients of a process tell each other who leads, so that each needs one handshake to reach the leader.
//!
//! Clients share a hint only if they trust the same CAs, and were given the same list of peers. It only selects among the
//! peers that a client already knows, and is dropped at the first doubt. So a wrong hint costs one attempt.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use tokio::sync::watch;

use crate::types::{Digest, PeerId};

/// An entry lasts only as long as a client follows its list.
static HINTS: Mutex<BTreeMap<Key, Weak<LeaderHint>>> = Mutex::new(BTreeMap::new());

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    ca_digest: Digest,
    given: Vec<PeerId>,
}

/// The peer that has last accepted a write or a session.
pub(in crate::client) struct LeaderHint {
    key: Key,
    leader: watch::Sender<Option<PeerId>>,
}

/// The changes of a hint from a certain moment on.
pub(in crate::client) struct LeaderChanges(watch::Receiver<Option<PeerId>>);

impl LeaderHint {
    pub(in crate::client) fn of(ca_digest: Digest, given: &[PeerId]) -> Arc<Self> {
        let key = Key { ca_digest, given: given.to_vec() };
        let mut hints = hints();
        if let Some(hint) = hints.get(&key).and_then(Weak::upgrade) {
            return hint;
        }

        let hint = Arc::new(Self { key: key.clone(), leader: watch::Sender::new(None) });
        hints.insert(key, Arc::downgrade(&hint));
        hint
    }

    pub(in crate::client) fn get(&self) -> Option<PeerId> {
        self.leader.borrow().clone()
    }

    pub(super) fn set(&self, leader: &PeerId) {
        self.leader.send_if_modified(|known| known.replace(leader.clone()).as_ref() != Some(leader));
    }

    pub(super) fn clear_if(&self, is_doubtful: impl FnOnce(&PeerId) -> bool) {
        self.leader.send_if_modified(|known| {
            known.take_if(|leader| is_doubtful(leader));
            // Those who wait for a leader need not wake up.
            false
        });
    }

    pub(super) fn changes(&self) -> LeaderChanges {
        LeaderChanges(self.leader.subscribe())
    }
}

impl Drop for LeaderHint {
    fn drop(&mut self) {
        let mut hints = hints();
        // Another client might have begun anew since the last reference went.
        if hints.get(&self.key).is_some_and(|hint| hint.strong_count() == 0) {
            hints.remove(&self.key);
        }
    }
}

impl LeaderChanges {
    /// Waits until one of these peers is found to lead.
    pub(in crate::client) async fn next_among(mut self, peers: &[PeerId]) -> PeerId {
        while self.0.changed().await.is_ok() {
            if let Some(leader) = &*self.0.borrow()
                && peers.contains(leader)
            {
                return leader.clone();
            }
        }
        std::future::pending().await
    }
}

fn hints() -> MutexGuard<'static, BTreeMap<Key, Weak<LeaderHint>>> {
    HINTS.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hint_is_for_one_list_and_its_cas_and_ends_with_its_users() {
        let peers: [PeerId; 2] = ["kv@a:1", "kv@b:1"].map(|peer| peer.parse().unwrap());
        let ca_digest = Digest::of(b"a CA");
        let hint = LeaderHint::of(ca_digest, &peers);
        hint.set(&peers[0]);
        assert_eq!(LeaderHint::of(ca_digest, &peers).get().as_ref(), Some(&peers[0]));
        assert_eq!(LeaderHint::of(ca_digest, &peers[..1]).get(), None);
        assert_eq!(LeaderHint::of(Digest::of(b"another CA"), &peers).get(), None);

        drop(hint);
        assert!(hints().keys().all(|key| key.ca_digest != ca_digest));
    }
}
