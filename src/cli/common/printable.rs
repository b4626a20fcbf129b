//! Escapes untrusted text for display. Keys, values and messages can contain control characters that a terminal would
//! interpret.

use std::borrow::Cow;
use std::fmt::Write as _;

/// Escapes all control characters except line feeds and tabs.
pub(in crate::cli) fn for_terminal(text: &str) -> Cow<'_, str> {
    let needs_escape = |c: char| c.is_control() && !matches!(c, '\n' | '\t');
    if !text.contains(needs_escape) {
        return Cow::Borrowed(text);
    }
    let mut out = String::with_capacity(text.len() + 16);
    text.chars().for_each(|c| if needs_escape(c) { escape(c, &mut out) } else { out.push(c) });
    Cow::Owned(out)
}

/// Formats bytes for use within one line, escaping control characters and invalid UTF-8.
pub(in crate::cli) fn in_line(bytes: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        chunk.valid().chars().for_each(|c| if c.is_control() { escape(c, &mut out) } else { out.push(c) });
        chunk.invalid().iter().for_each(|byte| push(format_args!("\\x{byte:02x}"), &mut out));
    }
    out
}

fn escape(c: char, out: &mut String) {
    match c {
        '\n' | '\r' | '\t' => out.extend(c.escape_default()),
        _ => push(format_args!("\\x{:02x}", u32::from(c)), out),
    }
}

fn push(text: std::fmt::Arguments<'_>, out: &mut String) {
    out.write_fmt(text).expect("writing to a string cannot fail");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped_except_line_feeds_and_tabs() {
        assert_eq!(for_terminal("a\tb\nc\u{e9}\\"), "a\tb\nc\u{e9}\\");
        assert_eq!(for_terminal("\u{1b}[31m\r\u{9b}2J\u{7f}"), "\\x1b[31m\\r\\x9b2J\\x7f");
    }

    #[test]
    fn an_entry_stays_on_its_line() {
        assert_eq!(in_line("a\tb\nc\u{1b}\u{e9}".as_bytes()), "a\\tb\\nc\\x1b\u{e9}");
        assert_eq!(in_line(b"\xff\x00a"), "\\xff\\x00a");
    }
}
