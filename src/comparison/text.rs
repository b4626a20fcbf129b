//! Formats calls, answers and effects for reports. They contain users' text, so they are cut and escaped.

use std::fmt::{self, Write as _};

use serde_json::Value as Json;

use super::{JsonAnswer, JsonCall};
use crate::codegen::escape::is_misleading;
use crate::component::{Key, Stream};
use crate::description::streams::EventFormat;
use crate::description::{Description, guess_json};
use crate::protocol::{BackendFault, CommandError, CommandReply, DataItem, HttpRequest};
use crate::service::PendingRequest;

/// Maximum size of the arguments of a call, of a value, or of a refusal, in bytes.
const MAX_VALUE_BYTES: usize = 400;

/// Maximum size of the cause of a failure, in bytes. Its end is often the part that matters.
const MAX_CAUSE_BYTES: usize = 4096;

/// Maximum number of bytes of a backend's reply or key, and number of its keys.
const MAX_SHOWN_BYTES: usize = 200;
const MAX_SHOWN_KEYS: usize = 5;

impl fmt::Display for JsonCall<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", shown(&self.call.function), shown(&Json::from(&self.arguments[..])))
    }
}

impl fmt::Display for JsonAnswer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Value(value) => f.write_str(&shown(value)),
            Self::Error(error) => write!(f, "error {}", shown(error)),
            Self::Refused(reason) => write!(f, "refused: {}", shown(reason)),
            Self::Failed(fault) => printable_fault(fault).fmt(f),
            Self::NotCalled(reason) => write!(f, "not called: {}", shown(reason)),
        }
    }
}

/// Describes a reply whose type is unknown.
pub(super) fn describe_reply(reply: &CommandReply) -> String {
    match reply {
        Ok(reply) => quote(reply),
        Err(CommandError::Refused(reason)) => format!("refused: {}", shown(reason)),
        Err(CommandError::Fault(fault)) => printable_fault(fault).to_string(),
        Err(CommandError::Denied(denied)) => shown(denied),
    }
}

/// Continues an answer with the keys that a backend has changed.
pub(super) fn describe_keys(changed: &[Key]) -> String {
    if changed.is_empty() {
        return String::new();
    }
    let keys: Vec<_> = changed.iter().take(MAX_SHOWN_KEYS).map(|key| quote(key)).collect();
    let more = if changed.len() > MAX_SHOWN_KEYS { ", …" } else { "" };
    format!(", changed {}{more}", keys.join(", "))
}

/// Continues an answer with a row or a timer as the call has left it.
pub(super) fn describe_item(item: Option<&DataItem>, description: Option<&Description>) -> String {
    let Some(item) = item else { return ", left no such item".to_owned() };
    let json = description.map_or_else(|| guess_json(item), |description| description.item_to_json(item));
    // The parts are cut one by one, so that a long row does not hide the name of its table.
    let parts = json.as_object().into_iter().flatten().map(|(name, value)| format!("\"{name}\":{}", shown(value)));
    format!(", left {{{}}}", parts.collect::<Vec<_>>().join(","))
}

/// Continues an answer with the event at a position in a stream.
pub(super) fn describe_event(stream: &Stream, position: usize, event: Option<&[u8]>) -> String {
    let (name, number) = (&stream.name, position + 1);
    let Some(event) = event else { return format!(", emitted no event {number} into {name}") };
    let json = EventFormat::parse(&stream.format).ok().flatten().and_then(|format| format.to_json(event).ok());
    format!(", emitted {} as event {number} into {name}", json.map_or_else(|| quote(event), |json| shown(&json)))
}

/// Continues an answer with the request at a position.
pub(super) fn describe_request(position: usize, request: Option<&PendingRequest>) -> String {
    let Some(PendingRequest { endpoint, request, .. }) = request else {
        return format!(", sent no request {}", position + 1);
    };
    let HttpRequest { method, path, headers, body } = request;
    let headers = shown(&serde_json::json!(headers));
    format!(", sent {method} {} to {endpoint} with the headers {headers} and the body {}", shown(path), quote(body))
}

fn quote(bytes: &[u8]) -> String {
    let shown = &bytes[..bytes.len().min(MAX_SHOWN_BYTES)];
    let more = if shown.len() < bytes.len() { "…" } else { "" };
    format!("\"{}{more}\"", shown.escape_ascii())
}

pub(super) fn printable_fault(BackendFault { kind, message }: &BackendFault) -> BackendFault {
    BackendFault { kind: *kind, message: printable(message, MAX_CAUSE_BYTES) }
}

/// Describes where two values first differ, if they are too long to be shown whole.
pub(super) fn first_difference(old: &JsonAnswer, new: &JsonAnswer) -> Option<String> {
    use JsonAnswer::{Error, Value};
    let ((Value(old), Value(new)) | (Error(old), Error(new))) = (old, new) else { return None };
    if old == new || [old, new].iter().all(|value| value.to_string().len() <= MAX_VALUE_BYTES) {
        return None;
    }
    let (mut path, mut parts) = (String::new(), (Some(old), Some(new)));
    while let (Some(old), Some(new)) = parts
        && let Some((step, inner)) = differing_part(old, new)
    {
        path += &step;
        parts = inner;
    }
    let part = |part: Option<&Json>| part.map_or_else(|| "missing".to_owned(), shown);
    (!path.is_empty()).then(|| format!(" ({} is {} and was {})", shown(&path), part(parts.1), part(parts.0)))
}

/// A part of the old and of the new value. One of them can be missing.
type Parts<'a> = (Option<&'a Json>, Option<&'a Json>);

fn differing_part<'a>(old: &'a Json, new: &'a Json) -> Option<(String, Parts<'a>)> {
    match (old, new) {
        (Json::Array(old), Json::Array(new)) => {
            let at = (0..old.len().max(new.len())).find(|at| old.get(*at) != new.get(*at))?;
            Some((format!("[{at}]"), (old.get(at), new.get(at))))
        }
        (Json::Object(old), Json::Object(new)) => {
            let name = old.keys().chain(new.keys()).find(|name| old.get(*name) != new.get(*name))?;
            Some((format!(".{name}"), (old.get(name), new.get(name))))
        }
        _ => None,
    }
}

pub(super) fn shown(value: &impl fmt::Display) -> String {
    printable(&value.to_string(), MAX_VALUE_BYTES)
}

/// Escapes control characters as JSON does, and cuts the result after about `max_bytes`.
fn printable(text: &str, max_bytes: usize) -> String {
    let mut out = String::new();
    for c in text.chars() {
        match c {
            _ if out.len() >= max_bytes => return out + "…",
            '\n' => out += "\\n",
            c if is_misleading(c) => write!(out, "\\u{:04x}", u32::from(c)).expect("writing to a string cannot fail"),
            c => out.push(c),
        }
    }
    out
}
