//! Decodes text files as editors save them: in UTF-8 or UTF-16, with or without a byte order mark, and with any line
//! endings.

/// The encoding of a text file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    Utf8,
    Utf16Le,
    Utf16Be,
}

impl Encoding {
    /// Recognizes the encoding by the first two bytes. Without a byte order mark, it relies on the first character,
    /// which is ASCII in all files that zraft reads.
    pub(crate) fn detect(start: &[u8]) -> Self {
        match start {
            [0xff, 0xfe, ..] | [1..=u8::MAX, 0, ..] => Self::Utf16Le,
            [0xfe, 0xff, ..] | [0, 1..=u8::MAX, ..] => Self::Utf16Be,
            _ => Self::Utf8,
        }
    }

    /// Returns `None` if the bytes are invalid in this encoding. Keeps byte order marks.
    pub(crate) fn decode(self, bytes: Vec<u8>) -> Option<String> {
        let unit: fn([u8; 2]) -> u16 = match self {
            Self::Utf8 => return String::from_utf8(bytes).ok(),
            Self::Utf16Le => u16::from_le_bytes,
            Self::Utf16Be => u16::from_be_bytes,
        };
        let (pairs, []) = bytes.as_chunks::<2>() else { return None };
        char::decode_utf16(pairs.iter().copied().map(unit)).map(Result::ok).collect()
    }
}

/// Converts the content of a text file to UTF-8 with line feeds and without byte order marks.
///
/// # Errors
/// A description of the problem, to be printed after the file's name.
pub(crate) fn decode(bytes: &[u8]) -> Result<String, &'static str> {
    let text = Encoding::detect(bytes).decode(bytes.to_vec());
    let text = text.ok_or("it is neither UTF-8 nor UTF-16: save it as UTF-8")?;
    let lines = text.replace("\r\n", "\n").replace('\r', "\n");
    // Concatenated files have byte order marks in the middle.
    Ok(lines.trim_start_matches('\u{feff}').replace("\n\u{feff}", "\n"))
}

/// Decodes a PEM file like [`decode`], and repairs it. RFC 7468 requires lines without surrounding spaces, and five
/// hyphens at both ends of a label. Pasted text often has spaces, and word processors turn hyphens into dashes; a
/// certificate with such a label would be silently skipped.
///
/// # Errors
/// A description of the problem, to be printed after the file's name.
pub(crate) fn decode_pem(bytes: &[u8]) -> Result<String, &'static str> {
    let is_dash = |c: char| matches!(c, '-' | '\u{2010}'..='\u{2015}' | '\u{2212}');
    let line = |line: &str| {
        let line = line.trim();
        let label = line.strip_prefix(is_dash).and_then(|rest| rest.strip_suffix(is_dash));
        let label = label.map(|label| label.trim_matches(is_dash).split_whitespace().collect::<Vec<_>>().join(" "));
        let label = label.filter(|label| label.starts_with("BEGIN ") || label.starts_with("END "));
        label.map_or_else(|| line.to_owned(), |label| format!("-----{label}-----")) + "\n"
    };
    Ok(decode(bytes)?.lines().flat_map(split_joined_labels).flat_map(unfold).map(line).collect())
}

/// Separates the labels that `cat` puts on one line if a file does not end with a line feed.
fn split_joined_labels(line: &str) -> Vec<&str> {
    match line.find("-----BEGIN ") {
        Some(at) if line.trim_start().starts_with("-----END ") => {
            vec![line[..at].trim_end_matches('\u{feff}'), &line[at..]]
        }
        _ => vec![line],
    }
}

/// Restores the lines of a section that has lost its line feeds, as in an environment variable or a form.
fn unfold(line: &str) -> Vec<&str> {
    let is_folded = line.trim_start().starts_with("-----BEGIN ") && line.contains("-----END ");
    if !is_folded {
        return vec![line];
    }

    let mut lines = Vec::new();
    let mut rest = line;
    while let Some(start) = rest.find("-----")
        && let Some(length) = rest[start + 5..].find("-----")
    {
        let end = start + length + 10;
        lines.extend(rest[..start].split("\\n").flat_map(str::split_whitespace).chain([&rest[start..end]]));
        rest = &rest[end..];
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_the_same_in_every_encoding_and_with_every_line_end() {
        let text = "a = \"é\"\nb = 1\n";
        for saved in [text.to_owned(), text.replace('\n', "\r\n"), text.replace('\n', "\r")] {
            let little: Vec<u8> = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big: Vec<u8> = saved.encode_utf16().flat_map(u16::to_be_bytes).collect();
            let files = [
                saved.clone().into_bytes(),
                [b"\xef\xbb\xbf", saved.as_bytes()].concat(),
                [b"\xff\xfe", &little[..]].concat(),
                [b"\xfe\xff", &big[..]].concat(),
                little,
                big,
            ];
            for file in files {
                assert_eq!(decode(&file).as_deref(), Ok(text), "{file:?}");
            }
        }
        assert_eq!(decode("\u{feff}a\n\u{feff}b".as_bytes()).as_deref(), Ok("a\nb"));
        assert_eq!(decode(b"").as_deref(), Ok(""));
    }

    #[test]
    fn labels_of_pem_files_survive_word_processors_and_copying() {
        let pem = "-----BEGIN X509 CRL-----\nAA-A\n-----END X509 CRL-----\n";
        for saved in [
            pem.to_owned(),
            pem.replace('\n', " \n  "),
            pem.replace("-----", "\u{2014}\u{2013}-"),
            pem.replace(' ', "\u{a0}"),
            pem.replace('\n', " "),
            pem.replace('\n', ""),
            pem.replace('\n', "\\n"),
        ] {
            assert_eq!(decode_pem(saved.as_bytes()).unwrap().trim_end(), pem.trim_end(), "{saved}");
        }
        for between in ["", " ", "\u{feff}"] {
            assert_eq!(decode_pem([pem.trim_end(), between, pem].concat().as_bytes()), Ok(pem.repeat(2)));
        }
        let other = "issued - by - hand\n-\n--- BEGINNING ---\n";
        assert_eq!(decode_pem(other.as_bytes()).as_deref(), Ok(other));
    }

    #[test]
    fn other_encodings_are_refused() {
        // ISO 8859-1, and truncated UTF-16.
        assert!(decode(b"caf\xe9").is_err());
        assert!(decode(b"\xff\xfea\0b").is_err());
    }
}
