//! Tests of the conversion between values and JSON.

use proptest::prelude::*;
use serde_json::{Value as Json, json};

use super::random::{any_type, any_typed_value};
use super::*;
use crate::interface::json::CompactJson;

proptest! {
    #[test]
    fn a_value_round_trips_through_json((ty, value) in any_typed_value()) {
        let text = ty.to_json(&value).unwrap().to_string();
        prop_assert_eq!(ty.from_json(&serde_json::from_str(&text).unwrap()), Ok(value), "{}", &text);
    }

    #[test]
    fn text_has_the_encoding_and_the_errors_of_its_tree((ty, value) in any_typed_value(), other in any_json()) {
        let valid = ty.to_json(&value).unwrap();
        let function = function(&[("a", ty)], None);
        for text in [format!(r#"{{"a":{other},"a":{valid}}}"#), format!("[{other}]"), other.to_string()] {
            let values = function.arguments_from_json(&serde_json::from_str(&text).unwrap());
            let encoded = function.encode_within(&serde_json::from_str(&text).unwrap(), usize::MAX);
            prop_assert_eq!(encoded, values.map(|values| Some(encode_arguments(&values))));
        }
    }

    #[cfg(feature = "server")]
    #[test]
    fn an_answer_has_the_text_and_the_errors_of_its_tree((ty, value) in any_typed_value(), other in any_type()) {
        let unsorted = record("pair", &[("z", ty.clone()), ("a", ty.clone())]);
        for (result, count) in [(Some(ty), 1), (Some(unsorted), 2), (Some(other), 1), (None, 0), (None, 1)] {
            let function = function(&[], result);
            let answer = encode_arguments(&vec![value.clone(); count]);
            let text = |json: Json| json.to_string();
            let expected = function.answer_to_json(&answer).map(|json| json.map(text).map_err(text));
            prop_assert_eq!(function.answer_to_text(&answer, usize::MAX), expected);
        }
    }

    #[test]
    fn json_that_is_accepted_is_of_the_type(ty in any_type(), json in any_json()) {
        if let Ok(value) = ty.from_json(&json) {
            prop_assert!(ty.matches(&value));
        }
    }
}

fn any_json() -> impl Strategy<Value = Json> {
    let scalar = prop_oneof![
        Just(Json::Null),
        any::<bool>().prop_map(Json::from),
        any::<i64>().prop_map(Json::from),
        (0..3).prop_map(Json::from),
        any::<f64>().prop_map(Json::from),
        prop::sample::select(vec!["", "a", "name-0", "read", "red", "7", "NaN"]).prop_map(Json::from),
    ];
    scalar.prop_recursive(3, 12, 3, |inner| {
        let name = prop::sample::select(names(&["name-0", "name-1", "ok", "err"]));
        prop_oneof![
            proptest::collection::vec(inner.clone(), 0..3).prop_map(Json::from),
            proptest::collection::btree_map(name, inner, 0..3).prop_map(|map| Json::Object(map.into_iter().collect())),
        ]
    })
}

#[test]
fn json_follows_the_rules() {
    let point = record("point", &[("x-axis", Type::S32), ("label", option(Type::String))]);
    let number = |value| some(Value::U8(value));
    let examples = [
        (Type::U64, Value::U64((1 << 53) - 1), json!(9007199254740991_u64)),
        (Type::U64, Value::U64(1 << 53), json!("9007199254740992")),
        (Type::S64, Value::S64(i64::MIN), json!("-9223372036854775808")),
        (Type::F32, Value::F32(0.1), json!(0.1)),
        (Type::F64, Value::F64(f64::NEG_INFINITY), json!("-Infinity")),
        (list(Type::U8), Value::Bytes(vec![1, 2, 3, 4]), json!("AQIDBA==")),
        (list(Type::S8), Value::List(vec![Value::S8(-1)]), json!([-1])),
        (option(Type::U8), Value::Option(None), json!(null)),
        (option(option(Type::U8)), some(Value::Option(None)), json!([])),
        (option(option(Type::U8)), some(number(7)), json!([7])),
        (option(option(option(Type::U8))), some(some(Value::Option(None))), json!([[]])),
        (shape(), Value::Case(1, Some(Box::new(Value::U8(2)))), json!({ "square": 2 })),
        (shape(), Value::Case(2, None), json!("point")),
        (point, Value::Tuple(vec![Value::S32(3), Value::Option(None)]), json!({ "x-axis": 3, "label": null })),
        (Type::Result { ok: None, err: None }, Value::Result(Err(None)), json!({ "err": null })),
        (
            Type::Flags { name: None, flags: names(&["read", "write"]) },
            Value::Flags(vec![false, true]),
            json!(["write"]),
        ),
    ];
    for (ty, value, json) in examples {
        assert_eq!(ty.to_json(&value).as_ref(), Ok(&json));
        assert_eq!(ty.from_json(&json), Ok(value));
    }
    assert_eq!(Type::F64.to_json(&Value::F64(f64::NAN)), Ok(json!("NaN")));
    assert!(matches!(Type::F32.from_json(&json!("NaN")), Ok(Value::F32(value)) if value.is_nan()));
}

#[test]
fn integers_have_several_forms_if_none_was_rounded() {
    for (json, value) in [(json!(u64::MAX), u64::MAX), (json!("7"), 7), (json!(1e3), 1000), (json!(-0.0), 0)] {
        assert_eq!(Type::U64.from_json(&json), Ok(Value::U64(value)), "{json}");
    }
    for json in [json!(1.5), json!(1e18), json!(-1), json!("07"), json!("+7"), json!(" 7"), json!("1.0"), json!("")] {
        assert!(Type::U64.from_json(&json).is_err(), "{json}");
    }
    assert!(Type::U32.from_json(&json!("7")).is_err());
}

#[test]
fn every_number_that_rounds_to_a_finite_f32_is_read() {
    for value in [f32::MAX, f32::MIN].map(Value::F32) {
        assert_eq!(Type::F32.from_json(&Type::F32.to_json(&value).unwrap()), Ok(value));
    }
    let largest = crate::interface::json::MAX_F32;
    assert_eq!(Type::F32.from_json(&json!(largest)), Ok(Value::F32(f32::MAX)));
    assert!((largest.next_up() as f32).is_infinite());
    assert!(Type::F32.from_json(&json!(largest.next_up())).is_err());
}

#[test]
fn errors_name_the_place_and_what_was_expected() {
    let line = record("line", &[("count", Type::U8)]);
    let color = Type::Enum { name: None, cases: names(&["red", "green"]) };
    let flags = Type::Flags { name: None, flags: names(&["read", "write"]) };
    let order = function(
        &[
            ("order", record("order", &[("lines", list(line))])),
            ("color", option(color)),
            ("may", option(flags)),
            ("shape", option(shape())),
        ],
        None,
    );
    let lines = json!({ "lines": [] });
    let cases = [
        (
            json!({ "order": { "lines": [{ "count": 1 }, { "count": 1.5 }] } }),
            "order.lines[1].count: expected a whole number from 0 to 255, but got 1.5",
        ),
        (
            json!([{ "lines": [{}] }]),
            "order.lines[0].count: the field is missing; expected a whole number from 0 to 255",
        ),
        (json!([{ "lines": [], "line": 1 }]), "order: there is no field \"line\"; there are lines"),
        (json!({ "colour": "red" }), "there is no argument \"colour\"; there are order, color, may, shape"),
        (json!([]), "order: the argument is missing; expected an object with lines"),
        (json!([1, 2, 3, 4, 5]), "expected at most 4 arguments (order, color, may, shape), but got 5"),
        (json!("red"), "expected an array or an object with the arguments, but got \"red\""),
        (json!([lines, "blue"]), "color: expected one of red, green, but got \"blue\""),
        (json!([lines, null, ["read", "read"]]), "may[1]: the flag \"read\" is there twice"),
        (json!([lines, null, ["run"]]), "may[0]: expected one of the flags read, write, but got \"run\""),
        (
            json!([lines, null, null, { "square": 256 }]),
            "shape.square: expected a whole number from 0 to 255, but got 256",
        ),
        (
            json!([lines, null, null, "square"]),
            "shape: expected one of {\"circle\": …}, {\"square\": …}, \"point\", but got \"square\"",
        ),
    ];
    for (arguments, error) in cases {
        assert_eq!(order.arguments_from_json(&arguments).unwrap_err().to_string(), error);
    }
    let long = "x".repeat(1000);
    assert!(Type::Bool.from_json(&json!(long)).unwrap_err().to_string().len() < 100);
    assert!(function(&[], None).arguments_from_json(&json!({ "a": 1 })).is_err());
}

#[test]
fn optional_arguments_may_be_left_out() {
    let find = function(&[("name", Type::String), ("limit", option(Type::U32))], None);
    let without = Ok(vec![Value::String("a".to_owned()), Value::Option(None)]);
    assert_eq!(find.arguments_from_json(&json!(["a"])), without);
    assert_eq!(find.arguments_from_json(&json!({ "name": "a" })), without);
    assert_eq!(find.arguments_from_json(&json!({ "name": "a", "limit": null })), without);
}

#[test]
fn encoding_stops_at_the_limit() {
    let contact = record("contact", &[("a", option(Type::U8)), ("b", option(Type::U8))]);
    let add = function(&[("contacts", list(contact))], None);
    let encode = |json, max_bytes| add.encode_within(&CompactJson::of(&json).unwrap(), max_bytes);
    assert_eq!(encode(json!([[{}, {}]]), 5), Ok(Some(vec![2, 0, 0, 0, 0].into())));
    assert_eq!(encode(json!([[{}, {}]]), 4), Ok(None));
    assert_eq!(encode(json!([[{}, {}, "never read"]]), 4), Ok(None));
}

#[test]
fn the_order_of_members_matters_only_if_a_name_is_repeated() {
    let draw = function(&[("shape", shape()), ("count", Type::U8)], None);
    let many: Vec<_> = (0..30).rev().map(|number| format!(r#""{number}":0"#)).collect();
    for text in [
        r#"{"count":1,"shape":{"square":"x","square":2}}"#,
        r#"{"count":"x","shape":"x"}"#,
        r#"{"count":"x","z":1,"a":1,"y":1}"#,
        &format!("[{{{}}}]", many.join(",")),
    ] {
        let expected = draw.encode_json(&serde_json::from_str(text).unwrap()).map(Some);
        assert_eq!(draw.encode_within(&serde_json::from_str(text).unwrap(), 100), expected, "{text}");
    }
}

#[test]
fn an_answer_is_a_value_or_an_error() {
    let result = Type::Result { ok: Some(Box::new(Type::U8)), err: Some(Box::new(Type::String)) };
    let hold = function(&[], Some(result));
    assert_eq!(hold.answer_to_json(&[0, 7]), Ok(Ok(json!(7))));
    assert_eq!(hold.answer_to_json(&[1, 1, b'x']), Ok(Err(json!("x"))));
    assert!(hold.answer_to_json(&[]).is_err());
    assert_eq!(function(&[], Some(Type::U8)).answer_to_json(&[7]), Ok(Ok(json!(7))));
    assert_eq!(function(&[], None).answer_to_json(&[]), Ok(Ok(json!(null))));
    assert!(function(&[], None).answer_to_json(&[0]).is_err());
    let either = function(&[], Some(Type::Result { ok: None, err: None }));
    assert_eq!(either.answer_to_json(&[1]), Ok(Err(json!(null))));
}

#[test]
fn the_deepest_interface_round_trips_through_json() {
    let deepest = function(&[("value", nested(MAX_TYPE_DEPTH))], None);
    let functions = [("call".to_owned(), deepest)].into();
    let interface = Interface { package: "demo:deep".to_owned(), functions, rules: None };
    let text = serde_json::to_string(&interface).unwrap();
    assert_eq!(serde_json::from_str::<Interface>(&text).unwrap(), interface);
}
