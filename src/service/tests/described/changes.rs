//! Changes to a description, each tried on filled tables: it is applied and every row reads right, or it is refused by
//! name with nothing changed.

use super::*;

fn first() -> Json {
    let fields = json!([
        { "name": "name", "type": "string" },
        { "name": "cents", "type": "u32" },
        { "name": "note", "type": { "option": "string" } },
        { "name": "status", "type": { "variant": [{ "name": "Open" }, { "name": "Paid" }] } },
        { "name": "rank", "type": "u8", "default": "81" },
        { "name": "place", "type": { "record": [{ "name": "city", "type": "string" }] } },
    ]);
    json!({
        "tables": [
            {
                "name": "orders",
                "key": { "tuple": [{ "variant": [{ "name": "A" }, { "name": "B" }] }, "u32"] },
                "row": { "record": fields },
                "indexes": [{ "name": "by-cents", "key": "u64", "fields": ["cents"] }],
                "computed-indexes": [{ "name": "by-name", "key": "string" }],
            },
            { "name": "stock", "key": "string", "row": "f32" },
            { "name": "empty", "key": "u8", "row": "u8" },
        ],
        "timers": [{ "name": "remind", "data": { "record": [{ "name": "id", "type": "u32" }] } }],
    })
}

const ORDERS: u32 = 30;

fn filled() -> Replica {
    let order = |id: u32| {
        let note = id.is_multiple_of(2).then_some("n");
        let status = if id.is_multiple_of(3) { "Paid" } else { "Open" };
        let name = format!("N{id}");
        let place = json!({ "city": "Ulm" });
        let row = json!({ "name": name, "cents": id % 7, "note": note, "status": status, "place": place });
        json!({ "table": "orders", "key": [if id < 10 { "A" } else { "B" }, id], "row": row, "expires_ms": 9_000 + id })
    };
    let others = [
        json!({ "table": "stock", "key": "nails", "row": 1.5 }),
        json!({ "timer": "remind/1", "at_ms": 9_000, "data": { "id": 1 } }),
    ];
    let mut replica = Replica::new(Build::of(&first()));
    assert_eq!(replica.import(&(0..ORDERS).map(order).chain(others).collect::<Vec<_>>()), DataWritten::Done);
    replica
}

/// An edit of the description: a JSON Pointer and its new value. `-` appends, and null removes.
type Edit = (String, Json);

fn set(pointer: &str, value: Json) -> Edit {
    (pointer.replace("FIELD", "/tables/0/row/record").replace("ORDERS", "/tables/0"), value)
}

fn edited(edits: &[Edit]) -> Json {
    let mut json = first();
    for (pointer, value) in edits {
        let (parent, last) = pointer.rsplit_once('/').unwrap();
        match (json.pointer_mut(parent).unwrap(), value.clone()) {
            (Json::Array(items), value) if last == "-" => items.push(value),
            (Json::Array(items), Json::Null) => drop(items.remove(last.parse().unwrap())),
            (Json::Array(items), value) => items[last.parse::<usize>().unwrap()] = value,
            (Json::Object(map), Json::Null) => drop(map.remove(last).unwrap()),
            (parent, value) => parent[last] = value,
        }
    }
    json
}

fn orders(items: &mut [Json], change: impl Fn(&mut Json)) {
    items.iter_mut().filter(|item| item["table"] == "orders").for_each(|item| change(&mut item["row"]));
}

fn remove(json: &mut Json, field: &str) -> Json {
    json.as_object_mut().unwrap().remove(field).unwrap()
}

/// Checks that the indexes of the orders have exactly their rows.
fn assert_indexed(replica: &mut Replica) {
    let description = replica.build.description.clone().unwrap();
    let Some(table) = description.table("orders") else { return };
    let rows: Vec<_> = replica.export().into_iter().filter(|item| item["table"] == "orders").collect();
    for index in &table.indexes {
        assert_eq!(replica.index(&index.name, Order::Ascending).unwrap().len(), rows.len(), "{}", index.name);
    }
    let mut names: Vec<_> = rows.iter().map(|item| (replica.build.index_key)(&item["row"])).collect();
    names.sort();
    names.retain(|name| !name.is_empty() && !table.computed_indexes.is_empty());
    let name = |entry: &Bytes| String::from_utf8(entry.split(|byte| *byte == 0).next().unwrap().to_vec()).unwrap();
    assert_eq!(replica.computed("by-name").iter().map(name).collect::<Vec<_>>(), names);
}

/// Upgrades with and without preparation. `expect` turns the old data into the new.
fn assert_applied(build: &Build, drop: &[&str], said: &str, expect: fn(&mut Vec<Json>)) {
    for is_prepared in [false, true] {
        let mut replica = filled();
        let plan = replica.plan(build, drop);
        let mut expected = replica.export();
        assert!(plan.refusals.is_empty() && plan.changes.join("\n").contains(said), "{said}: {plan:?}");
        if is_prepared {
            replica.prepare(build, drop).unwrap();
            assert_eq!(replica.export(), expected, "{said}: a preparation changes no row");
        }
        replica.upgrade(build, drop).unwrap_or_else(|reason| panic!("{said}: {reason}"));
        expect(&mut expected);
        assert_eq!(replica.export(), expected, "{said}");
        if let Some(description) = &build.description {
            for item in replica.items() {
                let checked = match item {
                    DataItem::Key { key, value, .. } => {
                        let (table, key) = description.table_of(&key).unwrap();
                        table.check_row(key, &value, &[])
                    }
                    DataItem::Timer { name, data, .. } => description.timer_kind(&name).unwrap().check_data(&data, &[]),
                };
                assert_eq!(checked, Ok(()), "{said}");
            }
            assert_indexed(&mut replica);
        }
    }
}

fn assert_refused(build: &Build, named: &[&str]) {
    let mut replica = filled();
    let before = snapshot(&mut replica.service, 1 << 20);
    let plan = replica.plan(build, &[]);
    let reason = replica.upgrade(build, &[]).expect_err(named[0]);
    assert!(named.iter().all(|name| reason.contains(name)), "{named:?}: {reason}");
    assert!(plan.refusals.is_empty() == reason.contains("unique"), "only duplicates need the rows: {plan:?}");
    assert_eq!(snapshot(&mut replica.service, 1 << 20), before, "{reason}");
    let exported = replica.export();
    assert_eq!(replica.prepare(build, &[]), Err(reason));
    assert_eq!(replica.export(), exported);
}

#[test]
fn safe_changes_are_applied() {
    type Case = (Edit, &'static str, fn(&mut Vec<Json>));
    let index =
        |key: Json, fields: Json, unique| json!({ "name": "new", "key": key, "fields": fields, "unique": unique });
    let cases: [Case; 16] = [
        (set("/tables/-", json!({ "name": "t", "key": "u8", "row": "u8" })), "the table t is new", |_| {}),
        (set("/tables/2", Json::Null), "the table empty is removed", |_| {}),
        (set("/tables/2/key", json!("string")), "the table empty changes, and has no rows", |_| {}),
        (set("FIELD/-", json!({ "name": "x", "type": "string", "default": "108165" })), "orders.x is new", |items| {
            orders(items, |row| row["x"] = json!("e"));
        }),
        (
            set("FIELD/5/type/record/-", json!({ "name": "zip", "type": { "option": "u32" } })),
            "place.zip is new",
            |items| {
                orders(items, |row| row["place"]["zip"] = Json::Null);
            },
        ),
        (set("FIELD/1/type", json!("u64")), "orders.cents changes from u32 to u64", |_| {}),
        (set("FIELD/0/type", json!({ "option": "string" })), "orders.name becomes optional", |_| {}),
        (set("/tables/1/row", json!("f64")), "stock changes from f32 to f64", |_| {}),
        (
            set("FIELD/3/type/variant", json!([{ "name": "New" }, { "name": "Paid" }, { "name": "Open" }])),
            "orders.status gains the case New",
            |_| {},
        ),
        (set("ORDERS/key/tuple/0/variant/-", json!({ "name": "C" })), "gains cases", |_| {}),
        (set("ORDERS/indexes/-", index(json!("string"), json!(["name"]), true)), "the index new is built", |_| {}),
        (
            set(
                "ORDERS/indexes/-",
                index(json!({ "tuple": ["string", "u32"] }), json!(["place.city", "$key.1"]), true),
            ),
            "the index new is built",
            |_| {},
        ),
        (set("ORDERS/indexes/0/fields", json!(["rank"])), "the index by-cents is rebuilt", |_| {}),
        (set("ORDERS/indexes/0", Json::Null), "the index by-cents is deleted", |_| {}),
        (set("ORDERS/computed-indexes/0", Json::Null), "the index by-name is deleted", |_| {}),
        (set("/timers/0/data/record/0/type", json!("u64")), "in timers, remind.id changes", |_| {}),
    ];
    for (edit, said, expect) in cases {
        assert_applied(&Build::of(&edited(&[edit])), &[], said, expect);
    }
}

#[test]
fn changes_that_would_lose_or_misread_data_are_refused_by_name() {
    let unique = json!({ "name": "one", "key": "u32", "fields": ["cents"], "unique": true });
    let cases: [(Vec<Edit>, &[&str]); 17] = [
        (vec![set("ORDERS/key/tuple/1", json!("u64"))], &["key of the table orders", "u32", "u64", "migration"]),
        (
            vec![set("ORDERS/key/tuple/0/variant", json!([{ "name": "A" }, { "name": "X" }, { "name": "B" }]))],
            &["key of the table orders"],
        ),
        (vec![set("FIELD/2/name", json!("remark"))], &["orders.note is removed, or renamed to remark", "version 2"]),
        (vec![set("FIELD/4", Json::Null)], &["--drop orders.rank"]),
        (vec![set("FIELD/5/type/record/0/name", json!("town"))], &["orders.place.city", "orders.place.town"]),
        (
            vec![set("FIELD/-", json!({ "name": "currency", "type": "string" }))],
            &["orders.currency is new", "version 2"],
        ),
        (vec![set("FIELD/1/type", json!("u16"))], &["orders.cents changes from u32 to u16"]),
        (vec![set("FIELD/2/type", json!("string"))], &["orders.note changes from option<string> to string"]),
        (vec![set("FIELD/3/type/variant/1/name", json!("Settled"))], &["orders.status loses the case Paid"]),
        (vec![set("FIELD/3/type/variant/1/type", json!("u8"))], &["orders.status.Paid gains a value"]),
        (vec![set("FIELD/4/default", json!("82"))], &["default of orders.rank changes from 1 to 2"]),
        (vec![set("FIELD/4/default", Json::Null)], &["orders.rank becomes required"]),
        (vec![set("/tables/1/name", json!("stocks"))], &["--drop stock"]),
        (
            vec![set("/tables/1", Json::Null), set("ORDERS/computed-indexes/0/name", json!("stock"))],
            &["name of a table"],
        ),
        (vec![set("ORDERS/indexes/-", unique)], &["unique index one", r#"["A",0] and ["A",7]"#, "table orders"]),
        (vec![set("/timers/0/data", json!("u32"))], &["in timers that are set, remind changes", "--drop remind"]),
        (vec![set("/timers/0", Json::Null)], &["timers of the kind remind"]),
    ];
    for (edits, named) in cases {
        assert_refused(&Build::of(&edited(&edits)), named);
    }
    assert_refused(&Build::of(&Json::Null), &["no description", "--drop description"]);
}

#[test]
fn consent_allows_exactly_the_loss_that_it_names() {
    let build = |edit| Build::of(&edited(&[edit]));
    assert_applied(&build(set("FIELD/2", Json::Null)), &["orders.note"], "orders.note is deleted", |items| {
        orders(items, |row| drop(remove(row, "note")));
    });
    assert_applied(&build(set("/tables/1", Json::Null)), &["stock"], "stock is deleted", |items| {
        items.retain(|item| item["table"] != "stock");
    });
    assert_applied(
        &build(set("ORDERS/key/tuple/1", json!("u64"))),
        &["orders"],
        "all rows of the table orders",
        |items| {
            items.retain(|item| item["table"] != "orders");
        },
    );
    for edit in [set("/timers/0", Json::Null), set("/timers/0/data", json!("u32"))] {
        assert_applied(&build(edit), &["remind"], "remind", |items| drop(items.pop()));
    }
    let without_id = build(set("/timers/0/data", json!({ "record": [] })));
    assert_applied(&without_id, &["remind.id"], "remind.id is deleted", |items| {
        items.last_mut().unwrap()["data"] = json!({})
    });
    assert_applied(&Build::of(&first()), &["orders", "stock", "remind", "orders.note"], "", |_| {});
    assert!(filled().upgrade(&build(set("FIELD/2", Json::Null)), &["orders.rank", "stock"]).is_err());
}

#[test]
fn a_higher_version_converts_every_row_and_there_is_no_way_back() {
    let edits = [set("ORDERS/version", json!(2)), set("FIELD/2/name", json!("remark"))];
    let convert = |row: &mut Json| row["remark"] = remove(row, "note");
    let second = Build { convert, ..Build::of(&edited(&edits)) };
    assert_applied(&second, &[], "from version 1 to 2", |items| {
        orders(items, |row| row["remark"] = remove(row, "note"))
    });
    let mut replica = filled();
    replica.upgrade(&second, &[]).unwrap();
    assert!(replica.upgrade(&Build::of(&first()), &[]).unwrap_err().contains("from version 2 to 1"));
}

#[test]
fn a_failed_conversion_names_its_row() {
    let second = Build::of(&edited(&[set("ORDERS/version", json!(2))]));
    let refusal = filled().upgrade(&Build { reads_row: |row| row["name"] != "N17", ..second }, &[]).unwrap_err();
    assert!(refusal.ends_with(r#"trap (in the row ["B",17])"#), "{refusal}");
}

#[test]
fn the_plan_of_a_renamed_field_says_how_to_keep_its_name() {
    let plan = filled().plan(&Build::of(&edited(&[set("FIELD/2/name", json!("remark"))])), &[]);
    assert!(plan.changes.iter().any(|line| line.contains("orders.note") && line.contains("storedAs")), "{plan:?}");
}

#[test]
fn a_changed_computed_index_keeps_no_old_entry_with_or_without_a_new_version() {
    let index_key = |row: &Json| row["name"].as_str().unwrap().to_lowercase();
    let versioned = edited(&[set("ORDERS/computed-indexes/0/version", json!(2))]);
    assert_applied(&Build { index_key, ..Build::of(&versioned) }, &[], "computed index by-name is built", |_| {});
    assert_applied(&Build { index_key, ..Build::of(&first()) }, &[], "", |_| {});
    let index_key = |row: &Json| row["name"].as_str().filter(|name| *name != "N0").unwrap_or_default().to_owned();
    assert_applied(&Build { index_key, ..Build::of(&first()) }, &[], "", |_| {});
}

#[test]
fn a_migration_can_empty_a_dropped_table_and_remove_duplicates() {
    let unique = json!({ "name": "one", "key": "u32", "fields": ["cents"], "unique": true });
    let build = Build::of(&edited(&[
        set("/tables/1", Json::Null),
        set("ORDERS/indexes/-", unique),
        set("ORDERS/computed-indexes/0", Json::Null),
    ]));
    let idle = Build { migration: Some(|_| Ok(())), ..build.clone() };
    assert!(filled().upgrade(&idle, &["stock"]).unwrap_err().contains("unique index one"));
    let migration: Migration =
        |store| store.delete_range(&KeyRange { start: Bytes::from_static(b"orders\0\0\0\0\0\x07"), end: None });
    assert_applied(&Build { migration: Some(migration), ..build }, &[], "the migration must empty stock", |items| {
        items.drain(7..=ORDERS as usize);
    });
}

#[test]
fn a_first_description_is_checked_against_the_rows() {
    let undescribed = || {
        let mut replica = filled();
        replica.upgrade(&Build::of(&Json::Null), &["description"]).unwrap();
        replica.wait(1);
        replica
    };
    let refusals = [
        (set("ORDERS/key/tuple/1", json!("u64")), "its key is not of type"),
        (set("FIELD/2/name", json!("remark")), "it has the field orders.note"),
        (set("FIELD/3/type/variant/1/name", json!("Settled")), "status: the type has no case \"Paid\""),
        (set("/tables/1/row", json!("string")), "the row \"nails\" of the table stock"),
        (set("/tables/1", Json::Null), "--drop stock"),
        (set("/timers/0/data", json!("u32")), "the timer remind/1"),
    ];
    for (edit, named) in refusals {
        let reason = undescribed().upgrade(&Build::of(&edited(&[edit])), &[]).expect_err(named);
        assert!(reason.contains(named), "{named}: {reason}");
    }
    // What the old component writes after its table was checked is checked too.
    let mut replica = undescribed();
    let build = Build::of(&first());
    replica.prepare(&build, &[]).unwrap();
    replica.call(|store| store.put(Bytes::from_static(b"stock\0a\0\0"), Bytes::from_static(b"\x01\x05"))).unwrap();
    assert!(replica.upgrade(&build, &[]).unwrap_err().contains("the row \"a\" of the table stock"));
    replica.call(|store| store.delete(&Bytes::from_static(b"stock\0a\0\0"))).unwrap();
    replica.upgrade(&build, &[]).unwrap();
    assert_eq!(replica.export(), filled().export());
    assert_indexed(&mut replica);

    // Rows of an older version, or with a field that was removed long ago.
    for (edit, drop) in [(set("ORDERS/version", json!(2)), &[][..]), (set("FIELD/2", Json::Null), &["orders.note"])] {
        let mut replica = undescribed();
        let build = Build::of(&edited(&[edit]));
        replica.prepare(&build, drop).and_then(|()| replica.upgrade(&build, drop)).unwrap();
        let DataItem::Key { key, value, .. } = &replica.items()[0] else { panic!() };
        assert_eq!(build.description.unwrap().tables[0].check_row(&key["orders\0".len()..], value, &[]), Ok(()));
        assert_indexed(&mut replica);
    }
}

#[test]
fn an_index_on_a_record_takes_the_defaults_of_its_new_fields() {
    let place =
        json!({ "record": [{ "name": "city", "type": "string" }, { "name": "zip", "type": { "option": "u32" } }] });
    let index = json!({ "name": "by-place", "key": place, "fields": ["place"] });
    let build = Build::of(&edited(&[set("FIELD/5/type", place), set("ORDERS/indexes/-", index)]));
    assert_applied(&build, &[], "by-place is built", |items| orders(items, |row| row["place"]["zip"] = Json::Null));
}

#[test]
fn rows_whose_type_is_unknown_are_tried_on_the_new_component() {
    let build = Build::of(&json!({ "tables": [{ "name": "notes", "key": "u8", "row": "any" }] }));
    let mut replica = Replica::new(build.clone());
    replica.import(&[json!({ "table": "notes", "key": 1, "row": "a" })]);
    assert!(replica.plan(&build, &[]).changes[0].contains("only a sample is checked"));
    let reason = replica.upgrade(&Build { reads_row: |_| false, ..build.clone() }, &[]).unwrap_err();
    assert!(reason.contains("table notes") && reason.contains("higher version"), "{reason}");
    replica.upgrade(&build, &[]).unwrap();
}

#[test]
fn a_first_description_with_raw_keys_replaces_the_entries_that_the_sdk_has_kept() {
    let mut replica = filled();
    replica.upgrade(&Build::of(&Json::Null), &["description"]).unwrap();
    let index = json!({ "name": "by-name", "key": "string", "fields": ["name"] });
    let edits =
        [set("ORDERS/computed-indexes/0", Json::Null), set("ORDERS/indexes/-", index), set("/raw", json!(true))];
    replica.upgrade(&Build::of(&edited(&edits)), &[]).unwrap();
    assert_indexed(&mut replica);
}
