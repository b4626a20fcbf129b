//! Runs a backend while its history is written, since only it knows when its timers are due.

use super::context::{MAX_DEATHS, new_machine};
use crate::machine::{Factory, Fault, Genesis, Machine, NoOtherBackends, Ruling, Rulings};
use crate::protocol::BackendFault;
use crate::raft::Entry;

/// It reports nothing: the reference run meets the same failures.
pub(super) struct Scout<'a> {
    genesis: &'a Genesis,
    factory: &'a Factory,
    /// `None` for a component without timers, and after too many failures.
    machine: Option<Machine>,
    rulings: Rulings,
}

impl<'a> Scout<'a> {
    pub(super) fn new(genesis: &'a Genesis, factory: &'a Factory) -> Self {
        let machine = new_machine(genesis, factory).ok().filter(Machine::has_backend_timers);
        Self { genesis, factory, machine, rulings: Rulings::default() }
    }

    /// Applies the entries that it has not seen, and returns the next deadline.
    pub(super) fn deadline_after(&mut self, entries: &[Entry]) -> Option<u64> {
        loop {
            let machine = self.machine.as_mut()?;
            let Some(entry) = entries.get(machine.applied().index.0 as usize) else {
                return machine.next_deadline_ms();
            };
            let Err(fault) = machine.apply(std::slice::from_ref(entry), &self.rulings, &mut NoOtherBackends) else {
                continue;
            };

            self.machine = None;
            if let Fault::Guest { kind, message } = fault
                && self.rulings.rulings.len() < MAX_DEATHS
            {
                self.rulings.rulings.push((entry.index, Ruling::Skip(BackendFault { kind, message })));
                self.machine = new_machine(self.genesis, self.factory).ok();
            }
        }
    }
}
