//! Checks traced types, and that the encoder writes what they say.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ffi::CString;
use std::net::{Ipv4Addr, SocketAddr};
use std::num::NonZeroU32;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Type::{Any, Bool, Bytes, Char, Float, Signed, Tuple, Unit, Unsigned, Variant};
use super::*;
use crate::described;

const TEXT: Type = Type::String;
const U8: Type = Unsigned(8);

#[track_caller]
fn check<T: Serialize + DeserializeOwned>(values: &[T], expected: &Type) {
    assert_eq!(&type_of::<T>(), expected);
    for value in values {
        let written: Value = described::read(&encoded(value)).unwrap();
        assert!(written.fits(expected), "{written:?} is no {expected:?}");
    }
}

fn encoded(value: &impl Serialize) -> Vec<u8> {
    described::write(value, &[]).unwrap()
}

fn option(ty: Type) -> Type {
    Type::Option(Box::new(ty))
}

fn list(ty: Type) -> Type {
    Type::List(Box::new(ty))
}

fn map(key: Type, value: Type) -> Type {
    Type::Map(Box::new(key), Box::new(value))
}

fn record<const N: usize>(fields: [Field; N]) -> Type {
    Type::Record(fields.into())
}

fn field(name: &'static str, ty: Type) -> Field {
    Field::new(name, ty)
}

fn defaulted(name: &'static str, ty: Type, default: impl Serialize) -> Field {
    Field { name, ty, default: Some(encoded(&default)) }
}

/// A string that no sample satisfies.
#[derive(Clone, Serialize, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
#[serde(try_from = "String")]
struct Picky(String);

impl TryFrom<String> for Picky {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        if text.starts_with("picky-") { Ok(Self(text)) } else { Err("it lacks the prefix") }
    }
}

fn picky() -> Picky {
    Picky("picky-1".to_owned())
}

#[derive(Clone, Copy, Default, Serialize, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
enum Color {
    Red,
    #[default]
    Green,
}

fn color() -> Type {
    Variant(vec![("Red", None), ("Green", None)])
}

#[test]
fn primitives_and_containers() {
    check(&[(u8::MAX, u16::MAX, u32::MAX, u64::MAX, u128::MAX)], &Tuple([8, 16, 32, 64, 128].map(Unsigned).into()));
    check(&[(i8::MIN, i16::MAX, -1_i32, i64::MIN, i128::MIN)], &Tuple([8, 16, 32, 64, 128].map(Signed).into()));
    check(&[(true, 'é', 1.5_f32, 2.5_f64, ())], &Tuple(vec![Bool, Char, Float(32), Float(64), Unit]));
    check(&[usize::MAX], &Unsigned(64));
    check(&[None, Some(None), Some(Some(1_u8))], &option(option(U8)));
    check(&[vec![], vec![200_u8; 9]], &list(U8));
    check(&[vec![vec!["a".to_owned()]]], &list(list(TEXT)));
    check(&[[200_u8; 3]], &Tuple(vec![U8; 3]));
    check(&[CString::new("a").unwrap()], &Bytes);
    check(&[BTreeSet::from([Color::Red])], &list(color()));
    check(&[BTreeMap::from([((1_u8, true), Color::Red)])], &map(Tuple(vec![U8, Bool]), color()));
    check(&[HashMap::from([("a".to_owned(), Box::new(1_u8))])], &map(TEXT, U8));
    check(&[Ok(1_u8), Err("no".to_owned())], &Variant(vec![("Ok", Some(U8)), ("Err", Some(TEXT))]));
    check(&[Duration::MAX], &record([field("secs", Unsigned(64)), field("nanos", Unsigned(32))]));
}

#[test]
fn structs_and_enums_of_every_form() {
    #[derive(Serialize, Deserialize)]
    struct Marker;
    #[derive(Serialize, Deserialize)]
    struct Newtype(u8);
    #[derive(Serialize, Deserialize)]
    struct Pair(Newtype, Marker);
    #[derive(Serialize, Deserialize)]
    struct Generic<T> {
        inner: T,
    }
    #[derive(Serialize, Deserialize)]
    enum Shape {
        Empty,
        Nothing(()),
        One(Pair),
        Two(u8, String),
        Named { at: Option<u8>, color: Color },
    }
    let shapes = [
        Shape::Empty,
        Shape::Nothing(()),
        Shape::One(Pair(Newtype(1), Marker)),
        Shape::Two(2, String::new()),
        Shape::Named { at: None, color: Color::Red },
    ];
    let cases = vec![
        ("Empty", None),
        ("Nothing", Some(Unit)),
        ("One", Some(Tuple(vec![U8, Unit]))),
        ("Two", Some(Tuple(vec![U8, TEXT]))),
        ("Named", Some(record([field("at", option(U8)), field("color", color())]))),
    ];
    check(&shapes, &Variant(cases));
    let nested = record([field("inner", record([field("inner", U8)]))]);
    check(&[Generic { inner: Generic { inner: 1_u8 } }], &nested);
}

#[test]
fn validating_types_do_not_hide_their_neighbors() {
    #[derive(Serialize, Deserialize)]
    struct Row {
        id: Picky,
        count: u8,
        more: Vec<(Color, Picky)>,
    }
    let row = record([field("id", TEXT), field("count", U8), field("more", list(Tuple(vec![color(), TEXT])))]);
    check(&[Row { id: picky(), count: 1, more: vec![(Color::Red, picky())] }], &row);
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
    check(&[(NonZeroU32::MAX, Ipv4Addr::LOCALHOST, address, true)], &Tuple(vec![Unsigned(32), TEXT, TEXT, Bool]));
    // serde cannot pass over an item of a tuple or the key of a map.
    check(&[(picky(), 1_u8)], &Tuple(vec![TEXT, Any]));
    check(&[BTreeMap::from([(picky(), 1_u8)])], &map(TEXT, Any));
}

#[test]
fn defaults_are_found_at_any_depth() {
    #[derive(Serialize, Deserialize)]
    #[serde(default)]
    struct Size {
        width: i16,
        color: Color,
    }
    impl Default for Size {
        fn default() -> Self {
            Self { width: -300, color: Color::Red }
        }
    }
    #[derive(Serialize, Deserialize)]
    enum Event {
        Sized {
            #[serde(default)]
            sizes: (Size, Size),
        },
    }
    #[derive(Serialize, Deserialize)]
    struct Row {
        id: NonZeroU32,
        #[serde(default = "five")]
        some: Option<u8>,
        #[serde(default)]
        none: Option<Picky>,
        events: BTreeMap<u8, Vec<Event>>,
    }
    fn five() -> Option<u8> {
        Some(5)
    }
    let size = record([defaulted("width", Signed(16), -300), defaulted("color", color(), Color::Red)]);
    let sized = record([defaulted("sizes", Tuple(vec![size; 2]), <(Size, Size)>::default())]);
    let row = record([
        field("id", Unsigned(32)),
        defaulted("some", option(U8), five()),
        field("none", option(TEXT)),
        field("events", map(U8, list(Variant(vec![("Sized", Some(sized))])))),
    ]);
    let events = BTreeMap::from([(1, vec![Event::Sized { sizes: Default::default() }])]);
    check(&[Row { id: NonZeroU32::MIN, some: None, none: Some(picky()), events }], &row);
}

#[test]
fn skipped_fields_are_described_as_they_are_written() {
    #[derive(Default, Serialize, Deserialize)]
    struct Row {
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        tags: Vec<String>,
        #[serde(default = "yes", skip_serializing_if = "is_true")]
        visible: bool,
        #[serde(skip_serializing_if = "Option::is_none")]
        note: Option<String>,
        #[serde(skip)]
        _cache: u8,
        #[serde(skip_deserializing)]
        derived: u8,
    }
    fn yes() -> bool {
        true
    }
    fn is_true(value: &bool) -> bool {
        *value
    }
    let row = record([
        defaulted("tags", list(TEXT), Vec::<u8>::new()),
        defaulted("visible", Bool, true),
        field("note", option(TEXT)),
        defaulted("derived", Any, 0),
    ]);
    check(&[Row::default(), Row { tags: vec!["a".to_owned()], visible: true, derived: 9, ..Row::default() }], &row);
}

#[test]
fn only_the_written_names_are_described() {
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    enum State {
        #[serde(alias = "a", alias = "z")]
        OnHold,
        #[serde(rename = "settled", alias = "Paid")]
        Paid(u8),
    }
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "camelCase", deny_unknown_fields)]
    struct Row {
        #[serde(alias = "aaa", alias = "zzz")]
        order_state: State,
        #[serde(rename = "n", alias = "count", default)]
        count: u8,
    }
    let state = Variant(vec![("on-hold", None), ("settled", Some(U8))]);
    let rows = [State::OnHold, State::Paid(1)].map(|order_state| Row { order_state, count: 1 });
    check(&rows, &record([field("orderState", state), defaulted("n", U8, 0)]));

    // Without a sample of the row, nothing shows which name is written.
    check(&[(State::OnHold, picky())], &Tuple(vec![Any, TEXT]));
}

#[test]
fn recursion_ends_in_any() {
    #[derive(Serialize, Deserialize)]
    struct Tree {
        #[serde(default)]
        value: u8,
        children: Vec<Tree>,
    }
    #[derive(Serialize, Deserialize)]
    enum Expression {
        Sum(Box<Expression>, Box<Expression>),
        Number(u8),
    }
    #[derive(Serialize, Deserialize)]
    struct Nest(Vec<Nest>);
    let tree = Tree { value: 1, children: vec![Tree { value: 2, children: Vec::new() }] };
    check(&[tree], &record([defaulted("value", U8, 0), field("children", list(Any))]));
    let sum = Expression::Sum(Box::new(Expression::Number(1)), Box::new(Expression::Number(2)));
    check(&[sum], &Variant(vec![("Sum", Some(Tuple(vec![Any, Any]))), ("Number", Some(U8))]));
    check(&[Nest(vec![Nest(Vec::new())])], &list(Any));
}

#[test]
fn opaque_types_are_any_and_leave_defaults_visible() {
    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Untagged {
        Number(u8),
        Text(String),
    }
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum Tagged {
        Card { digits: String, year: u16 },
    }
    #[derive(Serialize, Deserialize)]
    struct Flat {
        id: u8,
        #[serde(flatten)]
        rest: Duration,
    }
    #[derive(Serialize, Deserialize)]
    struct Row {
        untagged: Untagged,
        tagged: Tagged,
        flat: Flat,
        #[serde(default)]
        color: Color,
    }
    let row = Row {
        untagged: Untagged::Text("a".to_owned()),
        tagged: Tagged::Card { digits: "1".to_owned(), year: 2030 },
        flat: Flat { id: 1, rest: Duration::MAX },
        color: Color::Red,
    };
    let color = defaulted("color", color(), Color::Green);
    check(&[row], &record([field("untagged", Any), field("tagged", Any), field("flat", Any), color]));
}

#[test]
fn a_field_is_any_where_its_type_would_mislead() {
    #[derive(Serialize, Deserialize)]
    struct Maybe(Option<u8>);
    #[derive(Serialize, Deserialize)]
    struct Row {
        #[serde(serialize_with = "as_text")]
        written_differently: u8,
        cannot_be_left_out: Maybe,
    }
    fn as_text<S: serde::Serializer>(number: &u8, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(number)
    }
    let row = record([field("written_differently", Any), field("cannot_be_left_out", Any)]);
    check(&[Row { written_differently: 1, cannot_be_left_out: Maybe(None) }], &row);
}

#[test]
fn a_value_does_not_fit_a_narrower_type() {
    let fits = |number: i64, ty| described::read::<Value>(&encoded(&number)).unwrap().fits(&ty);
    assert!(fits(255, U8) && fits(127, Signed(8)) && fits(-128, Signed(8)));
    assert!(!fits(256, U8) && !fits(-1, U8) && !fits(128, Signed(8)) && !fits(-129, Signed(8)) && !fits(1, TEXT));
    let row = Value::Map(vec![("a".into(), Value::Unit)]);
    assert!(!row.fits(&record([])) && !row.fits(&record([field("a", Unit), field("b", Unit)])));
    assert!(!row.fits(&Variant(vec![("a", None)])));
}

#[test]
fn an_enum_with_a_tag_and_a_content_is_no_record() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "t", content = "c")]
    enum Payment {
        Card(u32),
        Cash,
        Voucher(String),
    }
    assert_eq!(type_of::<Payment>(), Type::Any);
}
