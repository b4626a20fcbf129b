//! Captures small states: reads them directly from the main machine, for a snapshot or a query machine.
//!
//! Building a snapshot from the log reads and applies every entry a second time, which costs a sixth of a busy node's
//! CPU time. Reading a small state delays commands less than they usually wait anyway, so most snapshots of small
//! states are captured, then written and verified in the background. One in 64, the first one or two after startup or
//! an upgrade, and those after a failure or a new kind of call are built from the previous snapshot and the log. Such a
//! snapshot starts from a captured one and must reach the same hash chain, which proves that captures are complete.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::machine::{Fault, Machine, Runner, SnapshotError};
use crate::raft::{Configuration, SnapshotMeta};
use crate::server::workers::rebuild::{HostError, RebuildSource, snapshot_header};
use crate::store::SnapshotHeader;
use crate::sys::clock::thread_cpu_time;

/// A state that took more CPU time than this to read is not captured again. The limit is generous: contended caches can
/// make a read of a few milliseconds four times slower, and a busy CPU can least afford the half second that a snapshot
/// from the log takes. Snapshots are seconds apart, so few writes are delayed.
pub(in crate::server::workers) const MAX_READ_TIME: Duration = Duration::from_millis(40);

/// Maximum size of a captured state, in bytes. It stays in memory until it is written. Events do not count: they have a
/// bound of their own, which every busy stream reaches.
pub(in crate::server::workers) const MAX_CAPTURED_BYTES: usize = 4 << 20;

/// Maximum number of captured snapshots between two that are built from the log.
pub(in crate::server::workers) const MAX_IN_A_ROW: u32 = 63;

/// Maximum number of captured states on a node that wait to be written.
pub(in crate::server::workers) const MAX_CAPTURED: usize = 8;

/// Limits the number of captured states on a node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct CaptureBudget(Arc<Semaphore>);

/// A captured state.
pub(in crate::server::workers) struct CapturedState {
    pub(in crate::server::workers) header: SnapshotHeader,
    pub(in crate::server::workers) chunks: Vec<Bytes>,
    _slot: OwnedSemaphorePermit,
}

/// Captures the state of one peer, when that is allowed and fast.
pub(in crate::server::workers) struct Capturer {
    budget: CaptureBudget,
    /// The CPU time of the last read of the state. `None` while captures are not allowed.
    read_time: Option<Duration>,
    /// The number of snapshots captured since the last one that was built from the log.
    in_a_row: u32,
}

impl CaptureBudget {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Semaphore::new(MAX_CAPTURED)))
    }
}

impl Capturer {
    pub(in crate::server::workers) fn new(budget: CaptureBudget) -> Self {
        Self { budget, read_time: None, in_a_row: 0 }
    }

    /// Allows captures, after a snapshot was built from an earlier one and the log. Reading its state took `read_time`.
    pub(in crate::server::workers) fn allow(&mut self, read_time: Duration) {
        (self.read_time, self.in_a_row) = (Some(read_time), 0);
    }

    /// Forbids captures until another snapshot has been built from the log.
    pub(in crate::server::workers) fn forbid(&mut self) {
        self.read_time = None;
    }

    /// Whether captures are allowed and fast.
    pub(in crate::server::workers) fn is_fast(&self) -> bool {
        self.read_time.is_some_and(|read_time| read_time <= MAX_READ_TIME)
    }

    /// Captures the state for a snapshot. Returns `None` if captures are not allowed or too slow.
    ///
    /// # Errors
    /// Fails if the machine died.
    pub(in crate::server::workers) fn capture(
        &mut self,
        machine: &mut Machine,
        meta: &SnapshotMeta,
    ) -> Result<Option<CapturedState>, Fault> {
        if self.in_a_row >= MAX_IN_A_ROW {
            return Ok(None);
        }
        let captured = self.read_if_fast(machine, meta);
        self.in_a_row += u32::from(matches!(captured, Ok(Some(_))));
        captured
    }

    /// Copies a machine by capturing its state. Returns `None` if captures are not allowed or too slow.
    ///
    /// # Errors
    /// Fails if the main machine died and could not be rebuilt.
    pub(in crate::server::workers) fn copy(
        &mut self,
        runner: &mut Runner,
        source: &mut RebuildSource,
    ) -> Result<Option<Runner>, HostError> {
        let Some(machine) = runner.machine_mut() else { return Ok(None) };
        // The copy does not need the cluster's configuration, which a machine does not know.
        let configuration = Configuration::default();
        let meta = SnapshotMeta { position: machine.applied(), time_ms: machine.time_ms(), configuration };
        match self.read_if_fast(machine, &meta) {
            Ok(None) => Ok(None),
            Ok(Some(CapturedState { header, chunks, .. })) => {
                let mut chunks = chunks.into_iter();
                // If this fails, the caller builds the copy from the log, which reports the cause.
                let machine = source.restore(header, &mut || Ok(chunks.next())).ok();
                Ok(machine.map(|machine| runner.with_copy(machine)))
            }
            Err(_) => runner.rebuild(source).map(|()| None),
        }
    }

    fn read_if_fast(&mut self, machine: &mut Machine, meta: &SnapshotMeta) -> Result<Option<CapturedState>, Fault> {
        if !self.is_fast() {
            return Ok(None);
        }
        let Ok(slot) = Arc::clone(&self.budget.0).try_acquire_owned() else { return Ok(None) };
        let start = thread_cpu_time();
        let captured = read_state(machine, meta, slot);
        let read_time = thread_cpu_time().saturating_sub(start);
        tracing::debug!(at = %meta.position, took = ?read_time, "captured the state");
        self.read_time = matches!(captured, Ok(Some(_))).then_some(read_time);
        captured
    }

    #[cfg(test)]
    pub(in crate::server::workers) fn read_time(&self) -> Option<Duration> {
        self.read_time
    }
}

/// Reads a state into memory. Returns `None` if it is too large.
fn read_state(
    machine: &mut Machine,
    meta: &SnapshotMeta,
    slot: OwnedSemaphorePermit,
) -> Result<Option<CapturedState>, Fault> {
    let header = snapshot_header(machine, meta);
    let (mut chunks, mut bytes) = (Vec::new(), header.host.len().saturating_sub(machine.event_bytes()));
    let written = machine.write_snapshot(&mut |chunk| {
        bytes += chunk.len();
        chunks.push(chunk);
        if bytes > MAX_CAPTURED_BYTES { Err("the state is too large to be captured".to_owned()) } else { Ok(()) }
    });
    match written {
        Ok(()) => Ok(Some(CapturedState { header, chunks, _slot: slot })),
        Err(SnapshotError::Sink(_)) => Ok(None),
        Err(SnapshotError::Fault(fault)) => Err(fault),
    }
}
