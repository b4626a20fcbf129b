//! Limits the resources that one identity can hold on a node, over all its connections: unanswered requests, and the
//! bytes of requests and replies. Bytes are charged from their arrival until the reply is written, because QUIC's flow
//! control limits only unread bytes.
//!
//! The transport limits connections, and each session limits its own requests.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use crate::transport::{MemoryBudget, Role};

/// Maximum number of unanswered requests of one identity.
const MAX_REQUESTS: usize = 16_384;

/// Maximum total size of one identity's requests and replies, in bytes.
const MAX_BYTES: usize = 128 << 20;

/// The quotas of all connected identities. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Quotas {
    shared: Arc<Mutex<ByIdentity>>,
}

#[derive(Default)]
struct ByIdentity {
    quotas: BTreeMap<Role, Weak<Quota>>,
    /// The number of quotas at which those that have ended are next removed, which visits all of them.
    prune_at: usize,
}

/// The quota of one identity.
pub(super) struct Quota {
    requests: AtomicUsize,
    bytes: MemoryBudget,
}

/// Requests that count against a quota until they are released or this is dropped.
pub(super) struct RequestPermits {
    quota: Arc<Quota>,
    count: usize,
}

impl Quotas {
    /// Returns the quota of an identity, which its connections share.
    pub(super) fn of(&self, identity: &Role) -> Arc<Quota> {
        let ByIdentity { quotas, prune_at } = &mut *self.shared.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(quota) = quotas.get(identity).and_then(Weak::upgrade) {
            return quota;
        }
        if quotas.len() >= *prune_at {
            quotas.retain(|_, quota| quota.strong_count() > 0);
            *prune_at = 2 * quotas.len();
        }
        let quota = Arc::new(Quota { requests: AtomicUsize::new(0), bytes: MemoryBudget::new(MAX_BYTES) });
        quotas.insert(identity.clone(), Arc::downgrade(&quota));
        quota
    }
}

impl Quota {
    /// Counts a request, unless there are too many.
    pub(super) fn permit(self: &Arc<Self>) -> Option<RequestPermits> {
        let mut permits = self.permits();
        permits.acquire().then_some(permits)
    }

    /// Returns permits that count no request yet.
    pub(super) fn permits(self: &Arc<Self>) -> RequestPermits {
        RequestPermits { quota: Arc::clone(self), count: 0 }
    }

    /// Returns the budget for the bytes of requests and replies.
    pub(super) fn bytes(&self) -> &MemoryBudget {
        &self.bytes
    }
}

impl RequestPermits {
    /// Counts a request, and returns false if there are too many. The request must be released in either case.
    pub(super) fn acquire(&mut self) -> bool {
        self.count += 1;
        self.quota.requests.fetch_add(1, Ordering::Relaxed) < MAX_REQUESTS
    }

    pub(super) fn release(&mut self) {
        self.count -= 1;
        self.quota.requests.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Drop for RequestPermits {
    fn drop(&mut self) {
        self.quota.requests.fetch_sub(self.count, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_of_one_identity_share_a_quota() {
        let quotas = Quotas::default();
        let [ann, bob] = ["zraft://client/ann", "zraft://client/bob"].map(|uri| Role::from_uri(uri).unwrap());
        let (first, second, other) = (quotas.of(&ann), quotas.of(&ann), quotas.of(&bob));
        let permits: Vec<_> = (0..MAX_REQUESTS).map(|_| first.permit().unwrap()).collect();
        assert!(second.permit().is_none() && second.permit().is_none());
        assert!(other.permit().is_some());
        drop(permits);
        assert!(second.permit().is_some());
        let mut charge = second.bytes().charge();
        assert!(charge.add(MAX_BYTES) && !first.bytes().charge().add(1));
        drop((first, second));
        assert!(quotas.of(&ann).bytes().charge().add(1), "the quota of an identity ends with its last connection");
    }
}
