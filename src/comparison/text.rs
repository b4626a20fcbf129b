//! Formats calls and answers for reports. They contain users' text, so they are cut and escaped.

use std::fmt::{self, Write as _};

use serde_json::Value as Json;

use super::{JsonAnswer, JsonCall};
use crate::interface::is_misleading;
use crate::protocol::BackendFault;

/// Maximum size of the arguments of a call, of a value, or of a refusal, in bytes.
const MAX_VALUE_BYTES: usize = 400;

/// Maximum size of the cause of a failure, in bytes. Its end is often the part that matters.
const MAX_CAUSE_BYTES: usize = 4096;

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

fn shown(value: &impl fmt::Display) -> String {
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
