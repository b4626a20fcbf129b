//! The machine of a new build, which applies entries on its own thread, ahead of the old build.

use std::slice;
use std::sync::{Arc, mpsc};

use bytes::Bytes;

use super::engine::Components;
use super::{Effect, HistoryError, Replay};
use crate::comparison::Comparison;
use crate::machine::{Applied, Budget, Fault, Machine, Outcome, Ruling, Rulings};
use crate::protocol::{BackendFault, CommandError};
use crate::raft::Entry;
use crate::service::Trace;
use crate::types::Digest;
use crate::wasm::GUEST_THREAD_STACK_BYTES;

/// How far a fork runs ahead. That bounds the memory of its results, and the work that a difference makes useless.
pub(super) const MAX_AHEAD_ENTRIES: usize = 4_096;
const MAX_AHEAD_FUEL: u64 = 200_000_000;

/// A replay's machine that was upgraded to another build.
pub(super) struct Fork {
    pub(super) machine: Machine,
    components: Components,
    /// Set if both builds are services, and their functions differ.
    comparison: Option<Comparison>,
}

/// What a fork has made of an entry.
pub(super) struct Trial {
    pub(super) effect: Effect,
    pub(super) trace: Trace,
    pub(super) fuel: u64,
    /// False if a backend has crashed.
    pub(super) is_alive: bool,
}

impl Fork {
    /// `migration` is the argument of the upgrade.
    pub(super) fn of(
        replay: &mut Replay,
        mut components: Components,
        component: Digest,
        migration: Option<Bytes>,
    ) -> Result<Self, HistoryError> {
        let at = replay.index();
        let forked = replay.machine_mut().fork(component, migration, &mut components);
        let machine = match forked {
            Err(Fault::Host(reason)) => return Err(HistoryError::Engine(reason)),
            forked => forked.unwrap_or_else(|fault| Err(fault.to_string())),
        };
        let machine = machine.map_err(|reason| HistoryError::Refused { at, reason })?;
        let interface = |machine: &Machine| machine.service().map(|service| Arc::clone(service.interface()));
        let interfaces = interface(replay.machine()).zip(interface(&machine));
        let comparison = interfaces.filter(|(old, new)| old != new).map(|(old, new)| Comparison { old, new });
        Ok(Self { machine, components, comparison })
    }

    /// Applies at least the first of `entries`, while `follow` takes the results in order. If that leaves any of them, the
    /// fork is ahead for good, and must be dropped. `recorded` are the cluster's rulings.
    pub(super) fn run_ahead<T>(
        &mut self,
        entries: &[Entry],
        recorded: Rulings,
        follow: impl FnOnce(mpsc::Receiver<Result<Trial, HistoryError>>) -> Result<T, HistoryError>,
    ) -> Result<T, HistoryError> {
        // The new build gets the configured fuel, and its own chance at an entry that crashed the old one.
        let mut rulings = Rulings { budget: Budget::Configured, ..recorded };
        rulings.rulings.retain(|(_, ruling)| *ruling == Ruling::Keep);
        let (sender, trials) = mpsc::channel();
        let lead = move || {
            let mut fuel = 0;
            for entry in entries {
                let trial = self.apply(entry, &rulings);
                fuel += trial.as_ref().ok().filter(|it| it.is_alive).map_or(MAX_AHEAD_FUEL, |it| it.fuel);
                if sender.send(trial).is_err() || fuel >= MAX_AHEAD_FUEL {
                    break;
                }
            }
        };
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().name("zraft-fork".to_owned()).stack_size(GUEST_THREAD_STACK_BYTES);
            let refused = |error| HistoryError::Engine(format!("the system refused a thread: {error}"));
            thread.spawn_scoped(scope, lead).map_err(refused)?;
            follow(trials)
        })
    }

    fn apply(&mut self, entry: &Entry, rulings: &Rulings) -> Result<Trial, HistoryError> {
        Effect::begin(&mut self.machine);
        let fuel_before = self.components.meter.apply_fuel();
        let translated = self.comparison.as_ref().and_then(|comparison| comparison.translate_entry(entry));
        let (entries, chain) = (slice::from_ref(translated.as_ref().map_or(entry, |(it, _)| it)), self.machine.chain());
        let (applied, is_alive) = match self.machine.apply(entries, rulings, &mut self.components) {
            Ok(mut applied) => (applied.pop().expect("an entry has an outcome"), true),
            Err(Fault::Guest { kind, message }) => {
                let outcome = Outcome::Written(Err(CommandError::Fault(BackendFault { kind, message })));
                (Applied { position: entry.position(), outcome, changed: Vec::new(), chain }, false)
            }
            Err(fault) => return Err(HistoryError::Apply { from: entry.index, to: entry.index, fault }),
        };
        let meter = &self.components.meter;
        let (effect, trace) = Effect::of(applied, &mut self.machine, meter);
        Ok(Trial { effect, trace, fuel: meter.apply_fuel() - fuel_before, is_alive })
    }
}
