//! Formats types in WIT syntax.

use std::fmt::Write as _;

use crate::interface::Type;

/// Formats a reference to a type.
pub(crate) fn type_text(ty: &Type) -> String {
    let simple = match ty {
        Type::Bool => "bool",
        Type::S8 => "s8",
        Type::U8 => "u8",
        Type::S16 => "s16",
        Type::U16 => "u16",
        Type::S32 => "s32",
        Type::U32 => "u32",
        Type::S64 => "s64",
        Type::U64 => "u64",
        Type::F32 => "f32",
        Type::F64 => "f64",
        Type::Char => "char",
        Type::String => "string",
        Type::List(inner) => return format!("list<{}>", type_text(inner)),
        Type::Option(inner) => return format!("option<{}>", type_text(inner)),
        Type::Tuple(items) => return format!("tuple<{}>", items.iter().map(type_text).collect::<Vec<_>>().join(", ")),
        Type::Result { ok: None, err: None } => "result",
        Type::Result { ok, err } => {
            let mut result = format!("result<{}", ok.as_ref().map_or_else(|| "_".to_owned(), |ty| type_text(ty)));
            if let Some(err) = err {
                write!(result, ", {}", type_text(err)).expect("writing to a string cannot fail");
            }
            return result + ">";
        }
        Type::Record { name, .. } | Type::Variant { name, .. } | Type::Enum { name, .. } | Type::Flags { name, .. } => {
            name.as_deref().unwrap_or("unnamed")
        }
    };
    simple.to_owned()
}
