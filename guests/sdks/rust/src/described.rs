//! The encoding of rows. It includes field names, so that later versions can add and remove fields.

mod decoder;
mod encoder;
mod error;
mod field;
mod format;
pub(crate) mod hex;

use serde::Serialize;
use serde::de::DeserializeOwned;

use encoder::Encoder;
pub(crate) use error::Error;
pub(crate) use field::simple_field;

/// Encodes a value, prefixed with the bytes of `start`.
pub(crate) fn write<T: Serialize>(value: &T, start: &[u8]) -> Result<Vec<u8>, Error> {
    let mut encoder = Encoder::default();
    encoder.packs_bytes = true;
    // Enough for most rows.
    encoder.bytes = Vec::with_capacity(128);
    encoder.bytes.extend_from_slice(start);
    value.serialize(&mut encoder)?;
    Ok(encoder.bytes)
}

/// Joins two encoded values into a tuple. The second must have no names, because their positions would shift.
#[cfg(not(target_arch = "wasm32"))]
pub(crate) fn pair(first: &[u8], second: &[u8]) -> Vec<u8> {
    [&[format::tag::SEQ], first, second, &[format::tag::END]].concat()
}

/// Decodes a value.
pub(crate) fn read<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    decoder::read(bytes)
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[test]
    fn bytes_are_packed_where_that_is_shorter() {
        assert_eq!(write(&vec![1u8, 200, 255], &[]).unwrap(), b"\x16\x83\x01\xc8\xff");
        assert_eq!(write(&[[200u8; 2]; 2], &[]).unwrap(), b"\x12\x16\x82\xc8\xc8\x16\x82\xc8\xc8\x00");
        assert_eq!(write(&vec![1u8, 2], &[]).unwrap(), b"\x12\x81\x82\x00");
        assert_eq!(write(&vec![200u16, 256], &[]).unwrap(), b"\x12\x06\xc8\x07\x00\x01\x00");
    }

    #[test]
    fn packed_bytes_are_read_like_the_sequences_of_earlier_versions() {
        #[derive(Debug, PartialEq, Deserialize)]
        struct Level(u8);
        #[derive(Debug, PartialEq, Deserialize)]
        #[serde(untagged)]
        enum Untagged {
            Bytes(Vec<u8>),
        }
        for bytes in [&b"\x16\x82\x01\xc8"[..], b"\x12\x81\x06\xc8\x00"] {
            assert_eq!(read::<Vec<u8>>(bytes).unwrap(), [1, 200]);
            assert_eq!(read::<(Level, Option<i64>)>(bytes).unwrap(), (Level(1), Some(200)));
            assert_eq!(read::<Untagged>(bytes).unwrap(), Untagged::Bytes(vec![1, 200]));
            assert!(read::<[u8; 1]>(bytes).is_err() && read::<[u8; 3]>(bytes).is_err());
            assert!((0..bytes.len()).all(|end| read::<Vec<u8>>(&bytes[..end]).is_err()));
        }
    }
}
