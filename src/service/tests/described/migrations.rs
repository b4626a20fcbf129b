//! What migrations see, when they run, and when they are stopped.

use super::*;
use crate::service::limits::MAX_REPEATED_PIECES;
use crate::service::state::layout;

const LOG: Bytes = Bytes::from_static(b"log");
const BOOKINGS: usize = 2 * MAX_REPEATED_PIECES;

/// Each migration appends its name to a key, in the second of its pieces.
fn listing(names: &[&str]) -> Build {
    let piece: Handler = |invocation, store| {
        let Invocation::Migrate { argument, progress: Some(_) } = invocation else { return Ok(Some(Bytes::new())) };
        let name = argument.strip_prefix(b"\0zraft:migration\0").unwrap().strip_suffix(b"\0").unwrap();
        if name == b"bad" {
            return Err(StoreError::Refused("no".to_owned()));
        }
        let log = store.get(&LOG)?.unwrap_or_default();
        store.put(LOG, [&log, name].concat().into()).map(|()| None)
    };
    Build { pieces: (!names.is_empty()).then_some(piece), ..Build::of(&json!({ "raw": true, "migrations": names })) }
}

fn log(replica: &mut Replica) -> Bytes {
    replica.call(|store| store.get(&LOG)).unwrap().unwrap_or_default()
}

#[test]
fn named_migrations_run_once_and_in_order() {
    let mut replica = Replica::new(listing(&["a"]));
    let build = listing(&["a", "c", "b"]);
    let said = ["c", "b"].map(|name| format!("the migration {name} runs, while calls wait"));
    assert_eq!(replica.plan(&build, &[]).changes, said);
    assert_eq!(replica.upgrade(&listing(&["a", "c", "bad"]), &[]).unwrap_err(), "in the migration bad: no");
    replica.upgrade(&build, &[]).unwrap();
    assert_eq!(log(&mut replica), "cb");

    assert_eq!(replica.plan(&build, &[]), UpgradePlan::default());
    replica.upgrade(&build, &[]).unwrap();
    assert_eq!(log(&mut replica), "cb");
    let unused = build.factory().take_over(replica.at, &replica.service, Some(&"argument".into()));
    assert!(matches!(unused, Err(StartError::Refused(reason)) if reason.contains("no migration to run")));
}

#[test]
fn the_record_of_a_migration_outlives_its_build() {
    let mut replica = Replica::new(listing(&["a"]));
    replica.upgrade(&listing(&[]), &["migration/a"]).unwrap();
    let stored = r#"{"next_id":0,"ready":{},"pending":{},"pending_until_ms":0,"garbage":[],"migrations":["a"]}"#;
    assert_eq!(replica.service.state.get(&layout::CATALOG).unwrap().unwrap(), stored);

    replica.restart();
    replica.upgrade(&listing(&["a", "b"]), &[]).unwrap();
    assert_eq!(log(&mut replica), "b");
}

#[test]
fn a_list_of_migrations_that_contradicts_the_record_is_refused() {
    for (build, level, said) in [
        (listing(&[]), FeatureLevel::NEWEST, "--drop migration/a"),
        (listing(&["renamed"]), FeatureLevel::NEWEST, "--drop migration/a"),
        (listing(&["b", "a"]), FeatureLevel::NEWEST, "b is listed before a"),
        (Build { pieces: None, ..listing(&["a", "b"]) }, FeatureLevel::NEWEST, "does not export"),
        (listing(&["a", "b"]), FeatureLevel::DESCRIPTIONS, "need feature level 7"),
    ] {
        let mut replica = Replica::new(listing(&["a"]));
        replica.service.set_level(level);
        let reason = replica.upgrade(&build, &[]).unwrap_err();
        assert!(reason.contains(said), "{reason}");
        assert_eq!(replica.plan(&build, &[]).refusals, [reason]);
    }
}

fn schema(fields: &[&str], version: u8, migrations: &[&str]) -> Json {
    let fields: Vec<_> = fields.iter().map(|name| json!({ "name": name, "type": "string" })).collect();
    let bookings = json!({
        "name": "bookings", "version": version, "key": "u8", "row": { "record": fields },
        "indexes": [{ "name": "by-name", "key": "string", "fields": ["name"], "unique": true }],
        "computed-indexes": [{ "name": "names", "key": "string" }],
    });
    json!({ "tables": [bookings], "raw": true, "migrations": migrations })
}

fn booked() -> Replica {
    let mut replica = Replica::new(Build::of(&schema(&["name", "charge"], 1, &[])));
    for id in 0..BOOKINGS {
        let row = json!({ "table": "bookings", "key": id, "row": { "name": id.to_string(), "charge": "ch" } });
        replica.put(replica.build.item(&row)).unwrap();
    }
    replica
}

fn first_booking(store: &mut Transaction) -> Result<Option<(Bytes, Bytes)>, StoreError> {
    Ok(store.scan(&layout::all("bookings\0".into()), Order::Ascending, 1)?.entries.pop())
}

/// Has no charges. Its migration moves that of the first booking to the log, and deletes the booking.
fn split(version: u8, migrations: &[&str]) -> Build {
    let migration: Migration = |store| {
        let (key, row) = first_booking(store)?.unwrap();
        store.delete(&key)?;
        store.put(LOG, untyped(&row)["charge"].to_string().into())
    };
    Build { migration: Some(migration), ..Build::of(&schema(&["name"], version, migrations)) }
}

#[test]
fn a_migration_reads_a_field_before_it_is_dropped_or_converted_away() {
    let field = &["bookings.charge"][..];
    for (build, drop) in [(split(1, &[]), field), (split(1, &["split"]), field), (split(2, &["split"]), &[])] {
        let mut replica = booked();
        assert!(replica.plan(&build, drop).changes.concat().contains("bookings as it was"));
        replica.upgrade(&build, drop).unwrap();
        assert_eq!(log(&mut replica), "\"ch\"");

        let rows = replica.index("by-name", Order::Ascending).unwrap();
        assert!(rows.iter().all(|(_, row)| untyped(row).get("charge").is_none()));
        assert_eq!([rows.len(), replica.computed("names").len()], [BOOKINGS - 1; 2]);
    }
}

#[test]
fn a_migration_cannot_erase_a_dropped_field_before_the_next_one_reads_it() {
    let reason = booked().upgrade(&split(1, &["a", "b"]), &["bookings.charge"]).unwrap_err();
    assert!(reason.contains("b might miss the dropped fields of the table bookings"), "{reason}");
}

#[test]
fn a_computed_index_follows_a_migration_beyond_its_sample() {
    for names in [&[][..], &["prune"]] {
        let mut replica = Replica::new(Build::of(&schema(&["name"], 1, &[])));
        let row = |id: u8| json!({ "table": "bookings", "key": id, "row": { "name": format!("{id:03}") } });
        assert_eq!(replica.import(&(0..=255).map(row).collect::<Vec<_>>()), DataWritten::Done);
        let migration: Migration = |store| store.delete(&Bytes::from_static(b"bookings\0\xff"));
        replica.upgrade(&Build { migration: Some(migration), ..Build::of(&schema(&["name"], 1, names)) }, &[]).unwrap();
        assert_eq!(replica.computed("names").len(), 255);
    }
}

#[test]
fn the_plan_says_what_a_migration_would_not_see() {
    let mut replica = booked();
    assert!(replica.plan(&split(2, &[]), &[]).changes.concat().contains("only after its conversion"));
    assert!(replica.plan(&split(1, &[]), &["bookings"]).changes.concat().contains("deleted before the migration"));
    assert!(
        replica.upgrade(&split(1, &["split"]), &["bookings"]).unwrap_err().contains("deleted before the migration")
    );

    replica.service.set_level(FeatureLevel::DESCRIPTIONS);
    assert!(replica.plan(&split(1, &[]), &["bookings.charge"]).refusals[0].contains("loses its fields before"));
    replica.upgrade(&split(1, &[]), &["bookings.charge"]).unwrap();
    assert_eq!(log(&mut replica), "null", "an entry of that level replays as it ran");
}

#[test]
fn a_migration_is_stopped_early_only_if_it_repeats_itself() {
    let upgrade = |piece, level| {
        let mut replica = booked();
        replica.service.set_level(level);
        replica.upgrade(&Build { pieces: Some(piece), ..replica.build.clone() }, &[])
    };
    let copies: Handler = |_, store| {
        let (_, row) = first_booking(store)?.unwrap();
        store.put(LOG, row).map(|()| Some(Bytes::new()))
    };
    let sums: Handler = |_, store| {
        let (_, row) = first_booking(store)?.unwrap();
        let sum = store.get(&LOG)?.unwrap_or_default();
        store.put(LOG, [sum, row].concat().into()).map(|()| Some(Bytes::new()))
    };
    for piece in [copies, sums] {
        assert!(upgrade(piece, FeatureLevel::NEWEST).unwrap_err().contains("makes no progress"));
    }
    assert!(upgrade(copies, FeatureLevel::DESCRIPTIONS).unwrap_err().contains("after 10000 pieces"));

    let drains: Handler =
        |_, store| first_booking(store)?.map(|(key, _)| store.delete(&key).map(|()| Bytes::new())).transpose();
    let stores_its_cursor: Handler = |_, store| {
        let cursor = store.get(&LOG)?.map_or(0, |cursor| cursor[0]);
        store.get(&[cursor])?;
        store.put(LOG, vec![cursor + 1].into()).map(|()| (cursor < 50).then(Bytes::new))
    };
    let counts: Handler = |invocation, _| {
        let Invocation::Migrate { progress, .. } = invocation else { unreachable!() };
        let count = progress.map_or(0, |count| count[0]);
        Ok((count < 50).then(|| vec![count + 1].into()))
    };
    for piece in [drains, stores_its_cursor, counts] {
        upgrade(piece, FeatureLevel::NEWEST).unwrap();
    }
}
