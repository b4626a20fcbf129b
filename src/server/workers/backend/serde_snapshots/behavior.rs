//! The samples of a backend's calls, and the comparison of two machines by repeating them.

use std::time::Duration;

use crate::machine::{Caller, Fault, GuestFault, Machine, Sample, SampleKind, Shapes};
use crate::replica::{Query, QueryAnswer, Wanted};
use crate::sys::clock::thread_cpu_time;

/// No further sample is repeated after this much CPU time.
const MAX_PROBE_TIME: Duration = Duration::from_millis(500);

/// How often a query must give the same answer, before that counts as a difference and not as chance.
const CONFIRMATIONS: usize = 32;

/// The samples of one build. They outlast its machines.
#[derive(Default)]
pub(super) struct Samples {
    queries: Shapes,
    commands: Shapes,
    /// Those of the previous build. The snapshot that follows an upgrade has no others to be checked with.
    inherited: Vec<Sample>,
}

impl Samples {
    pub(super) fn for_next_build(&self) -> Self {
        let own: Vec<_> = self.queries.iter().chain(self.commands.iter()).cloned().collect();
        Self { inherited: if own.is_empty() { self.inherited.clone() } else { own }, ..Self::default() }
    }

    /// Returns whether the call has a new shape.
    pub(super) fn add(&mut self, call: &Sample) -> bool {
        match call.kind {
            SampleKind::Query => self.queries.add(call),
            SampleKind::Command { .. } => self.commands.add(call),
        }
    }

    /// Stops repeating a sample that kills the backend, and so hides the later ones.
    pub(super) fn discard(&mut self, fatal: &Sample) {
        self.queries.discard(fatal);
        self.commands.discard(fatal);
        self.inherited.retain(|sample| sample != fatal);
    }

    /// Queries come first, since a command might set again what a snapshot has lost.
    pub(super) fn to_vec(&self) -> Vec<Sample> {
        self.queries.iter().chain(self.commands.iter()).chain(&self.inherited).cloned().collect()
    }
}

/// The last query of a batch, if it has succeeded. A look at each would make reads slower.
pub(in crate::server::workers) fn sample_of(queries: &[Query], answers: &[QueryAnswer]) -> Option<Sample> {
    let query = queries.last()?;
    match (&query.wanted, &answers.last()?.result) {
        (Wanted::Answer(request), Ok(answer)) if answer.reply.is_ok() => {
            let caller = Caller { client: query.client.clone(), ..Caller::default() };
            Some(Sample { kind: SampleKind::Query, caller, data: request.clone() })
        }
        _ => None,
    }
}

/// How a machine has answered samples. The machine that it is compared with need not exist at the same time.
pub(in crate::server::workers) struct Behavior<'a> {
    results: Vec<(&'a Sample, u64)>,
    /// The sample that has killed the machine.
    pub(super) fatal: Option<&'a Sample>,
}

impl<'a> Behavior<'a> {
    /// Repeats the samples until one kills the machine, or the time is up.
    pub(in crate::server::workers) fn of(machine: &mut Machine, samples: impl IntoIterator<Item = &'a Sample>) -> Self {
        let mut results = Vec::new();
        let deadline = thread_cpu_time() + MAX_PROBE_TIME;
        for sample in samples {
            let Ok(hash) = machine.probe(sample) else { return Self { results, fatal: Some(sample) } };
            results.push((sample, hash));
            if thread_cpu_time() > deadline {
                break;
            }
        }
        Self { results, fatal: None }
    }

    pub(in crate::server::workers) fn differs_from(&self, mut machine: Machine) -> bool {
        for &(sample, expected) in &self.results {
            match machine.probe(sample) {
                Ok(hash) if hash == expected || is_random(&mut machine, sample, hash) => {}
                Ok(_) | Err(Fault::Guest { kind: GuestFault::Trap, .. }) => return true,
                // Equal states can need different amounts of fuel and memory.
                Err(_) => return false,
            }
        }
        false
    }
}

/// A query may draw from a generator that its language has seeded when the instance started.
fn is_random(machine: &mut Machine, sample: &Sample, first_hash: u64) -> bool {
    sample.kind == SampleKind::Query && (0..CONFIRMATIONS).any(|_| machine.probe(sample) != Ok(first_hash))
}
