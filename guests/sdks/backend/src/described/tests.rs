//! Tests states that bincode cannot represent, and states whose type has changed.

use std::collections::BTreeMap;

use super::*;
use crate::{Origin, SerdeReader, Snapshot};

fn written<T: Snapshot>(state: &T) -> Vec<u8>
where
    T::Reader: Default,
{
    let (mut reader, mut bytes) = (T::Reader::default(), Vec::new());
    while let Some(chunk) = state.next_chunk(&mut reader, 11) {
        bytes.extend(chunk);
    }
    bytes
}

fn restored<T: Snapshot>(bytes: &[u8]) -> Result<T, String> {
    let mut writer = T::begin(&Origin::default())?;
    T::take_chunk(&mut writer, bytes.to_vec())?;
    T::finish(writer)
}

fn check<T: Snapshot + PartialEq + fmt::Debug>(state: T) {
    let bytes = written(&state);
    assert_eq!(restored::<T>(&bytes).as_ref(), Ok(&state));
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Item {
    #[serde(skip_serializing_if = "Option::is_none")]
    note: Option<u8>,
    stock: u8,
    tags: Vec<u8>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Number(i64),
    Fraction(f64),
    Item(Item),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Tagged {
    Empty,
    Item(Item),
    Point { x: i32, y: Option<i32> },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Plain {
    Unit,
    Newtype(Option<Option<()>>),
    Tuple(u8, String),
    Struct { at: std::net::IpAddr },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Flattened {
    id: u128,
    #[serde(flatten)]
    item: Item,
    #[serde(flatten)]
    rest: BTreeMap<String, Untagged>,
}

#[test]
fn a_skipped_field_shifts_nothing() {
    for stock in 0..3 {
        check(Item { note: None, stock, tags: vec![0; stock.into()] });
    }
    check(Item { note: Some(7), stock: 200, tags: vec![255] });
}

#[test]
fn every_serde_type_survives() {
    check(vec![Untagged::Number(-5), Untagged::Fraction(0.5), Untagged::Item(Item::default())]);
    check(vec![Tagged::Empty, Tagged::Item(Item::default()), Tagged::Point { x: i32::MIN, y: None }]);
    check(vec![Plain::Unit, Plain::Newtype(None), Plain::Newtype(Some(None)), Plain::Newtype(Some(Some(())))]);
    check(vec![Plain::Tuple(9, "ü".to_owned()), Plain::Struct { at: [127, 0, 0, 1].into() }, Plain::Unit]);
    let rest = BTreeMap::from([("more".to_owned(), Untagged::Number(1))]);
    check(Flattened { id: u128::MAX, item: Item { note: None, stock: 1, tags: vec![2] }, rest });
    check(BTreeMap::from([((1u8, 'x'), ()), ((2, 'y'), ())]));
    check((u64::MAX, i64::MIN, i128::MIN, -1i8, f32::MAX, true, [128u8, 127, 255]));
}

#[cfg(feature = "json")]
#[test]
fn json_values_survive() {
    check(serde_json::json!({ "a": [1, -2, 0.5, null, true], "b": { "c": "d" }, "e": u64::MAX }));
}

#[test]
fn fields_can_be_added_removed_and_made_optional() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Later {
        #[serde(default)]
        price: u32,
        stock: Option<u64>,
    }
    let bytes = written(&vec![Item { note: Some(1), stock: 200, tags: vec![1, 2] }, Item::default()]);
    let later = |stock| Later { price: 0, stock: Some(stock) };
    assert_eq!(restored(&bytes), Ok(vec![later(200), later(0)]));
}

#[test]
fn snapshots_of_earlier_versions_are_read() {
    let state = (7u32, "text".to_owned(), vec![Some(1u8), None]);
    let bytes = bincode::serde::encode_to_vec(&state, crate::codec::STANDARD).unwrap();
    assert_eq!(restored(&bytes), Ok(state));
}

#[test]
fn the_encoding_is_fixed() {
    let bytes = written(&vec![Item { note: None, stock: 1, tags: vec![200] }, Item::default()]);
    let first = b"\x13\x14\x85stock\x81\x14\x84tags\x12\x06\xc8\x00\x00";
    let second = b"\x13\x15\x80\x80\x15\x81\x12\x00\x00";
    assert_eq!(bytes, [MAGIC, b"\x12", first, second, b"\x00"].concat());
}

#[test]
fn damaged_bytes_are_refused() {
    let bytes = written(&vec![Plain::Tuple(9, "x".to_owned()), Plain::Unit]);
    for end in MAGIC.len()..bytes.len() {
        assert!(restored::<Vec<Plain>>(&bytes[..end]).is_err(), "cut at {end}");
    }
    assert!(restored::<Vec<Plain>>(&[&bytes[..], b"\x00"].concat()).is_err());
    assert!(restored::<(u8,)>(&written(&(1u8, 2u8))).is_err());
}

#[test]
fn a_state_that_fits_is_returned_in_one_chunk() {
    let mut reader = SerdeReader::default();
    let first = 5u8.next_chunk(&mut reader, usize::MAX).unwrap();
    assert_eq!((first, 5u8.next_chunk(&mut reader, usize::MAX)), ([MAGIC, b"\x85"].concat(), None));
}
