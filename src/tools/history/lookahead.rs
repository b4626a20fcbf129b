//! Runs a new build on its own thread, ahead of the old build.

use std::sync::mpsc;

use super::HistoryError;
use super::engine::Components;
use crate::comparison::{Effect, Fork};
use crate::machine::Rulings;
use crate::raft::Entry;
use crate::wasm::GUEST_THREAD_STACK_BYTES;

/// How far a fork runs ahead. That bounds the memory of its results, and the work that a difference makes useless.
pub(super) const MAX_AHEAD_ENTRIES: usize = 4_096;
const MAX_AHEAD_FUEL: u64 = 200_000_000;

/// What a fork has made of an entry.
pub(super) struct Trial {
    pub(super) effect: Effect,
    pub(super) fuel: u64,
}

/// Applies at least the first of `entries`, while `follow` takes the results in order. If that leaves any of them, the
/// fork is ahead for good, and must be dropped.
pub(super) fn run_ahead<T>(
    fork: &mut Fork,
    components: &mut Components,
    entries: &[Entry],
    rulings: &Rulings,
    follow: impl FnOnce(mpsc::Receiver<Result<Trial, HistoryError>>) -> Result<T, HistoryError>,
) -> Result<T, HistoryError> {
    let mut apply = |entry: &Entry| {
        let fuel_before = components.meter.apply_fuel();
        let failed = |fault| HistoryError::Apply { from: entry.index, to: entry.index, fault };
        let effect = fork.apply(entry, rulings, components).map_err(failed)?;
        Ok(Trial { effect: components.with_crashes(effect), fuel: components.meter.apply_fuel() - fuel_before })
    };
    let (sender, trials) = mpsc::channel();
    let lead = move || {
        let mut fuel = 0;
        for entry in entries {
            let trial = apply(entry);
            fuel += trial.as_ref().ok().filter(|it| !it.effect.is_fatal()).map_or(MAX_AHEAD_FUEL, |it| it.fuel);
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
