//! Finds the changes of an interface that break clients which were written for the old one.
//!
//! Clients exchange JSON, and pass arguments by name or by position. Nodes refuse unknown fields, and clients ignore them.

use std::ops::RangeInclusive;

use crate::access::{Callers, FunctionKind, FunctionRule};
use crate::interface::{Function, Interface, Type, type_text};

/// Returns a sentence for each breaking change.
pub(crate) fn changes(old: &Interface, new: &Interface) -> Vec<String> {
    let mut all = Vec::new();
    for (name, function) in old.functions.iter().filter(|(name, _)| *callers(old.rule(name)) != Callers::Host) {
        let Some(successor) = new.find(name) else {
            all.push(format!("{name}: the function is removed"));
            continue;
        };
        let found =
            [rules(old.rule(name), new.rule(name)), arguments(function, successor), results(function, successor)];
        all.extend(found.iter().flatten().map(|change| format!("{name}: {change}")));
    }
    all
}

fn rules(old: Option<&FunctionRule>, new: Option<&FunctionRule>) -> Vec<String> {
    let mut found = Vec::new();
    if !includes(callers(new), callers(old)) {
        found.push(format!("it was for {}, and is now for {}", callers(old), callers(new)));
    }
    if let Some((old, new)) = old.zip(new).filter(|(_, new)| new.kind == FunctionKind::Command) {
        if old.kind == FunctionKind::Query {
            found.push("the query becomes a command".to_owned());
        }
        if old.ephemeral && !new.ephemeral {
            found.push("it no longer takes ephemeral calls".to_owned());
        }
    }
    found
}

fn callers(rule: Option<&FunctionRule>) -> &Callers {
    rule.map_or(&Callers::Users, |rule| &rule.callers)
}

/// Whether the new rule admits everybody whom the old one does.
pub(crate) fn includes(new: &Callers, old: &Callers) -> bool {
    match (new, old) {
        (Callers::Host, _) => false,
        (Callers::Anybody, _) | (_, Callers::Admins) | (Callers::Users, Callers::Users | Callers::Claim { .. }) => true,
        (Callers::Claim { name, values }, Callers::Claim { name: old_name, values: old_values })
            if name == old_name =>
        {
            values.is_empty() || !old_values.is_empty() && old_values.iter().all(|value| values.contains(value))
        }
        _ => false,
    }
}

fn arguments(old: &Function, new: &Function) -> Vec<String> {
    let mut found = Sender::Client.fields(&old.params, &new.params, "the argument ");
    for (from, (name, _)) in old.params.iter().enumerate() {
        if let Some(to) = new.params.iter().position(|(other, _)| other == name).filter(|to| *to != from) {
            found.push(format!("the argument {name} moves from position {} to {}", from + 1, to + 1));
        }
    }
    found
}

fn results(old: &Function, new: &Function) -> Vec<String> {
    let (old_value, old_error) = value_and_error(old);
    let (new_value, new_error) = value_and_error(new);
    let mut found = Sender::Service.payloads(old_value, new_value, "the result");
    // Any call can fail, so a function can gain or lose its type of error.
    if let Some((old, new)) = old_error.zip(new_error) {
        found.extend(Sender::Service.types(old, new, "the error"));
    }
    found
}

fn value_and_error(function: &Function) -> (Option<&Type>, Option<&Type>) {
    match &function.result {
        Some(Type::Result { ok, err }) => (ok.as_deref(), err.as_deref()),
        plain => (plain.as_ref(), None),
    }
}

/// Who sends a value. The client has the old type, and the service the new one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sender {
    Client,
    Service,
}

impl Sender {
    fn types(self, old: &Type, new: &Type, path: &str) -> Vec<String> {
        match (old, new) {
            // Bytes and nested options have forms of their own in JSON.
            (Type::List(old), Type::List(new)) if (**old == Type::U8) == (**new == Type::U8) => {
                self.types(old, new, &format!("{path}[]"))
            }
            (Type::Option(old), Type::Option(new)) if is_option(old) == is_option(new) => self.types(old, new, path),
            (_, Type::Option(new)) if self == Self::Client && !is_option(old) && !is_option(new) => {
                self.types(old, new, path)
            }
            (Type::Option(old), _) if self == Self::Service && !is_option(old) && !is_option(new) => {
                self.types(old, new, path)
            }
            (Type::Tuple(old), Type::Tuple(new)) if old.len() == new.len() => {
                let items = old.iter().zip(new).enumerate();
                items.flat_map(|(at, (old, new))| self.types(old, new, &format!("{path}.{at}"))).collect()
            }
            (Type::Record { fields: old, .. }, Type::Record { fields: new, .. }) => {
                self.fields(old, new, &format!("{path}."))
            }
            (Type::Result { .. }, Type::Result { .. })
            | (Type::Flags { .. }, Type::Flags { .. })
            | (Type::Enum { .. } | Type::Variant { .. }, Type::Enum { .. } | Type::Variant { .. }) => {
                self.cases(old, new, path)
            }
            _ if self == Self::Client && fits(old, new) || self == Self::Service && fits(new, old) => Vec::new(),
            _ => vec![format!("{path} changes from {} to {}", type_text(old), type_text(new))],
        }
    }

    fn payloads(self, old: Option<&Type>, new: Option<&Type>, path: &str) -> Vec<String> {
        match (old, new) {
            (Some(old), Some(new)) => self.types(old, new, path),
            (Some(_), None) => vec![format!("{path} loses its value")],
            (None, Some(_)) => vec![format!("{path} gains a value")],
            (None, None) => Vec::new(),
        }
    }

    fn fields(self, old: &[(String, Type)], new: &[(String, Type)], prefix: &str) -> Vec<String> {
        let mut found = Vec::new();
        for (name, old) in old {
            match new.iter().find(|(other, _)| other == name) {
                Some((_, new)) => found.extend(self.types(old, new, &format!("{prefix}{name}"))),
                // Even if it is optional: a client would take it for empty.
                None => found.push(format!("{prefix}{name} is removed")),
            }
        }
        if self == Self::Client {
            let required = new.iter().filter(|(name, ty)| !is_option(ty) && old.iter().all(|(other, _)| other != name));
            found.extend(required.map(|(name, _)| format!("{prefix}{name} is new and required")));
        }
        found
    }

    fn cases(self, old: &Type, new: &Type, path: &str) -> Vec<String> {
        let [old, new] = [old, new].map(cases_of);
        let mut found = Vec::new();
        for (name, old) in &old {
            match new.iter().find(|(other, _)| other == name) {
                Some((_, new)) => found.extend(self.payloads(*old, *new, &format!("{path}.{name}"))),
                None if self == Self::Client => found.push(format!("{path} loses the case {name}")),
                None => {}
            }
        }
        if self == Self::Service {
            let added = new.iter().filter(|(name, _)| old.iter().all(|(other, _)| other != name));
            found.extend(added.map(|(name, _)| format!("{path} gains the case {name}")));
        }
        found
    }
}

fn cases_of(ty: &Type) -> Vec<(&str, Option<&Type>)> {
    match ty {
        Type::Result { ok, err } => vec![("ok", ok.as_deref()), ("err", err.as_deref())],
        Type::Variant { cases, .. } => cases.iter().map(|(name, ty)| (name.as_str(), ty.as_ref())).collect(),
        Type::Enum { cases: names, .. } | Type::Flags { flags: names, .. } => {
            names.iter().map(|name| (name.as_str(), None)).collect()
        }
        _ => Vec::new(),
    }
}

fn is_option(ty: &Type) -> bool {
    matches!(ty, Type::Option(_))
}

/// Whether every value of one scalar type is also a value of another.
fn fits(sent: &Type, read: &Type) -> bool {
    match range(sent).zip(range(read)) {
        Some((sent, read)) => read.contains(sent.start()) && read.contains(sent.end()),
        None => sent == read || matches!((sent, read), (Type::F32, Type::F64) | (Type::Char, Type::String)),
    }
}

fn range(ty: &Type) -> Option<RangeInclusive<i128>> {
    Some(match ty {
        Type::U8 => 0..=u8::MAX.into(),
        Type::U16 => 0..=u16::MAX.into(),
        Type::U32 => 0..=u32::MAX.into(),
        Type::U64 => 0..=u64::MAX.into(),
        Type::S8 => i8::MIN.into()..=i8::MAX.into(),
        Type::S16 => i16::MIN.into()..=i16::MAX.into(),
        Type::S32 => i32::MIN.into()..=i32::MAX.into(),
        Type::S64 => i64::MIN.into()..=i64::MAX.into(),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value as Json, json};

    use super::*;

    fn interface(params: &Json, result: &Json) -> Interface {
        serde_json::from_value(
            json!({ "package": "a:b", "functions": { "f": { "params": params, "result": result } } }),
        )
        .unwrap()
    }

    #[test]
    fn whether_a_change_of_type_breaks_depends_on_who_sends_it() {
        let record = |fields: Json| json!({ "record": { "fields": fields } });
        let cases = |cases: &[&str]| json!({ "enum": { "cases": cases } });
        let option = json!({ "option": "u8" });
        // Whether each breaks as an argument and as a result, and then the same for the way back.
        for (old, new, expected) in [
            (json!("u32"), json!("s64"), [false, true, true, false]),
            (json!("u32"), json!("s32"), [true; 4]),
            (json!("u8"), option.clone(), [false, true, true, false]),
            (option.clone(), json!({ "option": option }), [true; 4]),
            (json!({ "list": "u8" }), json!({ "list": "u16" }), [true; 4]),
            (json!({ "list": "f32" }), json!({ "list": "f64" }), [false, true, true, false]),
            (json!({ "tuple": ["u8"] }), json!({ "tuple": ["u8", "u8"] }), [true; 4]),
            (record(json!([])), record(json!([["a", "u8"]])), [true, false, true, true]),
            (record(json!([])), record(json!([["a", option]])), [false, false, true, true]),
            (record(json!([["a", "u8"], ["b", "f32"]])), record(json!([["b", "f32"], ["a", "u8"]])), [false; 4]),
            (cases(&["a"]), cases(&["b", "a"]), [false, true, true, false]),
            (cases(&["a"]), json!({ "variant": { "cases": [["a", "u8"]] } }), [true; 4]),
            (json!("u8"), json!({ "result": { "ok": "u8", "err": "string" } }), [true, false, true, false]),
            (json!({ "result": { "err": "u8" } }), json!({ "result": { "err": "string" } }), [true; 4]),
        ] {
            let taking = [&old, &new].map(|ty| interface(&json!([["a", ty]]), &Json::Null));
            let returning = [&old, &new].map(|ty| interface(&json!([]), ty));
            let breaks = |from: usize| [&taking, &returning].map(|it| !changes(&it[from], &it[1 - from]).is_empty());
            assert_eq!([breaks(0), breaks(1)].concat(), expected, "{old} to {new}");
        }
    }

    #[test]
    fn each_change_is_named() {
        let result = |field| json!({ "list": { "record": { "fields": [[field, "string"]] } } });
        let old = interface(&json!([["slot", "u32"]]), &result("note"));
        let new =
            interface(&json!([["room", "u8"], ["slot", "string"], ["x", { "option": "u8" }]]), &result("comment"));
        let expected = [
            "f: the argument slot changes from u32 to string",
            "f: the argument room is new and required",
            "f: the argument slot moves from position 1 to 2",
            "f: the result[].note is removed",
        ];
        assert_eq!(changes(&old, &new), expected);
        assert_eq!(changes(&old, &Interface::default()), ["f: the function is removed"]);
    }

    #[test]
    fn only_stricter_rules_break() {
        let role = |values: &[&str]| Callers::Claim {
            name: "role".to_owned(),
            values: values.iter().map(|it| (*it).to_owned()).collect(),
        };
        let command = |callers| FunctionRule { kind: FunctionKind::Command, callers, ephemeral: false };
        let narrowing = [Callers::Anybody, Callers::Users, role(&[]), role(&["a", "b"]), role(&["a"]), Callers::Admins]
            .map(command);
        for (from, old) in narrowing.iter().enumerate() {
            for (to, new) in narrowing.iter().enumerate() {
                assert_eq!(rules(Some(old), Some(new)).len(), usize::from(to > from), "{old:?} to {new:?}");
            }
        }

        let plain = command(Callers::Users);
        for old in [
            FunctionRule { kind: FunctionKind::Query, ..plain.clone() },
            FunctionRule { ephemeral: true, ..plain.clone() },
        ] {
            assert_eq!([rules(Some(&old), Some(&plain)).len(), rules(Some(&plain), Some(&old)).len()], [1, 0]);
        }
    }
}
