//! Writes a description in the JSON format that the host reads.

use super::function::{Callers, FunctionKind};
use super::schema::{FunctionSchema, IndexKind, IndexSchema, Schema, StreamSchema, TableSchema, TimerSchema};
use super::timer::TimerSource;
use crate::described::hex;
use crate::types::{Field, Type};

pub(super) fn write(schema: &Schema) -> String {
    let mut members = vec![
        ("checks-imports", true.to_string()),
        ("tables", array(schema.tables.iter().map(|it| table(it, &schema.changes)))),
        ("timers", array(schema.timers.iter().map(timer))),
        ("functions", array(schema.functions.iter().map(function))),
        ("claims", strings(&schema.claims)),
        ("raw", schema.is_raw.to_string()),
    ];
    if !schema.streams.is_empty() {
        members.push(("streams", array(schema.streams.iter().map(stream))));
    }
    if !schema.migrations.is_empty() {
        members.push(("migrations", array(schema.migrations.iter().map(|(name, _)| string(name)))));
    }
    object(members)
}

fn table(table: &TableSchema, changes: &[(&str, Callers)]) -> String {
    let (host, computed) = table.indexes.iter().partition(|index| matches!(index.kind, IndexKind::Host { .. }));
    let indexes = |indexes: Vec<&IndexSchema>| array(indexes.into_iter().map(index));
    let members = [
        ("name", string(table.name)),
        ("version", table.version.to_string()),
        ("key", ty(&table.key)),
        ("row", ty(&table.row)),
        ("indexes", indexes(host)),
        ("computed-indexes", indexes(computed)),
    ];
    let changes = changes.iter().find(|(name, _)| *name == table.name).map(|(_, readers)| ("changes", rule(*readers)));
    object(members.into_iter().chain(changes))
}

fn index(index: &IndexSchema) -> String {
    let (name, key) = (("name", string(index.name)), ("key", ty(&index.key)));
    match index.kind {
        IndexKind::Host { fields, is_unique } => {
            object([name, key, ("fields", strings(fields)), ("unique", is_unique.to_string())])
        }
        IndexKind::Computed { version } => object([name, key, ("version", version.to_string())]),
    }
}

fn timer(timer: &TimerSchema) -> String {
    let source = match timer.source {
        TimerSource::Service => None,
        TimerSource::Endpoint(endpoint) => Some(("endpoint", string(endpoint))),
        TimerSource::Webhook { secret, headers } => {
            Some(("webhook", object([("secret", string(secret)), ("headers", strings(headers))])))
        }
    };
    object([("name", string(timer.name)), ("data", ty(&timer.data))].into_iter().chain(source))
}

fn stream(stream: &StreamSchema) -> String {
    object([("name", string(stream.name)), ("data", ty(&stream.data)), ("readers", rule(stream.readers))])
}

fn rule(callers: Callers) -> String {
    match callers {
        Callers::Anybody => string("anybody"),
        Callers::Users => string("users"),
        Callers::Admins => string("admins"),
        Callers::Host => string("host"),
        Callers::Claim(name, values) => {
            let values = (!values.is_empty()).then(|| ("values", strings(values)));
            object([("claim", object([("name", string(name))].into_iter().chain(values)))])
        }
    }
}

fn function(function: &FunctionSchema) -> String {
    let callers = rule(function.callers);
    let kind = string(if function.kind == FunctionKind::Query { "query" } else { "command" });
    let ephemeral = (function.kind == FunctionKind::EphemeralCommand).then(|| ("ephemeral", true.to_string()));
    object([("name", string(&function.name)), ("kind", kind), ("callers", callers)].into_iter().chain(ephemeral))
}

fn ty(described: &Type) -> String {
    match described {
        Type::Any => string("any"),
        Type::Unit => string("unit"),
        Type::Bool => string("bool"),
        Type::Unsigned(bits) => string(&format!("u{bits}")),
        Type::Signed(bits) => string(&format!("s{bits}")),
        Type::Float(bits) => string(&format!("f{bits}")),
        Type::Char => string("char"),
        Type::String => string("string"),
        Type::Bytes => string("bytes"),
        Type::Option(value) => object([("option", ty(value))]),
        Type::List(item) => object([("list", ty(item))]),
        Type::Tuple(items) => object([("tuple", array(items.iter().map(ty)))]),
        Type::Map(key, value) => object([("map", array([ty(key), ty(value)]))]),
        Type::Record(fields) => object([("record", array(fields.iter().map(field)))]),
        Type::Variant(cases) => object([("variant", array(cases.iter().map(case)))]),
    }
}

fn field(field: &Field) -> String {
    let default = field.default.as_ref().map(|default| ("default", string(&hex::encode(default))));
    object([("name", string(field.name)), ("type", ty(&field.ty))].into_iter().chain(default))
}

fn case((name, value): &(&str, Option<Type>)) -> String {
    object([("name", string(name))].into_iter().chain(value.as_ref().map(|value| ("type", ty(value)))))
}

fn object(members: impl IntoIterator<Item = (&'static str, String)>) -> String {
    let members: Vec<_> = members.into_iter().map(|(key, value)| format!("\"{key}\":{value}")).collect();
    format!("{{{}}}", members.join(","))
}

fn array(items: impl IntoIterator<Item = String>) -> String {
    format!("[{}]", items.into_iter().collect::<Vec<_>>().join(","))
}

fn strings(texts: &[&str]) -> String {
    array(texts.iter().map(|text| string(text)))
}

fn string(text: &str) -> String {
    let mut json = String::from('"');
    for character in text.chars() {
        match character {
            '"' | '\\' => json.extend(['\\', character]),
            ..' ' => json.push_str(&format!("\\u{:04x}", u32::from(character))),
            _ => json.push(character),
        }
    }
    json + "\""
}
