//! The encodings to the byte, as the reference has them, and what a description may not say.

use proptest::prelude::*;
use serde_json::{Value as Json, json};

use super::datum::{Datum, MAX_DEPTH};
use super::{DataType, Description, Encoded, json as row, key};

fn ty(json: Json) -> DataType {
    serde_json::from_value(json).unwrap()
}

fn hex(bytes: Vec<u8>) -> String {
    Encoded(bytes).into()
}

#[test]
fn keys_have_the_bytes_of_the_reference() {
    let cases = [
        (json!("u16"), json!(258), "0102"),
        (json!("s8"), json!(-128), "00"),
        (json!("s32"), json!(-1), "7fffffff"),
        (json!("s128"), json!(i128::MAX.to_string()), "ffffffffffffffffffffffffffffffff"),
        (json!("u64"), json!(u64::MAX.to_string()), "ffffffffffffffff"),
        (json!("char"), json!("é"), "000000e9"),
        (json!("string"), json!("a\0"), "6100ff0000"),
        (json!("bytes"), json!("/w=="), "ff0000"),
        (json!({ "tuple": ["bool", "unit", { "option": "u8" }] }), json!([true, null, 7]), "010107"),
        (json!({ "option": { "option": "u8" } }), json!([null]), "0100"),
        (
            json!({ "record": [{ "name": "z", "type": "u8" }, { "name": "a", "type": "u8" }] }),
            json!({ "a": 1, "z": 2 }),
            "0201",
        ),
        (json!({ "variant": [{ "name": "A" }, { "name": "B" }] }), json!("B"), "01"),
        (json!({ "tuple": ["u8", "any"] }), json!("AQI="), "0102"),
    ];
    for (of, value, bytes) in cases {
        let encoded = key::from_json(&value, &ty(of.clone())).unwrap();
        assert_eq!(key::to_json(&encoded, &ty(of)), Ok(value));
        assert_eq!(hex(encoded), bytes);
    }
}

#[test]
fn rows_have_the_bytes_of_the_reference() {
    let point = json!({ "record": [{ "name": "x", "type": "u8" }] });
    let cases = [
        (
            json!({ "list": "u64" }),
            json!([127, 128, 256, 65_536, 1_u64 << 32]),
            "12ff0680070001080000010009000000000100000000",
        ),
        (json!("s8"), json!(-1), "0bffffffffffffffff"),
        (json!("u128"), json!(u128::MAX.to_string()), "0affffffffffffffffffffffffffffffff"),
        (
            json!({ "tuple": ["unit", "bool", "char", "string"] }),
            json!([null, true, "a", "b"]),
            "1201050f6100000010816200",
        ),
        (json!({ "tuple": ["f32", "f64"] }), json!([0.1, "-Infinity"]), "120dcdcccc3d0e000000000000f0ff00"),
        (json!({ "list": "u8" }), json!("Acj/"), "168301c8ff"),
        (json!({ "list": "u8" }), json!("AQI="), "12818200"),
        (json!("bytes"), json!("AQI="), "11820102"),
        (json!({ "option": { "option": "u8" } }), json!([null]), "0302"),
        (json!({ "list": point }), json!([{ "x": 1 }, { "x": 2 }]), "12131481788100131580820000"),
        (json!({ "map": ["u8", "bool"] }), json!([[1, false]]), "13810400"),
        (json!({ "map": ["string", "u8"] }), json!({ "k": 1 }), "1310816b8100"),
        (json!({ "variant": [{ "name": "A" }] }), json!("A"), "148141"),
        (json!({ "variant": [{ "name": "A", "type": "u8" }] }), json!({ "A": 1 }), "131481418100"),
        (
            json!("any"),
            json!({ "a": [null, 1.0, -1, { "$encoded": "01" }] }),
            "1310816112020e000000000000f03f0bffffffffffffffff010000",
        ),
    ];
    for (of, value, bytes) in cases {
        let encoded = row::encode(&value, &ty(of.clone()), Vec::new()).unwrap();
        assert_eq!(row::decode(&encoded, &ty(of)), Ok(value));
        assert_eq!(hex(encoded), bytes);
    }
}

#[test]
fn the_text_of_a_row_has_sorted_names_and_defaults() {
    let of = ty(json!({ "record": [{ "name": "z", "type": "any" }, { "name": "a", "type": "u8", "default": "87" }] }));
    let entries = [("y", 1), ("x", 2), ("y", 3)].map(|(name, number)| (Datum::Text(name), Datum::Unsigned(number)));
    let datum = Datum::Map(vec![(Datum::Text("z"), Datum::Map(entries.into()))]);
    assert_eq!(serde_json::to_string(&row::Typed(&datum, &of)).unwrap(), r#"{"a":7,"z":{"x":2,"y":3}}"#);
}

#[test]
fn a_row_cannot_exhaust_the_stack_or_the_memory() {
    assert!(Datum::decode(&[[3].repeat(MAX_DEPTH), vec![1]].concat()).is_ok());
    assert!(Datum::decode(&[3].repeat(1 << 20)).is_err());
    let repeated = [&[18, 20, 8, 0, 0, 8, 0][..], &b"a".repeat(8 << 16), &[21, 0x80].repeat(100), &[0]].concat();
    assert!(Datum::decode(&repeated).unwrap_err().to_string().contains("too many names"));
}

proptest! {
    #[test]
    fn any_bytes_are_refused_or_survive_json(bytes in prop::collection::vec(prop_oneof![0..23_u8, 0x80..0x83_u8], 0..12)) {
        for length in 0..=bytes.len() {
            let Ok(json) = row::decode(&bytes[..length], &DataType::Any) else { continue };
            let again = row::encode(&json, &DataType::Any, Vec::new()).unwrap();
            prop_assert_eq!(row::decode(&again, &DataType::Any), Ok(json));
        }
    }

    #[test]
    fn keys_sort_as_their_values(one: (i64, Option<i8>), other: (i64, Option<i8>), texts in prop::array::uniform2("[\0a]{0,2}")) {
        let of = ty(json!({ "tuple": ["string", { "tuple": ["s64", { "option": "s8" }] }] }));
        let (one, other) = ((&texts[0], one), (&texts[1], other));
        let encode = |value| key::from_json(&json!(value), &of).unwrap();
        prop_assert_eq!(encode(one).cmp(&encode(other)), one.cmp(&other));
    }
}

#[test]
fn an_inconsistent_description_is_refused_with_its_mistake() {
    let row = json!({ "record": [{ "name": "a", "type": "u32" }] });
    let table = |key: &str, value: Json| {
        let mut table = json!({ "name": "t", "key": "u8", "row": row });
        table[key] = value;
        json!({ "tables": [table] })
    };
    let index = |key: Json, fields: Json| table("indexes", json!([{ "name": "i", "key": key, "fields": fields }]));
    let unit = json!({ "name": "t", "key": "unit", "row": "unit" });
    // A list of a hundred records that omit their field.
    let omitting = format!("12{}00", "1300".repeat(100));
    let field = |ty, default: &str| json!({ "record": [{ "name": "a", "type": ty, "default": default }] });
    let multiplied = (0..6).fold(field(json!("u8"), "80"), |inner, _| field(json!({ "list": inner }), &omitting));
    let cases = [
        (table("row", multiplied), "other defaults add more than"),
        (json!({ "tables": [unit, unit] }), "two tables or indexes are named \"t\""),
        (table("computed-indexes", json!([{ "name": "t", "key": "u8" }])), "two tables or indexes"),
        (table("name", json!("a\u{1b}")), "is not a name"),
        (table("key", json!("f32")), "a key cannot be f32"),
        (table("version", json!(0)), "versions begin at 1"),
        (table("unique", json!(true)), "unknown field `unique`"),
        (table("row", json!({ "record": [{ "name": "a", "type": "u8", "default": "05" }] })), "default of the field a"),
        (table("row", (0..40).fold(json!("u8"), |inner, _| json!({ "list": inner }))), "nested deeper"),
        (index(json!("u32"), json!(["b"])), "the index i: there is no field b; there are: a"),
        (index(json!("u16"), json!(["a"])), "a is u32, but its key has u16 there"),
        (index(json!("u16"), json!(["$key"])), "$key is u8"),
        (index(json!("u32"), json!(["a", "$key"])), "must be a tuple of 2"),
        (json!({ "timers": [{ "name": "a/b", "data": "u8" }] }), "has a slash"),
        (
            json!({ "functions": [{ "name": "f", "kind": "query", "callers": "users", "ephemeral": true }] }),
            "is a query",
        ),
    ];
    for (description, mistake) in cases {
        let error = Description::parse(&description.to_string()).expect_err(mistake).to_string();
        assert!(error.contains(mistake), "{mistake}: {error}");
    }
}

#[test]
fn every_function_needs_a_rule() {
    let functions = [("f".to_owned(), Default::default())].into();
    let interface = crate::interface::Interface { functions, ..Default::default() };
    let check = |names: &[&str]| {
        let functions: Vec<_> =
            names.iter().map(|it| json!({ "name": it, "kind": "query", "callers": "users" })).collect();
        let description = Description::parse(&json!({ "functions": functions }).to_string()).unwrap();
        description.check_functions(&interface).map_err(|error| error.to_string())
    };
    assert_eq!(check(&["f"]), Ok(()));
    assert!(check(&[]).unwrap_err().contains("who may call the function \"f\""));
    assert!(check(&["f", "g"]).unwrap_err().contains("\"g\", which the interface lacks"));
}

#[test]
fn invalid_streams_requests_and_webhooks_are_refused_with_their_mistake() {
    let stream = |name: &str| json!({ "name": name, "data": "u8", "readers": "users" });
    let streams = |count: usize| Vec::from_iter((0..count).map(|number| stream(&format!("s{number}"))));
    let with = |key: &str, value: Json| {
        let mut stream = stream("s");
        stream[key] = value;
        json!({ "streams": [stream] })
    };
    let followed = |name: &str| json!({ "name": name, "key": "u8", "row": "u8", "changes": "users" });

    let headers = json!({ "list": { "tuple": ["string", "string"] } });
    let response = json!({ "tuple": ["u16", headers, "bytes", "bool"] });
    let (outcome, delivery) =
        (json!({ "tuple": ["u8", { "option": response }] }), json!({ "tuple": ["string", headers, "bytes"] }));
    let request =
        |endpoint: &str, data: &Json| json!({ "timers": [{ "name": "r", "data": data, "endpoint": endpoint }] });
    let webhook = |name: &str, data: &Json, webhook: Json| json!({ "timers": [{ "name": name, "data": data, "webhook": webhook }] });
    let reading = |headers: Vec<&str>| webhook("w", &delivery, json!({ "secret": "s", "headers": headers }));
    let mut both = request("e", &outcome);
    both["timers"][0]["webhook"] = json!({ "secret": "s" });

    let valid = [
        json!({ "streams": streams(63), "tables": [followed("t")] }),
        with("name", json!("0-_.".repeat(16))),
        request("e", &outcome),
        reading(vec!["x-a"; 32]),
    ];
    valid.iter().for_each(|description| drop(Description::parse(&description.to_string()).unwrap()));

    let cases = [
        (json!({ "streams": streams(64), "tables": [followed("t")] }), "more than 64 streams"),
        (json!({ "streams": [stream("s"), stream("s")] }), "two streams or tables are named \"s\""),
        (
            json!({ "streams": [stream("t")], "tables": [{ "name": "t", "key": "u8", "row": "u8" }] }),
            "two streams or tables are named \"t\"",
        ),
        (json!({ "tables": [followed("a b")] }), "\"a b\" cannot name a stream"),
        (json!({ "streams": [{ "name": "s", "data": "u8" }] }), "missing field `readers`"),
        (with("name", json!("")), "cannot name a stream"),
        (with("name", json!("..")), "cannot name a stream"),
        (with("name", json!("a/b")), "cannot name a stream"),
        (with("name", json!("a".repeat(65))), "cannot name a stream"),
        (with("retention", json!(1)), "unknown field `retention`"),
        (with("readers", json!({ "claim": { "name": "role", "values": ["\n"] } })), "the stream s needs a claim"),
        (with("readers", json!({ "claim": { "name": "\n", "values": [] } })), "is not a name"),
        (
            with("data", (0..40).fold(json!("u8"), |inner, _| json!({ "list": inner }))),
            "the stream s: a type is nested",
        ),
        (request("https://a.test", &outcome), "the timer r: \"https://a.test\" cannot name an endpoint"),
        (request("e", &json!("u8")), "lacks the type that the host delivers"),
        (request("e", &json!({ "tuple": ["u8", response] })), "lacks the type that the host delivers"),
        (request("e", &json!({ "tuple": ["u8", { "option": response }, "u8"] })), "lacks the type"),
        (both, "both an endpoint and a webhook"),
        (webhook("w", &outcome, json!({ "secret": "s" })), "the timer w: its data lacks the type"),
        (webhook("a b", &delivery, json!({ "secret": "s" })), "cannot name a kind of webhook"),
        (webhook("w", &delivery, json!({ "secret": "../s" })), "cannot name a secret"),
        (webhook("w", &delivery, json!({})), "missing field `secret`"),
        (reading(vec!["a:b"]), "up to 32 valid names"),
        (reading(vec!["x-a"; 33]), "up to 32 valid names"),
    ];
    for (description, mistake) in cases {
        let error = Description::parse(&description.to_string()).expect_err(mistake).to_string();
        assert!(error.contains(mistake), "{mistake}: {error}");
    }
}

/// Nodes and clients of version 0.2.0 refuse keys that they do not know.
#[test]
fn a_description_has_the_keys_of_streams_requests_and_webhooks_only_if_it_uses_them() {
    let released = json!({
        "tables": [{ "name": "t", "version": 1, "key": "u8", "row": "u8", "indexes": [], "computed-indexes": [] }],
        "timers": [{ "name": "k", "data": "u8" }],
        "functions": [{ "name": "f", "kind": "query", "callers": "users", "ephemeral": false }],
        "claims": [],
        "raw": false,
    });
    let rewrite = |description: &Json| Description::parse(&description.to_string()).unwrap().to_json();
    assert_eq!(rewrite(&released), released.to_string());

    let mut description = released.clone();
    description["streams"] = json!([]);
    assert_eq!(rewrite(&description), released.to_string());

    let headers = json!({ "list": { "tuple": ["string", "string"] } });
    let response = json!({ "option": { "tuple": ["u16", headers, "bytes", "bool"] } });
    description["streams"] = json!([{ "name": "s", "data": "u8", "readers": "anybody" }]);
    description["tables"][0]["changes"] = json!("admins");
    description["timers"] = json!([
        { "name": "r", "data": { "tuple": ["u8", response] }, "endpoint": "e" },
        { "name": "w", "data": { "tuple": ["string", headers, "bytes"] }, "webhook": { "secret": "s", "headers": ["a"] } },
    ]);
    assert_eq!(serde_json::from_str::<Json>(&rewrite(&description)).unwrap(), description);
}
