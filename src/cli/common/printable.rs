//! Escapes untrusted text for display. Keys, values and messages can contain control characters that a terminal would
//! interpret.

use std::borrow::Cow;
use std::fmt::Write as _;

use crate::util::text::{is_any_control, is_layout_control};

/// Escapes all control characters except line feeds and tabs.
pub(in crate::cli) fn for_terminal(text: &str) -> Cow<'_, str> {
    escape_where(text, |c| is_any_control(c) && !matches!(c, '\n' | '\t'))
}

/// Escapes only the controls of layout. In JSON, that changes no value.
pub(in crate::cli) fn without_layout_controls(text: &str) -> Cow<'_, str> {
    escape_where(text, is_layout_control)
}

fn escape_where(text: &str, needs_escape: impl Fn(char) -> bool + Copy) -> Cow<'_, str> {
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
        chunk.valid().chars().for_each(|c| if is_any_control(c) { escape(c, &mut out) } else { out.push(c) });
        chunk.invalid().iter().for_each(|byte| push(format_args!("\\x{byte:02x}"), &mut out));
    }
    out
}

fn escape(c: char, out: &mut String) {
    match c {
        '\n' | '\r' | '\t' => out.extend(c.escape_default()),
        _ if is_layout_control(c) => push(format_args!("\\u{:04x}", u32::from(c)), out),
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

    #[test]
    fn no_text_changes_the_direction_of_its_line() {
        let text = "\"a\u{202e}\u{5d0}\u{2066}\u{2028}\"";
        let escaped = "\"a\\u202e\u{5d0}\\u2066\\u2028\"";
        assert_eq!([&*for_terminal(text), &in_line(text.as_bytes()), &without_layout_controls(text)], [escaped; 3]);
        assert_eq!(serde_json::from_str::<String>(escaped).unwrap(), text.trim_matches('"'));
    }
}
