//! Sanitizes text that the other side of a connection has chosen.

use crate::util::text::is_any_control;

/// Truncates text from the other side and strips control characters, so that it is safe for logs and terminals.
pub(super) fn printable(reason: &[u8]) -> String {
    const MAX_REASON_CHARS: usize = 300;
    String::from_utf8_lossy(reason).chars().filter(|c| !is_any_control(*c)).take(MAX_REASON_CHARS).collect()
}
