//! The command or query that `zraft bench --write` or `--query` sends repeatedly.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use bytes::Bytes;

/// The placeholders. That of services, `{}`, is an empty object in JSON.
const KEY: &str = "{key}";
const UNIQUE: &str = "{unique}";

/// Starts at the time in microseconds, so that a later run repeats no number, and JavaScript can still read it.
static NEXT_UNIQUE: LazyLock<AtomicU64> =
    LazyLock::new(|| AtomicU64::new(SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_micros() as u64)));

/// The text of a message, as on the command line.
#[derive(Clone, Debug)]
pub(super) enum Message {
    Fixed(Bytes),
    WithPlaceholders(String),
}

impl Message {
    pub(super) fn new(text: &str) -> Self {
        if text.contains(KEY) || text.contains(UNIQUE) {
            Self::WithPlaceholders(text.to_owned())
        } else {
            Self::Fixed(Bytes::copy_from_slice(text.as_bytes()))
        }
    }

    /// Returns the bytes of the next request, which uses this key.
    pub(super) fn next(&self, key: u64) -> Bytes {
        match self {
            Self::Fixed(data) => data.clone(),
            Self::WithPlaceholders(text) => {
                let unique = NEXT_UNIQUE.fetch_add(1, Ordering::Relaxed);
                text.replace(KEY, &key.to_string()).replace(UNIQUE, &unique.to_string()).into()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn each_request_has_its_key_and_a_number_of_its_own() {
        let message = Message::new(r#"{"item": "i{key}", "order": {unique}, "options": {}}"#);
        let [first, second] = [7, 8].map(|key| serde_json::from_slice::<Value>(&message.next(key)).unwrap());

        assert_eq!([&first["item"], &second["item"], &first["options"]], [&json!("i7"), &json!("i8"), &json!({})]);
        assert!(first["order"].as_u64().unwrap() < second["order"].as_u64().unwrap());
        assert_eq!(Message::new("{}").next(7), "{}");
    }
}
