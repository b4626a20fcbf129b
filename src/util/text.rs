//! Bounds the size of strings.

/// Returns the longest prefix of at most `max_bytes` that ends at a character boundary. Replicated outcomes contain
/// such prefixes, so the result must not change.
pub(crate) fn shorten(text: &str, max_bytes: usize) -> &str {
    &text[..text.floor_char_boundary(max_bytes)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_character_is_split() {
        assert_eq!([0, 1, 2, 3, 4, 9].map(|max_bytes| shorten("aéb", max_bytes)), ["", "a", "a", "aé", "aéb", "aéb"]);
    }
}
