//! Converts WIT names to identifiers in other languages.

use std::collections::{BTreeMap, BTreeSet};

use crate::interface::{Interface, Type};

/// Converts `until-ms` to `UntilMs`.
pub(super) fn pascal_case(name: &str) -> String {
    valid(words(name).map(capitalized).collect())
}

/// Converts `until-ms` to `untilMs`.
pub(super) fn camel_case(name: &str) -> String {
    let mut words = words(name);
    let first = words.next().unwrap_or_default().to_ascii_lowercase();
    valid(first + &words.map(capitalized).collect::<String>())
}

/// Converts `until-ms` to `until_ms`.
pub(super) fn snake_case(name: &str) -> String {
    valid(words(name).map(str::to_ascii_lowercase).collect::<Vec<_>>().join("_"))
}

fn words(name: &str) -> impl Iterator<Item = &str> {
    name.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty())
}

fn capitalized(word: &str) -> String {
    let (first, rest) = word.split_at(1);
    first.to_ascii_uppercase() + rest
}

/// Makes a name begin with a letter, as valid WIT names do.
fn valid(name: String) -> String {
    if name.starts_with(|c: char| c.is_ascii_alphabetic()) { name } else { format!("x{name}") }
}

/// The names of one scope.
pub(super) struct Names {
    taken: BTreeSet<String>,
    reserved: Vec<&'static str>,
    /// Precedes a reserved name. If it is empty, an underscore follows the name instead.
    prefix: String,
}

impl Names {
    /// Creates a scope that avoids the `reserved` names.
    pub(super) fn new(reserved: &[&'static str]) -> Self {
        Self::with_prefix(reserved, String::new())
    }

    /// Creates a scope that puts `prefix` before the `reserved` names.
    pub(super) fn with_prefix(reserved: &[&'static str], prefix: String) -> Self {
        Self { taken: BTreeSet::new(), reserved: reserved.to_vec(), prefix }
    }

    /// Allocates a unique name, `wanted` if possible.
    pub(super) fn take(&mut self, wanted: String) -> String {
        let wanted = match self.reserved.contains(&wanted.as_str()) {
            false => wanted,
            true if self.prefix.is_empty() => wanted + "_",
            true => format!("{}{wanted}", self.prefix),
        };
        let numbered = (2..).map(|number| format!("{wanted}{number}"));
        let mut candidates = std::iter::once(wanted.clone()).chain(numbered);
        let name = candidates.find(|name| !self.taken.contains(name)).unwrap_or_default();
        self.taken.insert(name.clone());
        name
    }
}

/// The types that get a name.
pub(super) struct NamedTypes<'a> {
    names: BTreeMap<&'a Type, String>,
    /// The types in dependency order: each follows the types that it contains.
    pub(super) in_order: Vec<&'a Type>,
}

impl<'a> NamedTypes<'a> {
    /// Names the types of an interface for which `name_of` has a name.
    pub(super) fn new(interface: &'a Interface, names: &mut Names, name_of: impl Fn(&Type) -> Option<&str>) -> Self {
        let mut named = Self { names: BTreeMap::new(), in_order: Vec::new() };
        for (_, function) in interface.callable() {
            // Callers never see the outer `result`, only its value or error.
            let answer = function.answer();
            let params = function.params.iter().map(|(_, ty)| ty);
            for ty in params.chain(answer.value).chain(answer.error.flatten()) {
                named.add(ty, names, &name_of);
            }
        }
        named
    }

    fn add(&mut self, ty: &'a Type, names: &mut Names, name_of: &impl Fn(&Type) -> Option<&str>) {
        if self.names.contains_key(ty) {
            return;
        }
        ty.inner().into_iter().for_each(|inner| self.add(inner, names, name_of));
        if let Some(name) = name_of(ty) {
            self.names.insert(ty, names.take(pascal_case(name)));
            self.in_order.push(ty);
        }
    }

    pub(super) fn get(&self, ty: &Type) -> Option<&str> {
        self.names.get(ty).map(String::as_str)
    }
}

/// The name that the author has given to a type.
pub(super) fn own_name(ty: &Type) -> Option<&str> {
    match ty {
        Type::Record { name, .. } | Type::Variant { name, .. } | Type::Enum { name, .. } | Type::Flags { name, .. } => {
            name.as_deref()
        }
        _ => None,
    }
}
