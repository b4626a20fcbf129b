//! Formats the tables, indexes, streams, timers, requests and webhooks that a service declares in its description.

use crate::cli::common::printable::in_line;
use crate::description::{DataType, Description, StreamDeclaration, Table, TimerKind, WebhookDeclaration};

/// Formats everything except the functions, one item per line.
pub(super) fn lines(description: &Description) -> Vec<String> {
    let mut lines: Vec<_> = description.tables.iter().flat_map(table_lines).collect();
    for StreamDeclaration { name, data, readers } in &description.streams {
        lines.push(format!("stream   {name}: {}, read by {readers}", text(data)));
    }
    lines.extend(description.timers.iter().map(timer_line));
    let claims = description.rules().claims;
    if !claims.is_empty() {
        lines.push(format!("claims   {}", Vec::from_iter(claims).join(", ")));
    }
    if description.raw {
        lines.push("raw      it can write keys outside its tables, and set other timers".to_owned());
    }
    lines.iter().map(|line| in_line(line.as_bytes())).collect()
}

fn table_lines(table: &Table) -> Vec<String> {
    let mut lines = vec![
        format!("table    {}, version {}", table.name, table.version),
        format!("  key    {}", text(&table.key)),
        format!("  row    {}", text(&table.row)),
    ];
    lines.extend(table.indexes.iter().map(|index| {
        let unique = if index.unique { ", unique" } else { "" };
        format!("  index  {}: {} on {}{unique}", index.name, text(&index.key), index.fields.join(", "))
    }));
    lines.extend(table.computed_indexes.iter().map(|index| {
        format!("  index  {}: {}, computed by the service, version {}", index.name, text(&index.key), index.version)
    }));
    lines.extend(table.changes.iter().map(|readers| format!("  stream of its changes, read by {readers}")));
    lines
}

/// Leaves out the types that the host prescribes for responses and webhooks.
fn timer_line(TimerKind { name, data, endpoint, webhook }: &TimerKind) -> String {
    match (endpoint, webhook, data) {
        (Some(endpoint), _, DataType::Tuple(parts)) if let Some(state) = parts.first() => {
            format!("request  {name}: {}, to the endpoint {endpoint}", text(state))
        }
        (_, Some(WebhookDeclaration { secret, headers }), _) => {
            let with = if headers.is_empty() { "" } else { ", with the headers " };
            format!("webhook  {name}, verified by the secret {secret}{with}{}", headers.join(", "))
        }
        _ => format!("timer    {name}: {}", text(data)),
    }
}

/// Formats a type in full. Its `Display` omits the types of fields and cases.
fn text(ty: &DataType) -> String {
    match ty {
        DataType::Option(inner) => format!("option<{}>", text(inner)),
        DataType::List(inner) => format!("list<{}>", text(inner)),
        DataType::Map(key, value) => format!("map<{}, {}>", text(key), text(value)),
        DataType::Tuple(items) => format!("({})", items.iter().map(text).collect::<Vec<_>>().join(", ")),
        DataType::Record(fields) => {
            let fields = fields.iter().map(|field| {
                format!(
                    "{}: {}{}",
                    field.name,
                    text(&field.ty),
                    if field.default.is_some() { " = default" } else { "" }
                )
            });
            format!("{{ {} }}", fields.collect::<Vec<_>>().join(", "))
        }
        DataType::Variant(cases) => {
            let cases = cases.iter().map(|case| {
                case.ty.as_ref().map_or_else(|| case.name.clone(), |ty| format!("{}({})", case.name, text(ty)))
            });
            cases.collect::<Vec<_>>().join(" | ")
        }
        scalar => scalar.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn tables_have_their_types_and_indexes() {
        let state = json!({ "variant": [{ "name": "new" }, { "name": "paid\n", "type": "u64" }] });
        let row = json!([{ "name": "state", "type": state }, { "name": "cents", "type": "u64", "default": "80" }]);
        let description = json!({
            "tables": [{
                "name": "orders", "key": { "tuple": ["string", "u64"] }, "row": { "record": row },
                "indexes": [{ "name": "orders.cents", "key": "u64", "fields": ["cents"], "unique": true }],
                "computed-indexes": [{ "name": "orders.words", "key": "string", "version": 2 }],
            }],
            "timers": [{ "name": "hold", "data": { "option": "u64" } }],
            "claims": ["tenant"],
        });
        let expected = [
            "table    orders, version 1",
            "  key    (string, u64)",
            r"  row    { state: new | paid\n(u64), cents: u64 = default }",
            "  index  orders.cents: u64 on cents, unique",
            "  index  orders.words: string, computed by the service, version 2",
            "timer    hold: option<u64>",
            "claims   tenant",
        ];
        assert_eq!(lines(&serde_json::from_value(description).unwrap()), expected);
    }

    #[test]
    fn streams_have_their_readers_and_requests_their_endpoints() {
        let description = json!({
            "tables": [{ "name": "t", "key": "u8", "row": "u8", "changes": "admins" }],
            "streams": [{ "name": "trades", "data": "u64", "readers": "users" }],
            "timers": [
                { "name": "charge", "data": { "tuple": ["u32", "any"] }, "endpoint": "payments" },
                { "name": "paid", "data": "any", "webhook": { "secret": "stripe", "headers": ["a", "b"] } },
            ],
        });
        let expected = [
            "  stream of its changes, read by administrators",
            "stream   trades: u64, read by users",
            "request  charge: u32, to the endpoint payments",
            "webhook  paid, verified by the secret stripe, with the headers a, b",
        ];
        assert_eq!(lines(&serde_json::from_value(description).unwrap())[3..], expected);
    }
}
