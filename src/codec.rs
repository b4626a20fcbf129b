//! Encodes and decodes values: bincode 2, little-endian, variable-length integers. No other module depends on the
//! encoding.
//!
//! Decoding is safe for untrusted bytes. It never panics, never reserves more than 4 KiB plus 256 times its input,
//! whatever lengths the input claims, and refuses trailing bytes.
//!
//! The encoding contains no names and no versions. Versions are added around it: commit batches and snapshot files have
//! a format version, connections negotiate one by ALPN.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::marker::PhantomData;

use bincode::de::{BorrowDecode, BorrowDecoder};
use bincode::serde::BorrowCompat;
use bytes::Bytes;
use serde::de::{DeserializeOwned, Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

/// Why bytes do not decode to the expected type. The sender, or the disk, is to blame.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The bytes are not an encoding of the type.
    #[error("malformed {what}: {reason}")]
    Malformed {
        /// The Rust name of the expected type.
        what: &'static str,
        /// The decoder's error.
        reason: String,
    },
    /// Bytes follow the value.
    #[error("{left} bytes follow a {what}")]
    TrailingBytes {
        /// The Rust name of the expected type.
        what: &'static str,
        /// How many bytes are left.
        left: usize,
    },
}

const CONFIG: bincode::config::Configuration = bincode::config::standard();

/// The decoder's limit is part of its type, so each further limit would compile every `Deserialize` again. [`Budgeted`]
/// lowers this one at run time. No allocation can be larger.
const DECODER_LIMIT_BYTES: usize = isize::MAX as usize;

/// How many times its encoding a value can count against the limit: an integer counts with its size in memory.
const MAX_EXPANSION: usize = size_of::<u128>();

/// The budget of the shortest inputs.
const MIN_BUDGET_BYTES: usize = 4 << 10;

/// Buffers up to this size are reused for the next value. A new buffer would be reallocated half a dozen times even for
/// a small value.
const MAX_SCRATCH_BYTES: usize = 64 << 10;

thread_local! {
    static SCRATCH: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
    /// Whether [`nested_once`] is decoding.
    static IS_NESTED: Cell<bool> = const { Cell::new(false) };
    /// The bytes that [`decode_shared`] is decoding.
    static SHARED: RefCell<Bytes> = const { RefCell::new(Bytes::new()) };
}

/// Decodes a recursive field; use it with `#[serde(deserialize_with = …)]`. Only one level of nesting is accepted,
/// because a short input could otherwise nest deeply enough to overflow the stack.
///
/// # Errors
/// If decoding fails or the value is nested more than once.
pub fn nested_once<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<T, D::Error> {
    if IS_NESTED.replace(true) {
        return Err(D::Error::custom("a value is nested twice"));
    }
    let value = T::deserialize(deserializer);
    IS_NESTED.set(false);
    value
}

/// Decodes a list in a request, if its elements can be far larger than their encoding; use it with
/// `#[serde(deserialize_with = …)]`. A vector that doubles leaves more than its own size with the allocator. This one
/// grows in a few large steps, the last of which ends at the claimed length.
pub(crate) fn long_list<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<Vec<T>, D::Error> {
    /// How many times the elements so far a step may reserve, since the claimed length can be false.
    const GROWTH: usize = 8;

    struct List<T>(PhantomData<T>);

    impl<'de, T: Deserialize<'de>> Visitor<'de> for List<T> {
        type Value = Vec<T>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a sequence")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Vec<T>, A::Error> {
            let claimed = elements.size_hint().unwrap_or(usize::MAX);
            let mut list = Vec::new();
            while let Some(element) = elements.next_element()? {
                if list.len() == list.capacity() {
                    let mut capacity = claimed;
                    while capacity > GROWTH * list.len().max(1) {
                        capacity = capacity.div_ceil(GROWTH);
                    }
                    list.reserve_exact(capacity.saturating_sub(list.len()));
                }
                list.push(element);
            }
            Ok(list)
        }
    }

    deserializer.deserialize_seq(List(PhantomData))
}

/// Encodes a value.
///
/// # Panics
/// If the type's `Serialize` fails. That never happens for this crate's types.
#[must_use]
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    build(|buffer| encode_into(value, buffer))
}

/// Returns the bytes that `write` appends to an empty buffer. Unless they are many, that takes one allocation of their
/// exact size, which becomes [`Bytes`] without another.
#[inline]
pub(crate) fn build(write: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut scratch = SCRATCH.take();
    write(&mut scratch);
    if scratch.len() > MAX_SCRATCH_BYTES {
        return scratch;
    }
    let bytes = scratch.to_vec();
    put_back(scratch);
    bytes
}

/// Like [`build`], if `write` can fail.
pub(crate) fn try_build<E>(write: impl FnOnce(&mut Vec<u8>) -> Result<(), E>) -> Result<Vec<u8>, E> {
    let mut written = Ok(());
    let bytes = build(|buffer| written = write(buffer));
    written.map(|()| bytes)
}

/// Encodes a value into a reused buffer, and passes the bytes to `inspect`.
///
/// # Panics
/// If the type's `Serialize` fails.
pub fn with_encoded<T: Serialize, R>(value: &T, inspect: impl FnOnce(&[u8]) -> R) -> R {
    with_buffer(|buffer| {
        encode_into(value, buffer);
        inspect(buffer)
    })
}

/// Lends out an empty buffer that is reused.
#[inline]
pub(crate) fn with_buffer<R>(work: impl FnOnce(&mut Vec<u8>) -> R) -> R {
    let mut scratch = SCRATCH.take();
    let result = work(&mut scratch);
    put_back(scratch);
    result
}

fn put_back(mut scratch: Vec<u8>) {
    if scratch.capacity() <= 2 * MAX_SCRATCH_BYTES {
        scratch.clear();
        SCRATCH.set(scratch);
    }
}

/// Encodes a value that ends in a byte string of `length` bytes, omitting the bytes themselves so that the sender need
/// not copy them. The byte string in `value` must be empty.
///
/// # Panics
/// If the type's `Serialize` fails, or `value` does not end in an empty byte string.
#[must_use]
pub fn encode_up_to_bytes<T: Serialize>(value: &T, length: usize) -> Vec<u8> {
    let mut bytes = encode(value);
    assert_eq!(bytes.pop(), Some(0), "the length of an empty byte string");
    encode_into(&length, &mut bytes);
    bytes
}

/// Encodes a value of a type from outside this crate.
///
/// # Errors
/// If the type's `Serialize` fails.
pub fn try_encode<T: Serialize>(value: &T) -> Result<Vec<u8>, impl std::fmt::Display> {
    bincode::serde::encode_to_vec(value, CONFIG)
}

/// Appends the encoding of a value to `buffer`.
///
/// # Panics
/// If the type's `Serialize` fails.
pub fn encode_into<T: Serialize>(value: &T, buffer: &mut Vec<u8>) {
    bincode::serde::encode_into_std_write(value, buffer, CONFIG).expect("encoding to memory cannot fail");
}

/// Decodes a value that fills `bytes` exactly. It may borrow from them.
///
/// # Errors
/// [`DecodeError`] when the bytes are not one value of the type.
pub fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, DecodeError> {
    let what = std::any::type_name::<T>();
    let (value, used) = decode_prefix(bytes)?;
    match bytes.len() - used {
        0 => Ok(value),
        left => Err(DecodeError::TrailingBytes { what, left }),
    }
}

/// Decodes a value that fills `bytes` exactly. Byte strings with the serde attribute `with = "codec::shared"` share the
/// memory of `bytes` instead of being copied, and keep all of it alive.
///
/// # Errors
/// [`DecodeError`] if the bytes are not exactly one value of the type.
pub fn decode_shared<T: DeserializeOwned>(bytes: &Bytes) -> Result<T, DecodeError> {
    let outer = SHARED.replace(bytes.clone());
    let decoded = decode(bytes);
    SHARED.replace(outer);
    decoded
}

/// Byte strings that [`decode_shared`] does not copy.
pub(crate) mod shared {
    use std::fmt;

    use bytes::Bytes;
    use serde::de::{Error, Visitor};
    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(bytes: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(bytes)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
        deserializer.deserialize_bytes(Shared)
    }

    /// The same for the bytes in a result.
    pub(crate) fn deserialize_ok<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Result<Bytes, String>, D::Error> {
        #[derive(Deserialize)]
        struct Part(#[serde(deserialize_with = "deserialize")] Bytes);
        Ok(Result::deserialize(deserializer)?.map(|Part(bytes)| bytes))
    }

    struct Shared;

    impl<'de> Visitor<'de> for Shared {
        type Value = Bytes;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a byte string")
        }

        fn visit_borrowed_bytes<E: Error>(self, part: &'de [u8]) -> Result<Bytes, E> {
            let is_part = |whole: &Bytes| {
                let (whole, part) = (whole.as_ptr_range(), part.as_ptr_range());
                whole.start <= part.start && part.end <= whole.end
            };
            // `part` might come from a copy of the shared buffer, as it does in nested values.
            Ok(super::SHARED.with_borrow(|whole| match is_part(whole) {
                true => whole.slice_ref(part),
                false => Bytes::copy_from_slice(part),
            }))
        }

        fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Bytes, E> {
            Ok(Bytes::copy_from_slice(bytes))
        }

        fn visit_byte_buf<E: Error>(self, bytes: Vec<u8>) -> Result<Bytes, E> {
            Ok(bytes.into())
        }
    }
}

/// Decodes a value from the front of `bytes`, from which it may borrow, and returns how many bytes it took.
///
/// # Errors
/// [`DecodeError::Malformed`] when `bytes` does not begin with a value of the type.
pub fn decode_prefix<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<(T, usize), DecodeError> {
    let config = CONFIG.with_limit::<DECODER_LIMIT_BYTES>();
    match bincode::borrow_decode_from_slice_with_context(bytes, config, budget_bytes(bytes.len())) {
        Ok((Budgeted(value), used)) => Ok((value, used)),
        Err(error) => Err(malformed(std::any::type_name::<T>(), error)),
    }
}

/// Returns the smallest power of 16 that suffices for any valid input of this size. The decoder reserves memory for a
/// whole byte string before it reads it, and only this bounds the length that an input can claim.
#[inline]
fn budget_bytes(input_bytes: usize) -> usize {
    let needed = input_bytes.saturating_mul(MAX_EXPANSION);
    let mut budget = MIN_BUDGET_BYTES;
    while budget < needed {
        budget = budget.saturating_mul(16);
    }
    budget.min(DECODER_LIMIT_BYTES)
}

/// A value that is decoded within the budget that is the decoder's context.
struct Budgeted<T>(T);

impl<'de, T: Deserialize<'de>> BorrowDecode<'de, usize> for Budgeted<T> {
    fn borrow_decode<D: BorrowDecoder<'de, Context = usize>>(
        decoder: &mut D,
    ) -> Result<Self, bincode::error::DecodeError> {
        let surplus = DECODER_LIMIT_BYTES - *decoder.context();
        decoder.claim_bytes_read(surplus)?;
        let BorrowCompat(value) = BorrowCompat::borrow_decode(decoder)?;
        Ok(Self(value))
    }
}

#[cold]
fn malformed(what: &'static str, error: bincode::error::DecodeError) -> DecodeError {
    DecodeError::Malformed { what, reason: error.to_string() }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::*;

    type Sample = (Result<u128, Vec<u8>>, String, Option<(char, i64, bool)>, BTreeMap<bool, u16>);

    /// The decoder of version 0.4.0, which has a limit for each size of input.
    fn oracle<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<(T, usize), DecodeError> {
        let decoded = match bytes.len() {
            0..=0x100 => bincode::serde::borrow_decode_from_slice(bytes, CONFIG.with_limit::<0x1000>()),
            0x101..=0x1000 => bincode::serde::borrow_decode_from_slice(bytes, CONFIG.with_limit::<0x1_0000>()),
            0x1001..=0x1_0000 => bincode::serde::borrow_decode_from_slice(bytes, CONFIG.with_limit::<0x10_0000>()),
            0x1_0001..=0x10_0000 => bincode::serde::borrow_decode_from_slice(bytes, CONFIG.with_limit::<0x100_0000>()),
            0x10_0001..=0x100_0000 => {
                bincode::serde::borrow_decode_from_slice(bytes, CONFIG.with_limit::<0x1000_0000>())
            }
            _ => unreachable!("the tests have no such input"),
        };
        decoded.map_err(|error| DecodeError::Malformed { what: std::any::type_name::<T>(), reason: error.to_string() })
    }

    fn assert_like_oracle<'a, T: Deserialize<'a> + PartialEq + fmt::Debug>(bytes: &'a [u8]) {
        assert_eq!(decode_prefix::<T>(bytes), oracle::<T>(bytes));
    }

    proptest! {
        #[test]
        fn values_and_errors_are_those_of_the_oracle(value: Sample, at: Index, byte: u8) {
            let mut bytes = encode(&value);
            prop_assert_eq!(decode_prefix(&bytes), Ok((value, bytes.len())));

            let at = at.index(bytes.len());
            assert_like_oracle::<Sample>(&bytes[..at]);
            // The constants begin integers of several bytes.
            for byte in [byte, 251, 252, 253] {
                bytes[at] = byte;
                assert_like_oracle::<Sample>(&bytes);
                assert_like_oracle::<(Bytes, &str)>(&bytes[at..]);
            }
        }
    }

    #[test]
    fn claimed_lengths_have_the_limits_of_the_oracle() {
        for size in [16, 0x100, 0x101, 0x1000, 0x1001, 0x1_0000, 0x1_0001, 0x10_0000, 0x10_0001] {
            // The length itself counts as a `u64`.
            let longest = budget_bytes(size) - size_of::<u64>();
            for claimed in [longest, longest + 1, usize::MAX] {
                let mut bytes = encode(&claimed);
                bytes.resize(size, 0);
                assert_like_oracle::<Bytes>(&bytes);
                assert_like_oracle::<String>(&bytes);
            }
        }
    }

    #[test]
    fn the_budget_is_proportional_to_any_input() {
        for size in (0..usize::BITS).flat_map(|bit| [1usize << bit, (1 << bit) + 1]) {
            let least = size.saturating_mul(MAX_EXPANSION).min(DECODER_LIMIT_BYTES);
            let most = size.saturating_mul(256).clamp(MIN_BUDGET_BYTES, DECODER_LIMIT_BYTES);
            assert!((least..=most).contains(&budget_bytes(size)), "{size}");
        }
    }

    #[test]
    fn a_value_survives_the_round_trip() {
        let value = (1u64, Some(Bytes::from_static(b"abc")), vec!["x".to_owned()]);
        assert_eq!(decode::<(u64, Option<Bytes>, Vec<String>)>(&encode(&value)).unwrap(), value);
    }

    #[test]
    fn earlier_values_do_not_affect_an_encoding() {
        for size in [3, MAX_SCRATCH_BYTES, 1, 3 * MAX_SCRATCH_BYTES, 5] {
            let value = (size as u64, vec![7u8; size]);
            let bytes = encode(&value);
            assert_eq!(decode::<(u64, Vec<u8>)>(&bytes).unwrap(), value);
            assert_eq!(with_encoded(&value, <[u8]>::to_vec), bytes);
        }
        // A value that encodes another one while it is encoded.
        struct Nested;
        impl Serialize for Nested {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_bytes(&encode(&[1u8, 2]))
            }
        }
        assert_eq!(encode(&(9u8, Nested)), [9, 2, 1, 2]);
    }

    #[test]
    fn encoding_in_two_parts_gives_the_same_bytes() {
        for length in [0, 1, 250, 251, 70_000] {
            let tail = Bytes::from(vec![9; length]);
            let mut bytes = encode_up_to_bytes(&(7u8, Bytes::new()), length);
            bytes.extend_from_slice(&tail);
            assert_eq!(bytes, encode(&(7u8, tail)));
        }
    }

    #[test]
    fn only_shared_byte_strings_share_the_input() {
        #[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
        struct Two(#[serde(with = "shared")] Bytes, Bytes);

        let value = Two(Bytes::from_static(b"shared"), Bytes::from_static(b"copied"));
        let bytes = Bytes::from(encode(&value));
        let is_inside = |part: &Bytes| bytes.as_ptr_range().contains(&part.as_ptr());
        let decoded: Two = decode_shared(&bytes).unwrap();
        assert_eq!(decoded, value);
        assert!(is_inside(&decoded.0) && !is_inside(&decoded.1));
        let copied: Two = decode(&bytes).unwrap();
        assert_eq!(copied, value);
        assert!(!is_inside(&copied.0));
        assert_eq!(encode(&(Bytes::from_static(b"shared"), Bytes::from_static(b"copied"))), bytes);
        assert!(decode_shared::<Two>(&bytes.slice(..9)).is_err());
    }

    #[test]
    fn trailing_bytes_are_refused() {
        let mut bytes = encode(&7u32);
        bytes.push(0);
        assert!(matches!(decode::<u32>(&bytes), Err(DecodeError::TrailingBytes { left: 1, .. })));
    }

    #[test]
    fn inputs_of_small_integers_stay_within_the_limit() {
        for count in [1usize, 250, 5_000, 70_000, 2_000_000] {
            let value = vec![1u128; count];
            assert_eq!(decode::<Vec<u128>>(&encode(&value)).unwrap(), value);
        }
    }

    #[test]
    fn a_length_beyond_the_input_is_an_error_and_reserves_nothing() {
        // A vector that claims 2^60 elements: the decoder must fail before it reserves memory for them.
        let mut bytes = vec![253];
        bytes.extend_from_slice(&(1u64 << 60).to_le_bytes());
        assert!(matches!(decode::<Vec<u64>>(&bytes), Err(DecodeError::Malformed { .. })));
        assert!(matches!(decode::<Bytes>(&bytes), Err(DecodeError::Malformed { .. })));
        assert!(matches!(decode::<String>(&bytes), Err(DecodeError::Malformed { .. })));
    }
}
