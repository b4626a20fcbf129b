//! Formats the JSON of `records` for people.

use serde_json::Value;

use crate::cli::common::printable::in_line;

/// Maximum number of characters of a value, and number of changed rows, events or requests, in the text for people. JSON has all.
const MAX_SHOWN_CHARS: usize = 300;
const MAX_SHOWN_CHANGES: usize = 10;

/// Formats an item of a list.
type AsText = fn(&Value) -> String;

/// The lists of a record that can differ between builds.
pub(super) const LISTS: [(&str, AsText); 3] =
    [("changes", change_as_text), ("events", event_as_text), ("requests", request_as_text)];

/// The first line of a call's record.
pub(super) fn call_as_text(json: &Value) -> String {
    let caller = &json["caller"];
    let who = text(if caller["name"].is_null() { &caller["kind"] } else { &caller["name"] });
    let input = json.get("arguments").or(json.get("command")).map(|it| format!(" {}", shown(it))).unwrap_or_default();
    format!("entry {} of {}: {}{input} by {who}", json["index"], text(&json["time"]), text(&json["function"]))
}

/// The outcome of a record, and a line for each of its crashes, changes, events and requests.
pub(super) fn effect_as_text(json: &Value, indent: &str) -> String {
    let outcome = json["outcome"].as_object().into_iter().flatten();
    let mut lines: Vec<_> = outcome.map(|(kind, value)| format!("{kind} {}", shown(value))).collect();
    let crashes = json["crashes"].as_array().into_iter().flatten().take(MAX_SHOWN_CHANGES);
    lines.extend(crashes.map(|it| {
        format!("{indent}crash in {}: {}", shown(it.get("timer").unwrap_or(&it["function"])), shown(&it["cause"]))
    }));

    for (name, as_text) in LISTS {
        let list = json[name].as_array().map_or(&[][..], Vec::as_slice);
        lines.extend(list.iter().take(MAX_SHOWN_CHANGES).map(|item| format!("{indent}{}", as_text(item))));
        if list.len() > MAX_SHOWN_CHANGES {
            lines.push(format!("{indent}and {} more, which --json shows", list.len() - MAX_SHOWN_CHANGES));
        }
    }
    lines.join("\n")
}

fn change_as_text(change: &Value) -> String {
    let table = change["table"].as_str().or(change.get("timer").map(|_| "timer"));
    let table = table.map(|table| in_line(table.as_bytes()) + " ").unwrap_or_default();
    let key = ["key", "key_base64", "raw_key", "timer"].iter().find_map(|name| change.get(name));
    let key = key.map(shown).unwrap_or_default();
    let row = |when: &str| match change.get(format!("expires_ms_{when}")) {
        Some(expires_ms) => format!("{} until {expires_ms}", shown(&change[when])),
        None => shown(&change[when]),
    };
    let converted = change.get("converted").map(|it| format!(", which converts to {}", shown(it))).unwrap_or_default();
    match change.get("after") {
        Some(_) => format!("{table}{key}: {} -> {}{converted}", row("before"), row("after")),
        None => format!("changed {key}"),
    }
}

fn event_as_text(event: &Value) -> String {
    format!("event in {}: {}", text(&event["stream"]), shown(&event["data"]))
}

fn request_as_text(request: &Value) -> String {
    let [kind, endpoint, method] = ["kind", "endpoint", "method"].map(|name| text(&request[name]));
    let [path, headers, body] = ["path", "headers", "body"].map(|name| shown(&request[name]));
    format!("request {kind} to {endpoint}: {method} {path}, headers {headers}, body {body}")
}

fn text(value: &Value) -> String {
    in_line(value.as_str().unwrap_or_default().as_bytes())
}

pub(super) fn shown(value: &Value) -> String {
    let text = value.to_string();
    let end = if text.chars().nth(MAX_SHOWN_CHARS).is_some() { "…" } else { "" };
    text.chars().take(MAX_SHOWN_CHARS).chain(end.chars()).collect()
}
