//! Writes JSON text of a bounded size.
//!
//! JSON repeats the names of fields, so it can be any number of times larger than the encoding that it shows.

use std::io;

use serde::Serialize;
use serde_json::Value as Json;

use crate::interface::ValueError;

/// Maximum size of the JSON that a node writes for a reply, or for the events of one entry.
#[cfg(feature = "server")]
pub(crate) const MAX_JSON_TEXT_BYTES: usize = 128 << 20;

/// A larger text is measured before it is written. So refusing it takes little memory, and its buffer never grows.
const MAX_UNMEASURED_BYTES: usize = 8 << 20;

/// Enough for most texts.
const INITIAL_BYTES: usize = 128;

/// Writes a value as JSON. Fails if that exceeds `max_bytes`.
pub(crate) fn to_text(value: &impl Serialize, max_bytes: usize) -> Result<String, ValueError> {
    let write = |capacity, kept_bytes| {
        let mut out = Output { text: Vec::with_capacity(capacity), size_bytes: 0, kept_bytes, max_bytes };
        serde_json::to_writer(&mut out, value).map_err(|error| ValueError::new(error.to_string()))?;
        Ok::<_, ValueError>(out)
    };

    let Output { mut text, size_bytes, .. } = write(INITIAL_BYTES, MAX_UNMEASURED_BYTES)?;
    if text.len() < size_bytes {
        drop(text);
        text = write(size_bytes, size_bytes)?.text;
    }
    Ok(String::from_utf8(text).expect("JSON is UTF-8"))
}

/// Writes an object with one more member, whose value is JSON text. Names are sorted, as in all other objects.
pub(crate) fn with_member(object: &Json, name: &str, value: &str) -> String {
    let mut before = String::new();
    let mut after = String::new();
    for (other, value) in object.as_object().expect("only an object has members") {
        let member = format!("{}:{value}", Json::from(other.as_str()));
        if other.as_str() < name {
            before.extend([&member, ","]);
        } else {
            after.extend([",", &member]);
        }
    }
    ["{", &before, &Json::from(name).to_string(), ":", value, &after, "}"].concat()
}

/// Keeps up to `kept_bytes`, and only counts the rest.
struct Output {
    text: Vec<u8>,
    size_bytes: usize,
    kept_bytes: usize,
    max_bytes: usize,
}

impl io::Write for Output {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.size_bytes += bytes.len();
        if self.size_bytes > self.max_bytes {
            return Err(io::Error::other("it is too large as JSON: split it into smaller parts"));
        }
        if self.size_bytes <= self.kept_bytes {
            self.text.extend_from_slice(bytes);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_text_is_whole_up_to_its_limit() {
        for length in [1, MAX_UNMEASURED_BYTES] {
            let string = "x".repeat(length);
            assert!(to_text(&string, length + 2) == Ok(format!("\"{string}\"")));
            assert!(to_text(&string, length + 1).is_err());
        }
    }

    #[test]
    fn a_member_is_added_in_its_place() {
        for name in ["a", "c\"", "e"] {
            for mut object in [json!({}), json!({ "b": 1, "d": "x" })] {
                let text = with_member(&object, name, "[7]");
                object[name] = json!([7]);
                assert_eq!(text, object.to_string());
            }
        }
    }
}
