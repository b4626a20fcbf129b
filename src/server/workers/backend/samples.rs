//! The samples of the calls that a peer's backend has read. Trials and the checks of serde snapshots repeat them.

use crate::machine::{Applied, Machine, Outcome, Sample, SampleKind, Shapes};
use crate::replica::{Query, QueryAnswer, Wanted};
use crate::server::workers::backend::host::BackendHost;
use crate::server::workers::common::Common;
use crate::server::workers::job::MachineEvent;

/// They outlast the peer's machines, but not its node.
#[derive(Default)]
pub(in crate::server::workers) struct Samples {
    queries: Shapes,
    commands: Shapes,
    /// Those of the previous build. What follows an upgrade at once has no others to be checked with.
    inherited: Vec<Sample>,
}

impl Samples {
    /// Stops repeating a sample that kills the backend, and so hides the later ones.
    pub(super) fn discard(&mut self, fatal: &Sample) {
        self.queries.discard(fatal);
        self.commands.discard(fatal);
        self.inherited.retain(|sample| sample != fatal);
    }

    /// Queries come first, since a command might set again what a snapshot has lost.
    pub(in crate::server::workers) fn to_vec(&self) -> Vec<Sample> {
        self.queries.iter().chain(self.commands.iter()).chain(&self.inherited).cloned().collect()
    }

    /// Those that the backend has not refused.
    pub(super) fn served(&self) -> Vec<Sample> {
        self.to_vec().into_iter().filter(|sample| !sample.is_refused).collect()
    }

    fn begin_next_build(&mut self) {
        let Self { queries, commands, inherited } = std::mem::take(self);
        let own_or_inherited = |own: Shapes, is_query: bool| {
            let own: Vec<_> = own.iter().cloned().collect();
            let inherited = inherited.iter().filter(|sample| (sample.kind == SampleKind::Query) == is_query);
            if own.is_empty() { inherited.cloned().collect() } else { own }
        };
        self.inherited = [own_or_inherited(queries, true), own_or_inherited(commands, false)].concat();
    }
}

impl BackendHost {
    /// Takes the samples of the commands that the main machine has applied.
    pub(super) fn sample_commands(&mut self, common: &mut Common, applied: &[Applied]) {
        // A hand-over is applied by itself.
        match applied.first().map(|applied| &applied.outcome) {
            Some(Outcome::Upgraded { .. }) => self.samples.begin_next_build(),
            // It might be that of an erasure.
            Some(Outcome::HandedOver) => {
                self.samples = Samples::default();
                common.machine_mut().into_iter().for_each(Machine::forget_samples);
            }
            _ => {}
        }

        let calls = common.machine_mut().map(Machine::new_samples).unwrap_or_default();
        if calls.iter().filter(|call| self.samples.commands.add(call)).count() > 0 {
            self.note_new_shape(common);
        }
    }

    pub(super) fn sample_query(&mut self, common: &mut Common, query: &Sample) {
        if self.samples.queries.offer(query) {
            self.note_new_shape(common);
        }
    }

    fn note_new_shape(&mut self, common: &mut Common) {
        if common.is_exact() {
            common.events.push(MachineEvent::NewCall);
        } else {
            self.reproducibility.served_new_shape(common);
        }
    }
}

/// The last query of a batch, if the backend has read it. A look at each would make reads slower.
pub(super) fn sample_of(queries: &[Query], answers: &[QueryAnswer]) -> Option<Sample> {
    let query = queries.last()?;
    match (&query.wanted, &answers.last()?.result) {
        (Wanted::Answer(request), Ok(answer)) => {
            Sample::query(query.client.clone(), request.clone()).with_reply(&answer.reply)
        }
        _ => None,
    }
}
