//! Keeps one sample of each shape of call that a backend has served. They are no part of the replicated state.
//!
//! The host cannot parse a backend's calls. But most encodings begin with the operation, so the first bytes of a call
//! are its *shape*. If there are too many shapes, those bytes must include arguments, and fewer are used.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::machine::{BackendCommand, Caller};

const MAX_SHAPE_BYTES: usize = 24;

/// Only shapes of a single byte can exceed it.
const MAX_SHAPES: usize = 64;

/// Beyond this size of all samples, further ones are cut. They might then be invalid, but still stand for their shapes.
const MAX_SAMPLES_BYTES: usize = 64 << 10;
const CUT_SAMPLE_BYTES: usize = 256;

/// A call that a backend has served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sample {
    pub(crate) kind: SampleKind,
    pub(crate) caller: Caller,
    pub(crate) data: Bytes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SampleKind {
    Query,
    /// `session` is set for an ephemeral command.
    Command {
        session: Option<u64>,
    },
}

/// The samples of commands, or those of queries.
pub(crate) struct Shapes {
    shape_bytes: usize,
    /// `None` once the sample was discarded.
    by_shape: BTreeMap<Vec<u8>, Option<Sample>>,
    has_grown: bool,
}

impl Default for Shapes {
    fn default() -> Self {
        Self { shape_bytes: MAX_SHAPE_BYTES, by_shape: BTreeMap::new(), has_grown: false }
    }
}

impl Shapes {
    /// Returns whether the call has a new shape.
    pub(crate) fn add(&mut self, call: &Sample) -> bool {
        if self.contains(&call.data) {
            return false;
        }

        let used_bytes = self.iter().map(|sample| sample.data.len()).sum::<usize>();
        let max_bytes = MAX_SAMPLES_BYTES.saturating_sub(used_bytes).max(CUT_SAMPLE_BYTES);
        // The call shares a much larger buffer.
        let data = Bytes::copy_from_slice(&call.data[..call.data.len().min(max_bytes)]);
        self.by_shape.insert(self.shape_of(&data).to_vec(), Some(Sample { data, ..call.clone() }));
        self.has_grown = true;

        while self.by_shape.len() > MAX_SHAPES && self.shape_bytes > 1 {
            self.shorten_shapes();
        }
        true
    }

    /// Adds a command that has succeeded.
    pub(super) fn add_command(&mut self, BackendCommand { session, caller, data, .. }: &BackendCommand) {
        if !self.contains(data) {
            let caller = caller.as_deref().cloned().unwrap_or_default();
            self.add(&Sample { kind: SampleKind::Command { session: *session }, caller, data: data.clone() });
        }
    }

    /// Its shape stays known.
    pub(crate) fn discard(&mut self, unwanted: &Sample) {
        for kept in self.by_shape.values_mut() {
            kept.take_if(|sample| sample == unwanted);
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Sample> {
        self.by_shape.values().flatten()
    }

    /// Returns all samples if one was added since the last call, and otherwise none.
    pub(super) fn if_grown(&mut self) -> Vec<Sample> {
        if std::mem::take(&mut self.has_grown) { self.iter().cloned().collect() } else { Vec::new() }
    }

    fn contains(&self, data: &[u8]) -> bool {
        self.by_shape.contains_key(self.shape_of(data))
    }

    /// A digit after the first byte most likely begins an argument.
    fn shape_of<'a>(&self, data: &'a [u8]) -> &'a [u8] {
        let max_bytes = data.len().min(self.shape_bytes);
        let first_digit = (1..max_bytes).find(|at| data[*at].is_ascii_digit());
        &data[..first_digit.unwrap_or(max_bytes)]
    }

    fn shorten_shapes(&mut self) {
        let size_bytes = |sample: &Option<Sample>| sample.as_ref().map(|sample| sample.data.len());
        self.shape_bytes -= 1;
        for (mut shape, sample) in std::mem::take(&mut self.by_shape) {
            shape.truncate(self.shape_bytes);
            let kept = self.by_shape.entry(shape).or_default();
            // The smaller one might have been cut.
            if size_bytes(&sample) > size_bytes(kept) {
                *kept = sample;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(data: impl Into<Bytes>) -> Sample {
        Sample { kind: SampleKind::Command { session: None }, caller: Caller::default(), data: data.into() }
    }

    #[test]
    fn numbers_make_no_new_shape() {
        let mut samples = Shapes::default();
        let calls = [r#"{"type":"add","n":1}"#, r#"{"type":"add","n":22}"#, r#"{"type":"take"}"#, "", ""];
        assert_eq!(calls.map(|data| samples.add(&command(data))), [true, false, true, true, false]);
    }

    #[test]
    fn a_rare_operation_stands_out_among_many_large_arguments() {
        let mut samples = Shapes::default();
        let put = |key: u32| command([&b"put "[..], &key.to_le_bytes(), &[0; 8_000]].concat());
        assert!((0..2_000).filter(|key| samples.add(&put(*key))).count() <= MAX_SHAPES + 1);

        assert!(samples.add(&command("take")));
        assert_eq!(Vec::from_iter(samples.iter()), [&put(0), &command("take")]);
    }
}
