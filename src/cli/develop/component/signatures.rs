//! Formats the functions of a service in WIT syntax.

use crate::access::FunctionRule;
use crate::cli::common::printable::in_line;
use crate::interface::{Function, Interface, Type, type_text};

/// Formats the named types and the functions, one per line. A comment after a function has its rule.
pub(super) fn lines(interface: &Interface) -> Vec<String> {
    let mut definitions = Vec::new();
    for function in interface.functions.values() {
        let types = function.params.iter().map(|(_, ty)| ty).chain(&function.result);
        types.for_each(|ty| define(ty, &mut definitions));
    }
    let functions = interface.functions.iter().flat_map(|(name, function)| {
        let docs = function.docs.iter().flat_map(|docs| docs.lines()).map(|line| format!("/// {line}"));
        let rule = interface.rule(name).map(|FunctionRule { kind, callers, ephemeral }| {
            let text = format!("  // {}{kind} for {callers}", if *ephemeral { "ephemeral " } else { "" });
            in_line(text.as_bytes())
        });
        docs.chain([signature(name, function) + &rule.unwrap_or_default()]).collect::<Vec<_>>()
    });
    definitions.into_iter().chain(functions).collect()
}

/// The function as `name: func(a: string) -> u32`.
pub(super) fn signature(name: &str, function: &Function) -> String {
    let params: Vec<_> = function.params.iter().map(|(name, ty)| format!("{name}: {}", type_text(ty))).collect();
    let result = function.result.as_ref().map_or_else(String::new, |ty| format!(" -> {}", type_text(ty)));
    format!("{name}: func({}){result}", params.join(", "))
}

/// Adds the definitions of a type and of the types that it contains. Each appears once, after its dependencies.
fn define(ty: &Type, definitions: &mut Vec<String>) {
    let (kind, name, parts) = match ty {
        Type::List(inner) | Type::Option(inner) => return define(inner, definitions),
        Type::Result { ok, err } => {
            return [ok, err].into_iter().flatten().for_each(|ty| define(ty, definitions));
        }
        Type::Tuple(items) => return items.iter().for_each(|ty| define(ty, definitions)),
        Type::Record { name, fields } => {
            fields.iter().for_each(|(_, ty)| define(ty, definitions));
            let fields = fields.iter().map(|(name, ty)| format!("{name}: {}", type_text(ty)));
            ("record", name, fields.collect::<Vec<_>>())
        }
        Type::Variant { name, cases } => {
            cases.iter().filter_map(|(_, ty)| ty.as_ref()).for_each(|ty| define(ty, definitions));
            let case = |(name, ty): &(String, Option<Type>)| {
                ty.as_ref().map_or_else(|| name.clone(), |ty| format!("{name}({})", type_text(ty)))
            };
            ("variant", name, cases.iter().map(case).collect())
        }
        Type::Enum { name, cases } => ("enum", name, cases.clone()),
        Type::Flags { name, flags } => ("flags", name, flags.clone()),
        _ => return,
    };
    let definition = format!("{kind} {} {{ {} }}", name.as_deref().unwrap_or("unnamed"), parts.join(", "));
    if !definitions.contains(&definition) {
        definitions.push(definition);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn functions_look_as_in_wit_behind_the_types_that_they_need() {
        let ticket = Type::Record {
            name: Some("ticket".to_owned()),
            fields: vec![("id".to_owned(), Type::U64), ("tags".to_owned(), Type::List(Box::new(Type::String)))],
        };
        let hold = Function {
            docs: Some("Holds seats.\nThey are free again later.".to_owned()),
            params: vec![("event".to_owned(), Type::String), ("seats".to_owned(), Type::U32)],
            result: Some(Type::Result { ok: Some(Box::new(ticket.clone())), err: Some(Box::new(Type::String)) }),
        };
        let drop = Function {
            params: vec![("old".to_owned(), Type::Option(Box::new(ticket)))],
            result: Some(Type::Result { ok: None, err: Some(Box::new(Type::Bool)) }),
            ..Function::default()
        };
        let functions = [("hold".to_owned(), hold), ("drop".to_owned(), drop)].into();
        let expected = [
            "record ticket { id: u64, tags: list<string> }",
            "drop: func(old: option<ticket>) -> result<_, bool>",
            "/// Holds seats.",
            "/// They are free again later.",
            "hold: func(event: string, seats: u32) -> result<ticket, string>",
        ];
        assert_eq!(lines(&Interface { package: "demo:seats".to_owned(), functions, rules: None }), expected);
    }
}
