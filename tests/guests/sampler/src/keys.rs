//! A table for each type of key.

use zraft_service::{Key, Table};

use crate::orders::State;

pub(crate) const U8: Table<u8, ()> = Table::new("keys.u8");
pub(crate) const U64: Table<u64, ()> = Table::new("keys.u64");
pub(crate) const U128: Table<u128, ()> = Table::new("keys.u128");
pub(crate) const S32: Table<i32, ()> = Table::new("keys.s32");
pub(crate) const S64: Table<i64, ()> = Table::new("keys.s64");
pub(crate) const S128: Table<i128, ()> = Table::new("keys.s128");
pub(crate) const BOOL: Table<bool, ()> = Table::new("keys.bool");
pub(crate) const CHAR: Table<char, ()> = Table::new("keys.char");
pub(crate) const STRING: Table<String, ()> = Table::new("keys.string");
pub(crate) const BYTES: Table<Vec<u8>, ()> = Table::new("keys.bytes");
pub(crate) const UNIT: Table<(), ()> = Table::new("keys.unit");
pub(crate) const OPTION: Table<Option<u16>, ()> = Table::new("keys.option");
pub(crate) const TUPLE: Table<(String, i8), ()> = Table::new("keys.tuple");
pub(crate) const RECORD: Table<Seat, ()> = Table::new("keys.record");
pub(crate) const ENUM: Table<State, ()> = Table::new("keys.enum");

#[derive(PartialEq)]
pub(crate) struct Seat {
    row_number: i16,
    is_aisle: bool,
}
zraft_service::key!(struct Seat { row_number, is_aisle });

pub(crate) enum Action {
    Write,
    Scan,
}

/// Applies an action to each table and its sample keys, which are listed in ascending order.
pub(crate) fn each(action: &Action) -> Vec<String> {
    let strings = ["", "\0", "\0\0", "a", "a\0", "a\0b", "a\u{1}", "ab", "é", "\u{ffff}", "😀"].map(String::from);
    let tuples = [("", 127), ("a", -128), ("a", -1), ("a", 0), ("a\0", -128)].map(|(text, n)| (text.to_owned(), n));
    let seats = [(-300, true), (1, false), (1, true)].map(|(row_number, is_aisle)| Seat { row_number, is_aisle });
    vec![
        apply(action, "u8", U8, &[0, 127, 128, u8::MAX]),
        apply(action, "u64", U64, &[0, 255, 256, (1 << 53) + 1, u64::MAX]),
        apply(action, "u128", U128, &[0, 1 << 64, u128::MAX]),
        apply(action, "s32", S32, &[i32::MIN, -1, 0, 1, i32::MAX]),
        apply(action, "s64", S64, &[i64::MIN, -1, 0, i64::MAX]),
        apply(action, "s128", S128, &[i128::MIN, -1, 0, i128::MAX]),
        apply(action, "bool", BOOL, &[false, true]),
        apply(action, "char", CHAR, &['\0', 'a', '\u{ffff}', '😀']),
        apply(action, "string", STRING, &strings),
        apply(action, "bytes", BYTES, &[vec![], vec![0], vec![0, 0], vec![0, 255], vec![1], vec![255], vec![255, 0]]),
        apply(action, "unit", UNIT, &[()]),
        apply(action, "option", OPTION, &[None, Some(0), Some(256), Some(u16::MAX)]),
        apply(action, "tuple", TUPLE, &tuples),
        apply(action, "record", RECORD, &seats),
        apply(action, "enum", ENUM, &[State::Open, State::FullySettled]),
    ]
}

/// Returns the name, followed in a scan by the position in `keys` of each stored key.
fn apply<K: Key + PartialEq>(action: &Action, name: &str, table: Table<K, ()>, keys: &[K]) -> String {
    let mut line = name.to_owned();
    match action {
        Action::Write => keys.iter().for_each(|key| table.put(key, &())),
        Action::Scan => {
            for (stored, ()) in table.iter() {
                let position = keys.iter().position(|key| *key == stored);
                line += &position.map_or(" ?".to_owned(), |position| format!(" {position}"));
            }
        }
    }
    line
}
