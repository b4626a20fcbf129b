//! The file of an import, which is read several times.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use super::error::DataError;
use super::format::Format;
use super::items::{Layout, Options};
use super::metadata::Metadata;
use crate::description::{Marks, Table};

pub(crate) struct Input {
    path: PathBuf,
    file: File,
    pub(crate) size_bytes: u64,
}

impl Input {
    /// Opens a file or a named pipe.
    pub(crate) fn open(path: &Path) -> Result<Self, DataError> {
        let file = File::open(path).map_err(|error| match error.kind() {
            ErrorKind::NotFound => DataError::Absent(format!("there is no file {}", path.display())),
            _ => DataError::Usage(format!("cannot open {}: {error}", path.display())),
        })?;
        match file.metadata() {
            Ok(metadata) if metadata.is_file() => Ok(Self { path: path.to_owned(), file, size_bytes: metadata.len() }),
            _ => Self::copy_of(path, file),
        }
    }

    /// Copies a pipe to a temporary file, since it can be read only once. `path` names it in messages.
    pub(crate) fn copy_of(path: &Path, mut pipe: impl Read) -> Result<Self, DataError> {
        let failed = |error: io::Error| {
            DataError::Failed(format!("cannot copy {} to a file in $TMPDIR: {error}", path.display()))
        };
        let mut file = tempfile::tempfile().map_err(failed)?;
        let size_bytes = io::copy(&mut pipe, &mut file).map_err(failed)?;
        Ok(Self { path: path.to_owned(), file, size_bytes })
    }

    /// The file, from its start.
    pub(crate) fn rewound(&self) -> Result<&File, DataError> {
        let mut file = &self.file;
        file.rewind().map_err(|error| DataError::Failed(format!("cannot read {}: {error}", self.path.display())))?;
        Ok(file)
    }

    /// Finds out what the file holds, and which of that goes into `table`.
    pub(crate) async fn layout<'a>(
        &self,
        format: Format,
        table: Option<&'a Table>,
        options: &Options,
    ) -> Result<Layout<'a>, DataError> {
        match (format, table) {
            (Format::Csv, None) => Err(DataError::CsvNeedsTable),
            (Format::Csv, Some(table)) => Ok(Layout::Csv(table, self.marks_of_csv(table, options.row_version)?)),
            (Format::Jsonl, None) => Ok(Layout::All),
            (Format::Jsonl, Some(table)) => Layout::of_lines(self.rewound()?, table).await.map_err(|reason| {
                DataError::Failed(format!("{}: {reason}; nothing was imported", self.path.display()))
            }),
        }
    }

    /// A line of CSV can still be valid without its end, and then has another value in its last cell.
    pub(crate) fn warning_of_cut_line(&self, format: Format) -> Option<String> {
        let mut file = &self.file;
        let mut last = [0];
        let read = file.seek(SeekFrom::End(-1)).and_then(|_| file.read_exact(&mut last));
        // Zero is the second byte of a line break in UTF-16.
        let is_unended = read.is_ok() && !b"\n\r\0".contains(&last[0]);
        (format == Format::Csv && is_unended && Metadata::path(&self.path).exists())
            .then(|| "unlike the export, the file does not end with a line break, so it might be cut off".to_owned())
    }

    fn marks_of_csv(&self, table: &Table, row_version: Option<u8>) -> Result<Marks, DataError> {
        let Some(Metadata { table: name, marks }) = Metadata::load(&self.path)? else {
            return match row_version {
                Some(version) if version < table.version => Err(DataError::Failed(format!(
                    "rows of version {version} can only be converted with their type, and there is no {}: copy it from \
                     the export; nothing was imported",
                    Metadata::path(&self.path).display()
                ))),
                _ => Ok(Marks::default()),
            };
        };
        match (marks.version.filter(|_| name == table.name), row_version) {
            // Other rows may have been saved under the file's name since, and must not be converted twice.
            (Some(version), None) if version < table.version => Err(DataError::Failed(format!(
                "{} says that the rows have version {version}, and the table {name} has version {}: convert them with \
                 --row-version {version}; nothing was imported",
                Metadata::path(&self.path).display(),
                table.version
            ))),
            (Some(version), given) if given.is_none_or(|given| given == version) => {
                Ok(Marks { ty: marks.ty.filter(|_| version != table.version), ..marks })
            }
            _ => Ok(Marks { last_id: marks.last_id, items: marks.items, ..Marks::default() }),
        }
    }
}
