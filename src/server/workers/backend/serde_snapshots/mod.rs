//! Snapshots in a backend's own form, which it writes through `snapshot` and reads through `restore`. They remain below
//! feature level 10, and for components whose instances cannot be copied. Nothing in this module runs for exact snapshots.
//!
//! That form can omit state, for example the order of a `HashMap`. So each snapshot is restored and checked before it
//! replaces the log, and a backend that fails is contained ([`reproducibility`]).
//!
//! A throw-away machine writes the snapshot in the background ([`task`]). It comes from an image, or from the previous
//! snapshot and the log ([`replays`]). The main machine writes one [itself](in_place) only with `isolation = "shared"`, or
//! if no copy is possible.

pub(in crate::server::workers) mod audit;
mod behavior;
pub(crate) mod defect;
mod in_place;
pub(crate) mod replays;
mod reproducibility;
pub(in crate::server::workers) mod task;
mod throwaway;

pub(in crate::server::workers) use reproducibility::Reproducibility;

use crate::machine::{Machine, MemoryUse};
use crate::server::memory::policy::SMALL_BACKEND_BYTES;
use crate::server::workers::backend::host::BackendHost;
use crate::server::workers::backend::snapshot::task::{Order, StateSource};
use crate::server::workers::common::Common;
use crate::server::workers::copies::Fallback;
use crate::server::workers::rebuild::HostError;
use crate::types::Index;
use audit::Audit;
use task::{SerdeCheck, SerdeSource};

/// While memory is low, a backend is reloaded if that leaves it at most this much of its memory.
const SHRUNK_PERCENT: u64 = 85;

/// A backend with over this many times its budget is reloaded even if memory is not low. A refused upgrade can leave it
/// that large on a node without images, and its state could then outgrow what other replicas may hold.
const MAX_BUDGETS: u64 = 2;

impl BackendHost {
    pub(super) fn begin_serde_snapshot(&mut self, common: &mut Common, order: Order) -> Result<(), HostError> {
        let state = self.state_for(common, &order);
        self.snapshots.begin(common.memory_bytes());
        let Some(state) = state else { return self.snapshot_in_place(common, order.meta) };
        Self::write_in_background(common, order, StateSource::Serde(state));
        Ok(())
    }

    /// Unloads a backend that has shrunk if the node needs the memory, since linear memory only grows.
    pub(super) fn serde_snapshot_taken(&mut self, common: &mut Common, at: Index, size_bytes: u64, check: SerdeCheck) {
        self.reproducibility.replays.snapshot_taken(size_bytes, check.is_replayed && !self.snapshots.is_handed_over());
        self.reproducibility.snapshot_taken(common, at);
        // The machine can have become exact while the snapshot was written, and must then keep its memory.
        if common.fallback() != Fallback::Files || common.is_exact() {
            return;
        }

        let main_bytes = self.snapshots.main_bytes;
        let has_shrunk = check.restored_bytes * 100 <= main_bytes * SHRUNK_PERCENT;
        let is_bloated = |memory: MemoryUse| memory.used_bytes > memory.budget_bytes * MAX_BUDGETS;
        let must_shrink =
            common.source.memory.is_low() || common.machine().and_then(Machine::memory).is_some_and(is_bloated);
        if has_shrunk && main_bytes > SMALL_BACKEND_BYTES && must_shrink {
            self.unload(common);
        }
    }

    /// Returns `None` if the main machine must write the snapshot.
    fn state_for(&mut self, common: &mut Common, order: &Order) -> Option<SerdeSource> {
        if self.query_machines.is_none() || self.lacks_room_for_copy(common) {
            return None;
        }
        if order.is_live {
            // Even a short replay might not reach this state.
            self.images.refresh_if_before(common, order.meta.position.index);
            return self.state_from_image(common);
        }

        let latest = common.source.snapshot_index();
        let copies_at = if self.may_audit(common) {
            self.reproducibility.copies_before_snapshot(latest, order.meta.position.index)
        } else {
            Vec::new()
        };
        let needs_replay = if self.snapshots.is_handed_over() {
            !copies_at.is_empty()
        } else {
            self.reproducibility.replays.is_due() || self.reproducibility.has_news_since(latest)
        };
        if !needs_replay && let Some(state) = self.state_from_image(common) {
            return Some(state);
        }
        let target = common.runner.as_ref()?.target().clone();
        Some(SerdeSource::Log(Audit { target, copies_at, samples: self.samples.served() }))
    }

    fn state_from_image(&mut self, common: &mut Common) -> Option<SerdeSource> {
        let writer_bytes = self.snapshots.writing_bytes(common.memory_bytes());
        // A backend with a defect is known to answer them differently.
        let samples = if common.defect().is_some() { Vec::new() } else { self.samples.served() };
        Some(SerdeSource::Image(self.images.recent(common, writer_bytes)?, samples))
    }

    /// An audit takes two more copies of the state, for which operators do not plan.
    fn may_audit(&self, common: &Common) -> bool {
        common.memory_bytes() < self.large_state_bytes && !common.source.memory.is_low()
    }

    fn lacks_room_for_copy(&self, common: &mut Common) -> bool {
        self.snapshots.has_copy_failed || common.make_room(&Common::check_room_for_copy).is_err()
    }

    fn unload(&mut self, common: &mut Common) {
        self.drop_query_machines(common);
        common.unload();
    }
}
