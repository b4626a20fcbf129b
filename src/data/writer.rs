//! Writes items as JSON lines or CSV, to standard output or to a file.

use std::io::{self, ErrorKind, IsTerminal as _, Write as _};
use std::path::Path;

use serde_json::Value;

use super::cells::Columns;
use super::csv;
use crate::cli::common::output::Failure;
use crate::cli::common::printable;
use crate::store::BackupFile;

/// How much text is collected before it is written, in bytes.
const BUFFER_BYTES: usize = 256 << 10;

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
    StandardOutput,
    /// The reader of standard output, such as `head`, has left.
    Closed,
}

impl Writer {
    pub(crate) fn to_standard_output(columns: Option<Columns>) -> Self {
        Self::new(Target::StandardOutput, columns, ',', "")
    }

    pub(crate) fn to_file(path: &Path, columns: Option<Columns>) -> Result<Self, Failure> {
        let separator = if path.extension().is_some_and(|it| it.eq_ignore_ascii_case("tsv")) { '\t' } else { ',' };
        // Keep a symbolic link, and replace the file that it points to.
        let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
        if path.exists() && !path.is_file() {
            return Err(Failure::usage(format!("{} is not a file; `-` writes to standard output", path.display())));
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

    pub(crate) fn is_terminal(&self) -> bool {
        matches!(self.target, Target::StandardOutput) && io::stdout().is_terminal()
    }

    pub(crate) fn write(&mut self, item: &Value) -> Result<(), Failure> {
        match &self.columns {
            Some(columns) => {
                csv::write_record(&columns.cells(item).map_err(Failure::failed)?, self.separator, &mut self.buffer)
            }
            None => self.buffer.extend([&item.to_string(), "\n"]),
        }
        if self.buffer.len() >= BUFFER_BYTES { self.flush() } else { Ok(()) }
    }

    pub(crate) fn finish(mut self) -> Result<(), Failure> {
        self.flush()?;
        if let Target::File(file) = self.target {
            file.publish()?;
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), Failure> {
        let mut text = std::mem::take(&mut self.buffer);
        if self.is_terminal() {
            text = printable::for_terminal(&text).into_owned();
        }
        match &mut self.target {
            Target::File(file) => file.write(text.as_bytes())?,
            Target::StandardOutput => match io::stdout().write_all(text.as_bytes()).and_then(|()| io::stdout().flush())
            {
                Err(error) if error.kind() == ErrorKind::BrokenPipe => self.target = Target::Closed,
                written => written.map_err(|error| Failure::failed(format!("cannot write the output: {error}")))?,
            },
            Target::Closed => {}
        }
        Ok(())
    }
}
