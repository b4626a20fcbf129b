//! Sanitizes text that the other side of a connection has chosen.

/// Truncates text from the other side and strips control characters, so that it is safe for logs and terminals.
pub(super) fn printable(reason: &[u8]) -> String {
    const MAX_REASON_CHARS: usize = 300;
    String::from_utf8_lossy(reason).chars().filter(|c| !c.is_control()).take(MAX_REASON_CHARS).collect()
}
