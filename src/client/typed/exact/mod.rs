//! Keeps the encodings of messages from changing a value in silence. The SDK's `tests/json.rs` tests the rules.

mod check;
mod json;

use serde::Serialize;

use check::Format;

/// Encodes a value as JSON, unless it would arrive as another one.
pub(super) fn encode_json<T: Serialize>(value: &T) -> Result<Vec<u8>, String> {
    json::encode(value, warn)
}

/// Returns why JSON would change a value, if it would.
pub(super) fn check_json<T: Serialize>(value: &T) -> Result<(), String> {
    Format::Json { warn }.check(value)
}

/// Returns why bincode would change a value, if it would.
pub(super) fn check_bincode<T: Serialize>(value: &T) -> Result<(), String> {
    Format::Bincode.check(value)
}

fn warn(doubt: &str) {
    tracing::warn!("in a message to a cluster, {doubt}");
}
