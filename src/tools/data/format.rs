//! The formats of files.

use std::path::Path;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    /// One JSON object per line.
    Jsonl,
    /// One table, with a header.
    Csv,
}

impl Format {
    /// The format that a file's name implies.
    pub(crate) fn of_file(path: &Path) -> Self {
        let is_csv = |extension: &std::ffi::OsStr| ["csv", "tsv"].iter().any(|it| extension.eq_ignore_ascii_case(it));
        if path.extension().is_some_and(is_csv) { Self::Csv } else { Self::Jsonl }
    }
}
