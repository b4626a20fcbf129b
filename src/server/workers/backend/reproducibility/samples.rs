//! Keeps one sample of each shape of call that a backend has served, and compares two machines by repeating them.
//!
//! The host cannot parse a backend's calls. But most encodings begin with the operation, so the first bytes of a call
//! are its *shape*. If there are too many shapes, those bytes must include arguments, and fewer are used.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use crate::machine::{Fault, GuestFault, Machine, Sample, SampleKind};
use crate::replica::{Query, QueryAnswer, Wanted};
use crate::sys::clock::thread_cpu_time;

const MAX_SHAPE_BYTES: usize = 24;

/// Of commands, and of queries. Only shapes of a single byte can exceed it.
const MAX_SHAPES: usize = 64;

/// Beyond this size of all samples of commands, or of queries, only small ones are added.
const MAX_SAMPLES_BYTES: usize = 64 << 10;
const SMALL_SAMPLE_BYTES: usize = 256;

/// No further sample is repeated after this much CPU time.
const MAX_PROBE_TIME: Duration = Duration::from_millis(500);

/// How often a query must give the same answer, before that counts as a difference and not as chance.
const CONFIRMATIONS: usize = 32;

/// The samples of one build.
#[derive(Default)]
pub(super) struct Samples {
    queries: Shapes,
    commands: Shapes,
}

impl Samples {
    /// Returns whether the call has a new shape.
    pub(super) fn add(&mut self, call: &Sample) -> bool {
        match call.kind {
            SampleKind::Query => self.queries.add(call),
            SampleKind::Write | SampleKind::SessionWrite { .. } => self.commands.add(call),
        }
    }

    /// Stops repeating a sample that kills the backend, and so hides the later ones.
    pub(super) fn discard(&mut self, fatal: &Sample) {
        for kept in self.queries.by_shape.values_mut().chain(self.commands.by_shape.values_mut()) {
            kept.take_if(|sample| sample == fatal);
        }
    }

    /// Queries come first, since a command might set again what a snapshot has lost.
    pub(super) fn to_vec(&self) -> Vec<Sample> {
        self.queries.samples().chain(self.commands.samples()).cloned().collect()
    }
}

/// The last query of a batch, if it has succeeded. A look at each would make reads slower.
pub(in crate::server::workers) fn sample_of(queries: &[Query], answers: &[QueryAnswer]) -> Option<Sample> {
    let query = queries.last()?;
    match (&query.wanted, &answers.last()?.result) {
        (Wanted::Answer(request), Ok(answer)) if answer.reply.is_ok() => {
            Some(Sample { kind: SampleKind::Query, client: query.client.clone(), data: request.clone() })
        }
        _ => None,
    }
}

struct Shapes {
    shape_bytes: usize,
    /// `None` if the call was too large to keep, or cannot be repeated.
    by_shape: BTreeMap<Vec<u8>, Option<Sample>>,
}

impl Default for Shapes {
    fn default() -> Self {
        Self { shape_bytes: MAX_SHAPE_BYTES, by_shape: BTreeMap::new() }
    }
}

impl Shapes {
    fn add(&mut self, call: &Sample) -> bool {
        let shape = self.shape_of(&call.data);
        if self.by_shape.contains_key(shape) {
            return false;
        }

        let total_bytes = self.samples().chain([call]).map(|sample| sample.data.len()).sum::<usize>();
        let fits = total_bytes <= MAX_SAMPLES_BYTES || call.data.len() <= SMALL_SAMPLE_BYTES;
        // The call shares a much larger buffer.
        let sample = fits.then(|| Sample { data: Bytes::copy_from_slice(&call.data), ..call.clone() });
        self.by_shape.insert(shape.to_vec(), sample);

        while self.by_shape.len() > MAX_SHAPES && self.shape_bytes > 1 {
            self.shorten_shapes();
        }
        true
    }

    /// A digit after the first byte most likely begins an argument.
    fn shape_of<'a>(&self, data: &'a [u8]) -> &'a [u8] {
        let max_bytes = data.len().min(self.shape_bytes);
        let first_digit = (1..max_bytes).find(|at| data[*at].is_ascii_digit());
        &data[..first_digit.unwrap_or(max_bytes)]
    }

    fn shorten_shapes(&mut self) {
        self.shape_bytes -= 1;
        for (mut shape, sample) in std::mem::take(&mut self.by_shape) {
            shape.truncate(self.shape_bytes);
            let kept = self.by_shape.entry(shape).or_default();
            *kept = kept.take().or(sample);
        }
    }

    fn samples(&self) -> impl Iterator<Item = &Sample> {
        self.by_shape.values().flatten()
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

#[cfg(test)]
mod tests {
    use super::*;

    fn command(data: impl Into<Bytes>) -> Sample {
        Sample { kind: SampleKind::Write, client: None, data: data.into() }
    }

    #[test]
    fn numbers_make_no_new_shape() {
        let mut samples = Samples::default();
        let calls = [r#"{"type":"add","n":1}"#, r#"{"type":"add","n":22}"#, r#"{"type":"take"}"#, "", ""];
        assert_eq!(calls.map(|data| samples.add(&command(data))), [true, false, true, true, false]);
    }

    #[test]
    fn a_rare_operation_stands_out_among_many_large_arguments() {
        let mut samples = Samples::default();
        let put = |key: u32| command([&b"put "[..], &key.to_le_bytes(), &[0; 8_000]].concat());
        assert!((0..2_000).filter(|key| samples.add(&put(*key))).count() <= MAX_SHAPES + 1);

        assert!(samples.add(&command("take")));
        assert_eq!(samples.to_vec(), [put(0), command("take")]);
    }
}
