//! Checks values against types.

use super::{Function, Interface, Type, Value};

/// Maximum nesting depth of a type. Values of deeper types cannot be decoded. A node sends its interface as JSON, and
/// JSON parsers limit nesting too.
pub const MAX_TYPE_DEPTH: usize = 24;

impl Interface {
    /// Looks up a function by name.
    #[must_use]
    pub fn find(&self, name: &str) -> Option<&Function> {
        self.functions.get(name)
    }
}

impl Type {
    /// The types that this type directly contains.
    #[cfg(feature = "client")]
    pub(crate) fn inner(&self) -> Vec<&Self> {
        match self {
            Self::List(inner) | Self::Option(inner) => vec![inner],
            Self::Result { ok, err } => [ok, err].into_iter().flatten().map(|ty| &**ty).collect(),
            Self::Tuple(items) => items.iter().collect(),
            Self::Record { fields, .. } => fields.iter().map(|(_, ty)| ty).collect(),
            Self::Variant { cases, .. } => cases.iter().filter_map(|(_, ty)| ty.as_ref()).collect(),
            _ => vec![],
        }
    }

    /// Whether a value has this type.
    #[must_use]
    pub fn matches(&self, value: &Value) -> bool {
        match (self, value) {
            (Self::Bool, Value::Bool(_))
            | (Self::S8, Value::S8(_))
            | (Self::U8, Value::U8(_))
            | (Self::S16, Value::S16(_))
            | (Self::U16, Value::U16(_))
            | (Self::S32, Value::S32(_))
            | (Self::U32, Value::U32(_))
            | (Self::S64, Value::S64(_))
            | (Self::U64, Value::U64(_))
            | (Self::F32, Value::F32(_))
            | (Self::F64, Value::F64(_))
            | (Self::Char, Value::Char(_))
            | (Self::String, Value::String(_)) => true,
            (Self::List(element), Value::Bytes(_)) => **element == Self::U8,
            (Self::List(element), Value::List(values)) => {
                **element != Self::U8 && values.iter().all(|value| element.matches(value))
            }
            (Self::Option(inner), Value::Option(value)) => value.as_ref().is_none_or(|value| inner.matches(value)),
            (Self::Result { ok, .. }, Value::Result(Ok(value))) => matches_optional(ok.as_deref(), value.as_deref()),
            (Self::Result { err, .. }, Value::Result(Err(value))) => matches_optional(err.as_deref(), value.as_deref()),
            (Self::Tuple(items), Value::Tuple(values)) => {
                items.len() == values.len() && items.iter().zip(values).all(|(item, value)| item.matches(value))
            }
            (Self::Record { fields, .. }, Value::Tuple(values)) => {
                fields.len() == values.len() && fields.iter().zip(values).all(|((_, ty), value)| ty.matches(value))
            }
            (Self::Variant { cases, .. }, Value::Case(position, value)) => {
                cases.get(*position as usize).is_some_and(|(_, ty)| matches_optional(ty.as_ref(), value.as_deref()))
            }
            (Self::Enum { cases, .. }, Value::Case(position, None)) => (*position as usize) < cases.len(),
            (Self::Flags { flags, .. }, Value::Flags(values)) => flags.len() == values.len(),
            _ => false,
        }
    }
}

fn matches_optional(ty: Option<&Type>, value: Option<&Value>) -> bool {
    match (ty, value) {
        (Some(ty), Some(value)) => ty.matches(value),
        (None, None) => true,
        _ => false,
    }
}
