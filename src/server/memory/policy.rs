//! Decides when a node is short of memory, and which clusters take no writes then.
//!
//! The policy judges the *demand*: the memory in use, plus room for one backend to get all its copies, for queries and
//! for a hand-over, and the buffers that its last snapshot needed. Building those copies therefore does not change the
//! demand, and a full node can still answer queries, and take the snapshot that shows that a backend has shrunk. Images,
//! spares and trials are no demand: they give way.
//!
//! The host cannot know what a command will do. So a cluster counts as growing once its backend has grown by more than
//! an allowance while the node is full. All its writes are then refused, until it has shrunk or the node has room.
//! Small backends and services are exempt, until the memory in use is [tight](MemoryUsage::is_tight).
//!
//! Nobody has chosen the machine's memory as a limit, so with that limit a node is full only once its memory is tight.

use std::collections::BTreeMap;

use crate::server::memory::limit::{Limit, LimitSource};
use crate::server::memory::thresholds::{
    FULL_PERCENT, HYSTERESIS_PERCENT, LOW_PERCENT, NO_RELOAD_PERCENT, TIGHT_PERCENT,
};
use crate::types::Incarnation;

/// Up to this size, refusing or reloading a single backend gains almost nothing.
pub(crate) const SMALL_BACKEND_BYTES: u64 = 4 << 20;

/// A pressure ends once the demand has stayed low for this long. It dips while the kernel frees the pages of a dropped copy.
const RELIEF_DELAY_MS: u64 = 3_000;

/// On a full node, each backend may still grow by the limit divided by this.
const ALLOWANCE_DIVISOR: u64 = 256;

/// The time between two rounds of snapshots on a full node: a minimum, and more for large states, which take longer.
const MIN_SNAPSHOT_PAUSE_MS: u64 = 5_000;
const SNAPSHOT_PAUSE_MS_PER_MIB: u64 = 50;

/// With more peers than this, an update at every tick would delay requests.
const MANY_PEERS: usize = 500;

/// The memory of a node's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemoryUsage {
    pub(crate) used_bytes: u64,
    pub(crate) limit: Limit,
}

/// The linear memory of a peer's backend.
#[derive(Clone, Copy)]
pub(crate) struct BackendUsage {
    pub(crate) peer: Incarnation,
    /// That of the main machine, or zero while it is unloaded.
    pub(crate) main_bytes: u64,
    /// That of all instances and images together.
    pub(crate) total_bytes: u64,
    /// By how much an instance grows to write its state.
    pub(crate) buffer_bytes: u64,
}

/// How short of memory a node is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Pressure {
    #[default]
    None,
    /// The node warns, and gives up what it can rebuild.
    Low,
    /// It also takes no new peers, and its leaders refuse writes to the clusters that grow.
    Full,
}

/// What the policy has concluded from its latest measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemoryState {
    pub(crate) pressure: Pressure,
    pub(crate) demand_bytes: u64,
    pub(crate) limit_bytes: u64,
}

pub(crate) struct MemoryPolicy {
    /// How many instances a backend needs at most, without spares and images. At rest it has one fewer.
    copies: u64,
    /// `None` without a limit.
    state: Option<MemoryState>,
    /// When a measurement last justified the pressure.
    confirmed_ms: u64,
    /// The backends that have been loaded.
    backends: BTreeMap<Incarnation, Growth>,
    /// The services, with the sizes of their states. Some of their memory cannot give way, such as request IDs.
    services: BTreeMap<Incarnation, Growth>,
    allowance_bytes: u64,
    used_percent: u64,
    next_snapshots_ms: u64,
}

#[derive(Clone, Copy)]
struct Growth {
    /// The size of the main machine. An idle one keeps its last size, since any request loads it again.
    size_bytes: u64,
    /// Its size when the node became full. A reload does not lower it, since the working memory comes back.
    base_bytes: u64,
}

impl MemoryPolicy {
    pub(crate) fn new(copies: u64) -> Self {
        Self {
            copies,
            state: None,
            confirmed_ms: 0,
            backends: BTreeMap::new(),
            services: BTreeMap::new(),
            allowance_bytes: 0,
            used_percent: 0,
            next_snapshots_ms: 0,
        }
    }

    /// Takes a measurement, which is `None` without a limit. Backends that are not listed are forgotten.
    /// `trial_bytes` is the memory of the instances that trials have built.
    pub(crate) fn update(
        &mut self,
        usage: Option<MemoryUsage>,
        trial_bytes: u64,
        backends: impl Iterator<Item = BackendUsage>,
        now_ms: u64,
    ) {
        let Some(usage) = usage else {
            *self = Self::new(self.copies);
            return;
        };

        let before = self.pressure();
        let known = std::mem::take(&mut self.backends);
        let mut reserve_bytes = 0;
        let mut optional_bytes = trial_bytes;
        for BackendUsage { peer, main_bytes, total_bytes, buffer_bytes } in backends {
            let growth = match known.get(&peer) {
                None if main_bytes == 0 => continue,
                None => Growth { size_bytes: main_bytes, base_bytes: main_bytes },
                Some(growth) => growth.next(main_bytes, before),
            };
            let peak_bytes = self.copies * growth.size_bytes + buffer_bytes;
            let resting_bytes = total_bytes.min((self.copies - 1) * growth.size_bytes);
            reserve_bytes = reserve_bytes.max(peak_bytes - resting_bytes);
            optional_bytes += total_bytes - resting_bytes;
            self.backends.insert(peer, growth);
        }

        let MemoryUsage { used_bytes, limit: Limit { bytes: limit_bytes, source } } = usage;
        let demand_bytes = used_bytes.saturating_sub(optional_bytes) + reserve_bytes;
        let mut pressure = before.next(demand_bytes.saturating_mul(100) / limit_bytes);
        if source == LimitSource::Machine && usage.percent_with(0) < TIGHT_PERCENT - before.margin(Pressure::Full) {
            pressure = pressure.min(Pressure::Low);
        }
        if pressure < before && now_ms < self.confirmed_ms + RELIEF_DELAY_MS {
            pressure = before;
        } else {
            self.confirmed_ms = now_ms;
        }
        self.state = Some(MemoryState { pressure, demand_bytes, limit_bytes });
        self.used_percent = usage.percent_with(0);
        self.allowance_bytes = limit_bytes / ALLOWANCE_DIVISOR;
    }

    /// Takes the size of each service's state, before the [`update`](Self::update) with the same measurement.
    pub(crate) fn update_services(&mut self, services: impl Iterator<Item = (Incarnation, u64)>) {
        let (pressure, known) = (self.pressure(), std::mem::take(&mut self.services));
        let growth = |(peer, size_bytes): (Incarnation, u64)| {
            let first = Growth { size_bytes, base_bytes: size_bytes };
            (peer, known.get(&peer).map_or(first, |growth| growth.next(size_bytes, pressure)))
        };
        self.services = services.map(growth).collect();
    }

    /// Whether rare updates will do, because each visits many peers, and half of the memory is to spare.
    pub(crate) fn may_update_rarely(&self, peer_count: usize) -> bool {
        peer_count > MANY_PEERS && self.state.is_none_or(|state| state.demand_bytes < state.limit_bytes / 2)
    }

    pub(crate) fn state(&self) -> Option<MemoryState> {
        self.state
    }

    pub(crate) fn pressure(&self) -> Pressure {
        self.state.map_or(Pressure::None, |state| state.pressure)
    }

    /// Whether the node should give up what it can rebuild.
    pub(crate) fn is_low(&self) -> bool {
        self.pressure() >= Pressure::Low || self.used_percent >= LOW_PERCENT
    }

    /// The size of a backend's main machine, also while that is idle and unloaded.
    pub(crate) fn size_bytes(&self, peer: Incarnation) -> Option<u64> {
        self.backends.get(&peer).map(|growth| growth.size_bytes)
    }

    /// Whether this peer refuses writes while it leads.
    pub(crate) fn refuses(&self, peer: Incarnation) -> bool {
        if self.pressure() != Pressure::Full {
            return false;
        }

        let backend = self.backends.get(&peer);
        if self.used_percent >= TIGHT_PERCENT {
            backend.or_else(|| self.services.get(&peer)).is_some_and(|it| it.size_bytes > it.base_bytes)
        } else {
            backend.is_some_and(|it| it.size_bytes > SMALL_BACKEND_BYTES.max(it.base_bytes + self.allowance_bytes))
        }
    }

    /// Returns the peers that should take a snapshot now. Only that shows whether a backend has shrunk.
    pub(crate) fn take_due_snapshots(&mut self, now_ms: u64) -> Vec<Incarnation> {
        if self.pressure() != Pressure::Full || now_ms < self.next_snapshots_ms {
            return Vec::new();
        }
        let large = self.backends.iter().filter(|(_, growth)| growth.size_bytes > SMALL_BACKEND_BYTES);
        let total_mib: u64 = large.clone().map(|(_, growth)| growth.size_bytes >> 20).sum();
        self.next_snapshots_ms = now_ms + MIN_SNAPSHOT_PAUSE_MS.max(total_mib * SNAPSHOT_PAUSE_MS_PER_MIB);
        let can_reload = self.used_percent < NO_RELOAD_PERCENT;
        large.map(|(peer, _)| *peer).filter(|peer| can_reload || self.refuses(*peer)).collect()
    }
}

impl MemoryUsage {
    /// The percentage of the limit that would be in use with `added_bytes` more.
    pub(super) fn percent_with(self, added_bytes: u64) -> u64 {
        self.used_bytes.saturating_add(added_bytes).saturating_mul(100) / self.limit.bytes
    }

    /// Whether the memory in use, without any reserve, is near the limit.
    pub(super) fn is_tight(self) -> bool {
        self.percent_with(0) >= TIGHT_PERCENT
    }
}

impl Pressure {
    fn next(self, demand_percent: u64) -> Self {
        if demand_percent >= FULL_PERCENT - self.margin(Self::Full) {
            Self::Full
        } else if demand_percent >= LOW_PERCENT - self.margin(Self::Low) {
            Self::Low
        } else {
            Self::None
        }
    }

    /// By how much the threshold of a pressure is lowered, because it has begun.
    fn margin(self, pressure: Self) -> u64 {
        if self >= pressure { HYSTERESIS_PERCENT } else { 0 }
    }
}

impl Growth {
    /// `pressure` is that of the previous measurement, so the growth that fills the node already counts.
    fn next(self, main_bytes: u64, pressure: Pressure) -> Self {
        let size_bytes = if main_bytes == 0 { self.size_bytes } else { main_bytes };
        let base_bytes = if pressure == Pressure::Full { self.base_bytes } else { self.size_bytes };
        Self { size_bytes, base_bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage(used_bytes: u64, limit_bytes: u64) -> Option<MemoryUsage> {
        Some(MemoryUsage { used_bytes, limit: Limit { bytes: limit_bytes, source: LimitSource::Setting } })
    }

    /// Measures a node with a limit of 1000 MiB, whose backends have these sizes in MiB, and `copies` instances each.
    fn update(policy: &mut MemoryPolicy, other_mib: u64, sizes: &[u64], copies: u64) -> Pressure {
        update_with(LimitSource::Setting, policy, other_mib, sizes, copies)
    }

    fn update_with(
        source: LimitSource,
        policy: &mut MemoryPolicy,
        other_mib: u64,
        sizes: &[u64],
        copies: u64,
    ) -> Pressure {
        let used_bytes = (other_mib + copies * sizes.iter().sum::<u64>()) << 20;
        let backends = (0..).zip(sizes).map(|(number, mib)| BackendUsage {
            peer: Incarnation(number),
            main_bytes: mib << 20,
            total_bytes: copies * (mib << 20),
            buffer_bytes: 0,
        });
        policy.update(
            Some(MemoryUsage { used_bytes, limit: Limit { bytes: 1000 << 20, source } }),
            0,
            backends,
            policy.confirmed_ms + RELIEF_DELAY_MS,
        );
        policy.pressure()
    }

    fn refused(policy: &MemoryPolicy) -> Vec<u64> {
        (0..3).filter(|number| policy.refuses(Incarnation(*number))).collect()
    }

    /// A full node, whose first backend has grown.
    fn full() -> MemoryPolicy {
        let mut policy = MemoryPolicy::new(3);
        assert_eq!(update(&mut policy, 90, &[100, 200, 1], 1), Pressure::Low);
        assert_eq!(update(&mut policy, 90, &[110, 200, 1], 1), Pressure::Full);
        assert_eq!(refused(&policy), [0]);
        policy
    }

    #[test]
    fn a_pressure_ends_below_where_it_begins() {
        use Pressure::{Full, Low, None};
        let mut policy = MemoryPolicy::new(3);
        let pressures = [699, 700, 799, 800, 750, 749, 650, 649].map(|used| update(&mut policy, used, &[], 1));
        assert_eq!(pressures, [None, Low, Low, Full, Full, Low, Low, None]);
    }

    #[test]
    fn updates_are_rare_only_with_many_peers_and_memory_to_spare() {
        let mut policy = MemoryPolicy::new(3);
        update(&mut policy, 199, &[100], 1);
        assert!(policy.may_update_rarely(10_000) && !policy.may_update_rarely(200));
        update(&mut policy, 200, &[100], 1);
        assert!(!policy.may_update_rarely(10_000));
    }

    #[test]
    fn a_brief_dip_does_not_end_a_pressure() {
        let mut policy = MemoryPolicy::new(3);
        let is_full = [(0, 80), (2_999, 10), (3_000, 80), (5_999, 10), (6_000, 10)].map(|(now_ms, used_bytes)| {
            policy.update(usage(used_bytes, 100), 0, std::iter::empty(), now_ms);
            policy.pressure() == Pressure::Full
        });
        assert_eq!(is_full, [true, true, true, true, false]);
    }

    #[test]
    fn copying_or_unloading_a_backend_does_not_change_the_demand() {
        let mut policy = MemoryPolicy::new(3);
        for (size, copies) in [(200, 1), (200, 3), (0, 0)] {
            update(&mut policy, 50, &[size], copies);
            assert_eq!(policy.state().unwrap().demand_bytes, 650 << 20);
        }
        update(&mut policy, 50, &[], 0);
        assert_eq!(policy.state().unwrap().demand_bytes, 50 << 20, "it was deleted");
    }

    #[test]
    fn the_demand_includes_the_buffers_of_the_last_snapshot() {
        let mut policy = MemoryPolicy::new(3);
        let backend = BackendUsage { peer: Incarnation(0), main_bytes: 100, total_bytes: 200, buffer_bytes: 250 };
        policy.update(usage(210, 1000), 0, [backend].into_iter(), 0);
        assert_eq!(policy.state().unwrap().demand_bytes, 560);
    }

    #[test]
    fn images_and_trials_give_way_and_are_no_demand() {
        let mut policy = MemoryPolicy::new(3);
        let backend =
            |peer| BackendUsage { peer: Incarnation(peer), main_bytes: 100, total_bytes: 300, buffer_bytes: 0 };
        policy.update(usage(830, 1000), 200, [backend(0), backend(1)].into_iter(), 0);

        assert_eq!(policy.state().unwrap().demand_bytes, 530);
        assert!(policy.pressure() == Pressure::None && policy.is_low());
    }

    #[test]
    fn slow_growth_uses_up_the_allowance() {
        let mut policy = full();
        for size in 201..=203 {
            update(&mut policy, 90, &[110, size, 1], 1);
            assert_eq!(refused(&policy), [0]);
        }
        update(&mut policy, 90, &[110, 204, 1], 1);
        assert_eq!(refused(&policy), [0, 1]);
    }

    #[test]
    fn allowances_and_the_exemption_of_small_backends_end_when_memory_is_tight() {
        let mut policy = full();
        update(&mut policy, 534, &[110, 201, 4], 1);
        assert_eq!(refused(&policy), [0]);
        update(&mut policy, 535, &[110, 201, 4], 1);
        assert_eq!(refused(&policy), [0, 1, 2]);
    }

    #[test]
    fn a_service_is_refused_only_if_it_grows_while_memory_is_tight() {
        let mut policy = MemoryPolicy::new(3);
        let mut measure = |used_mib, growing_mib: u64| {
            policy.update_services([(Incarnation(0), growing_mib << 20), (Incarnation(1), 1 << 40)].into_iter());
            update(&mut policy, used_mib, &[], 1);
            refused(&policy)
        };
        assert!(measure(849, 100).is_empty());
        assert!(measure(849, 5000).is_empty());
        assert_eq!(measure(850, 5000), [0]);
        assert!(measure(850, 100).is_empty());
    }

    #[test]
    fn the_memory_of_the_machine_refuses_only_when_it_is_nearly_all_in_use() {
        use Pressure::{Full, Low, None};
        let mut policy = MemoryPolicy::new(3);
        let steps = [(125, None), (300, Low), (414, Low), (415, Full), (390, Full), (389, Low)];
        for (size_mib, pressure) in steps {
            assert_eq!(update_with(LimitSource::Machine, &mut policy, 20, &[size_mib], 2), pressure, "{size_mib}");
            assert_eq!(policy.refuses(Incarnation(0)), size_mib == 415);
        }
    }

    #[test]
    fn loading_is_no_growth_and_unloading_is_no_shrinking() {
        let mut policy = MemoryPolicy::new(3);
        for (size, is_refused) in [(0, false), (10, false), (20, true), (0, true), (20, true)] {
            update(&mut policy, 800, &[size], 1);
            assert_eq!(policy.refuses(Incarnation(0)), is_refused, "{size}");
        }
    }

    #[test]
    fn a_refusal_ends_when_the_backend_shrinks_or_the_node_has_room() {
        let [mut shrunk, mut relieved, mut unlimited] = [full(), full(), full()];
        assert_eq!(update(&mut shrunk, 90, &[80, 200, 1], 1), Pressure::Full);
        update(&mut relieved, 90, &[120], 1);
        unlimited.update(None, 0, std::iter::empty(), 0);
        assert!([shrunk, relieved, unlimited].iter().all(|policy| refused(policy).is_empty()));
    }

    #[test]
    fn a_steady_backend_is_neither_refused_after_a_reload_nor_reloaded_near_the_limit() {
        let mut policy = full();
        update(&mut policy, 600, &[110, 150], 1);
        update(&mut policy, 600, &[110, 200], 1);
        assert_eq!(refused(&policy), [0]);
        assert_eq!(policy.take_due_snapshots(0), [Incarnation(0)]);
    }

    #[test]
    fn only_a_full_node_asks_for_snapshots_and_pauses_by_their_size() {
        let mut policy = full();
        assert_eq!([0, 15_499, 15_500].map(|now_ms| policy.take_due_snapshots(now_ms).len()), [2, 0, 2]);
        assert_eq!(update(&mut policy, 90, &[200], 1), Pressure::Low);
        assert!(policy.take_due_snapshots(100_000).is_empty());
    }
}
