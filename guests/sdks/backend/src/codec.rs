//! Codecs: the encodings of messages.

// The client shares these two files.
#[cfg_attr(not(feature = "json"), allow(dead_code))]
mod check;
#[cfg(feature = "json")]
mod json;

use bincode::enc::write::{SizeWriter, Writer};
use bincode::error::EncodeError;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Decodes messages from clients. Invalid input must return an error, never panic.
pub trait Decode<T> {
    /// Decodes a message.
    ///
    /// # Errors
    /// Returns an error if the bytes are invalid. The client receives it.
    fn decode(bytes: Vec<u8>) -> Result<T, String>;
}

/// Encodes messages for clients.
pub trait Encode<T> {
    /// Encodes a message.
    ///
    /// # Errors
    /// Returns an error if the value cannot be encoded. A query is then refused. A command has already changed the
    /// state, so the SDK panics, and the cluster skips the command.
    fn encode(value: &T) -> Result<Vec<u8>, String>;
}

/// bincode 2 in its standard configuration: little-endian, variable-length integers, no names. Small and fast.
///
/// It refuses a message from which `skip_serializing_if` leaves out a field.
#[derive(Clone, Copy, Debug)]
pub enum Bincode {}

/// JSON, for clients in any language.
///
/// It refuses what it would write as `null` and read back as something else: a float that is not finite, and `Some` of a
/// null value, such as `Some(None)`. In a named field the latter is sent with a warning on standard error, because the
/// receiver may tell `null` from a missing field.
#[cfg(feature = "json")]
#[derive(Clone, Copy, Debug)]
pub enum Json {}

/// Raw bytes, without any encoding.
#[derive(Clone, Copy, Debug)]
pub enum Raw {}

pub(crate) const STANDARD: bincode::config::Configuration = bincode::config::standard();

impl<T: DeserializeOwned> Decode<T> for Bincode {
    fn decode(bytes: Vec<u8>) -> Result<T, String> {
        // The decoder allocates the whole length of a byte string before it reads it, up to this limit. Integers count
        // with their size in memory, which is up to 16 times their encoded size.
        let decoded = match bytes.len() {
            0..=0x1000 => bincode::serde::decode_from_slice(&bytes, STANDARD.with_limit::<0x1_0000>()),
            0x1001..=0x10_0000 => bincode::serde::decode_from_slice(&bytes, STANDARD.with_limit::<0x100_0000>()),
            _ => bincode::serde::decode_from_slice(&bytes, STANDARD.with_limit::<0x4000_0000>()),
        };
        let (value, used) = decoded.map_err(|error| error.to_string())?;
        match bytes.len() - used {
            0 => Ok(value),
            left => Err(format!("{left} bytes follow the message")),
        }
    }
}

impl<T: Serialize> Encode<T> for Bincode {
    fn encode(value: &T) -> Result<Vec<u8>, String> {
        check::Format::Bincode.check(value)?;
        let mut bytes = Exact(Vec::with_capacity(encoded_bytes(value)?));
        bincode::serde::encode_into_writer(value, &mut bytes, STANDARD).map_err(|error| error.to_string())?;
        Ok(bytes.0)
    }
}

/// Returns the encoded length of a value. A buffer of exactly this size needs no reallocation, either while it is
/// filled or when the reply is returned. For a short reply, reallocating would take longer than encoding.
fn encoded_bytes<T: Serialize>(value: &T) -> Result<usize, String> {
    let mut size = SizeWriter::default();
    bincode::serde::encode_into_writer(value, &mut size, STANDARD).map_err(|error| error.to_string())?;
    Ok(size.bytes_written)
}

/// A buffer that was allocated with its final size.
struct Exact(Vec<u8>);

impl Writer for Exact {
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

#[cfg(feature = "json")]
impl<T: DeserializeOwned> Decode<T> for Json {
    fn decode(bytes: Vec<u8>) -> Result<T, String> {
        serde_json::from_slice(&bytes).map_err(|error| error.to_string())
    }
}

#[cfg(feature = "json")]
impl<T: Serialize> Encode<T> for Json {
    fn encode(value: &T) -> Result<Vec<u8>, String> {
        // `log!` would make every component import the logging interface.
        json::encode(value, |doubt| eprintln!("warning: {doubt}"))
    }
}

impl Decode<Vec<u8>> for Raw {
    fn decode(bytes: Vec<u8>) -> Result<Vec<u8>, String> {
        Ok(bytes)
    }
}

impl Encode<Vec<u8>> for Raw {
    fn encode(value: &Vec<u8>) -> Result<Vec<u8>, String> {
        Ok(value.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_survives_the_round_trip_and_nothing_may_follow_it() {
        let message = (7u64, Some(b"abcdefghi".to_vec()), "x".to_owned());
        let mut bytes = Bincode::encode(&message).unwrap();
        assert_eq!(bytes.capacity(), bytes.len());
        assert_eq!(Bincode::decode(bytes.clone()), Ok(message));
        bytes.push(0);
        let refused: Result<(u64, Option<Vec<u8>>, String), String> = Bincode::decode(bytes);
        assert_eq!(refused, Err("1 bytes follow the message".to_owned()));
    }

    #[test]
    fn a_length_beyond_the_message_is_refused() {
        let mut bytes = vec![253];
        bytes.extend_from_slice(&(1u64 << 31).to_le_bytes());
        let refused: Result<String, String> = Bincode::decode(bytes);
        assert!(refused.is_err());
    }

    #[cfg(feature = "json")]
    #[test]
    fn json_reads_what_it_writes() {
        let bytes = Json::encode(&vec![1, 2]).unwrap();
        assert_eq!(bytes, b"[1,2]");
        let back: Result<Vec<i32>, String> = Json::decode(bytes);
        assert_eq!(back, Ok(vec![1, 2]));
    }
}
