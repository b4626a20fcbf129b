//! The first query machine of a peer that starts with a large state.
//!
//! It is restored beside the main machine, on another thread. Otherwise the first query after a start would wait until the
//! same snapshot has been restored twice, one after the other. Only the event loop can order it, since the host is busy with
//! the main machine. It does so if somebody will read: a second copy of the state takes as much memory as the first.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::machine::{HostPart, Machine};
use crate::node::service_state;
use crate::node::workers::backend::build::BuildTask;
use crate::node::workers::host::MachineHost;
use crate::node::workers::host::large_state::MakingQueryMachine;
use crate::node::workers::rebuild::RebuildSource;
use crate::raft::SnapshotMeta;

/// The number of the first query machine. The host counts those that it orders itself from 1.
const NUMBER: u64 = 0;

/// Has the first query machine restored from the snapshot with which the peer starts.
pub(in crate::node) struct FirstQueryMachine {
    snapshot: SnapshotMeta,
    source: RebuildSource,
    /// The size from which a snapshot is that of a large state.
    large_bytes: u64,
    is_ordered: Arc<AtomicBool>,
}

impl FirstQueryMachine {
    /// Tells the host that the machine is being made, and returns the task for it.
    pub(in crate::node::workers) fn order(self) -> BuildTask {
        let Self { snapshot, source, large_bytes, is_ordered } = self;
        // The host looks when it gets its next job, and the lock of the pool is taken in between.
        is_ordered.store(true, Ordering::Relaxed);
        BuildTask::FirstQuery { number: NUMBER, snapshot, source, large_bytes }
    }
}

impl MachineHost {
    /// The order for a query machine beside the main one, if the peer starts with a snapshot.
    pub(in crate::node) fn first_query_machine(&self, snapshot: Option<&SnapshotMeta>) -> Option<FirstQueryMachine> {
        let snapshot = snapshot.filter(|_| self.query_machines.is_some())?.clone();
        let (source, is_ordered) = (self.source.clone(), Arc::clone(&self.is_first_ordered));
        Some(FirstQueryMachine { snapshot, source, large_bytes: self.large_state_bytes, is_ordered })
    }

    /// Has queries wait for the first query machine if the event loop has ordered it.
    pub(super) fn note_first_query_machine(&mut self) {
        if self.is_first_ordered.swap(false, Ordering::Relaxed) && self.query_machine_count == NUMBER {
            self.making_query_machine = Some(MakingQueryMachine::new(NUMBER, Vec::new()));
        }
    }
}

impl RebuildSource {
    /// Restores a query machine from a snapshot. None if its state is small, or if the main machine offers views. Also if
    /// it fails: the main machine is made of the same snapshot, and the host reports why that fails.
    pub(in crate::node::workers) fn restore_first_query_machine(
        &self,
        meta: &SnapshotMeta,
        large_bytes: u64,
    ) -> Option<Machine> {
        let snapshots = self.store.snapshots();
        let file_bytes = snapshots.file_bytes(self.incarnation, meta.position).ok()??;
        if file_bytes < large_bytes {
            return None;
        }
        let header = snapshots.open(self.incarnation, meta.position).ok()?.header().clone();
        if HostPart::decode(&header.host).is_ok_and(|host| service_state::is_of_service(&host)) {
            return None;
        }
        let machine = self.open_snapshot(meta).ok()?;
        machine.view().is_none().then_some(machine)
    }
}
