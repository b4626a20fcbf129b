//! The encoding of values and the digests of types, both of which log entries contain.

use proptest::prelude::*;

use super::random::{any_type, any_typed_value};
use super::*;
use crate::interface::encoding::{Decoder, put_varint};

fn encoded(value: &Value) -> Vec<u8> {
    let mut bytes = Vec::new();
    value.encode(&mut bytes);
    bytes
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

proptest! {
    #[test]
    fn a_value_round_trips_through_its_only_encoding((ty, value) in any_typed_value()) {
        prop_assert!(ty.matches(&value));
        let bytes = encoded(&value);
        prop_assert!(!bytes.is_empty());
        prop_assert_eq!(ty.decode(&bytes), Ok(value));
        let mut longer = bytes.clone();
        longer.push(0);
        prop_assert!(ty.decode(&longer).is_err());
        prop_assert!(ty.decode(&bytes[..bytes.len() - 1]).is_err());
    }

    #[test]
    fn skipping_has_the_outcome_of_decoding(
        (ty, value) in any_typed_value(),
        byte in prop_oneof![0..3u8, any::<u8>()],
        depth in prop_oneof![Just(1), Just(MAX_TYPE_DEPTH - 1)],
    ) {
        let valid = encoded(&value);
        for at in 0..valid.len() {
            let bytes = [&valid[..at], &[byte], &valid[at + 1..]].concat();
            let [mut skipping, mut decoding] = [Decoder::new(&bytes), Decoder::new(&bytes)];
            prop_assert_eq!(skipping.skip(&ty, depth), decoding.value(&ty, depth).map(drop));
            prop_assert_eq!(skipping.rest(), decoding.rest());
        }
    }

    #[test]
    fn a_function_round_trips_through_its_signature(param in any_type(), result in proptest::option::of(any_type())) {
        let signature = function(&[("a", param)], result).signature();
        prop_assert_eq!(&Function::from_signature(&signature).unwrap().signature(), &signature);
        prop_assert!(Function::from_signature(&signature[..signature.len() - 1]).is_err());
    }

    #[test]
    fn random_bytes_are_refused_or_are_the_encoding_of_their_value(
        ty in any_type(),
        bytes in proptest::collection::vec(prop_oneof![0..3u8, any::<u8>()], 0..24),
    ) {
        if let Ok(value) = ty.decode(&bytes) {
            prop_assert!(ty.matches(&value));
            prop_assert_eq!(encoded(&value), bytes);
        }
    }

    #[test]
    fn a_changed_byte_is_refused_or_is_the_encoding_of_its_value(
        (ty, value) in any_typed_value(),
        at in any::<prop::sample::Index>(),
        byte in any::<u8>(),
    ) {
        let mut bytes = encoded(&value);
        let at = at.index(bytes.len());
        bytes[at] = byte;
        if let Ok(value) = ty.decode(&bytes) {
            prop_assert_eq!(encoded(&value), bytes);
        }
    }
}

#[test]
fn the_encoding_never_changes() {
    let examples = [
        (Type::Bool, Value::Bool(true), "01"),
        (Type::S8, Value::S8(-1), "ff"),
        (Type::U8, Value::U8(200), "c8"),
        (Type::S16, Value::S16(-2), "03"),
        (Type::U16, Value::U16(300), "ac02"),
        (Type::S32, Value::S32(i32::MIN), "ffffffff0f"),
        (Type::U32, Value::U32(127), "7f"),
        (Type::S64, Value::S64(1), "02"),
        (Type::U64, Value::U64(u64::MAX), "ffffffffffffffffff01"),
        (Type::F32, Value::F32(1.5), "0000c03f"),
        (Type::F64, Value::F64(-0.0), "0000000000000080"),
        (Type::Char, Value::Char('é'), "e901"),
        (Type::String, Value::String("né".to_owned()), "036ec3a9"),
        (list(Type::U8), Value::Bytes(vec![0, 255]), "0200ff"),
        (list(Type::U16), Value::List(vec![Value::U16(1), Value::U16(128)]), "02018001"),
        (option(Type::Bool), Value::Option(None), "00"),
        (option(Type::Bool), some(Value::Bool(false)), "0100"),
        (Type::Result { ok: None, err: Some(Box::new(Type::U8)) }, Value::Result(Ok(None)), "00"),
        (
            Type::Result { ok: None, err: Some(Box::new(Type::U8)) },
            Value::Result(Err(Some(Box::new(Value::U8(7))))),
            "0107",
        ),
        (Type::Tuple(vec![Type::U8, Type::Bool]), Value::Tuple(vec![Value::U8(9), Value::Bool(true)]), "0901"),
        (Type::Tuple(vec![]), Value::Tuple(vec![]), "00"),
        (shape(), Value::Case(1, Some(Box::new(Value::U8(4)))), "0104"),
        (shape(), Value::Case(2, None), "02"),
        (Type::Enum { name: None, cases: names(&["red", "green"]) }, Value::Case(1, None), "01"),
        (
            Type::Flags { name: None, flags: (0..9).map(|at| format!("f{at}")).collect() },
            Value::Flags(vec![true, false, false, false, false, false, false, true, true]),
            "8101",
        ),
    ];
    for (ty, value, bytes) in examples {
        assert_eq!(hex(&encoded(&value)), bytes, "{value:?}");
        assert_eq!(ty.decode(&encoded(&value)), Ok(value));
    }
}

#[test]
fn the_digests_of_types_never_change() {
    let ticket = record("ticket", &[("id", Type::U64), ("until-ms", Type::U64)]);
    let hold = function(
        &[("event", Type::String), ("seats", Type::U32)],
        Some(Type::Result { ok: Some(Box::new(ticket)), err: Some(Box::new(Type::String)) }),
    );
    assert_eq!(format!("{:016x}", function(&[], None).digest()), "3325230e1f285505");
    let every_type = [
        Type::Bool,
        Type::S8,
        Type::U8,
        Type::S16,
        Type::U16,
        Type::S32,
        Type::U32,
        Type::S64,
        Type::U64,
        Type::F32,
        Type::F64,
        Type::Char,
        Type::String,
        list(Type::U8),
        option(Type::Bool),
        Type::Result { ok: None, err: None },
        Type::Tuple(vec![Type::U8]),
        record("point", &[("x", Type::S32)]),
        shape(),
        Type::Enum { name: None, cases: names(&["red", "green"]) },
        Type::Flags { name: None, flags: names(&["read", "write"]) },
    ];
    let params: Vec<_> = every_type.into_iter().map(|ty| ("value", ty)).collect();
    let digests = [hold.digest(), function(&params, None).digest()].map(|digest| format!("{digest:016x}"));
    assert_eq!(digests, ["49078d1a46a5572d", "989920af59c83751"]);
}

#[test]
fn a_digest_depends_on_names_and_types_and_not_on_comments_and_names_of_types() {
    let count = [("count", Type::U32)];
    let first = function(&count, Some(record("ticket", &count)));
    let renamed = Function { docs: Some("Counts.".to_owned()), ..function(&count, Some(record("pass", &count))) };
    assert_eq!(first.digest(), renamed.digest());
    let others = [
        function(&count, None),
        function(&[("number", Type::U32)], first.result.clone()),
        function(&[("count", Type::S32)], first.result.clone()),
        function(&count, Some(record("ticket", &[("number", Type::U32)]))),
        function(&count, Some(Type::Tuple(vec![Type::U32]))),
        function(&[("count", option(Type::U32))], first.result.clone()),
    ];
    let digests: std::collections::BTreeSet<u64> = others.iter().chain([&first]).map(Function::digest).collect();
    assert_eq!(digests.len(), others.len() + 1);
}

#[test]
fn signatures_with_long_lists_and_deep_types_are_refused() {
    let of = |levels| function(&[], Some(nested(levels))).signature();
    assert!(Function::from_signature(&of(MAX_TYPE_DEPTH)).is_ok());
    assert!(Function::from_signature(&of(MAX_TYPE_DEPTH + 1)).is_err());
    assert!(Function::from_signature(&[0xff, 0xff, 0xff, 0xff, 0x7f]).is_err());
}

#[test]
fn a_nan_has_one_encoding() {
    let negative = f32::from_bits(0xffc0_0001);
    assert_eq!(hex(&encoded(&Value::F32(negative))), "0000c07f");
    assert!(matches!(Type::F32.decode(&[0, 0, 0xc0, 0x7f]), Ok(Value::F32(value)) if value.is_nan()));
    assert!(Type::F32.decode(&negative.to_bits().to_le_bytes()).is_err());
    assert_eq!(encoded(&Value::F64(-f64::NAN)), encoded(&Value::F64(f64::NAN)));
    assert!(Type::F64.decode(&0xfff8_0000_0000_0000_u64.to_le_bytes()).is_err());
}

#[test]
fn errors_name_the_place() {
    let line = record("line", &[("count", Type::U8), ("paid", Type::Bool)]);
    let order = function(&[("order", record("order", &[("lines", list(line))]))], None);
    assert_eq!(
        order.decode_arguments(&[2, 1, 0, 1, 9]).unwrap_err().to_string(),
        "order.lines[1].paid: malformed: a byte that is neither 0 nor 1"
    );
}

#[test]
fn claims_of_long_lists_and_deep_types_are_refused() {
    let endless = [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01];
    for ty in [list(Type::Bool), list(Type::Tuple(vec![])), list(Type::U8), Type::String] {
        assert!(ty.decode(&endless).is_err(), "{ty:?}");
    }
    let (deepest, deeper) = (nested(MAX_TYPE_DEPTH), nested(MAX_TYPE_DEPTH + 1));
    assert!(deepest.decode(&[1]).is_ok() && deeper.decode(&[1]).is_err());
}

#[test]
fn values_that_take_much_more_memory_than_bytes_are_bounded() {
    let wrapped = list((0..8).fold(Type::Bool, |inner, _| Type::Tuple(vec![inner])));
    let count = MAX_VALUES / 9;
    let encoding = |count: usize| {
        let mut bytes = Vec::new();
        put_varint(count as u64, &mut bytes);
        bytes.resize(bytes.len() + count, 1);
        bytes
    };
    assert!(wrapped.decode(&encoding(count)).is_ok());
    assert!(wrapped.decode(&encoding(count + 1)).unwrap_err().to_string().contains("more than"));
}
