//! Whole states in the self-describing encoding, which are written to pieces and read from them.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::decoder::{Input, read};
use super::encoder::{Encoder, Output};
use super::format::write_u64;
use crate::snapshot::{PieceWriter, Source};

/// The prefix of a state in this encoding. No bincode integer starts with 255, so a state written by an earlier SDK
/// never has this prefix.
pub(crate) const MAGIC: &[u8] = b"\xffzraft state 1\n";

/// The longest number, with its tag.
const MAX_NUMBER_BYTES: usize = 1 + size_of::<u128>();

/// Encodes a state.
///
/// # Panics
/// Panics if the state's `Serialize` implementation fails.
pub(crate) fn encode<T: Serialize>(state: &T) -> PieceWriter {
    let mut encoder = Encoder::<PieceWriter>::default();
    encoder.bytes.append(MAGIC);
    state.serialize(&mut encoder).expect("the state can be serialized");
    encoder.bytes
}

/// Decodes a state that begins with [`MAGIC`].
pub(crate) fn decode<T: DeserializeOwned>(mut source: Source<'_>) -> Result<T, String> {
    source.pieces.skip(MAGIC.len());
    read(source).map_err(|error| error.to_string())
}

impl Output for PieceWriter {
    #[inline]
    fn push(&mut self, byte: u8) {
        self.append_byte(byte);
    }

    #[inline]
    fn for_number(&mut self) -> &mut Vec<u8> {
        self.room_for(MAX_NUMBER_BYTES)
    }

    fn write_with_length(&mut self, tag: u8, bytes: &[u8]) {
        self.append_byte(tag);
        write_u64(self.for_number(), bytes.len() as u64);
        self.append(bytes);
    }

    #[inline]
    fn contiguous(&mut self) -> Option<&mut Vec<u8>> {
        None
    }
}

impl<'de> Input<'de> for Source<'de> {
    fn left_bytes(&self) -> usize {
        self.pieces.left_bytes()
    }

    #[inline]
    fn peek(&mut self) -> Option<u8> {
        self.pieces.peek()
    }

    #[inline]
    fn take_array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let mut bytes = [0; N];
        self.pieces.fill(&mut bytes)?;
        Some(bytes)
    }

    #[inline]
    fn take_borrowed(&mut self, length: usize) -> Option<&'de [u8]> {
        self.lend(length)
    }

    #[inline]
    fn take_owned<V>(&mut self, length: usize) -> Option<Vec<u8>> {
        if never_borrows::<V>() { self.pieces.take(length) } else { None }
    }
}

/// Returns whether the visitor `V` is known to accept strings that it cannot borrow.
///
/// serde has no way to ask, and even a visitor that is passed to `deserialize_string` may accept only borrowed ones.
/// A name that is missing here costs memory, and changes no result. The compiler reduces this to a constant.
#[inline]
fn never_borrows<V>() -> bool {
    let name = std::any::type_name::<V>();
    name == "serde_core::de::impls::StringVisitor"
        || name == "serde::de::impls::StringVisitor"
        || name == std::any::type_name::<serde::de::IgnoredAny>()
        || name == std::any::type_name::<super::Bytes>()
        || name.starts_with("serde_json::value::de::")
        || name.starts_with("serde_bytes::bytebuf::")
        || name.starts_with("bytes::serde::")
}
