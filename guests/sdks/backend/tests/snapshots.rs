//! Snapshots of serde states: their bytes, what can be read from them, and the memory that both take.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use zraft_backend::{SerdeReader, SerdeWriter, Snapshot};

const CHUNK_BYTES: usize = 64 << 10;

/// Room for a chunk and a few pieces.
const SLACK_BYTES: usize = 200 << 10;

#[cfg(feature = "self-describing")]
const MAGIC: &[u8] = b"\xffzraft state 1\n";

#[test]
fn the_bytes_are_those_of_one_buffer_at_any_chunk_size() {
    let state = varied();
    let expected = encodings(&state).pop().unwrap();
    for chunk_bytes in [1, 7, 32 << 10, 100_000, usize::MAX] {
        assert!(chunks(&state, chunk_bytes).eq(expected.chunks(chunk_bytes)), "chunks of {chunk_bytes} bytes");
    }
}

#[test]
fn a_state_is_restored_from_chunks_of_any_size() {
    let state = varied();
    for bytes in encodings(&state) {
        for chunk_bytes in [1, 7, 32 << 10, 100_000, usize::MAX] {
            assert!(restore::<Vec<Row>>(&bytes, chunk_bytes).unwrap() == state, "chunks of {chunk_bytes} bytes");
        }
        assert!(<Vec<Row>>::finish(bytes).unwrap() == state);
    }
}

#[test]
fn a_piece_can_end_at_any_byte_of_a_value() {
    for padding_bytes in (32 << 10) - 400..=32 << 10 {
        let state = ("p".repeat(padding_bytes), row(3));
        let encodings = encodings(&state);
        assert!(chunks(&state, usize::MAX).next().as_ref() == encodings.last());
        for bytes in encodings {
            assert!(restore(&bytes, CHUNK_BYTES).as_ref() == Ok(&state), "after {padding_bytes} bytes");
        }
    }
}

#[test]
fn a_snapshot_that_is_too_short_or_too_long_is_refused() {
    for mut bytes in encodings(&row(3)) {
        assert!((0..bytes.len()).all(|end| restore::<Row>(&bytes[..end], 7).is_err()));
        bytes.push(0);
        assert!(restore::<Row>(&bytes, 7).unwrap_err().starts_with("1 bytes follow"));
    }
}

#[test]
fn a_damaged_length_is_not_allocated() {
    let one_gib = (1u32 << 30).to_le_bytes();
    let damaged = [
        [&b"\xfc"[..], &one_gib].concat(),
        #[cfg(feature = "self-describing")]
        [MAGIC, b"\x10\x08", &one_gib].concat(),
    ];
    for bytes in damaged {
        let peak = peak_bytes(|| {
            assert!(restore::<String>(&bytes, 7).is_err());
            assert!(restore::<Borrowing>(&bytes, 7).is_err());
            assert!(restore::<Vec<u64>>(&bytes, 7).is_err());
        });
        assert!(peak < SLACK_BYTES, "{peak} bytes");
    }
}

#[test]
fn writing_takes_the_memory_of_one_snapshot_and_frees_it_on_the_way() {
    fn check<T: Serialize + DeserializeOwned + 'static>(state: &T) {
        let before = USED.get();
        let mut chunks = chunks(state, CHUNK_BYTES);
        let mut snapshot_bytes = 0;
        let peak = peak_bytes(|| snapshot_bytes = chunks.by_ref().map(|chunk| chunk.len()).sum());
        assert!(peak < snapshot_bytes + SLACK_BYTES, "{peak} bytes for {snapshot_bytes}");
        assert!(USED.get().abs_diff(before) < SLACK_BYTES);
    }
    check(&notes());
    check(&("x".repeat(3 << 20), 1));
    check(&(Blob(vec![200; 3 << 20]), 1));
    check(&vec![200u8; 600_000]);
}

#[test]
fn restoring_takes_the_memory_of_the_state() {
    let state_bytes = peak_bytes(notes);
    for bytes in encodings(&notes()) {
        let peak = peak_bytes(|| restore::<BTreeMap<u32, String>>(&bytes, CHUNK_BYTES).unwrap());
        assert!(peak < state_bytes + SLACK_BYTES, "{peak} bytes for {state_bytes}");
    }
}

#[test]
fn a_borrowed_string_does_not_keep_its_piece() {
    type State = BTreeMap<u32, (Borrowing, String)>;
    let state = || -> State { (0..3000).map(|key| (key, (Borrowing("id".into()), "n".repeat(1000)))).collect() };
    let state_bytes = peak_bytes(state);
    for bytes in encodings(&state()) {
        let peak = peak_bytes(|| restore::<State>(&bytes, CHUNK_BYTES).unwrap());
        assert!(peak < state_bytes + SLACK_BYTES, "{peak} bytes for {state_bytes}");
    }
}

#[cfg(all(feature = "self-describing", feature = "json"))]
#[test]
fn json_values_are_restored_without_a_second_copy() {
    let bytes = encodings(&notes()).pop().unwrap();
    let peak = peak_bytes(|| restore::<BTreeMap<u32, serde_json::Value>>(&bytes, CHUNK_BYTES).unwrap());
    assert!(peak < bytes.len() * 5 / 4, "{peak} bytes");
}

#[cfg(feature = "self-describing")]
#[test]
fn an_untagged_enum_can_borrow_strings_from_pieces_that_are_gone() {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Stored {
        First(Vec<Borrowing>),
    }
    let state: Vec<_> = (0..1000).map(|length| Borrowing("é".repeat(length))).collect();
    let Stored::First(restored) = restore(&encodings(&state).pop().unwrap(), CHUNK_BYTES).unwrap();
    assert!(restored == state);
}

fn chunks<T: Snapshot<Reader = SerdeReader>>(state: &T, chunk_bytes: usize) -> impl Iterator<Item = Vec<u8>> {
    let mut reader = SerdeReader::default();
    std::iter::from_fn(move || state.next_chunk(&mut reader, chunk_bytes))
}

fn restore<T: DeserializeOwned>(bytes: &[u8], chunk_bytes: usize) -> Result<T, String> {
    let mut writer = SerdeWriter::default();
    bytes.chunks(chunk_bytes).for_each(|chunk| writer.push(chunk));
    writer.finish()
}

/// Encodes a state without pieces, in each encoding that this build reads. The last is the one that it writes.
fn encodings<T: Serialize>(state: &T) -> Vec<Vec<u8>> {
    let config = bincode::config::standard();
    vec![
        bincode::serde::encode_to_vec(state, config).unwrap(),
        #[cfg(feature = "self-describing")]
        {
            let wrapped = bincode::serde::encode_to_vec(zraft_backend::Described(state), config).unwrap();
            let (bytes, _): (&[u8], _) = bincode::borrow_decode_from_slice(&wrapped, config).unwrap();
            [MAGIC, bytes].concat()
        },
    ]
}

fn notes() -> BTreeMap<u32, String> {
    (0..3000).map(|key| (key, "n".repeat(1000))).collect()
}

fn varied() -> Vec<Row> {
    (0..100).chain([20_000]).map(row).collect()
}

fn row(length: usize) -> Row {
    Row {
        unsigned: (200, u16::MAX, u32::MAX, u64::MAX, u128::MAX),
        signed: (-1, i16::MIN, i32::MIN, i64::MIN, i128::MIN),
        others: (true, 0.5, -0.25, '€', ()),
        address: Ipv4Addr::LOCALHOST,
        text: "é".repeat(length),
        borrowing: Borrowing("€".repeat(length)),
        blob: Blob(vec![255; length]),
        shapes: vec![
            Shape::Unit,
            Shape::Newtype(None),
            Shape::Newtype(Some(1)),
            Shape::Tuple(1, 2),
            Shape::Struct { map: [(1, 2)].into() },
        ],
    }
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Row {
    unsigned: (u8, u16, u32, u64, u128),
    signed: (i8, i16, i32, i64, i128),
    others: (bool, f32, f64, char, ()),
    /// Its form depends on whether the encoding is human-readable.
    address: Ipv4Addr,
    text: String,
    borrowing: Borrowing,
    blob: Blob,
    shapes: Vec<Shape>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Shape {
    Unit,
    Newtype(Option<u8>),
    Tuple(u8, u8),
    Struct { map: BTreeMap<u8, u8> },
}

/// A string that can only be read by borrowing.
#[derive(Debug, PartialEq, Serialize)]
struct Borrowing(String);

impl<'de> Deserialize<'de> for Borrowing {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        <&str>::deserialize(deserializer).map(|text| Self(text.to_owned()))
    }
}

/// A byte string that can only be read by borrowing.
#[derive(Debug, PartialEq)]
struct Blob(Vec<u8>);

impl Serialize for Blob {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Blob {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        <&[u8]>::deserialize(deserializer).map(|bytes| Self(bytes.to_vec()))
    }
}

/// Returns the most memory that `run` had allocated at any time.
fn peak_bytes<R>(run: impl FnOnce() -> R) -> usize {
    let before = USED.get();
    PEAK.set(before);
    drop(run());
    PEAK.get().abs_diff(before)
}

thread_local! {
    static USED: Cell<isize> = const { Cell::new(0) };
    static PEAK: Cell<isize> = const { Cell::new(0) };
}

/// Counts the bytes of each thread. A buffer that grows is always moved.
struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: Every call is passed on to the system's allocator unchanged.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        USED.set(USED.get() + layout.size() as isize);
        PEAK.set(PEAK.get().max(USED.get()));
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        USED.set(USED.get() - layout.size() as isize);
        unsafe { System.dealloc(pointer, layout) }
    }
}
