//! Random types, and random values of them.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

pub(super) fn any_type() -> impl Strategy<Value = Type> {
    let scalar = prop::sample::select(vec![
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
        Type::Enum { name: None, cases: names(&["red", "green"]) },
        Type::Flags { name: None, flags: names(&["read", "write", "execute"]) },
        Type::Flags { name: None, flags: (0..17).map(|at| format!("flag-{at}")).collect() },
    ]);
    scalar.prop_recursive(4, 24, 4, |inner| {
        let boxed = prop::option::of(inner.clone().prop_map(Box::new));
        prop_oneof![
            inner.clone().prop_map(list),
            inner.clone().prop_map(option),
            inner.clone().prop_map(|inner| option(option(inner))),
            (boxed.clone(), boxed).prop_map(|(ok, err)| Type::Result { ok, err }),
            vec(inner.clone(), 0..4).prop_map(Type::Tuple),
            vec(inner.clone(), 0..4).prop_map(|types| Type::Record { name: None, fields: named(types) }),
            vec(prop::option::of(inner), 1..4).prop_map(|types| Type::Variant { name: None, cases: named(types) }),
        ]
    })
}

fn named<T>(types: Vec<T>) -> Vec<(String, T)> {
    types.into_iter().enumerate().map(|(at, ty)| (format!("name-{at}"), ty)).collect()
}

pub(super) fn any_value(ty: &Type) -> BoxedStrategy<Value> {
    match ty {
        Type::Bool => any::<bool>().prop_map(Value::Bool).boxed(),
        Type::S8 => any::<i8>().prop_map(Value::S8).boxed(),
        Type::U8 => any::<u8>().prop_map(Value::U8).boxed(),
        Type::S16 => any::<i16>().prop_map(Value::S16).boxed(),
        Type::U16 => any::<u16>().prop_map(Value::U16).boxed(),
        Type::S32 => any::<i32>().prop_map(Value::S32).boxed(),
        Type::U32 => any::<u32>().prop_map(Value::U32).boxed(),
        Type::S64 => any::<i64>().prop_map(Value::S64).boxed(),
        Type::U64 => any::<u64>().prop_map(Value::U64).boxed(),
        // Excludes NaN, which does not equal itself.
        Type::F32 => any::<f32>().prop_map(Value::F32).boxed(),
        Type::F64 => any::<f64>().prop_map(Value::F64).boxed(),
        Type::Char => any::<char>().prop_map(Value::Char).boxed(),
        Type::String => any::<String>().prop_map(Value::String).boxed(),
        Type::List(element) if **element == Type::U8 => vec(any::<u8>(), 0..9).prop_map(Value::Bytes).boxed(),
        Type::List(element) => vec(any_value(element), 0..4).prop_map(Value::List).boxed(),
        Type::Option(inner) => prop::option::of(any_value(inner).prop_map(Box::new)).prop_map(Value::Option).boxed(),
        Type::Result { ok, err } => prop_oneof![
            any_inner(ok.as_deref()).prop_map(|value| Value::Result(Ok(value))),
            any_inner(err.as_deref()).prop_map(|value| Value::Result(Err(value))),
        ]
        .boxed(),
        Type::Tuple(items) => items.iter().map(any_value).collect::<Vec<_>>().prop_map(Value::Tuple).boxed(),
        Type::Record { fields, .. } => {
            fields.iter().map(|(_, ty)| any_value(ty)).collect::<Vec<_>>().prop_map(Value::Tuple).boxed()
        }
        Type::Variant { cases, .. } => {
            let case = |(at, (_, ty)): (usize, &(String, Option<Type>))| {
                any_inner(ty.as_ref()).prop_map(move |value| Value::Case(at as u32, value)).boxed()
            };
            prop::strategy::Union::new(cases.iter().enumerate().map(case)).boxed()
        }
        Type::Enum { cases, .. } => (0..cases.len() as u32).prop_map(|at| Value::Case(at, None)).boxed(),
        Type::Flags { flags, .. } => vec(any::<bool>(), flags.len()).prop_map(Value::Flags).boxed(),
    }
}

fn any_inner(ty: Option<&Type>) -> BoxedStrategy<Option<Box<Value>>> {
    match ty {
        Some(ty) => any_value(ty).prop_map(|value| Some(Box::new(value))).boxed(),
        None => Just(None).boxed(),
    }
}

pub(super) fn any_typed_value() -> impl Strategy<Value = (Type, Value)> {
    any_type().prop_flat_map(|ty| {
        let value = any_value(&ty);
        (Just(ty), value)
    })
}
