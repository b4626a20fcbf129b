//! Recognizes types by their spelling, since macros run before names are resolved.

use syn::{GenericArgument, PathArguments, Type};

/// The types that have no fields.
const SCALARS: [&str; 17] = [
    "bool", "char", "String", "f32", "f64", "i8", "i16", "i32", "i64", "i128", "isize", "u8", "u16", "u32", "u64",
    "u128", "usize",
];

/// The type arguments, if the last part of the type's path is `name`.
pub fn arguments_of<'a>(ty: &'a Type, name: &str) -> Option<Vec<&'a Type>> {
    let segment = match ty {
        Type::Group(group) => return arguments_of(&group.elem, name),
        Type::Path(path) => path.path.segments.last().filter(|segment| segment.ident == name)?,
        _ => return None,
    };
    let PathArguments::AngleBracketed(arguments) = &segment.arguments else { return Some(Vec::new()) };
    let types = arguments.args.iter().filter_map(|it| if let GenericArgument::Type(ty) = it { Some(ty) } else { None });
    Some(types.collect())
}

pub fn is(ty: &Type, name: &str) -> bool {
    arguments_of(ty, name).is_some()
}

/// The `T` of `name<T>`.
pub fn inside<'a>(ty: &'a Type, name: &str) -> Option<&'a Type> {
    arguments_of(ty, name)?.first().copied()
}

pub fn is_unit(ty: &Type) -> bool {
    matches!(ty, Type::Tuple(tuple) if tuple.elems.is_empty())
}

/// Whether the JSON of this type can contain named fields.
pub fn may_have_fields(ty: &Type) -> bool {
    match inside(ty, "Option").or_else(|| inside(ty, "Vec")) {
        Some(item) => may_have_fields(item),
        None => !SCALARS.iter().any(|name| is(ty, name)),
    }
}
