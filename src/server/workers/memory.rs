//! Leaves a peer without its main machine while that does not fit into the node's memory.
//!
//! A machine is only given up between jobs, or while it is built. Its jobs then wait, so each entry has the outcome that
//! it would have had anyway.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::machine::{Machine, Rebuild as _, Runner};
use crate::server::memory::{Purpose, Shortage};
use crate::server::workers::common::{Common, Wait};
use crate::server::workers::job::MachineEvent;
use crate::server::workers::rebuild::{HostError, RebuildError};
use crate::types::Index;

/// The memory of a peer's main machine, in bytes, as the event loop reads it.
#[derive(Default)]
pub(crate) struct MachineMemory {
    /// The linear memory of a backend. Zero while the machine is unloaded.
    pub(crate) used_bytes: AtomicU64,
    /// By how much it would grow to write its state, judging by the last snapshot. This one outlasts an unloading.
    pub(crate) buffer_bytes: AtomicU64,
    /// Whether a backend is large, and has no copy that answers queries.
    pub(super) lacks_query_machine: AtomicBool,
    changes_bytes: AtomicU64,
}

impl MachineMemory {
    /// The uncommitted changes of a service. They outlast an unloading too, since a replay brings them back.
    pub(crate) fn changes_bytes(&self) -> u64 {
        self.changes_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn lacks_query_machine(&self) -> bool {
        self.lacks_query_machine.load(Ordering::Relaxed)
    }

    pub(super) fn note_changes(&self, machine: Option<&Machine>) {
        let service = machine.and_then(Machine::service);
        self.changes_bytes.store(service.map_or(0, |service| service.state().memory_bytes()), Ordering::Relaxed);
    }
}

impl Common {
    /// The linear memory of a backend's main machine, or zero.
    pub(super) fn memory_bytes(&self) -> u64 {
        self.machine().and_then(Machine::memory).map_or(0, |memory| memory.used_bytes)
    }

    /// Checks that there is room for a copy of the main machine.
    pub(super) fn check_room_for_copy(&self) -> Result<(), Shortage> {
        self.source.memory.room_for(Purpose::Required, self.memory_bytes())
    }

    /// Gives up the image if a check for room fails, and then repeats it.
    pub(super) fn make_room(&mut self, check: &dyn Fn(&Self) -> Result<(), Shortage>) -> Result<(), Shortage> {
        check(self).or_else(|_| {
            self.drop_image();
            check(self)
        })
    }

    /// Restores a machine from the snapshot, or creates a new one, if it fits.
    pub(super) fn begin_if_room(&mut self) -> Result<Result<Machine, RebuildError>, Shortage> {
        self.source.memory.clone().bounded(|| self.source.begin())
    }

    /// Rebuilds the main machine if it is unloaded. If it does not fit, jobs [wait](Self::wait) from now on.
    pub(super) fn reload(&mut self) -> Result<(), HostError> {
        if self.runner.as_ref().is_some_and(Runner::is_unloaded) { self.rebuild_if_room() } else { Ok(()) }
    }

    /// Drops the main machine, if there is one, and makes jobs wait until there is room for it.
    pub(super) fn wait_for_memory(&mut self, shortage: Shortage) {
        self.wait_for_memory_at(None, shortage);
    }

    /// The same, but a snapshot from after `hand_over` would end the wait too.
    pub(super) fn wait_for_memory_at(&mut self, hand_over: Option<Index>, shortage: Shortage) {
        self.end_canary("the node is short of memory");
        self.give_up_machine();
        self.wait = Some(Wait::Memory { needed_bytes: shortage.needed_bytes, runner: self.runner.take(), hand_over });
        self.events.push(MachineEvent::LacksMemory(shortage));
        self.events.extend(hand_over.map(MachineEvent::CannotHandOver));
    }

    /// Ends the wait for memory if there is room now. A machine that has never started is left in [`Wait::Start`].
    pub(super) fn resume_if_room(&mut self) -> Result<(), HostError> {
        let Some(Wait::Memory { needed_bytes, runner, hand_over }) = &mut self.wait else { return Ok(()) };
        if let Err(shortage) = self.source.memory.room_for(Purpose::Admission, *needed_bytes) {
            // The limit might have been raised, but not enough. And the cluster might have got a leader.
            self.events.push(MachineEvent::LacksMemory(shortage));
            self.events.extend(hand_over.map(MachineEvent::CannotHandOver));
            return Ok(());
        }
        let Some(runner) = runner.take() else {
            self.wait = Some(Wait::Start(self.source.snapshot.as_deref().cloned()));
            return Ok(());
        };

        self.wait = None;
        self.runner = Some(runner);
        self.rebuild_if_room()?;
        if self.wait.is_none() {
            self.events.push(MachineEvent::Started);
        }
        Ok(())
    }

    fn rebuild_if_room(&mut self) -> Result<(), HostError> {
        let Self { runner: Some(runner), source, .. } = self else { return Ok(()) };
        match source.memory.clone().bounded(|| runner.rebuild(source)) {
            Ok(rebuilt) => rebuilt?,
            Err(shortage) => self.wait_for_memory(shortage),
        }
        Ok(())
    }
}
