//! The samples of the calls that a peer's backend has read. Trials and the checks of serde snapshots repeat them.

use crate::machine::{Applied, Machine, Outcome, Sample, SampleKind, Shapes};
use crate::replica::{Query, QueryAnswer, Wanted};

/// They outlast the peer's machines, but not its node.
#[derive(Default)]
pub(in crate::server::workers) struct Samples {
    queries: Shapes,
    commands: Shapes,
    /// Those of the previous build. What follows an upgrade at once has no others to be checked with.
    inherited: Vec<Sample>,
    /// A query from before the node has restarted. No replay of an earlier hand-over removes it.
    witness: Option<Sample>,
}

impl Samples {
    /// Takes the samples of the entries that the main machine has applied. Returns whether one has a new shape.
    pub(super) fn add_commands(&mut self, machine: &mut Machine, applied: &[Applied]) -> bool {
        // A hand-over is applied by itself.
        match applied.first().map(|applied| &applied.outcome) {
            Some(Outcome::Upgraded { .. }) => self.begin_next_build(),
            // It might be that of an erasure.
            Some(Outcome::HandedOver) => {
                *self = Self { witness: self.witness.take(), ..Self::default() };
                machine.forget_samples();
            }
            _ => {}
        }
        machine.new_samples().iter().filter(|call| self.commands.add(call)).count() > 0
    }

    pub(in crate::server::workers) fn set_witness(&mut self, query: Sample) {
        self.witness = Some(query);
    }

    /// Returns whether the query has a new shape.
    pub(super) fn offer_query(&mut self, query: &Sample) -> bool {
        self.queries.offer(query)
    }

    /// Stops repeating a sample that kills the backend, and so hides the later ones.
    pub(super) fn discard(&mut self, fatal: &Sample) {
        self.queries.discard(fatal);
        self.commands.discard(fatal);
        self.inherited.retain(|sample| sample != fatal);
    }

    /// Queries come first, since a command might set again what a snapshot has lost.
    pub(in crate::server::workers) fn to_vec(&self) -> Vec<Sample> {
        self.queries.iter().chain(self.commands.iter()).chain(&self.inherited).chain(&self.witness).cloned().collect()
    }

    /// Those that the backend has not refused.
    pub(super) fn served(&self) -> Vec<Sample> {
        self.to_vec().into_iter().filter(|sample| !sample.is_refused).collect()
    }

    fn begin_next_build(&mut self) {
        let Self { queries, commands, inherited, witness } = std::mem::take(self);
        self.witness = witness;
        let own_or_inherited = |own: Shapes, is_query: bool| {
            let own: Vec<_> = own.iter().cloned().collect();
            let inherited = inherited.iter().filter(|sample| (sample.kind == SampleKind::Query) == is_query);
            if own.is_empty() { inherited.cloned().collect() } else { own }
        };
        self.inherited = [own_or_inherited(queries, true), own_or_inherited(commands, false)].concat();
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
