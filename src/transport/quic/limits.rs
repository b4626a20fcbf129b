//! Limits on the number of accepted connections, in total and per identity.
//!
//! A killed process leaves its connections open until their idle timeout. So a connection that meets a limit starts a
//! sweep, which probes all connections of its identity. Each new connection may then displace one that is still silent.
//! Those of other identities are safe: a sweep cannot tell a process that has gone from one that pauses.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tokio::sync::watch;

use super::probe::{self, Probe};
use crate::transport::pki::identity::Role;
use crate::transport::{CloseCode, Protocol};

/// How long the result of a sweep stands before the same identity can start another.
const SWEEP_PAUSE: Duration = Duration::from_secs(1);

/// Maximum number of new connections that wait for one sweep. Further ones are refused.
const MAX_WAITING: usize = 512;

/// Bounds on accepted connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of connections from all clients and admins together. Nodes do not count, so clients cannot lock
    /// them out.
    pub clients: usize,
    /// Maximum number of connections per client or admin identity.
    pub per_client: usize,
    /// Maximum number of connections per node, across all protocols.
    pub per_node: usize,
    /// Handshake timeout, which keeps silent clients from holding memory.
    pub handshake: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self { clients: 4096, per_client: 2048, per_node: 64, handshake: Duration::from_secs(5) }
    }
}

/// Counts the accepted connections that are still in use.
#[derive(Debug)]
pub(super) struct ConnectionLimiter {
    limits: Limits,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    clients: usize,
    by_identity: BTreeMap<Role, usize>,
    next_id: u64,
    slots: BTreeMap<u64, Slot>,
    /// The probes that have timed out, by slot.
    silent: BTreeMap<u64, Probe>,
    /// The running and recent sweeps, and whether each has ended.
    sweeps: BTreeMap<Role, watch::Sender<bool>>,
}

/// A connection that counts against the limits.
#[derive(Clone, Debug)]
pub(super) struct Slot {
    pub(super) role: Role,
    pub(super) protocol: Protocol,
    pub(super) quic: Weak<quinn::Connection>,
}

/// The limit that forbids another connection.
#[derive(Debug, thiserror::Error)]
pub(super) enum LimitReached {
    #[error("{0} has {1} connections, the most that one identity may have here")]
    Identity(Role, usize),
    #[error("this node has {0} client connections, the most it serves")]
    Clients(usize),
}

/// One connection's slot in the [`ConnectionLimiter`]. Dropping it frees the slot.
#[derive(Debug)]
pub(super) struct ConnectionPermit {
    limiter: Arc<ConnectionLimiter>,
    id: u64,
}

impl ConnectionLimiter {
    pub(super) fn new(limits: Limits) -> Arc<Self> {
        Arc::new(Self { limits, state: Mutex::default() })
    }

    /// Admits a connection, if necessary in place of one that a sweep has found silent.
    pub(super) fn admit(self: &Arc<Self>, slot: &Slot) -> Result<ConnectionPermit, LimitReached> {
        let mut state = self.state();
        while let Some(limit) = state.limit_reached(&self.limits, &slot.role) {
            let displaced = state.remove_silent(&slot.role).ok_or(limit)?;
            if let Some(quic) = displaced.quic.upgrade() {
                quic.close(CloseCode::LIMIT.var_int(), b"this connection was silent, and another needed its place");
            }
        }
        Ok(ConnectionPermit { limiter: Arc::clone(self), id: state.insert(slot.clone()) })
    }

    /// Waits until the connections of an identity have been probed, unless too many others wait for that.
    pub(super) async fn swept(self: &Arc<Self>, role: &Role) {
        let start = |role: &Role| {
            let ended = watch::Sender::new(false);
            tokio::spawn(Arc::clone(self).sweep(role.clone(), ended.clone()));
            ended
        };
        // No more can be admitted than the identity holds, so the limits also bound the waiters of all sweeps together.
        let Some(held) = self.state().by_identity.get(role).copied() else { return };
        let ended = self.state().sweeps.entry(role.clone()).or_insert_with_key(start).clone();
        if ended.receiver_count() < held.min(MAX_WAITING) {
            // This cannot fail while the sender is held here.
            let _ = ended.subscribe().wait_for(|has_ended| *has_ended).await;
        }
    }

    async fn sweep(self: Arc<Self>, role: Role, ended: watch::Sender<bool>) {
        let send = |(id, slot): (&u64, &Slot)| Some((*id, Probe::send(&slot.quic, slot.protocol)?));
        let probes = self.state().slots.iter().filter(|(_, slot)| slot.role == role).filter_map(send).collect();
        let silent = probe::unanswered(probes).await;
        self.state().mark_silent(silent);
        ended.send_replace(true);

        tokio::time::sleep(SWEEP_PAUSE).await;
        self.state().sweeps.remove(&role);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn limit_reached(&self, limits: &Limits, role: &Role) -> Option<LimitReached> {
        let held = self.by_identity.get(role).copied().unwrap_or(0);
        let allowed = if role.is_node() { limits.per_node } else { limits.per_client };
        if held >= allowed {
            return Some(LimitReached::Identity(role.clone(), held));
        }
        (!role.is_node() && self.clients >= limits.clients).then_some(LimitReached::Clients(self.clients))
    }

    fn insert(&mut self, slot: Slot) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        self.clients += usize::from(!slot.role.is_node());
        *self.by_identity.entry(slot.role.clone()).or_default() += 1;
        self.slots.insert(id, slot);
        id
    }

    /// Returns `None` if the connection was displaced before.
    fn remove(&mut self, id: u64) -> Option<Slot> {
        let slot = self.slots.remove(&id)?;
        self.silent.remove(&id);
        self.clients -= usize::from(!slot.role.is_node());
        match self.by_identity.get_mut(&slot.role) {
            Some(held) if *held > 1 => *held -= 1,
            _ => drop(self.by_identity.remove(&slot.role)),
        }
        Some(slot)
    }

    fn mark_silent(&mut self, probes: BTreeMap<u64, Probe>) {
        self.silent.extend(probes.into_iter().filter(|(id, _)| self.slots.contains_key(id)));
    }

    /// Removes the oldest connection of an identity that is still silent. Forgets the probes that were answered late.
    fn remove_silent(&mut self, role: &Role) -> Option<Slot> {
        let is_own = |id: &u64, _: &mut Probe| self.slots[id].role == *role;
        let (id, _) = self.silent.extract_if(.., is_own).find(|(_, probe)| probe.is_unanswered())?;
        self.remove(id)
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.limiter.state().remove(self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_connections_free_their_place_and_nodes_do_not_count_as_clients() {
        let limiter = ConnectionLimiter::new(Limits { clients: 3, per_client: 2, per_node: 1, ..Limits::default() });
        let slot = |uri| Slot { role: Role::from_uri(uri).unwrap(), protocol: Protocol::Client, quic: Weak::new() };
        let [ann, bob, node] = ["zraft://client/ann", "zraft://admin/bob", "zraft://node/h:1"].map(slot);
        let first = limiter.admit(&ann).unwrap();
        let _second = limiter.admit(&ann).unwrap();
        assert!(limiter.admit(&ann).unwrap_err().to_string().contains("one identity"));
        let _third = limiter.admit(&bob).unwrap();
        assert!(limiter.admit(&bob).unwrap_err().to_string().contains("the most it serves"));
        let _node = limiter.admit(&node).unwrap();
        assert!(limiter.admit(&node).is_err());
        drop(first);
        limiter.admit(&ann).unwrap();
    }
}
