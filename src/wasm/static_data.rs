//! The static data of a component, which exact snapshots omit.
//!
//! It is a function of the uploaded file alone, and part of the format of images: zeros, over which each active data
//! segment with an `i32.const` offset is written, in the order of the file. It need not be what an instance begins with.
//! The closer it is, the smaller the snapshots are.

use std::io;

use wasmparser::{DataKind, Operator, Parser, Payload};

use crate::sys::mapping::Mapping;

/// A segment that ends beyond this address is ignored. Part of the format.
const MAX_STATIC_BYTES: usize = 64 << 20;

/// The start of a memory. Only the pages that segments have written are resident.
pub(super) struct StaticData(Mapping);

impl StaticData {
    /// Reads a component or a core module that the engine has accepted.
    pub(super) fn of(file: &[u8]) -> io::Result<Self> {
        let size_bytes = segments(file).map(|(offset, data)| offset + data.len()).max().unwrap_or(0);
        // A mapping cannot be empty.
        let mut bytes = Mapping::new(size_bytes.max(1))?;
        for (offset, data) in segments(file) {
            bytes[offset..][..data.len()].copy_from_slice(data);
        }
        Ok(Self(bytes))
    }

    /// Combines a part of a memory, which begins at `offset`, with the static data by exclusive or. What has not changed
    /// becomes zero, and a second call reverses the first.
    pub(super) fn toggle(&self, offset: usize, part: &mut [u8]) {
        let data = self.0.get(offset..).unwrap_or_default();
        let shared_bytes = part.len().min(data.len());
        let (words, bytes) = part[..shared_bytes].as_chunks_mut::<16>();
        let (static_words, static_bytes) = data[..shared_bytes].as_chunks::<16>();

        for (word, other) in words.iter_mut().zip(static_words) {
            *word = (u128::from_ne_bytes(*word) ^ u128::from_ne_bytes(*other)).to_ne_bytes();
        }
        for (byte, other) in bytes.iter_mut().zip(static_bytes) {
            *byte ^= other;
        }
    }

    /// From this address on, all static data is zero.
    pub(super) fn size_bytes(&self) -> usize {
        self.0.len()
    }
}

/// The offset and the contents of each segment that counts.
fn segments(file: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    let sections = Parser::new(0).parse_all(file).map_while(Result::ok).filter_map(|payload| match payload {
        Payload::DataSection(section) => Some(section),
        _ => None,
    });
    sections.flatten().map_while(Result::ok).filter_map(|segment| {
        let DataKind::Active { offset_expr, .. } = segment.kind else { return None };
        let mut operators = offset_expr.get_operators_reader();
        let (Ok(Operator::I32Const { value }), Ok(Operator::End)) = (operators.read(), operators.read()) else {
            return None;
        };
        let offset = usize::try_from(value).ok()?;
        (offset + segment.data.len() <= MAX_STATIC_BYTES).then_some((offset, segment.data))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_segments_at_constant_and_low_addresses_count_and_later_ones_win() {
        let module = r#"(module (memory 2000) (global i32 (i32.const 0))
            (data (i32.const 1) "abc") (data (i32.const 3) "XY") (data "passive")
            (data (i32.add (i32.const 0) (i32.const 0)) "computed") (data (i32.const 0x4000000) "high"))"#;
        let data = StaticData::of(&wat::parse_str(module).unwrap()).unwrap();

        let mut memory = [0; 6];
        data.toggle(0, &mut memory);
        assert_eq!((&memory, data.size_bytes()), (b"\0abXY\0", 5));
    }
}
