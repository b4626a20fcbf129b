//! Compares two machines by repeating samples of earlier calls on both.

use std::time::Duration;

use crate::machine::{Fault, GuestFault, Machine, Sample, SampleKind};
use crate::sys::clock::thread_cpu_time;

/// No further sample is repeated after this much CPU time.
const MAX_PROBE_TIME: Duration = Duration::from_millis(500);

/// How often a query must give the same answer, before that counts as a difference and not as chance.
const CONFIRMATIONS: usize = 32;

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
