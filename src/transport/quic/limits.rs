//! Limits on the number of accepted connections, in total and per identity.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use crate::transport::pki::identity::Role;

/// Bounds on accepted connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of connections from all clients and admins together. Nodes do not count, so clients cannot lock
    /// them out.
    pub clients: usize,
    /// Maximum number of connections per client or admin identity.
    pub per_client: usize,
    /// Maximum number of connections per node, across all protocols. The connections of a killed process count until
    /// they time out.
    pub per_node: usize,
    /// Handshake timeout, which keeps silent clients from holding memory.
    pub handshake: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self { clients: 4096, per_client: 256, per_node: 64, handshake: Duration::from_secs(5) }
    }
}

/// Counts the accepted connections that are still in use.
#[derive(Debug)]
pub(super) struct ConnectionLimiter {
    limits: Limits,
    counts: Mutex<Counts>,
}

#[derive(Debug, Default)]
struct Counts {
    clients: usize,
    by_identity: BTreeMap<Role, usize>,
}

/// One connection's slot in the [`ConnectionLimiter`]. Dropping it frees the slot.
#[derive(Debug)]
pub(super) struct ConnectionPermit {
    limiter: Arc<ConnectionLimiter>,
    role: Role,
}

impl ConnectionLimiter {
    pub(super) fn new(limits: Limits) -> Arc<Self> {
        Arc::new(Self { limits, counts: Mutex::default() })
    }

    /// Admits one more connection of `role`, or returns the limit that forbids it.
    pub(super) fn admit(self: &Arc<Self>, role: &Role) -> Result<ConnectionPermit, String> {
        let mut counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        let held = counts.by_identity.get(role).copied().unwrap_or(0);
        let allowed = if role.is_node() { self.limits.per_node } else { self.limits.per_client };
        if held >= allowed {
            return Err(format!("{role} has {held} connections, the most that one identity may have here"));
        }
        if !role.is_node() {
            if counts.clients >= self.limits.clients {
                return Err(format!("this node has {} client connections, the most it serves", counts.clients));
            }
            counts.clients += 1;
        }
        counts.by_identity.insert(role.clone(), held + 1);
        Ok(ConnectionPermit { limiter: Arc::clone(self), role: role.clone() })
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut counts = self.limiter.counts.lock().unwrap_or_else(PoisonError::into_inner);
        counts.clients -= usize::from(!self.role.is_node());
        match counts.by_identity.get_mut(&self.role) {
            Some(held) if *held > 1 => *held -= 1,
            _ => drop(counts.by_identity.remove(&self.role)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_connections_free_their_place_and_nodes_do_not_count_as_clients() {
        let limiter = ConnectionLimiter::new(Limits { clients: 3, per_client: 2, per_node: 1, ..Limits::default() });
        let [ann, bob] = ["zraft://client/ann", "zraft://admin/bob"].map(|uri| Role::from_uri(uri).unwrap());
        let node = Role::from_uri("zraft://node/h:1").unwrap();
        let first = limiter.admit(&ann).unwrap();
        let _second = limiter.admit(&ann).unwrap();
        assert!(limiter.admit(&ann).unwrap_err().contains("one identity"));
        let _third = limiter.admit(&bob).unwrap();
        assert!(limiter.admit(&bob).unwrap_err().contains("the most it serves"));
        let _node = limiter.admit(&node).unwrap();
        assert!(limiter.admit(&node).is_err());
        drop(first);
        limiter.admit(&ann).unwrap();
    }
}
