//! Measures the node's memory for `server::memory::policy`, and carries out its decisions.

use std::sync::atomic::Ordering;

use crate::feature_level::FeatureLevel;
use crate::machine::Budget;
use crate::protocol::RequestError;
use crate::server::memory::policy::{BackendUsage, MemoryState, Pressure};
use crate::server::memory::shares::{ServiceDemand, Shares};
use crate::server::memory::{Purpose, Shortage};
use crate::server::node::event_loop::state::EventLoop;
use crate::server::node::peer::HostedPeer;
use crate::server::node::peer::lifecycle::{MachineState, Need, Transition};
use crate::server::node::timing::ELECTION_TICKS;
use crate::server::telemetry::recent::Severity;
use crate::server::workers::job::MachineJob;
use crate::types::{Incarnation, Index};
use crate::wasm::writing_memory_bytes;

/// How long a peer stays quiescent before its machine is unloaded, while memory is low.
const UNLOAD_AFTER_MS: u64 = 10_000;

/// Ticks between two checks whether a machine that did not fit has room now, or one that does should shrink.
const RETRY_TICKS: u32 = ELECTION_TICKS;

impl EventLoop {
    pub(super) fn tick_memory(&mut self) {
        let is_retry_due = self.quiescence.ticks.is_multiple_of(RETRY_TICKS);
        if is_retry_due {
            let waiting = self.peers.iter().filter(|(_, peer)| waits_for_memory(peer));
            self.jobs.extend(waiting.map(|(incarnation, _)| (*incarnation, MachineJob::RetryStart)));
        } else if !self.peers.has_active() || self.memory_policy.may_update_rarely(self.peers.len()) {
            // Nothing grows, or the limit is far, so the node saves most measurements.
            return;
        }

        let now_ms = self.now().monotonic_ms;
        let before = self.memory_policy.pressure();
        let state_bytes =
            |(incarnation, peer): (&Incarnation, &HostedPeer)| Some((*incarnation, peer.state_usage.get()?.bytes));
        self.memory_policy.update_services(self.peers.iter().filter_map(state_bytes));
        let (memory, backends) = (&self.parts.memory, self.peers.values().filter_map(backend_usage));
        self.memory_policy.update(memory.measure(), memory.trial_bytes(), backends, now_ms);
        let becomes_low = self.memory_policy.is_low() && !memory.is_low();
        memory.set_low(self.memory_policy.is_low());
        if self.memory_policy.pressure() != before {
            self.pressure_changed();
        }

        let shares = self.shares();
        self.parts.memory.set_changes_share(shares.changes_bytes);
        if is_retry_due || becomes_low || self.memory_policy.pressure() != before {
            self.shrink(shares);
        }

        for incarnation in self.memory_policy.take_due_snapshots(now_ms) {
            // A snapshot would load an idle machine.
            if let Some(peer) = self.running_peer(incarnation).filter(|peer| peer.machine_state().is_in_memory()) {
                if !peer.is_exact {
                    peer.replica.insist_on_snapshot();
                } else if peer.leaks.is_due_on_full_node() {
                    self.try_to_shrink(incarnation);
                }
            }
        }
    }

    fn shares(&self) -> Shares {
        let Some(MemoryState { limit_bytes, .. }) = self.memory_policy.state() else {
            return Shares::default();
        };
        let services: Vec<_> = self.peers.values().filter_map(service_demand).collect();
        let cache_bytes = self.parts.store.snapshots().configured_state_cache_bytes();
        Shares::divide(limit_bytes, self.memory_policy.is_low(), cache_bytes, &services)
    }

    /// Has caches follow their shares. A machine notices a shortage only during a job, so idle ones get one.
    fn shrink(&mut self, shares: Shares) {
        let were_caches_limited = self.parts.store.snapshots().limit_state_caches(shares.cache_bytes);
        self.parts.registry.limit_idle_instances(shares.instances_bytes);
        if shares != Shares::default() || were_caches_limited {
            let loaded = self.peers.iter().filter(|(_, peer)| *peer.machine_state() == MachineState::Loaded);
            self.jobs.extend(loaded.map(|(incarnation, _)| (*incarnation, MachineJob::Shrink)));
        }

        if self.parts.memory.is_tight() || self.peers.values().any(waits_for_memory) {
            self.peers.values_mut().for_each(|peer| peer.replica.forget_cached_log());
        }
    }

    /// Returns the error for an upgrade whose two instances do not fit. Once it is in the log, every peer with as little
    /// room would wait at it.
    pub(super) fn upgrade_memory_refusal(&self, name: &str) -> Option<RequestError> {
        let usage = backend_usage(self.peers.get(&self.incarnation_named(name)?)?)?;
        let peak_bytes = 2 * self.memory_policy.size_bytes(usage.peer)? + usage.buffer_bytes;
        let missing_bytes = peak_bytes.saturating_sub(usage.total_bytes);
        self.parts.memory.room_for(Purpose::Admission, missing_bytes).err()?;

        let reason = format!(
            "an upgrade runs two instances of the backend, and {} has no room for {} MiB more: give the nodes more \
             memory, or shrink the cluster first",
            self.parts.node,
            missing_bytes >> 20
        );
        Some(RequestError::Invalid { reason })
    }

    /// How long a peer stays quiescent before its machine is unloaded, or `None` for never.
    pub(super) fn unload_after_ms(&self) -> Option<u64> {
        let configured_ms = self.quiescence.drop_after_ms?;
        if self.needs_memory_now() {
            return Some(0);
        }
        Some(if self.parts.memory.is_low() { configured_ms.min(UNLOAD_AFTER_MS) } else { configured_ms })
    }

    /// Whether the node is so full that reads are at risk, or that machines wait for others to be unloaded.
    pub(super) fn needs_memory_now(&self) -> bool {
        self.parts.memory.is_full() && (self.parts.memory.is_tight() || self.peers.values().any(waits_for_memory))
    }

    /// Handles a machine that does not fit. Its replica reports poor health, so it leads only if no other peer can.
    pub(super) fn machine_lacks_memory(&mut self, incarnation: Incarnation, shortage: Shortage) {
        let Some(peer) = self.peers.get_mut(&incarnation) else { return };
        let text = format!(
            "its machine is unloaded: {shortage}. The peer still stores entries and votes; give the node more memory, \
             or move or delete clusters"
        );

        if !waits_for_memory(peer) {
            tracing::error!(peer = %peer.record.peer, "{text}");
            self.parts.recent.add(Severity::Error, Some(peer.record.peer.name()), text.clone());
            peer.replica.machine_starts();
        }
        self.machine_changed(incarnation, Transition::LacksMemory(text));
    }

    /// Handles a machine that waits for the memory of a hand-over. A snapshot from after that needs only one instance.
    pub(super) fn machine_cannot_hand_over(&mut self, incarnation: Incarnation, on: Index) {
        let Some(peer) = self.peers.get_mut(&incarnation) else { return };
        if peer.replica.skip_by_snapshot(on) {
            tracing::warn!(peer = %peer.record.peer, entry = %on,
                "no room for a hand-over: the peer takes the leader's snapshot from after it");
        }
    }

    pub(super) fn memory_warnings(&self) -> Vec<String> {
        let of_states = self.peers.values().filter_map(headroom_warning);
        self.memory_policy.state().and_then(warning).into_iter().chain(of_states).collect()
    }

    fn pressure_changed(&self) {
        self.parts.memory.set_full(self.memory_policy.pressure() == Pressure::Full);
        if let Some(text) = self.memory_policy.state().and_then(warning) {
            tracing::warn!("{text}");
            self.parts.recent.add(Severity::Warning, None, text);
        } else {
            let text = "the node has enough memory again";
            tracing::info!("{text}");
            self.parts.recent.add(Severity::Info, None, text);
        }
    }
}

fn waits_for_memory(peer: &HostedPeer) -> bool {
    peer.machine_state().obstacles().lacks_memory.is_some()
}

/// `None` for a service, and for a backend that cannot run: keeping room for that would only stop other clusters.
fn backend_usage(peer: &HostedPeer) -> Option<BackendUsage> {
    let counts = peer.machine_state().refusal(Need::Machine).is_none() && peer.state_usage.get().is_none();
    counts.then(|| BackendUsage {
        peer: peer.replica.raft().id(),
        main_bytes: peer.memory.used_bytes.load(Ordering::Relaxed),
        total_bytes: peer.usage.meter.linear_memory_bytes(),
        buffer_bytes: peer.memory.buffer_bytes.load(Ordering::Relaxed),
    })
}

/// `None` unless the peer has a service loaded.
fn service_demand(peer: &HostedPeer) -> Option<ServiceDemand> {
    let usage = peer.state_usage.get().filter(|_| peer.machine_state().is_in_memory())?;
    Some(ServiceDemand { state_bytes: usage.bytes, changes_bytes: peer.memory.changes_bytes() })
}

/// Warns while a backend can still be upgraded, but could not if its buffers doubled, which they can do at once.
fn headroom_warning(peer: &HostedPeer) -> Option<String> {
    let BackendUsage { main_bytes, buffer_bytes, .. } = backend_usage(peer)?;
    let (budgets, level) = (peer.replica.settings().base.budgets, peer.replica.feature_level());
    let limit_bytes = writing_memory_bytes(&budgets, Budget::Configured, level);

    // What a restored instance has beyond its budget are buffers too.
    let writing_bytes = main_bytes + buffer_bytes;
    if 2 * writing_bytes - main_bytes.min(budgets.memory_bytes) <= limit_bytes {
        return None;
    }

    let remedy = if level < FeatureLevel::HEADROOM {
        "upgrade zraft on all nodes, and remove the setting feature_level"
    } else {
        "upgrade now to a build that needs less, such as one with the current SDK; see docs/backends/snapshots.md"
    };
    Some(format!(
        "the backend of {} needs {} MiB to write its state, and can be upgraded only within {} MiB: {remedy}",
        peer.record.peer,
        writing_bytes >> 20,
        limit_bytes >> 20
    ))
}

fn warning(MemoryState { pressure, demand_bytes, limit_bytes }: MemoryState) -> Option<String> {
    let condition = match pressure {
        Pressure::None => return None,
        Pressure::Low => "nearly full",
        Pressure::Full => "full, so it takes no new peers, and no writes to clusters that grow",
    };
    Some(format!(
        "the node's memory is {condition}: it needs {} of {} MiB, including room for a backend's copies; give it more \
         memory, or shrink, move or delete clusters",
        demand_bytes >> 20,
        limit_bytes >> 20
    ))
}
