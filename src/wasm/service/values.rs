//! Converts values to and from the engine's representation, which identifies fields and cases by name.

use wasmtime::component::Val;

use crate::interface::{Type, Value};

/// Converts a value for the engine. `None` if it does not have type `ty`.
pub(super) fn to_engine(value: Value, ty: &Type) -> Option<Val> {
    Some(match (ty, value) {
        (Type::Bool, Value::Bool(value)) => Val::Bool(value),
        (Type::S8, Value::S8(value)) => Val::S8(value),
        (Type::U8, Value::U8(value)) => Val::U8(value),
        (Type::S16, Value::S16(value)) => Val::S16(value),
        (Type::U16, Value::U16(value)) => Val::U16(value),
        (Type::S32, Value::S32(value)) => Val::S32(value),
        (Type::U32, Value::U32(value)) => Val::U32(value),
        (Type::S64, Value::S64(value)) => Val::S64(value),
        (Type::U64, Value::U64(value)) => Val::U64(value),
        (Type::F32, Value::F32(value)) => Val::Float32(value),
        (Type::F64, Value::F64(value)) => Val::Float64(value),
        (Type::Char, Value::Char(value)) => Val::Char(value),
        (Type::String, Value::String(value)) => Val::String(value),
        (Type::List(element), Value::Bytes(bytes)) if **element == Type::U8 => {
            Val::List(bytes.into_iter().map(Val::U8).collect())
        }
        (Type::List(element), Value::List(values)) => {
            Val::List(values.into_iter().map(|value| to_engine(value, element)).collect::<Option<_>>()?)
        }
        (Type::Option(inner), Value::Option(value)) => Val::Option(match value {
            Some(value) => Some(Box::new(to_engine(*value, inner)?)),
            None => None,
        }),
        (Type::Result { ok, err }, Value::Result(value)) => Val::Result(match value {
            Ok(value) => Ok(payload_to_engine(value, ok.as_deref())?),
            Err(value) => Err(payload_to_engine(value, err.as_deref())?),
        }),
        (Type::Tuple(types), Value::Tuple(values)) if types.len() == values.len() => {
            let values = values.into_iter().zip(types);
            Val::Tuple(values.map(|(value, ty)| to_engine(value, ty)).collect::<Option<_>>()?)
        }
        (Type::Record { fields, .. }, Value::Tuple(values)) if fields.len() == values.len() => {
            let fields = values.into_iter().zip(fields);
            let fields = fields.map(|(value, (name, ty))| Some((name.clone(), to_engine(value, ty)?)));
            Val::Record(fields.collect::<Option<_>>()?)
        }
        (Type::Variant { cases, .. }, Value::Case(case, value)) => {
            let (name, ty) = cases.get(case as usize)?;
            Val::Variant(name.clone(), payload_to_engine(value, ty.as_ref())?)
        }
        (Type::Enum { cases, .. }, Value::Case(case, None)) => Val::Enum(cases.get(case as usize)?.clone()),
        (Type::Flags { flags, .. }, Value::Flags(set)) if flags.len() == set.len() => {
            Val::Flags(flags.iter().zip(set).filter(|(_, is_set)| *is_set).map(|(name, _)| name.clone()).collect())
        }
        _ => return None,
    })
}

/// Converts a value that the engine returned. `None` if it does not have type `ty`.
pub(super) fn from_engine(value: Val, ty: &Type) -> Option<Value> {
    Some(match (ty, value) {
        (Type::Bool, Val::Bool(value)) => Value::Bool(value),
        (Type::S8, Val::S8(value)) => Value::S8(value),
        (Type::U8, Val::U8(value)) => Value::U8(value),
        (Type::S16, Val::S16(value)) => Value::S16(value),
        (Type::U16, Val::U16(value)) => Value::U16(value),
        (Type::S32, Val::S32(value)) => Value::S32(value),
        (Type::U32, Val::U32(value)) => Value::U32(value),
        (Type::S64, Val::S64(value)) => Value::S64(value),
        (Type::U64, Val::U64(value)) => Value::U64(value),
        (Type::F32, Val::Float32(value)) => Value::F32(value),
        (Type::F64, Val::Float64(value)) => Value::F64(value),
        (Type::Char, Val::Char(value)) => Value::Char(value),
        (Type::String, Val::String(value)) => Value::String(value),
        (Type::List(element), Val::List(values)) if **element == Type::U8 => {
            let byte = |value| if let Val::U8(byte) = value { Some(byte) } else { None };
            Value::Bytes(values.into_iter().map(byte).collect::<Option<_>>()?)
        }
        (Type::List(element), Val::List(values)) => {
            Value::List(values.into_iter().map(|value| from_engine(value, element)).collect::<Option<_>>()?)
        }
        (Type::Option(inner), Val::Option(value)) => Value::Option(match value {
            Some(value) => Some(Box::new(from_engine(*value, inner)?)),
            None => None,
        }),
        (Type::Result { ok, err }, Val::Result(value)) => Value::Result(match value {
            Ok(value) => Ok(payload_from_engine(value, ok.as_deref())?),
            Err(value) => Err(payload_from_engine(value, err.as_deref())?),
        }),
        (Type::Tuple(types), Val::Tuple(values)) if types.len() == values.len() => {
            let values = values.into_iter().zip(types);
            Value::Tuple(values.map(|(value, ty)| from_engine(value, ty)).collect::<Option<_>>()?)
        }
        (Type::Record { fields, .. }, Val::Record(values)) if fields.len() == values.len() => {
            let values = values.into_iter().zip(fields);
            Value::Tuple(values.map(|((_, value), (_, ty))| from_engine(value, ty)).collect::<Option<_>>()?)
        }
        (Type::Variant { cases, .. }, Val::Variant(name, value)) => {
            let (case, (_, ty)) = (0..).zip(cases).find(|(_, (case, _))| *case == name)?;
            Value::Case(case, payload_from_engine(value, ty.as_ref())?)
        }
        (Type::Enum { cases, .. }, Val::Enum(name)) => {
            Value::Case((0..).zip(cases).find(|(_, case)| **case == name)?.0, None)
        }
        (Type::Flags { flags, .. }, Val::Flags(set)) => {
            Value::Flags(flags.iter().map(|flag| set.contains(flag)).collect())
        }
        _ => return None,
    })
}

/// Converts the payload of a case, which must be present exactly if the case has a payload type.
fn payload_to_engine(value: Option<Box<Value>>, ty: Option<&Type>) -> Option<Option<Box<Val>>> {
    match (value, ty) {
        (Some(value), Some(ty)) => Some(Some(Box::new(to_engine(*value, ty)?))),
        (None, None) => Some(None),
        _ => None,
    }
}

fn payload_from_engine(value: Option<Box<Val>>, ty: Option<&Type>) -> Option<Option<Box<Value>>> {
    match (value, ty) {
        (Some(value), Some(ty)) => Some(Some(Box::new(from_engine(*value, ty)?))),
        (None, None) => Some(None),
        _ => None,
    }
}
