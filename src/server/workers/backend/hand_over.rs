//! Applies the entries that move a backend's state to a new instance: upgrades, changes of budgets, and plain hand-overs.
//!
//! They need room for both instances, and for the buffers between them. A leader that lacks it has the entry skipped.
//! Other peers take the leader's snapshot from after it, or wait until their node has room.

use crate::machine::{ApplyFailure, Budget, GuestFault, Machine, Ruling, Rulings, Run};
use crate::protocol::BackendFault;
use crate::raft::Entry;
use crate::replica::Job;
use crate::server::memory::{Purpose, Shortage};
use crate::server::workers::backend::host::BackendHost;
use crate::server::workers::backend::query_machines::QueryMachines;
use crate::server::workers::common::Common;
use crate::server::workers::job::{MachineEvent, MachineJob};
use crate::server::workers::rebuild::HostError;

/// Shortens a run so that a hand-over runs alone, since it has its own rules for memory. Returns whether the run
/// is now a hand-over, and the rest.
pub(super) fn isolate_hand_over(run: &mut Run, machine: &Machine) -> (bool, Option<Run>) {
    let is_skipped = |entry: &Entry| matches!(run.rulings.on(entry.index), Some(Ruling::Skip(_)));
    match run.entries.iter().position(|entry| machine.hands_over(entry) && !is_skipped(entry)) {
        Some(position) => (position == 0, split_off(run, position.max(1))),
        None => (false, None),
    }
}

fn split_off(run: &mut Run, count: usize) -> Option<Run> {
    let next = run.entries.get(count)?.index;
    let rulings = run.rulings.rulings.extract_if(.., |(on, _)| *on >= next).collect();
    Some(Run { entries: run.entries.split_off(count), rulings: Rulings { budget: run.rulings.budget, rulings } })
}

impl BackendHost {
    pub(super) fn hand_over(&mut self, common: &mut Common, run: Run) -> Result<(), HostError> {
        // The query machines would have to repeat the hand-over. Queries wait for a copy of the new instance instead.
        self.query_machines.iter_mut().for_each(QueryMachines::clear);

        let main_bytes = common.memory_bytes();
        let memory = common.source.memory.clone();
        if memory.room_for(Purpose::Optional, Machine::HAND_OVER_COPIES * main_bytes).is_err() {
            common.drop_image();
        } else if common.is_exact() && run.rulings.budget == Budget::Configured {
            // After a refusal, the leader returns to this image.
            self.images.keep_current(common);
        }

        // The old instance grows while it writes, and the new one is as large as the old one was.
        if let Err(shortage) = memory.room_for(Purpose::Required, self.snapshots.writing_bytes(main_bytes)) {
            self.give_up(common, run, shortage.with_added(main_bytes));
            return Ok(());
        }
        if common.is_live_only() {
            // An instance that is denied memory dies, and nothing could rebuild this one.
            return self.apply_run(common, run);
        }

        let shortage = match memory.bounded(|| self.apply_run(common, run.clone())) {
            Ok(result) => return result,
            Err(shortage) => shortage,
        };
        // The entry was applied if only the return to an image lacked room.
        if let Some(runner) = common.runner.as_mut().filter(|runner| runner.applied() < run.entries[0].index) {
            runner.unload();
            self.give_up(common, run, shortage.with_added(main_bytes));
            if let Some(runner) = common.runner.take() {
                self.rebuild(common, runner, main_bytes);
            }
        }
        Ok(())
    }

    fn give_up(&mut self, common: &mut Common, run: Run, shortage: Shortage) {
        let (on, budget) = (run.entries[0].index, run.rulings.budget);
        if budget == Budget::Configured && run.rulings.rulings.is_empty() {
            let fault = BackendFault { kind: GuestFault::OutOfMemory, message: shortage.to_string() };
            common.events.push(MachineEvent::ApplyFailure(ApplyFailure { on, budget, fault }));
        } else {
            self.drop_query_machines(common);
            common.queue.push_front(MachineJob::Replica(Job::Apply(run)));
            common.wait_for_memory_at(Some(on), shortage);
        }
    }
}
