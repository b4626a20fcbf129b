//! Writes the state to snapshots, and restores it from them.

mod pieces;
mod plain;
mod source;

use bincode::enc::write::Writer;
use bincode::error::EncodeError;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::Origin;
use crate::codec::STANDARD;
#[cfg(feature = "self-describing")]
use crate::described::{self, encode};
use pieces::PieceReader;
pub(crate) use pieces::PieceWriter;
#[cfg(not(feature = "self-describing"))]
use plain::encode;
use source::Arena;
pub(crate) use source::Source;

/// Writes a state in chunks and reads it back.
///
/// Every type that implements serde's `Serialize` and `Deserialize` implements this trait, by encoding the whole state
/// when the first chunk is requested. For a large state, implement the trait yourself and stream records with
/// [`RecordWriter`] and [`RecordReader`]. Equal states must produce equal bytes, because zraft compares snapshots
/// across replicas.
pub trait Snapshot: Sized + 'static {
    /// Tracks the progress of writing a snapshot. No command is applied while a reader exists.
    type Reader: Default + 'static;
    /// Holds the partially restored state.
    type Writer: 'static;

    /// Lets a component restore a serde type through a [`SerdeWriter`], although its `Writer` is a `Vec`. Not part of
    /// the API.
    #[doc(hidden)]
    const FINISH_SERDE: Option<FinishSerde<Self>> = None;

    /// Returns the next chunk of 1 to `max_bytes` bytes, or `None` after the last one.
    fn next_chunk(&self, reader: &mut Self::Reader, max_bytes: usize) -> Option<Vec<u8>>;

    /// Starts restoring a snapshot.
    ///
    /// # Errors
    /// Returns an error if the snapshot cannot be used.
    fn begin(origin: &Origin) -> Result<Self::Writer, String>;

    /// Adds the next chunk. Chunks arrive in order, but their sizes can differ from those that were written.
    ///
    /// # Errors
    /// Returns an error if the chunk is invalid.
    fn take_chunk(writer: &mut Self::Writer, chunk: Vec<u8>) -> Result<(), String>;

    /// Returns the state after the last chunk.
    ///
    /// # Errors
    /// Returns an error if the snapshot is invalid.
    fn finish(writer: Self::Writer) -> Result<Self, String>;
}

pub(crate) type FinishSerde<T> = fn(SerdeWriter) -> Result<T, String>;

/// The progress of writing a snapshot of a serde type.
#[derive(Debug, Default)]
pub struct SerdeReader {
    encoded: Option<PieceReader>,
}

/// Restores a serde type from chunks, and frees them as it decodes them.
///
/// A backend that is a serde type is restored this way. Use it if you implement [`Snapshot`] for a wrapper of such a
/// type: the type's own [`Writer`](Snapshot::Writer) is a `Vec`, which takes up to four times the snapshot as it grows.
///
/// ```
/// use zraft_backend::{SerdeReader, SerdeWriter, Snapshot};
///
/// let state = vec![1u32, 2, 3];
/// let mut reader = SerdeReader::default();
/// let mut writer = SerdeWriter::default();
/// while let Some(chunk) = state.next_chunk(&mut reader, 2) {
///     writer.push(&chunk);
/// }
/// assert_eq!(writer.finish(), Ok(state));
/// ```
#[derive(Debug, Default)]
pub struct SerdeWriter {
    encoded: PieceWriter,
}

impl SerdeWriter {
    /// Adds the next chunk.
    pub fn push(&mut self, chunk: &[u8]) {
        self.encoded.append(chunk);
    }

    /// Returns the state after the last chunk.
    ///
    /// # Errors
    /// Returns an error if the chunks are not a snapshot of a `T`.
    pub fn finish<T: DeserializeOwned>(self) -> Result<T, String> {
        decode(self.encoded.into_reader())
    }
}

impl<T: Serialize + DeserializeOwned + 'static> Snapshot for T {
    type Reader = SerdeReader;
    type Writer = Vec<u8>;

    const FINISH_SERDE: Option<FinishSerde<Self>> = Some(SerdeWriter::finish);

    fn next_chunk(&self, reader: &mut SerdeReader, max_bytes: usize) -> Option<Vec<u8>> {
        let encoded = reader.encoded.get_or_insert_with(|| encode(self).into_reader());
        let chunk = encoded.take(max_bytes.min(encoded.left_bytes()))?;
        (!chunk.is_empty()).then_some(chunk)
    }

    fn begin(_origin: &Origin) -> Result<Vec<u8>, String> {
        Ok(Vec::new())
    }

    fn take_chunk(writer: &mut Vec<u8>, chunk: Vec<u8>) -> Result<(), String> {
        writer.extend_from_slice(&chunk);
        Ok(())
    }

    fn finish(writer: Vec<u8>) -> Result<Self, String> {
        decode(PieceReader::cut(writer))
    }
}

/// Decodes a state in either encoding.
fn decode<T: DeserializeOwned>(pieces: PieceReader) -> Result<T, String> {
    let mut arena = Arena::default();
    let source = Source::new(pieces, &mut arena);

    // The first piece holds the whole prefix, however short the chunks were.
    #[cfg(feature = "self-describing")]
    if source.pieces.buffered().starts_with(described::MAGIC) {
        return described::decode(source);
    }
    plain::decode(source)
}

/// Writes a stream of records and splits it into chunks. A record may span several chunks.
#[derive(Debug, Default)]
pub struct RecordWriter {
    pending: Vec<u8>,
}

impl RecordWriter {
    /// Appends a record.
    ///
    /// # Panics
    /// Panics if the record's `Serialize` implementation fails, or if its encoding takes 4 GiB or more, which exceeds
    /// the memory of any component.
    pub fn push<T: Serialize>(&mut self, record: &T) {
        let begin = self.pending.len();
        self.pending.extend_from_slice(&[0; LENGTH_BYTES]);
        let encoded = bincode::serde::encode_into_writer(record, Appender(&mut self.pending), STANDARD);
        encoded.expect("the record can be serialized");
        let (_, record) = self.pending.split_at_mut(begin);
        let (length, record) = record.split_at_mut(LENGTH_BYTES);
        length.copy_from_slice(&u32::try_from(record.len()).expect("a record fits into memory").to_le_bytes());
    }

    /// Returns the number of bytes that have not been taken yet.
    #[must_use]
    pub fn pending_bytes(&self) -> usize {
        self.pending.len()
    }

    /// Takes up to `max_bytes` bytes. Returns `None` if there are none.
    pub fn take(&mut self, max_bytes: usize) -> Option<Vec<u8>> {
        let rest = self.pending.split_off(max_bytes.min(self.pending.len()));
        let chunk = std::mem::replace(&mut self.pending, rest);
        (!chunk.is_empty()).then_some(chunk)
    }
}

/// Appends encoded data to a buffer.
struct Appender<'a>(&'a mut Vec<u8>);

impl Writer for Appender<'_> {
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

/// Reads the records of a [`RecordWriter`] from chunks.
#[derive(Debug, Default)]
pub struct RecordReader {
    pending: Vec<u8>,
}

impl RecordReader {
    /// Adds a chunk, and calls `each` with every record that it completes.
    ///
    /// # Errors
    /// Returns an error if a record cannot be decoded as a `T`, or if `each` returns one.
    pub fn feed<T: DeserializeOwned>(
        &mut self,
        chunk: &[u8],
        mut each: impl FnMut(T) -> Result<(), String>,
    ) -> Result<(), String> {
        self.pending.extend_from_slice(chunk);
        let mut position = 0;
        while let Some((length, rest)) = self.pending[position..].split_first_chunk::<LENGTH_BYTES>() {
            let Some(encoded) = rest.get(..u32::from_le_bytes(*length) as usize) else { break };
            let (record, used) =
                bincode::serde::decode_from_slice(encoded, STANDARD).map_err(|error| error.to_string())?;
            if used != encoded.len() {
                return Err("a record is longer than its value".to_owned());
            }
            position += LENGTH_BYTES + encoded.len();
            each(record)?;
        }
        self.pending.drain(..position);
        Ok(())
    }

    /// Checks that the last record was complete.
    ///
    /// # Errors
    /// Returns an error if the stream ends in the middle of a record.
    pub fn finish(self) -> Result<(), String> {
        if self.pending.is_empty() { Ok(()) } else { Err("the last record is cut short".to_owned()) }
    }
}

/// Each record begins with its length: four bytes, little-endian.
const LENGTH_BYTES: usize = 4;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_serde_state_round_trips_through_chunks() {
        let state: Vec<u32> = (0..100).collect();
        let mut reader = SerdeReader::default();
        let mut writer = Vec::<u32>::begin(&Origin::default()).unwrap();
        while let Some(chunk) = state.next_chunk(&mut reader, 7) {
            assert!((1..=7).contains(&chunk.len()));
            Vec::<u32>::take_chunk(&mut writer, chunk).unwrap();
        }
        assert_eq!(Vec::<u32>::finish(writer), Ok(state));
    }

    #[test]
    fn records_round_trip_at_any_chunk_size() {
        for size in 1..40 {
            let mut writer = RecordWriter::default();
            (0u32..10).for_each(|number| writer.push(&("record", number)));
            let (mut reader, mut seen) = (RecordReader::default(), Vec::new());
            while let Some(chunk) = writer.take(size) {
                let each = |(_, number): (String, u32)| {
                    seen.push(number);
                    Ok(())
                };
                reader.feed(&chunk, each).unwrap();
            }
            reader.finish().unwrap();
            assert_eq!(seen, (0..10).collect::<Vec<u32>>());
        }
    }

    #[test]
    fn a_truncated_record_is_detected() {
        let mut writer = RecordWriter::default();
        writer.push(&1234u32);
        let chunk = writer.take(writer.pending_bytes() - 1).unwrap();
        let mut reader = RecordReader::default();
        reader.feed(&chunk, |_: u32| Ok(())).unwrap();
        assert!(reader.finish().is_err());
    }
}
