//! Writes items as JSON lines or CSV, to a stream or to a file.

use std::io::{self, ErrorKind};
use std::path::Path;

use serde_json::Value;

use super::cells::Columns;
use super::csv;
use super::error::DataError;
use crate::store::BackupFile;

/// How much text is collected before it is written, in bytes.
const BUFFER_BYTES: usize = 256 << 10;

/// Writes text to a stream, such as standard output, and flushes that.
pub(crate) type Print = fn(&str) -> io::Result<()>;

pub(crate) struct Writer {
    target: Target,
    /// `None` for JSON lines.
    columns: Option<Columns>,
    separator: char,
    buffer: String,
}

enum Target {
    /// Appears under its name only once it is complete and durable.
    File(Box<BackupFile>),
    Stream(Print),
    /// The reader of the stream, such as `head`, has left.
    Closed,
}

impl Writer {
    pub(crate) fn to_stream(print: Print, columns: Option<Columns>) -> Self {
        Self::new(Target::Stream(print), columns, ',', "")
    }

    pub(crate) fn to_file(path: &Path, columns: Option<Columns>) -> Result<Self, DataError> {
        let separator = if path.extension().is_some_and(|it| it.eq_ignore_ascii_case("tsv")) { '\t' } else { ',' };
        // Keep a symbolic link, and replace the file that it points to.
        let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
        if path.exists() && !path.is_file() {
            return Err(DataError::Usage(format!("{} is not a file; `-` writes to standard output", path.display())));
        }
        // Without a byte order mark, Excel does not read CSV as UTF-8.
        let start = if columns.is_some() { "\u{feff}" } else { "" };
        Ok(Self::new(Target::File(Box::new(BackupFile::create_ordinary(&path)?)), columns, separator, start))
    }

    fn new(target: Target, columns: Option<Columns>, separator: char, start: &str) -> Self {
        let mut buffer = start.to_owned();
        if let Some(columns) = &columns {
            csv::write_record(&columns.header(), separator, &mut buffer);
        }
        Self { target, columns, separator, buffer }
    }

    pub(crate) fn is_open(&self) -> bool {
        !matches!(self.target, Target::Closed)
    }

    pub(crate) fn is_file(&self) -> bool {
        matches!(self.target, Target::File(_))
    }

    pub(super) fn is_csv(&self) -> bool {
        self.columns.is_some()
    }

    pub(crate) fn write(&mut self, item: &Value) -> Result<(), DataError> {
        match &self.columns {
            Some(columns) => {
                csv::write_record(&columns.cells(item).map_err(DataError::Failed)?, self.separator, &mut self.buffer)
            }
            None => self.buffer.extend([&item.to_string(), "\n"]),
        }
        self.flush_if_full()
    }

    /// Writes a part of an item that is too large to be a [`Value`].
    pub(crate) fn write_text(&mut self, text: &str) -> Result<(), DataError> {
        self.buffer.push_str(text);
        self.flush_if_full()
    }

    pub(crate) fn finish(mut self) -> Result<(), DataError> {
        self.flush()?;
        if let Target::File(file) = self.target {
            file.publish()?;
        }
        Ok(())
    }

    fn flush_if_full(&mut self) -> Result<(), DataError> {
        if self.buffer.len() >= BUFFER_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), DataError> {
        let text = std::mem::take(&mut self.buffer);
        match &mut self.target {
            Target::File(file) => file.write(text.as_bytes())?,
            Target::Stream(print) => match print(&text) {
                Err(error) if error.kind() == ErrorKind::BrokenPipe => self.target = Target::Closed,
                written => written.map_err(|error| DataError::Failed(format!("cannot write the output: {error}")))?,
            },
            Target::Closed => {}
        }
        Ok(())
    }
}
