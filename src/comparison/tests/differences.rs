//! Differences that are planted in one call, and changes that are none.

use super::*;
use crate::description::Agreement;

/// Checks that a difference is found in both directions, and that neither build differs from itself. `path` is where
/// the writes differ, or `None` if the answers do.
#[track_caller]
fn assert_found([one, other]: [Build; 2], path: Option<&str>) {
    let writes = path.map_or(Agreement::Same, |path| Agreement::Different(path.to_owned()));
    for (old, new) in [(&one, &other), (&other, &one)] {
        let compared = compare_call(old.clone(), new.clone());
        let lines = compared.describe().unwrap();
        assert!(compared.differs() && lines[0] != lines[1], "{:?} {lines:?}", old.items);
        assert_eq!((compared.has_same_answer, &compared.writes), (path.is_some(), &writes), "{lines:?}");

        // Deleting an absent key changes the digest of the writes, so the items themselves are compared.
        let equal = Build { body: |store| store.delete(&"absent".into()).map(|()| None), ..old.clone() };
        for same in [old.clone(), equal] {
            let compared = compare_call(old.clone(), same);
            assert_eq!((compared.has_same_answer, compared.writes), (true, Agreement::Same), "{lines:?}");
        }
    }
}

fn record(fields: &Json) -> Json {
    let fields = fields.as_object().unwrap().iter().map(|(name, ty)| json!({ "name": name, "type": ty }));
    json!({ "record": fields.collect::<Json>() })
}

fn timer(name: &str, at_ms: u64, data: &Json) -> Json {
    json!({ "timer": name, "at_ms": at_ms, "data": data })
}

/// Parses a line of JSON values for each case.
fn cases<const N: usize>(table: &str) -> impl Iterator<Item = [Json; N]> {
    table.trim().lines().map(|line| {
        let values = serde_json::Deserializer::from_str(line).into_iter::<Json>().map(Result::unwrap);
        values.collect::<Vec<Json>>().try_into().unwrap()
    })
}

/// A type, two of its values, and where they differ.
const STORED: &str = r#"
    "bool" true false ""
    "u8" 0 255 ""
    "u16" 1 257 ""
    "u32" 1 65537 ""
    "u64" "9007199254740992" "9007199254740993" ""
    "u128" 1 "18446744073709551617" ""
    "s8" 1 -1 ""
    "s16" -1 255 ""
    "s32" -1 -2 ""
    "s64" "-9007199254740992" "-9007199254740993" ""
    "s128" -1 "-18446744073709551617" ""
    "f32" "NaN" "Infinity" ""
    "f64" 0.3 0.30000000000000004 ""
    "char" "a" "A" ""
    "string" "\u00e9" "e\u0301" ""
    "bytes" "AA==" "AAA=" ""
    {"list":"u8"} "AAE=" "AQA=" ""
    {"option":"u8"} null 0 ""
    {"option":"unit"} null [null] ""
    {"option":{"option":"u8"}} [null] [0] ""
    {"list":"u32"} [1,2] [2,1] "[0]"
    {"list":{"option":"u8"}} [1] [1,null] ""
    {"tuple":["u8","string"]} [1,"a"] [1,"b"] "[1]"
    {"map":["string","u32"]} {"tea":1} {"tea":2} "[\"tea\"]"
    {"map":["string","u32"]} {"tea":1} {"tea":1,"milk":1} "[\"milk\"]"
    {"map":["string","unit"]} {"a":null} {"a":null,"b":null} "[\"b\"]"
    {"map":["u8","bool"]} [[1,true]] [[1,true],[2,true]] "[2]"
    {"map":["u8","bool"]} [[1,true],[2,false]] [[2,true],[1,false]] "[1]"
    {"list":{"map":["string",{"map":["string","u8"]}]}} [{"a":{"b":1}}] [{"a":{"b":1,"c":1}}] "[0][\"a\"][\"c\"]"
    {"record":[{"name":"a","type":"u8"},{"name":"b","type":{"option":"u8"}}]} {"a":1} {"a":1,"b":0} ".b"
    {"record":[{"name":"a","type":{"map":["string","u8"]}}]} {"a":{"b":1}} {"a":{"b":1,"c":1}} ".a[\"c\"]"
    {"variant":[{"name":"open"},{"name":"paid"}]} "open" "paid" ""
    {"variant":[{"name":"a","type":"u8"},{"name":"b","type":"u8"}]} {"a":1} {"b":1} ""
    {"variant":[{"name":"a","type":"u8"}]} {"a":1} {"a":2} ".a"
    "any" {"a":1} {"a":1,"b":null} ""
    "any" [{"a":1,"b":2}] [{"a":1}] ""
    "any" 1 "1" ""
"#;

#[test]
fn a_difference_is_found_in_rows_and_timers_of_each_type() {
    for [ty, one, other, path] in cases::<4>(STORED) {
        let path = path.as_str().unwrap();
        assert_found([&one, &other].map(|value| Build::storing(&ty, value)), Some(&format!("row{path}")));
        let timers = [&one, &other].map(|value| Build::writing(&ty, &[timer("k/1", 2_000, value)]));
        assert_found(timers, Some(&format!("data{path}")));
    }
}

/// The items of two builds, and where they differ.
const ITEMS: &str = r#"
    [{"table":"t","key":1,"row":1}] [] ""
    [{"table":"t","key":1,"row":1}] [{"table":"t","key":2,"row":1}] ""
    [{"table":"t","key":1,"row":1}] [{"table":"t","key":1,"row":1,"expires_ms":2000}] "lifetime"
    [{"table":"t","key":1,"row":1}] [{"table":"t","key":1,"row":1,"session":1}] "lifetime"
    [{"table":"t","key":1,"row":1,"expires_ms":2000}] [{"table":"t","key":1,"row":1,"expires_ms":2001}] "lifetime"
    [{"timer":"k/1","at_ms":2000,"data":1}] [] ""
    [{"timer":"k/1","at_ms":2000,"data":1}] [{"timer":"k/2","at_ms":2000,"data":1}] ""
    [{"timer":"k/1","at_ms":2000,"data":1}] [{"timer":"k/1","at_ms":2001,"data":1}] "at_ms"
    [{"timer":"raw","at_ms":2000,"raw_data":""}] [{"timer":"raw","at_ms":2000,"raw_data":"AA=="}] "data"
    [{"raw_key":"YQ==","raw_value":""}] [] ""
    [{"raw_key":"YQ==","raw_value":""}] [{"raw_key":"YQ==","raw_value":"AA=="}] ""
"#;

#[test]
fn a_difference_is_found_in_keys_lifetimes_and_times() {
    for [one, other, path] in cases::<3>(ITEMS) {
        assert_found([one, other].map(|items| Build::writing(&json!("u8"), items.as_array().unwrap())), path.as_str());
    }
}

/// A type of results, and two of its values.
const RESULTS: &str = r#"
    "bool" true false
    "u64" "9007199254740992" "9007199254740993"
    "s8" 1 -1
    "f64" "NaN" 0
    "char" "a" "b"
    "string" "" " "
    {"list":"u8"} "" "AA=="
    {"list":"u32"} [1,2] [2,1]
    {"option":{"option":"u8"}} null []
    {"result":{"ok":"u8","err":"u8"}} {"ok":1} {"err":1}
    {"result":{"err":"string"}} {"err":"full"} {"err":"closed"}
    {"tuple":["u8","u8"]} [1,2] [1,3]
    {"record":{"fields":[["a",{"option":"u8"}]]}} {} {"a":0}
    {"variant":{"cases":[["a","u8"],["b","u8"]]}} {"a":1} {"b":1}
    {"flags":{"flags":["a","b"]}} ["a"] ["a","b"]
"#;

#[test]
fn a_difference_is_found_in_results_of_each_type_and_in_crashes() {
    for [ty, one, other] in cases::<3>(RESULTS) {
        let ty: Type = serde_json::from_value(ty).unwrap();
        assert_found([one, other].map(|value| Build::returning(ty.clone(), &value)), None);
    }
    // These have the same bytes.
    let only_case = |name: &str| Build::returning(Type::Enum { name: None, cases: vec![name.into()] }, &json!(name));
    assert_found(["open", "paid"].map(only_case), None);

    let failing = |reason| only_case("a").failing(reason);
    assert_found([only_case("a"), failing("trap: line 1")], None);
    assert_found(["out of fuel: line 1", "trap: line 1"].map(failing), None);
    assert!(!compare_call(failing("trap: line 1"), failing("trap: line 2")).differs());
}

/// The old type and value, and the new ones.
const EQUAL: &str = r#"
    "u8" 7 "s64" 7
    "f32" 0.1 "f64" 0.10000000149011612
    "u8" 7 {"option":"u8"} 7
    "unit" null {"option":"unit"} [null]
    {"list":"u8"} "AAE=" "bytes" "AAE="
    {"map":["u8","u8"]} [[1,1],[2,2]] {"map":["u8","u8"]} [[2,2],[1,1]]
    {"record":[]} {} {"record":[{"name":"a","type":"u8","default":"87"}]} {"a":7}
"#;

#[test]
fn another_encoding_of_a_value_is_no_difference() {
    for [former, old, ty, new] in cases::<4>(EQUAL) {
        let compared = compare_call(Build::storing(&former, &old), Build::storing(&ty, &new));
        assert_eq!(compared.writes, Agreement::Same, "{ty}");
    }
}

#[test]
fn a_new_field_is_left_out_at_any_depth_but_its_neighbors_are_not() {
    let build = |fields: Json, line: Json| {
        let case = json!({ "name": "open", "type": { "list": { "tuple": ["u8", { "option": record(&fields) }] } } });
        Build::storing(&json!({ "map": ["string", { "variant": [case] }] }), &json!({ "a": { "open": [[0, line]] } }))
    };
    let with_count = |count: u8| {
        let new =
            build(json!({ "count": "u8", "unit": { "option": "string" } }), json!({ "count": count, "unit": "kg" }));
        compare_call(build(json!({ "count": "u8" }), json!({ "count": 1 })), new).writes
    };
    assert_eq!(with_count(1), Agreement::Partial);
    assert_eq!(with_count(2), Agreement::Different(r#"row["a"].open[0][1].count"#.to_owned()));
}

#[test]
fn a_converted_row_must_equal_the_new_one_except_in_fields_that_the_conversion_guesses() {
    let compare = |fields: &Json, converted: &Json, name: &str, value: u32| {
        let old = Build::storing(&record(&json!({ "id": "u8", "total": "u32" })), &json!({ "id": 1, "total": 3 }));
        let mut written = converted.clone();
        written[name] = json!(value);
        compare_call(old, Build::storing(&record(fields), &written).converting_to(converted.clone())).writes
    };
    let added = json!({ "id": "u8", "total": "u32", "made": "u32" });
    let converted = json!({ "id": 1, "total": 300, "made": 0 });
    assert_eq!(compare(&added, &converted, "total", 300), Agreement::Same);
    assert_eq!(compare(&added, &converted, "made", 9), Agreement::Partial);
    assert!(compare(&added, &converted, "total", 3).is_different());

    let renamed = json!({ "id": "u8", "cents": "u32", "made": { "option": "u32" } });
    let converted = json!({ "id": 1, "cents": 300 });
    assert_eq!(compare(&renamed, &converted, "made", 9), Agreement::Partial);
    assert!(compare(&renamed, &converted, "cents", 3).is_different());
}

#[test]
fn a_new_table_is_left_out_unless_the_old_build_has_its_keys_raw() {
    let compare = |items: &[Json]| {
        let mut old = Build::writing(&json!("u8"), items);
        Arc::make_mut(&mut old.description).tables.clear();
        compare_call(old, Build::storing(&json!("u8"), &json!(1))).writes
    };
    assert_eq!(compare(&[]), Agreement::Partial);
    assert!(compare(&[json!({ "raw_key": "dAAB", "raw_value": "AYI=" })]).is_different());
}
