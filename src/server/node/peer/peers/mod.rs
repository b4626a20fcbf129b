//! All peers of a node, with their names, and the sets that spare the event loop a look at each peer.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Index;
use std::time::Instant;

use crate::server::node::peer::lifecycle::{MachineState, Transition};
use crate::server::node::peer::{HostedPeer, Standing};
use crate::server::telemetry::startup_progress::StartupProgress;
use crate::types::Incarnation;

/// The peers that a node hosts.
///
/// Invariants:
///
/// - Each peer is either active or quiescent, and a removed peer is in no set.
/// - A peer counts as starting, or as a leftover, exactly if its own state says so.
/// - A name is held by a peer that is no leftover, or by one whose files are being created.
/// - The name of a peer that is no leftover has a holder.
pub(crate) struct Peers {
    hosted: BTreeMap<Incarnation, HostedPeer>,
    /// The holder of each name.
    names: BTreeMap<String, Incarnation>,
    leftovers: BTreeSet<Incarnation>,
    /// The peers that need ticks.
    active: BTreeSet<Incarnation>,
    /// The time at which each other peer became quiescent, in milliseconds.
    quiescent: BTreeMap<Incarnation, u64>,
    starting: StartupProgress,
}

/// What the node must publish again after a transition.
#[derive(Debug, Default, PartialEq, Eq)]
#[must_use]
pub(crate) struct Outdated {
    /// A name whose admission for HTTP might now come from another peer, or from none.
    pub(crate) admission: Option<String>,
    /// The node's catalog in its fleet.
    pub(crate) catalog: bool,
}

/// Transitions.
impl Peers {
    /// `restored` are the peers that the node has found in its store. It inserts them all, and then publishes its first
    /// catalog.
    pub(crate) fn new(restored: impl IntoIterator<Item = Incarnation>, now: Instant) -> Self {
        Self {
            hosted: BTreeMap::new(),
            names: BTreeMap::new(),
            leftovers: BTreeSet::new(),
            active: BTreeSet::new(),
            quiescent: BTreeMap::new(),
            starting: StartupProgress::new(restored, now),
        }
    }

    /// Gives a name to a peer whose files are being created. Its reservation is already in the catalog.
    pub(crate) fn begin_creation(&mut self, incarnation: Incarnation, name: &str) {
        self.names.insert(name.to_owned(), incarnation);
    }

    /// Takes the name from such a peer.
    pub(crate) fn cancel_creation(&mut self, incarnation: Incarnation, name: &str) -> Outdated {
        Outdated { admission: self.release_name(incarnation, name), catalog: false }
    }

    /// Adds a peer as an active member.
    pub(crate) fn insert(&mut self, incarnation: Incarnation, mut peer: HostedPeer) -> Outdated {
        let is_restored = self.starting.is_waiting(incarnation);
        if is_restored {
            peer.machine_state = MachineState::Starting;
        }

        let name = peer.record.peer.name().to_owned();
        let holder = self.names.entry(name.clone()).or_insert(incarnation);
        // A peer whose files were rolled back leaves the name to its replacement.
        if !peer.replica.is_rolled_back() {
            *holder = incarnation;
        }
        let admission = (*holder == incarnation).then_some(name);

        self.hosted.insert(incarnation, peer);
        self.active.insert(incarnation);
        Outdated { admission, catalog: !is_restored }
    }

    /// Removes a peer in any state.
    pub(crate) fn remove(&mut self, incarnation: Incarnation, now: Instant) -> Option<(HostedPeer, Outdated)> {
        let peer = self.hosted.remove(&incarnation)?;
        self.leftovers.remove(&incarnation);
        self.active.remove(&incarnation);
        self.quiescent.remove(&incarnation);
        self.starting.done(incarnation, now);

        let admission = self.release_name(incarnation, peer.record.peer.name());
        Some((peer, Outdated { admission, catalog: true }))
    }

    /// Records what has happened to a peer's machine, unless the peer was removed meanwhile.
    pub(crate) fn machine_changed(&mut self, incarnation: Incarnation, transition: Transition, now: Instant) {
        let Some(HostedPeer { machine_state, .. }) = self.hosted.get_mut(&incarnation) else { return };
        assert_eq!(machine_state.is_starting(), self.starting.is_waiting(incarnation), "starting peers are counted");

        machine_state.apply(transition);
        if !machine_state.is_starting() {
            self.starting.done(incarnation, now);
        }
    }

    /// A peer that becomes a leftover loses its name. If it becomes a member again, it gets the name if that is free.
    /// Returns `None` if neither has happened.
    #[must_use]
    pub(crate) fn set_standing(&mut self, incarnation: Incarnation, standing: Standing) -> Option<Outdated> {
        let peer = self.hosted.get_mut(&incarnation)?;
        let was_leftover = peer.is_leftover();
        peer.standing = standing;
        if peer.is_leftover() == was_leftover {
            return None;
        }

        let name = peer.record.peer.name().to_owned();
        let admission = if was_leftover {
            self.leftovers.remove(&incarnation);
            self.names.entry(name.clone()).or_insert(incarnation);
            Some(name)
        } else {
            self.leftovers.insert(incarnation);
            self.release_name(incarnation, &name)
        };
        Some(Outdated { admission, catalog: true })
    }

    /// Ends the ticks of an active peer.
    pub(crate) fn quiesce(&mut self, incarnation: Incarnation, now_ms: u64) {
        let was_active = self.active.remove(&incarnation);
        assert!(was_active, "only an active peer becomes quiescent");
        self.quiescent.insert(incarnation, now_ms);
    }

    /// Resumes the ticks of a quiescent peer.
    pub(crate) fn activate(&mut self, incarnation: Incarnation) {
        let was_quiescent = self.quiescent.remove(&incarnation).is_some();
        assert!(was_quiescent, "only a quiescent peer becomes active");
        self.active.insert(incarnation);
    }

    /// Returns the name if the peer held it. If it was meant to replace a peer that is still here, that one gets it back.
    fn release_name(&mut self, incarnation: Incarnation, name: &str) -> Option<String> {
        if self.holder_of(name) != Some(incarnation) {
            return None;
        }

        match self.hosted.iter().find(|(_, peer)| peer.record.peer.name() == name && !peer.is_leftover()) {
            Some((other, _)) => self.names.insert(name.to_owned(), *other),
            None => self.names.remove(name),
        };
        Some(name.to_owned())
    }
}

/// Lookups.
impl Peers {
    pub(crate) fn len(&self) -> usize {
        self.hosted.len()
    }

    pub(crate) fn contains(&self, incarnation: &Incarnation) -> bool {
        self.hosted.contains_key(incarnation)
    }

    pub(crate) fn get(&self, incarnation: &Incarnation) -> Option<&HostedPeer> {
        self.hosted.get(incarnation)
    }

    pub(crate) fn get_mut(&mut self, incarnation: &Incarnation) -> Option<&mut HostedPeer> {
        self.hosted.get_mut(incarnation)
    }

    /// Returns the peer unless it has stopped.
    pub(crate) fn get_running(&mut self, incarnation: &Incarnation) -> Option<&mut HostedPeer> {
        self.get_mut(incarnation).filter(|peer| peer.is_running())
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Incarnation, &HostedPeer)> {
        self.hosted.iter()
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (&Incarnation, &mut HostedPeer)> {
        self.hosted.iter_mut()
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &HostedPeer> {
        self.hosted.values()
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut HostedPeer> {
        self.hosted.values_mut()
    }

    /// The peers that have not stopped.
    pub(crate) fn running(&mut self) -> impl Iterator<Item = (&Incarnation, &mut HostedPeer)> {
        self.iter_mut().filter(|(_, peer)| peer.is_running())
    }

    /// The peer that holds a name. It is not hosted while its files are being created.
    pub(crate) fn holder_of(&self, name: &str) -> Option<Incarnation> {
        self.names.get(name).copied()
    }

    /// The names that are held.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.names.keys().map(String::as_str)
    }

    /// The hosted peers that hold their names, in the order of these.
    pub(crate) fn named(&self) -> impl Iterator<Item = &HostedPeer> {
        self.names.values().filter_map(|holder| self.get(holder))
    }

    pub(crate) fn leftovers(&self) -> impl Iterator<Item = &HostedPeer> {
        self.leftovers.iter().map(|leftover| &self[leftover])
    }

    /// The peers that the status and the probes show, by name: a leftover is among them until its name is taken here.
    pub(crate) fn listed(&self) -> BTreeMap<&str, Incarnation> {
        let leftovers = self.leftovers.iter().map(|leftover| (self[leftover].record.peer.name(), *leftover));
        let mut listed: BTreeMap<_, _> = leftovers.collect();
        listed.extend(self.names.iter().map(|(name, holder)| (name.as_str(), *holder)));
        listed
    }

    pub(crate) fn starting_count(&self) -> u64 {
        self.starting.waiting()
    }

    pub(crate) fn has_active(&self) -> bool {
        !self.active.is_empty()
    }

    pub(crate) fn active(&self) -> impl Iterator<Item = &HostedPeer> + Clone {
        self.active.iter().map(|incarnation| &self[incarnation])
    }

    /// Takes no time for quiescent peers.
    pub(crate) fn for_each_active(&mut self, mut visit: impl FnMut(Incarnation, &mut HostedPeer)) {
        for incarnation in &self.active {
            visit(*incarnation, self.hosted.get_mut(incarnation).expect("an active peer is hosted"));
        }
    }

    pub(crate) fn is_quiescent(&self, incarnation: &Incarnation) -> bool {
        self.quiescent.contains_key(incarnation)
    }

    /// The quiescent peers, each with the time at which it became quiescent, in milliseconds.
    pub(crate) fn quiescent(&self) -> impl Iterator<Item = (Incarnation, u64)> {
        self.quiescent.iter().map(|(incarnation, since_ms)| (*incarnation, *since_ms))
    }

    pub(crate) fn for_each_quiescent(&mut self, mut visit: impl FnMut(Incarnation, &mut HostedPeer)) {
        for incarnation in self.quiescent.keys() {
            visit(*incarnation, self.hosted.get_mut(incarnation).expect("a quiescent peer is hosted"));
        }
    }
}

impl Index<&Incarnation> for Peers {
    type Output = HostedPeer;

    fn index(&self, incarnation: &Incarnation) -> &HostedPeer {
        &self.hosted[incarnation]
    }
}
