//! Summarizes a backend's reply, to compare it with that of another instance.
//!
//! The summary ignores order, which a hash table changes in any new instance, and the last digits of a fraction, which
//! depend on the order of a sum.

use std::collections::BTreeMap;

use serde_json::Value as Json;
use twox_hash::XxHash3_64;

use crate::machine::BackendReply;
use crate::protocol::is_malformed_message;
use crate::util::text::shorten;

/// A larger reply is compared as bytes, since parsing takes many times its size in memory.
const MAX_PARSED_BYTES: usize = 1 << 20;

/// Maximum number of paths in a shape, and the maximum size of a path or a reason in bytes.
const MAX_SHAPE_PATHS: usize = 256;
const MAX_TEXT_BYTES: usize = 200;

/// The digits after the first that are compared of a fraction.
const FRACTION_DIGITS: usize = 8;

/// It sorts after the other types, which it yields to.
const NULL: &str = "null";

#[derive(Clone, Debug)]
pub(crate) struct ReplySummary {
    digest: u64,
    form: Form,
}

#[derive(Clone, Debug)]
enum Form {
    /// The type at each path, and whether these are all paths.
    Json(BTreeMap<String, &'static str>, bool),
    Bytes(usize),
    Refusal(String),
    Crash(String),
}

impl ReplySummary {
    pub(crate) fn of(reply: &BackendReply) -> Self {
        let bytes = match reply {
            Ok(bytes) => bytes,
            Err(reason) => return Self::of_text(Form::Refusal, reason),
        };
        let Some(json) = (bytes.len() <= MAX_PARSED_BYTES).then(|| serde_json::from_slice(bytes).ok()).flatten() else {
            return Self { digest: unordered_sum(bytes), form: Form::Bytes(bytes.len()) };
        };

        let mut shape = BTreeMap::new();
        add_shape(&json, "", &mut shape);
        let is_whole = shape.len() < MAX_SHAPE_PATHS;
        Self { digest: digest_of(&json), form: Form::Json(shape, is_whole) }
    }

    pub(super) fn of_crash(fault: &str) -> Self {
        Self::of_text(Form::Crash, fault)
    }

    fn of_text(form: fn(String) -> Form, text: &str) -> Self {
        Self { digest: !unordered_sum(text.as_bytes()), form: form(shorten(text, MAX_TEXT_BYTES).to_owned()) }
    }

    pub(crate) fn is_like(&self, other: &Self) -> bool {
        self.digest == other.digest
    }

    /// The reason, if the backend could not decode the call.
    pub(super) fn malformation(&self) -> Option<&str> {
        if let Form::Refusal(reason) = &self.form { is_malformed_message(reason).then_some(reason) } else { None }
    }

    pub(super) fn is_json(&self) -> bool {
        matches!(self.form, Form::Json(..))
    }

    pub(super) fn crash(&self) -> Option<&str> {
        if let Form::Crash(fault) = &self.form { Some(fault) } else { None }
    }

    /// Says why a client that expects this answer might not understand a different one.
    pub(super) fn change_of_shape(&self, new: &Self) -> Option<String> {
        match (&self.form, &new.form) {
            (Form::Json(..) | Form::Bytes(_), Form::Refusal(reason)) => Some(format!("it is refused: {reason}")),
            (Form::Json(old, _), Form::Json(new, is_whole)) => {
                // Neither an empty list nor null has contents whose shape could differ.
                let is_within_value = |path: &str| {
                    let has_item = path.rfind("[]").is_none_or(|at| new.contains_key(&path[..at + 2]));
                    has_item && !path.match_indices(['.', '[']).any(|(at, _)| new.get(&path[..at]) == Some(&NULL))
                };
                old.iter().filter(|(_, old)| **old != NULL).find_map(|(path, old)| match new.get(path) {
                    Some(new) if new == old || *new == NULL => None,
                    Some(new) => Some(format!("its answer{path} is {new} instead of {old}")),
                    None => (*is_whole && is_within_value(path)).then(|| format!("its answer{path} is missing")),
                })
            }
            (Form::Json(..), Form::Bytes(size_bytes)) if *size_bytes <= MAX_PARSED_BYTES => {
                Some("its answer is no longer JSON".to_owned())
            }
            (Form::Bytes(old), Form::Bytes(new)) if old != new && *old <= MAX_PARSED_BYTES => {
                Some(format!("its answer has {new} bytes instead of {old}, so it might be of another type"))
            }
            _ => None,
        }
    }
}

fn add_shape(json: &Json, path: &str, shape: &mut BTreeMap<String, &'static str>) {
    let kind = match json {
        Json::Null => NULL,
        Json::Bool(_) => "a boolean",
        Json::Number(_) => "a number",
        Json::String(_) => "a string",
        Json::Array(_) => "a list",
        Json::Object(_) => "an object",
    };
    if shape.len() == MAX_SHAPE_PATHS || path.len() > MAX_TEXT_BYTES {
        return;
    }

    // The items of a tuple or of a list of variants share one path. The choice must not depend on their order.
    let known = shape.entry(path.to_owned()).or_insert(kind);
    *known = kind.min(known);
    match json {
        Json::Array(items) => {
            let path = format!("{path}[]");
            items.iter().for_each(|item| add_shape(item, &path, shape));
        }
        Json::Object(fields) => fields.iter().for_each(|(name, it)| add_shape(it, &format!("{path}.{name}"), shape)),
        _ => {}
    }
}

fn digest_of(json: &Json) -> u64 {
    let hash = |seed, number: u64| XxHash3_64::oneshot_with_seed(seed, &number.to_le_bytes());
    match json {
        Json::Number(number) if let Some(fraction) = number.as_f64().filter(|it| it.fract() != 0.0) => {
            XxHash3_64::oneshot(format!("{fraction:.FRACTION_DIGITS$e}").as_bytes())
        }
        // It can be the printed form of a hash table.
        Json::String(text) => unordered_sum(text.as_bytes()),
        Json::Array(items) => hash(1, items.iter().map(digest_of).fold(0, u64::wrapping_add)),
        Json::Object(fields) => {
            let of_field = |(name, value): (&String, _)| hash(XxHash3_64::oneshot(name.as_bytes()), digest_of(value));
            hash(2, fields.iter().map(of_field).fold(0, u64::wrapping_add))
        }
        scalar => XxHash3_64::oneshot(scalar.to_string().as_bytes()),
    }
}

/// A checksum of bytes that does not depend on their order.
pub(crate) fn unordered_sum<'a>(bytes: impl IntoIterator<Item = &'a u8>) -> u64 {
    let mixed = |byte: &u8| {
        let spread = (u64::from(*byte) + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (spread ^ (spread >> 29)).wrapping_mul(0xbf58_476d_1ce4_e5b9)
    };
    bytes.into_iter().map(mixed).fold(0, u64::wrapping_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(reply: &'static str) -> ReplySummary {
        ReplySummary::of(&Ok(reply.into()))
    }

    #[test]
    fn only_order_and_rounding_are_no_difference() {
        for (one, other, are_alike) in [
            (r#"{"a":[1,2],"b":null}"#, r#"{"b":null,"a":[2,1]}"#, true),
            ("0.30000000000000004", "0.3", true),
            ("one two", "two one", true),
            ("12", "21", false),
            ("0.1", "0.10001", false),
            (r#"{"a":1,"b":2}"#, r#"{"a":2,"b":1}"#, false),
            ("[[1,2],[3,4]]", "[[1,4],[3,2]]", false),
            ("[1,1]", "[1]", false),
        ] {
            assert_eq!(summary(one).is_like(&summary(other)), are_alike, "{one} and {other}");
        }
    }

    #[test]
    fn a_shape_may_gain_fields_but_not_lose_or_retype_them() {
        let change = |old, new| summary(old).change_of_shape(&summary(new));
        assert_eq!(change(r#"{"a":[{"b":1}],"c":null}"#, r#"{"a":[{"b":2,"d":3}]}"#), None);
        assert_eq!(change(r#"[{"b":1}]"#, "[]"), None);
        assert_eq!(change(r#"{"a":{"b":1}}"#, r#"{"a":null}"#), None);
        assert_eq!(change(r#"{"a":[{"b":1}]}"#, r#"{"a":[{"c":1}]}"#).unwrap(), "its answer.a[].b is missing");
        assert_eq!(change("1", r#""1""#).unwrap(), "its answer is a string instead of a number");
    }
}
