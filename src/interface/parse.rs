//! Reads an interface from untrusted JSON, and holds it to the rules that WIT would enforce.

use std::collections::BTreeSet;

use super::{Interface, MAX_FUNCTION_NAME_BYTES, MAX_TYPE_DEPTH, Type, ValueError, quoted};

/// Maximum size of an interface in JSON, in bytes.
const MAX_INTERFACE_BYTES: usize = 512 << 10;

impl Interface {
    /// Reads the functions that a script declares. Their rules come from its description instead.
    pub(crate) fn parse(json: &str) -> Result<Self, ValueError> {
        if json.len() > MAX_INTERFACE_BYTES {
            return Err(ValueError::new(format!(
                "its functions and their types take more than {MAX_INTERFACE_BYTES} bytes"
            )));
        }
        let unreadable = |error| ValueError::new(format!("its functions cannot be read: {error}"));
        let interface = Self { rules: None, ..serde_json::from_str(json).map_err(unreadable)? };
        if interface.functions.is_empty() {
            return Err(ValueError::new("it has no function to call"));
        }
        let (namespace, name) = interface.package.split_once(':').unwrap_or_default();
        [namespace, name].into_iter().try_for_each(check_name)?;
        check_names(interface.functions.keys())?;
        for (name, function) in &interface.functions {
            let mut types = function.params.iter().map(|(_, ty)| ty).chain(&function.result);
            check_names(function.params.iter().map(|(name, _)| name))
                .and_then(|()| types.try_for_each(|ty| check_type(ty, 1)))
                .map_err(|error| error.in_field(name))?;
        }
        Ok(interface)
    }
}

fn check_type(ty: &Type, depth: usize) -> Result<(), ValueError> {
    if depth > MAX_TYPE_DEPTH {
        return Err(ValueError::new(format!("its types are nested deeper than {MAX_TYPE_DEPTH}")));
    }
    let (name, members): (_, Vec<_>) = match ty {
        Type::Record { name, fields } => (name, fields.iter().map(|(name, _)| name).collect()),
        Type::Variant { name, cases } => (name, cases.iter().map(|(name, _)| name).collect()),
        Type::Enum { name, cases: names } | Type::Flags { name, flags: names } => (name, names.iter().collect()),
        Type::Tuple(items) if items.is_empty() => return Err(ValueError::new("a tuple is empty")),
        _ => return ty.inner().into_iter().try_for_each(|inner| check_type(inner, depth + 1)),
    };
    if members.is_empty() {
        return Err(ValueError::new("a type has neither fields nor cases"));
    }
    check_names(name.iter()).and(check_names(members.into_iter()))?;
    ty.inner().into_iter().try_for_each(|inner| check_type(inner, depth + 1))
}

fn check_names<'a>(mut names: impl Iterator<Item = &'a String>) -> Result<(), ValueError> {
    let mut seen = BTreeSet::new();
    names.try_for_each(|name| match seen.insert(name) {
        true => check_name(name),
        false => Err(ValueError::new(format!("the name {} occurs twice", quoted(name)))),
    })
}

fn check_name(name: &str) -> Result<(), ValueError> {
    let is_word =
        |word: &str| !word.is_empty() && word.bytes().all(|it| it.is_ascii_lowercase() || it.is_ascii_digit());
    let begins_well = name.starts_with(|first: char| first.is_ascii_lowercase());
    if name.len() <= MAX_FUNCTION_NAME_BYTES && begins_well && name.split('-').all(is_word) {
        return Ok(());
    }
    let name = quoted(name);
    Err(ValueError::new(format!("{name} is not a name of up to {MAX_FUNCTION_NAME_BYTES} bytes, such as \"until-ms\"")))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn with_result(ty: &Value) -> Result<Interface, String> {
        let interface = json!({ "package": "a:b", "functions": { "f": { "params": [], "result": ty } } });
        Interface::parse(&interface.to_string()).map_err(|error| error.to_string())
    }

    #[test]
    fn only_what_wit_could_say_is_accepted() {
        let record = |names: &[&str]| {
            let fields: Vec<_> = names.iter().map(|name| json!([name, "u8"])).collect();
            json!({ "list": { "record": { "fields": fields } } })
        };
        let nested = |depth| (1..depth).fold(json!("u8"), |inner, _| json!({ "list": inner }));
        assert!(with_result(&record(&["until-ms", "v2"])).is_ok());
        assert!(with_result(&nested(MAX_TYPE_DEPTH)).is_ok());
        let refused = [
            (record(&["a", "a"]), "occurs twice"),
            (record(&["a b"]), "is not a name"),
            (record(&["a--b"]), "is not a name"),
            (record(&["2"]), "is not a name"),
            (record(&[]), "neither fields nor cases"),
            (json!({ "tuple": [] }), "a tuple is empty"),
            (json!({ "enum": { "name": "*/", "cases": ["a"] } }), "is not a name"),
            (nested(MAX_TYPE_DEPTH + 1), "nested deeper"),
            (json!("u128"), "cannot be read"),
        ];
        for (ty, expected) in refused {
            assert!(with_result(&ty).unwrap_err().contains(expected), "{ty}");
        }
    }
}
