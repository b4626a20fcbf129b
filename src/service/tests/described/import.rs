//! Imports after upgrades, with conditions, and in several parts.

use super::*;
use crate::description::{LineReader, LineWriter};
use crate::protocol::{Condition, ImportBatch, ImportItem, ImportPart, Imported, SkipCause};
use crate::service::limits::MAX_VALUE_BYTES;
use crate::settings::Budgets;

fn build(version: u8, has_note: bool) -> Build {
    let mut fields = vec![json!({ "name": "name", "type": "string" }), json!({ "name": "n", "type": "u32" })];
    fields.extend(has_note.then(|| json!({ "name": "note", "type": { "option": "string" } })));
    let table = json!({
        "name": "t", "key": "u8", "version": version, "row": { "record": fields },
        "indexes": [{ "name": "n", "key": "u32", "fields": ["n"], "unique": true }],
    });
    let convert = |row: &mut Json| row["n"] = json!(100 * row["n"].as_u64().unwrap());
    Build { convert, ..Build::of(&json!({ "tables": [table] })) }
}

fn start(build: Build) -> Replica {
    let mut replica = Replica::new(build);
    replica.service.set_budgets(Budgets::default());
    replica
}

fn row(key: u8, n: u32) -> Json {
    json!({ "table": "t", "key": key, "row": { "name": "x", "n": n } })
}

fn always(replica: &Replica, row: &Json) -> ImportItem {
    ImportItem::new(replica.build.item(row), Condition::Always)
}

fn send(replica: &mut Replica, items: Vec<ImportItem>, part: Option<(u32, bool)>) -> Imported {
    let part = part.map(|(number, is_last)| ImportPart { id: 7, number, is_last });
    let at = replica.next();
    replica.service.import(at, ImportBatch { items, part, ..ImportBatch::default() }).unwrap().0
}

fn save(replica: &Replica) -> Vec<String> {
    let mut writer = LineWriter::new(replica.service.view().last_id().unwrap());
    let description = replica.build.description.as_ref().unwrap();
    replica.items().iter().map(|item| writer.line(description, item, Condition::Always)).collect()
}

fn load(replica: &mut Replica, lines: &[String], dropped: &[String]) -> Result<(), String> {
    let at = replica.next();
    let mut reader = LineReader::new(replica.build.description.as_ref().unwrap(), dropped);
    let items = lines.iter().filter_map(|line| reader.read(serde_json::from_str(line).unwrap()).transpose());
    let items = items.collect::<Result<_, _>>().map_err(|error| error.to_string())?;
    match replica
        .service
        .import(at, ImportBatch { items, last_id: reader.last_id(), ..ImportBatch::default() })
        .unwrap()
        .0
    {
        Imported::Done { skipped_count: 0, .. } => Ok(()),
        other => Err(format!("{other:?}")),
    }
}

#[test]
fn an_export_of_another_version_is_converted_or_refused() {
    let mut replica = start(build(1, true));
    replica.import(&[row(1, 3), row(2, 4)]);
    let lines = save(&replica);

    let mut newer = start(build(2, false));
    assert!(load(&mut newer, &lines[1..], &[]).unwrap_err().contains("older version 1 of the table t"));
    load(&mut newer, &lines, &[]).unwrap();
    assert_eq!(newer.export(), [row(1, 300), row(2, 400)]);
    assert!(load(&mut replica, &save(&newer), &[]).unwrap_err().contains("the table t has version 1"));
}

#[test]
fn a_dropped_field_is_left_out_only_with_consent() {
    let mut replica = start(build(1, true));
    replica.import(&[row(1, 3)]);
    let unmarked = vec![replica.export()[0].to_string()];
    for lines in [save(&replica), unmarked] {
        let mut trimmed = start(build(1, false));
        assert!(load(&mut trimmed, &lines, &[]).unwrap_err().contains("note"));
        load(&mut trimmed, &lines, &["t.note".to_owned()]).unwrap();
        assert_eq!(trimmed.export(), [row(1, 3)]);
    }
}

#[test]
fn rows_that_have_missed_a_migration_are_refused() {
    let with = |names: &[&str]| {
        let mut build = build(1, false);
        Arc::make_mut(build.description.as_mut().unwrap()).migrations = names.iter().map(|it| (*it).into()).collect();
        let mut replica = start(build);
        replica.import(&[row(1, 3)]);
        replica
    };
    let moved = |from, to| load(&mut with(to), &save(&with(from)), &[]);
    moved(&["a"], &["a"]).unwrap();
    assert!(moved(&[], &["a", "b"]).unwrap_err().contains("ran: a, b;"));
    assert!(moved(&["a"], &["a", "b"]).unwrap_err().contains("ran: b;"));
    assert!(moved(&["a"], &[]).unwrap_err().contains("which the service lacks"));

    // The upgrade comes after the file was read.
    let mut upgraded = with(&["a"]);
    for (expected, is_refused) in [("", true), ("a", false)] {
        let batch = ImportBatch { migration: Some(expected.to_owned()), ..ImportBatch::default() };
        let (imported, _) = upgraded.service.import(upgraded.at, batch).unwrap();
        assert_eq!(matches!(imported, Imported::Refused { .. }), is_refused);
    }
}

#[test]
fn later_ids_are_above_those_of_the_export() {
    let mut original = start(build(1, false));
    original.at.index = 500;
    let id = original.call(Transaction::next_id).unwrap();
    original.import(&[row(1, 3)]);
    let mut copy = start(build(1, false));
    load(&mut copy, &save(&original), &[]).unwrap();
    assert!(copy.call(Transaction::next_id).unwrap() > id);
}

#[test]
fn a_row_that_the_component_cannot_read_is_refused_from_its_level_on() {
    let mut replica = start(Build { reads_row: |_| false, ..build(1, false) });
    assert!(matches!(replica.import(&[row(1, 1)]), DataWritten::Refused { item: Some(0), .. }));
    replica.service.set_level(FeatureLevel::DESCRIPTIONS);
    assert_eq!(replica.import(&[row(1, 1)]), DataWritten::Done);
}

#[test]
fn an_undo_keeps_newer_writes_and_their_unique_keys() {
    let mut replica = start(build(1, false));
    replica.import(&[row(1, 1), row(2, 2), row(3, 3), row(4, 4)]);
    let build = replica.build.clone();
    let undo = |key, before, after: Option<u32>| {
        let after = after.map(|n| build.item(&row(key, n)));
        ImportItem::new(build.item(&row(key, before)), Condition::of(after.as_ref()))
    };
    let items = vec![
        undo(1, 10, None),
        undo(2, 20, Some(9)),
        undo(3, 1, Some(3)),
        undo(5, 3, None),
        undo(6, 4, None),
        undo(4, 40, Some(4)),
    ];
    let taken = |key| SkipCause::Taken { index: "n".to_owned(), other: vec![b't', 0, key].into() };

    for _attempt in 0..2 {
        let Imported::Done { skipped, .. } = send(&mut replica, items.clone(), None) else { panic!() };
        let skipped: Vec<_> = skipped.into_iter().map(|it| (it.item, it.cause)).collect();
        assert_eq!(skipped, [(0, SkipCause::Changed), (1, SkipCause::Changed), (2, taken(1)), (3, taken(3))]);
        assert_eq!(replica.export(), [row(1, 1), row(2, 2), row(3, 3), row(4, 40), row(6, 4)]);
    }
}

/// A row of the maximum size.
fn largest(key: u8, n: u32) -> Json {
    let mut row = row(key, n);
    let DataItem::Key { value, .. } = build(1, false).item(&row) else { panic!() };
    row["row"]["name"] = json!("x".repeat(MAX_VALUE_BYTES - value.len() - 3));
    row
}

#[test]
fn the_largest_rows_exchange_their_unique_keys_across_a_restart() {
    let mut replica = start(build(1, false));
    replica.import(&[row(1, 1), row(2, 2)]);
    let rows = [largest(1, 2), largest(2, 1)];
    let [first, second] = rows.each_ref().map(|row| vec![always(&replica, row)]);
    assert!(matches!(send(&mut replica, first.clone(), None), Imported::Conflicts(_)));
    for _attempt in 0..2 {
        assert_eq!(send(&mut replica, first.clone(), Some((0, false))), Imported::Staged);
    }
    assert_eq!(replica.export(), [row(1, 1), row(2, 2)]);

    replica.restart();
    replica.service.set_budgets(Budgets::default());
    assert!(matches!(send(&mut replica, second, Some((1, true))), Imported::Done { .. }));
    assert!(replica.export() == rows);
    assert_eq!(replica.service.next_deadline_ms(), None);
}

#[test]
fn abandoned_parts_are_deleted() {
    let mut replica = start(build(1, false));
    let items = vec![always(&replica, &largest(1, 1))];
    assert_eq!(send(&mut replica, items, Some((0, false))), Imported::Staged);
    replica.wait(3_600_000);
    assert!(replica.service.usage().bytes < 1_000);
    assert!(matches!(send(&mut replica, Vec::new(), Some((1, true))), Imported::Refused { .. }));
}

#[test]
fn a_row_that_a_new_field_would_take_beyond_the_limit_comes_back() {
    let mut replica = start(build(1, false));
    assert_eq!(replica.import(&[largest(1, 1)]), DataWritten::Done);
    let earlier = save(&replica);
    replica.upgrade(&build(1, true), &[]).unwrap();
    for lines in [earlier, save(&replica)] {
        let mut copy = start(build(1, true));
        load(&mut copy, &lines, &[]).unwrap();
        assert!(copy.items() == replica.items());
    }
}
