//! Keeps a few samples of each shape of call that a backend has read. They are no part of the replicated state.
//!
//! The host cannot parse a backend's calls. But most encodings begin with the operation, so the first bytes of a call
//! are its *shape*. If there are too many shapes, those bytes must include arguments, and fewer are used.
//!
//! Every new shape is noticed. Within a shape, commands are kept for the fields that they set, and queries for being
//! recent, since an old one often asks for what is gone.

use std::collections::BTreeMap;

use bytes::Bytes;
use twox_hash::XxHash3_64;

use crate::machine::{BackendCommand, BackendReply, Caller};
use crate::protocol::is_malformed_message;

const MAX_SHAPE_BYTES: usize = 24;

/// Only shapes of a single byte can exceed it.
const MAX_SHAPES: usize = 64;

const SAMPLES_PER_SHAPE: usize = 4;

/// After the first calls, only one in this many of a known shape is looked at. It is a prime, as calls come in patterns.
const FIRST_CALLS: u64 = 4096;
const CALLS_PER_LOOK: u64 = 61;

/// The fields of a command are read from this many of its bytes.
const MAX_FIELDS_BYTES: usize = 1024;

/// Beyond this size of all samples, further ones are cut. They might then be invalid, but still stand for their shapes.
const MAX_SAMPLES_BYTES: usize = 64 << 10;
const CUT_SAMPLE_BYTES: usize = 256;

/// A call that a backend has read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sample {
    pub(crate) kind: SampleKind,
    pub(crate) caller: Caller,
    pub(crate) data: Bytes,
    pub(crate) is_refused: bool,
    /// Whether it has only the beginning of the data.
    pub(crate) is_cut: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SampleKind {
    Query,
    /// `session` is set for an ephemeral command.
    Command {
        session: Option<u64>,
    },
}

impl Sample {
    pub(crate) fn query(client: Option<String>, data: Bytes) -> Self {
        Self {
            kind: SampleKind::Query,
            caller: Caller { client, ..Caller::default() },
            data,
            is_refused: false,
            is_cut: false,
        }
    }

    /// Returns the sample of a call with this reply, unless the backend could not decode it.
    pub(crate) fn with_reply(self, reply: &BackendReply) -> Option<Self> {
        let is_malformed = reply.as_ref().is_err_and(|reason| is_malformed_message(reason));
        (!is_malformed).then_some(Self { is_refused: reply.is_err(), ..self })
    }

    /// Whether another sample of its shape would show nothing new.
    fn is_like(&self, other: &Self) -> bool {
        if self.kind == SampleKind::Query {
            return self.data == other.data;
        }
        self.is_refused == other.is_refused && hash_fields(&self.data) == hash_fields(&other.data)
    }
}

/// The samples of commands, or those of queries.
pub(crate) struct Shapes {
    shape_bytes: usize,
    by_shape: BTreeMap<Vec<u8>, Shape>,
    /// The number of calls with a known shape.
    repetitions: u64,
    has_grown: bool,
}

#[derive(Default)]
struct Shape {
    /// Oldest first.
    samples: Vec<Sample>,
    /// Whether the backend has served such a call without refusing it.
    is_served: bool,
    /// Set once a sample was discarded.
    is_closed: bool,
}

impl Default for Shapes {
    fn default() -> Self {
        Self { shape_bytes: MAX_SHAPE_BYTES, by_shape: BTreeMap::new(), repetitions: 0, has_grown: false }
    }
}

impl Shapes {
    /// Considers one of many calls. Returns whether it is the first of its shape that was served.
    pub(crate) fn offer(&mut self, call: &Sample) -> bool {
        self.is_worth_a_look(&call.data, call.is_refused) && self.add(call)
    }

    pub(super) fn offer_command(&mut self, command: &BackendCommand, reply: &BackendReply) {
        let BackendCommand { session, caller, data, .. } = command;
        if self.is_worth_a_look(data, reply.is_err()) {
            let kind = SampleKind::Command { session: *session };
            let caller = caller.as_deref().cloned().unwrap_or_default();
            if let Some(call) =
                (Sample { kind, caller, data: data.clone(), is_refused: false, is_cut: false }).with_reply(reply)
            {
                self.add(&call);
            }
        }
    }

    /// Like [`offer`](Self::offer), for a call that was chosen already.
    pub(crate) fn add(&mut self, call: &Sample) -> bool {
        let used_bytes = self.iter().map(|sample| sample.data.len()).sum::<usize>();
        let max_bytes = MAX_SAMPLES_BYTES.saturating_sub(used_bytes).max(CUT_SAMPLE_BYTES);
        let shape = self.by_shape.entry(self.shape_of(&call.data).to_vec()).or_default();
        let is_first = !call.is_refused && !std::mem::replace(&mut shape.is_served, true);

        if !is_first && !shape.wants(call, max_bytes) {
            return false;
        }
        if shape.samples.len() == SAMPLES_PER_SHAPE {
            shape.samples.remove(0);
        }
        // The call shares a much larger buffer.
        let data = Bytes::copy_from_slice(&call.data[..call.data.len().min(max_bytes)]);
        shape.samples.push(Sample { is_cut: call.is_cut || data.len() < call.data.len(), data, ..call.clone() });
        self.has_grown = true;

        while self.by_shape.len() > MAX_SHAPES && self.shape_bytes > 1 {
            self.shorten_shapes();
        }
        is_first
    }

    /// Its shape stays known, and gets no further sample.
    pub(crate) fn discard(&mut self, unwanted: &Sample) {
        for shape in self.by_shape.values_mut().filter(|shape| shape.samples.contains(unwanted)) {
            shape.samples.retain(|sample| sample != unwanted);
            shape.is_closed = true;
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Sample> {
        self.by_shape.values().flat_map(|shape| &shape.samples)
    }

    /// Returns all samples if one was added since the last call, and otherwise none.
    pub(super) fn if_grown(&mut self) -> Vec<Sample> {
        if std::mem::take(&mut self.has_grown) { self.iter().cloned().collect() } else { Vec::new() }
    }

    fn is_worth_a_look(&mut self, data: &[u8], is_refused: bool) -> bool {
        let is_known = self.by_shape.get(self.shape_of(data)).is_some_and(|shape| shape.is_served || is_refused);
        self.repetitions += u64::from(is_known);
        !is_known || self.repetitions <= FIRST_CALLS || self.repetitions.is_multiple_of(CALLS_PER_LOOK)
    }

    /// A digit after the first byte most likely begins an argument.
    fn shape_of<'a>(&self, data: &'a [u8]) -> &'a [u8] {
        let max_bytes = data.len().min(self.shape_bytes);
        let first_digit = (1..max_bytes).find(|at| data[*at].is_ascii_digit());
        &data[..first_digit.unwrap_or(max_bytes)]
    }

    fn shorten_shapes(&mut self) {
        self.shape_bytes -= 1;
        for (mut bytes, shape) in std::mem::take(&mut self.by_shape) {
            bytes.truncate(self.shape_bytes);
            self.by_shape.entry(bytes).or_default().merge(shape);
        }
    }
}

impl Shape {
    /// Whether to keep a further call, for which there is room of this size.
    fn wants(&self, call: &Sample, room_bytes: usize) -> bool {
        let has_place = self.samples.len() < SAMPLES_PER_SHAPE || call.kind == SampleKind::Query && !call.is_refused;
        let fits = call.data.len() <= room_bytes || self.samples.is_empty();
        has_place && fits && !self.is_closed && !self.samples.iter().any(|sample| sample.is_like(call))
    }

    fn merge(&mut self, other: Self) {
        self.is_served |= other.is_served;
        self.is_closed |= other.is_closed;

        // A smaller one might have been cut.
        let mut samples = [std::mem::take(&mut self.samples), other.samples].concat();
        samples.sort_by_key(|sample| (sample.is_refused, std::cmp::Reverse(sample.data.len())));
        for sample in samples {
            if self.samples.len() < SAMPLES_PER_SHAPE && !self.samples.iter().any(|kept| kept.is_like(&sample)) {
                self.samples.push(sample);
            }
        }
    }
}

/// Hashes the names of the fields that a command in JSON sets. In another encoding it finds none.
fn hash_fields(data: &[u8]) -> u64 {
    let pieces = data[..data.len().min(MAX_FIELDS_BYTES)].split(|byte| *byte == b'"');
    let is_set = |after: &[u8]| {
        after.trim_ascii_start().strip_prefix(b":").is_some_and(|it| !it.trim_ascii_start().starts_with(b"null"))
    };
    let names = pieces.clone().zip(pieces.skip(1)).filter(|(_, after)| is_set(after));
    names.fold(0, |hash, (name, _)| XxHash3_64::oneshot_with_seed(hash, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(data: impl Into<Bytes>) -> Sample {
        let kind = SampleKind::Command { session: None };
        Sample { kind, caller: Caller::default(), data: data.into(), is_refused: false, is_cut: false }
    }

    #[test]
    fn a_command_is_kept_for_a_field_that_earlier_ones_have_left_out() {
        let mut samples = Shapes::default();
        let calls = [r#"{"put":{"n":1}}"#, r#"{"put":{"n":2,"ttl":null}}"#, r#"{"put":{"n":3,"ttl":9}}"#].map(command);
        for call in &calls {
            samples.offer(call);
        }
        assert_eq!(Vec::from_iter(samples.iter()), [&calls[0], &calls[2]]);
    }

    #[test]
    fn queries_stay_recent_under_any_load() {
        let mut samples = Shapes::default();
        let query = |key: u32| Sample::query(None, format!("get {key}").into());
        for key in 100_000..200_000 {
            samples.offer(&query(key));
        }
        assert_eq!(samples.iter().filter(|sample| sample.data.starts_with(b"get 199")).count(), SAMPLES_PER_SHAPE);
    }

    #[test]
    fn a_refusal_does_not_hide_the_first_call_that_is_served() {
        let mut samples = Shapes::default();
        let refused = Sample { is_refused: true, ..command("take") };
        assert_eq!(
            [&refused, &command("take"), &command("take")].map(|call| samples.offer(call)),
            [false, true, false]
        );
        assert_eq!(samples.iter().count(), 2);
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
