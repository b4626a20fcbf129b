//! Escapes untrusted text for use in generated code.

/// Returns a JSON string literal, which TypeScript and Python interpret identically.
pub(super) fn quoted(text: &str) -> String {
    let escaped = |c: char| if is_misleading(c) { format!("\\u{:04x}", u32::from(c)) } else { c.to_string() };
    serde_json::Value::from(text).to_string().chars().map(escaped).collect()
}

/// Splits an author's comment into sanitized lines.
pub(super) fn comment_lines(text: &str) -> Vec<String> {
    let text = text.replace("\r\n", "\n").replace(|c| c != '\n' && is_misleading(c), " ");
    text.trim().lines().map(|line| line.trim_end().to_owned()).collect()
}

/// Whether a character ends a line in some languages only, or changes the order in which a line is shown.
pub(super) fn is_misleading(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{feff}')
}
