//! An administrator's reads and imports.

use super::*;
use crate::protocol::TableSize;

fn start() -> Replica {
    let table = json!({
        "name": "t", "key": "u8", "row": { "record": [{ "name": "name", "type": "string" }, { "name": "n", "type": "u8" }] },
        "indexes": [{ "name": "n", "key": "u8", "fields": ["n"], "unique": true }],
        "computed-indexes": [{ "name": "names", "key": "string" }],
    });
    Replica::new(Build::of(&json!({ "tables": [table], "timers": [{ "name": "k", "data": "u8" }], "raw": true })))
}

fn row(key: u8, name: &str, n: u8) -> Json {
    json!({ "table": "t", "key": key, "row": { "name": name, "n": n } })
}

#[test]
fn an_export_and_its_import_give_the_same_state() {
    let mut items = vec![json!({ "raw_key": "cg==", "raw_value": "AQI=" })];
    items.extend((0..50).map(|key| row(key, "x", key)));
    items[3]["expires_ms"] = json!(5_000);
    items.push(json!({ "timer": "k/1", "at_ms": 7_000, "data": 3 }));
    items.push(json!({ "timer": "other", "at_ms": 8_000, "raw_data": "AA==" }));
    let mut original = start();
    let mut copy = start();
    assert_eq!(original.import(&items), DataWritten::Done);
    assert_eq!(original.export(), items);
    for half in original.export().rchunks(30) {
        assert_eq!(copy.import(half), DataWritten::Done);
    }
    assert_eq!(snapshot(&mut copy.service, 1 << 20), snapshot(&mut original.service, 1 << 20));
    original.at.time_ms = 5_000;
    items.remove(3);
    assert_eq!(original.export(), items, "a row that has expired is hidden before it is deleted");
    let sizes = [("t", 49, false), ("r", 1, false)];
    for (max_rows, sizes) in [(49, sizes), (48, [("t", 48, true), sizes[1]])] {
        let [DataPart::Tables(found)] = &original.read(&DataRead::Tables { max_rows })[..] else { panic!() };
        let found: Vec<_> =
            found.iter().map(|TableSize { name, rows, has_more, .. }| (&**name, *rows, *has_more)).collect();
        assert_eq!(found, sizes);
    }
}

#[test]
fn an_import_replaces_the_entries_of_the_rows_that_it_replaces() {
    let mut replica = start();
    replica.import(&[row(1, "a", 1), row(2, "b", 2)]);
    assert_eq!(replica.import(&[row(1, "c", 3), row(1, "d", 4), row(3, "a", 1)]), DataWritten::Done);
    assert_eq!(replica.computed("names"), [&b"a\0\0\x03"[..], b"b\0\0\x02", b"d\0\0\x01"]);
    let keys: Vec<_> = replica.index("n", Order::Ascending).unwrap().into_iter().map(|(key, _)| key).collect();
    assert_eq!(keys, [&[1, 3][..], &[2, 2], &[4, 1]]);
}

#[test]
fn a_refused_import_names_its_item_and_changes_nothing() {
    let mut replica = start();
    replica.import(&[row(1, "a", 1)]);
    let before = replica.export();
    let build = replica.build.clone();
    let raw = |key: &'static [u8], value: &'static [u8]| DataItem::Key {
        key: key.into(),
        value: value.into(),
        lifetime: None,
    };
    let cases = [
        (build.item(&row(3, "c", 1)), "unique index n"),
        (build.item(&row(3, "panic", 3)), "index names cannot be computed"),
        (raw(b"t\0\x03", b"\x01\x05"), "expected {name, n}, but got a bool"),
        (raw(b"t\0\x03\x03", b"\x01\x05"), "its key is not of type u8"),
        (raw(b"names\0x", b""), "entry of an index"),
        (DataItem::Timer { name: "k/1".to_owned(), at_ms: 0, data: Bytes::from_static(b"\x05") }, "expected u8"),
    ];
    for (item, named) in cases {
        let written = replica.write(&DataWrite::Import(vec![build.item(&row(2, "b", 2)), item]));
        let is_named = matches!(&written, DataWritten::Refused { item: Some(1), reason } if reason.contains(named));
        assert!(is_named, "{named}: {written:?}");
        assert_eq!(replica.export(), before);
    }
}
