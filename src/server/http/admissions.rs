//! What the HTTP listener must know about a cluster before it forwards a request: whether the cluster admits anonymous
//! callers, and which component names the claims to keep.
//!
//! The event loop publishes each change as its peer applies it. So the listener needs no round trip, and requests
//! without credentials cost the event loop nothing unless a cluster admits them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use tokio::sync::{OnceCell, watch};

use crate::access::Rules;
use crate::feature_level::FeatureLevel;
use crate::protocol::fleet::RemoteAdmission;
use crate::types::{ClusterId, Digest};

/// One [`Admission`] for each peer of this node, by the peer's name. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Admissions {
    by_peer: Arc<RwLock<BTreeMap<String, watch::Sender<Arc<Admission>>>>>,
    /// The names of former and lost peers whose clusters run on other nodes.
    elsewhere: Arc<RwLock<BTreeSet<String>>>,
    /// Set while the node might have lost peers whose names it does not know yet.
    may_lack_names: Arc<AtomicBool>,
    /// Set while a node that has started empty gives leaders time to reach it.
    awaits_leaders: Arc<AtomicBool>,
}

/// How a cluster admits callers, as of the last entry that this node's peer has applied. While it replays its log after
/// a restart, what that might still change is `None`.
pub(crate) struct Admission {
    pub(crate) cluster: ClusterId,
    pub(crate) component: Option<Digest>,
    pub(crate) admits_anonymous: Option<bool>,
    pub(crate) level: FeatureLevel,
    /// The component's rules, with the claims that it uses. The listener fills this in.
    pub(crate) rules: OnceCell<Rules>,
}

impl Admission {
    pub(crate) fn is_complete(&self) -> bool {
        self.for_other_nodes(self.cluster).is_some()
    }

    /// What a node without a peer gets to know. `None` if this is another cluster, or the peer does not know yet.
    pub(crate) fn for_other_nodes(&self, cluster: ClusterId) -> Option<RemoteAdmission> {
        let (component, admits_anonymous) = (self.component?, self.admits_anonymous?);
        (self.cluster == cluster).then_some(RemoteAdmission { component, admits_anonymous, level: self.level })
    }
}

impl Admissions {
    pub(crate) fn publish(&self, peer: &str, admission: Admission) {
        let admission = Arc::new(admission);
        let mut by_peer = self.by_peer.write().unwrap_or_else(PoisonError::into_inner);
        let sender =
            by_peer.entry(peer.to_owned()).or_insert_with(|| watch::Sender::new(Arc::clone(&admission))).clone();
        // Waking thousands of streams must not block readers.
        drop(by_peer);
        sender.send_replace(admission);
    }

    pub(crate) fn remove(&self, peer: &str) {
        let removed = self.by_peer.write().unwrap_or_else(PoisonError::into_inner).remove(peer);
        drop(removed);
    }

    pub(crate) fn set_elsewhere(&self, names: BTreeSet<String>, may_lack_names: bool) {
        *self.elsewhere.write().unwrap_or_else(PoisonError::into_inner) = names;
        self.may_lack_names.store(may_lack_names, Ordering::Release);
    }

    pub(crate) fn set_awaits_leaders(&self, awaits_leaders: bool) {
        self.awaits_leaders.store(awaits_leaders, Ordering::Release);
    }

    /// Check this before [`is_elsewhere`](Self::is_elsewhere), since names arrive before it is cleared.
    pub(crate) fn may_lack_names(&self) -> bool {
        // Without seed nodes, a wiped node looks like a new one. The wait ends with its first peer, so that a new
        // installation gives final answers as soon as it serves.
        let is_empty = || self.by_peer.read().unwrap_or_else(PoisonError::into_inner).is_empty();
        self.awaits_leaders.load(Ordering::Acquire) && is_empty() || self.may_lack_names.load(Ordering::Acquire)
    }

    pub(crate) fn add_elsewhere(&self, name: &str) {
        self.elsewhere.write().unwrap_or_else(PoisonError::into_inner).insert(name.to_owned());
    }

    pub(crate) fn is_elsewhere(&self, name: &str) -> bool {
        self.elsewhere.read().unwrap_or_else(PoisonError::into_inner).contains(name)
    }

    /// The admission of a peer, which the receiver follows until the peer is removed.
    pub(crate) fn of(&self, peer: &str) -> Option<watch::Receiver<Arc<Admission>>> {
        self.by_peer.read().unwrap_or_else(PoisonError::into_inner).get(peer).map(watch::Sender::subscribe)
    }
}
