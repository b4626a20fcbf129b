//! Assembles the lines that a guest prints in parts.

use std::borrow::Cow;

/// Maximum length of a line of guest output, in bytes. Longer lines are truncated.
pub(in crate::wasm) const MAX_LINE_BYTES: usize = 1024;

/// Splits a stream of output into lines.
#[derive(Debug, Default)]
pub(in crate::wasm) struct LineBuffer {
    unfinished: Vec<u8>,
}

impl LineBuffer {
    /// Adds a part of a line. Returns the line if the part ends with a line break. It might end with white space.
    pub(in crate::wasm) fn feed<'a>(&mut self, part: &'a [u8]) -> Option<Cow<'a, str>> {
        let last = part.strip_suffix(b"\n");
        if let Some(whole) = last.filter(|_| self.unfinished.is_empty()) {
            return Some(String::from_utf8_lossy(&whole[..whole.len().min(MAX_LINE_BYTES)]));
        }
        self.extend(last.unwrap_or(part));
        last.map(|_| self.take().into())
    }

    pub(in crate::wasm) fn finish(&mut self) -> Option<String> {
        (!self.unfinished.is_empty()).then(|| self.take())
    }

    pub(in crate::wasm) fn is_empty(&self) -> bool {
        self.unfinished.is_empty()
    }

    fn extend(&mut self, part: &[u8]) {
        let room = MAX_LINE_BYTES.saturating_sub(self.unfinished.len());
        self.unfinished.extend_from_slice(&part[..part.len().min(room)]);
    }

    fn take(&mut self) -> String {
        let line = std::mem::take(&mut self.unfinished);
        String::from_utf8_lossy(&line).trim_end().to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_assembled_and_bounded() {
        let mut lines = LineBuffer::default();
        assert_eq!(lines.feed(b"one"), None);
        assert_eq!(lines.feed(b" two\r\n").as_deref(), Some("one two"));
        assert_eq!(lines.feed(b"\xff"), None);
        assert_eq!(lines.finish().as_deref(), Some("\u{fffd}"));
        assert_eq!(lines.finish(), None);
        let long = [vec![b'x'; 3 * MAX_LINE_BYTES], vec![b'\n']].concat();
        assert_eq!(lines.feed(&long).unwrap().len(), MAX_LINE_BYTES);
    }
}
