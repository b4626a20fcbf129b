//! Finds the structure that a type reads, and sample values for its parts.
//!
//! Each part is reached by a deserialization of its own, so a part that rejects all samples does not hide the other
//! fields of its struct. Only the later items of a tuple depend on it.

use super::Type;
use super::place::{Place, Step};
use super::probe::{Finding, Probe, Shape};
use super::value::Value;

/// Strings of the formats that types commonly insist on.
const STRINGS: &[&str] = &[
    "",
    "a",
    "1",
    "00000000-0000-4000-8000-000000000000",
    "00000000000000000000000000",
    "2000-01-01T00:00:00Z",
    "2000-01-01T00:00:00",
    "2000-01-01",
    "00:00:00",
    "a@example.com",
    "https://example.com/",
    "192.0.2.1",
    "192.0.2.1:1",
    "::1",
    "1.0.0",
    "USD",
];

/// Common lengths of byte strings: IDs, hashes, keys and signatures.
const BYTE_LENGTHS: &[usize] = &[0, 1, 16, 20, 32, 64];

/// A part of a type.
pub(super) struct Node {
    pub(super) parts: Parts,
    /// Values that the part accepts. The first is the emptiest, and the last is the fullest.
    pub(super) samples: Vec<Value>,
}

pub(super) enum Parts {
    Leaf(Type),
    Option(Box<Node>),
    List(Box<Node>),
    Tuple(Vec<Node>),
    Map(Box<Node>, Box<Node>),
    Record(Vec<Member>),
    Variant(Vec<Member>),
    NoValue,
}

/// A field or a case, under one of its names.
pub(super) struct Member {
    pub(super) name: &'static str,
    /// The same for a name and its aliases.
    pub(super) identity: Option<u64>,
    pub(super) node: Node,
}

impl Node {
    pub(super) fn sample(&self) -> Option<Value> {
        self.samples.last().cloned()
    }
}

impl Member {
    /// Returns a value of the enum that has this case.
    pub(super) fn case_sample(&self) -> Option<Value> {
        match self.node.parts {
            Parts::NoValue => Some(self.name.into()),
            _ => Some(Step::only_entry(self.name).wrap(self.node.sample()?)),
        }
    }

    pub(super) fn is_same_as(&self, other: &Self) -> bool {
        self.name == other.name || (self.identity.is_some() && self.identity == other.identity)
    }
}

/// Explores the part at a place. `outer` has the Rust types that enclose it.
pub(super) fn explore(place: &Place<'_>, outer: &[&'static str]) -> Node {
    let parts = match place.probe(Probe::Shape) {
        Finding::Shape(Shape::Leaf(ty), _) => Parts::Leaf(ty),
        Finding::Shape(_, Some(rust_type)) if outer.contains(&rust_type) => Parts::Leaf(Type::Any),
        Finding::Shape(shape, rust_type) => parts(place, shape, &[outer, rust_type.as_slice()].concat()),
        _ => Parts::Leaf(Type::Any),
    };
    let accepted = candidates(place, &parts).into_iter().filter(|candidate| place.accepts(candidate));
    // Two samples are enough to have an empty and a full one, but any case of an enum could be a default.
    let samples = accepted.take(if matches!(parts, Parts::Variant(_)) { usize::MAX } else { 2 }).collect();
    Node { parts, samples }
}

fn parts(place: &Place<'_>, shape: Shape, outer: &[&'static str]) -> Parts {
    let part = |step| explore(&place.part(step), outer);
    let keys = place.part(Step::Key { value: Value::Unit });
    let member = |name: &&'static str| Member {
        name,
        identity: if let Finding::Identity(found) = keys.probe(Probe::Identify(name)) { Some(found) } else { None },
        node: part(Step::only_entry(*name)),
    };
    match shape {
        Shape::Leaf(ty) => Parts::Leaf(ty),
        Shape::Identifier => Parts::Leaf(Type::Any),
        Shape::NoValue => Parts::NoValue,
        Shape::Option => Parts::Option(Box::new(part(Step::Some))),
        Shape::List => Parts::List(Box::new(part(Step::only_item()))),
        Shape::Tuple(length) => {
            let mut items = Vec::<Node>::new();
            for _ in 0..length {
                let before = items.iter().map(Node::sample).collect::<Option<_>>();
                let item = before.map(|before| part(Step::Item { before, after: Vec::new() }));
                items.push(item.unwrap_or(Node { parts: Parts::Leaf(Type::Any), samples: Vec::new() }));
            }
            Parts::Tuple(items)
        }
        Shape::Map if matches!(keys.probe(Probe::Shape), Finding::Shape(Shape::Identifier, _)) => {
            Parts::Leaf(Type::Any)
        }
        Shape::Map => {
            let key = explore(&keys, outer);
            let value = part(Step::only_entry(key.sample().unwrap_or(Value::Unit)));
            Parts::Map(Box::new(key), Box::new(value))
        }
        Shape::Record(names) => Parts::Record(names.iter().map(member).collect()),
        Shape::Variant(names) => Parts::Variant(names.iter().map(member).collect()),
    }
}

/// Returns values that a part might accept, from empty to full.
fn candidates(place: &Place<'_>, parts: &Parts) -> Vec<Value> {
    let with = |empty, full: Option<Value>| [empty].into_iter().chain(full).collect();
    match parts {
        Parts::Leaf(Type::Any) => leaves(&Type::Any).into_iter().chain(guess_record(place)).collect(),
        Parts::Leaf(ty) => leaves(ty),
        Parts::NoValue => Vec::new(),
        Parts::Option(node) => with(Value::None, node.sample().map(|value| Step::Some.wrap(value))),
        Parts::List(node) => with(Value::List(Vec::new()), node.sample().map(|item| Value::List(vec![item]))),
        Parts::Map(key, value) => {
            with(Value::Map(Vec::new()), key.sample().zip(value.sample()).map(|entry| Value::Map(vec![entry])))
        }
        Parts::Tuple(items) => {
            let tuple = |pick: fn(&[Value]) -> Option<&Value>| {
                items.iter().map(|item| pick(&item.samples).cloned()).collect::<Option<_>>().map(Value::List)
            };
            tuple(<[_]>::first).into_iter().chain(tuple(<[_]>::last)).collect()
        }
        Parts::Record(fields) => vec![record(fields, <[_]>::first), record(fields, <[_]>::last)],
        Parts::Variant(cases) => cases.iter().filter_map(Member::case_sample).collect(),
    }
}

/// Builds a record from one sample of each field.
fn record(fields: &[Member], pick: fn(&[Value]) -> Option<&Value>) -> Value {
    let is_first = |(at, field): &(usize, &Member)| !fields[..*at].iter().any(|earlier| earlier.is_same_as(field));
    let entry = |(_, field): (usize, &Member)| Some((field.name.into(), pick(&field.node.samples)?.clone()));
    Value::Map(fields.iter().enumerate().filter(is_first).filter_map(entry).collect())
}

fn leaves(ty: &Type) -> Vec<Value> {
    match ty {
        Type::Unit => vec![Value::Unit],
        Type::Bool => vec![Value::Bool(false), Value::Bool(true)],
        Type::Unsigned(_) | Type::Signed(_) => [0, 1, 100, 2000].map(Value::Natural).into(),
        Type::Float(32) => vec![Value::F32(0.0), Value::F32(1.0)],
        Type::Float(_) => vec![Value::F64(0.0), Value::F64(1.0)],
        Type::Char => vec![Value::Char('a')],
        Type::String => STRINGS.iter().map(|text| (*text).into()).collect(),
        Type::Bytes => BYTE_LENGTHS.iter().map(|length| Value::Bytes(vec![1; *length])).collect(),
        _ => {
            let empty = [Value::Unit, Value::None, Value::List(Vec::new()), Value::Map(Vec::new())];
            empty.into_iter().chain([Type::Unsigned(64), Type::Bool, Type::String].iter().flat_map(leaves)).collect()
        }
    }
}

/// Builds a value for a record that hides its fields, such as an internally tagged enum, by adding what it misses.
fn guess_record(place: &Place<'_>) -> Option<Value> {
    let check = |entries: &[(Value, Value)]| place.probe(Probe::Check(Value::Map(entries.to_vec())));
    let mut entries = Vec::<(Value, Value)>::new();
    while let Finding::MissingField(name) = check(&entries) {
        if entries.iter().any(|(key, _)| *key == name.into()) {
            return None;
        }
        let with = |value: Value| [entries.as_slice(), &[(name.into(), value)]].concat();
        let values = match check(&with("".into())) {
            Finding::UnknownCase(cases) => cases.iter().map(|case| (*case).into()).collect(),
            _ => leaves(&Type::Any),
        };
        let helps = |entries: &Vec<_>| matches!(check(entries), Finding::Accepted | Finding::MissingField(_));
        entries = values.into_iter().map(with).find(helps)?;
    }
    Some(Value::Map(entries))
}
