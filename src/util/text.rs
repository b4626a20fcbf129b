//! Bounds the size of strings, and finds the characters that disguise them.

/// Returns the longest prefix of at most `max_bytes` that ends at a character boundary. Replicated outcomes contain
/// such prefixes, so the result must not change.
pub(crate) fn shorten(text: &str, max_bytes: usize) -> &str {
    &text[..text.floor_char_boundary(max_bytes)]
}

/// Whether a character is white space or a byte order mark, which surround a value that was read from a file.
pub(crate) fn is_blank(c: char) -> bool {
    c.is_whitespace() || c == '\u{feff}'
}

/// Strips surrounding spaces, line endings and quotes from the value of a setting. Some programs that read environment
/// variables from a file keep them.
#[cfg(feature = "client")]
pub(crate) fn plain(text: &str) -> &str {
    // Word processors substitute the typographic ones.
    const QUOTES: [(char, char); 6] = [
        ('"', '"'),
        ('\'', '\''),
        ('\u{201c}', '\u{201d}'),
        ('\u{201e}', '\u{201c}'),
        ('\u{2018}', '\u{2019}'),
        ('\u{ab}', '\u{bb}'),
    ];

    let text = text.trim_matches(is_blank);
    let inside = |(left, right)| text.strip_prefix(left)?.strip_suffix(right);
    QUOTES.into_iter().find_map(inside).unwrap_or(text).trim()
}

/// Whether a character is one of Unicode's bidirectional controls or line separators, which can make a line read as
/// another. [`char::is_control`] does not cover them.
#[cfg(feature = "client")]
pub(crate) fn is_layout_control(c: char) -> bool {
    matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Whether a character of untrusted text must not reach a log or a terminal.
#[cfg(feature = "client")]
pub(crate) fn is_any_control(c: char) -> bool {
    c.is_control() || is_layout_control(c)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_character_is_split() {
        assert_eq!([0, 1, 2, 3, 4, 9].map(|max_bytes| shorten("aéb", max_bytes)), ["", "a", "a", "aé", "aéb", "aéb"]);
    }
}
