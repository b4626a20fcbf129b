//! The sources and destinations of backups: files, standard input and standard output.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read, Write as _};
use std::path::Path;

use bytes::Bytes;
use tokio::sync::mpsc;

use crate::cli::common::output::Failure;
use crate::cli::operate::backup::contents::Contents;
use crate::store::{BackupError, BackupFile};

/// Maximum number of chunks buffered between the network and the disk. Each holds at most half a megabyte.
pub(in crate::cli) const CHUNKS_AHEAD: usize = 4;

/// The name of standard input and standard output.
const STANDARD: &str = "-";

const READ_BYTES: u64 = 256 << 10;

/// The destination of a backup.
pub(in crate::cli) enum Target {
    File(Box<BackupFile>),
    StandardOutput,
}

impl Target {
    pub(in crate::cli) fn open(path: &Path) -> Result<Self, Failure> {
        if path == Path::new(STANDARD) {
            return match io::stdout().is_terminal() {
                true => Err(Failure::usage("a backup is binary data: specify a file, or redirect standard output")),
                false => Ok(Self::StandardOutput),
            };
        }
        // Keep a symbolic link, and replace the file that it points to.
        let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
        if path.exists() && !path.is_file() {
            let path = path.display();
            return Err(Failure::usage(format!("{path} is not a file; `-` writes the backup to standard output")));
        }
        Ok(Self::File(Box::new(BackupFile::create(&path)?)))
    }

    fn write(&mut self, chunk: &[u8]) -> Result<(), String> {
        match self {
            Self::File(file) => file.write(chunk).map_err(|error| error.to_string()),
            Self::StandardOutput => {
                io::stdout().write_all(chunk).map_err(|error| format!("cannot write to standard output: {error}"))
            }
        }
    }

    /// Writes a backup, and verifies it on this thread while another thread waits for the disk. The file appears only
    /// if the backup is complete.
    pub(in crate::cli) fn receive(mut self, mut chunks: mpsc::Receiver<Bytes>) -> Result<Contents, Failure> {
        let (written, contents) = std::thread::scope(|scope| {
            let (sender, to_write) = std::sync::mpsc::sync_channel::<Bytes>(CHUNKS_AHEAD);
            let writing = scope.spawn(|| to_write.into_iter().try_for_each(|chunk| self.write(&chunk)));
            let contents = Contents::read("saving the backup", None, || {
                let chunk = chunks.blocking_recv();
                let passed_on = chunk.iter().try_for_each(|chunk| sender.send(chunk.clone()));
                passed_on.map(|()| chunk).map_err(|_| "it could not be written".to_owned())
            });
            drop(sender);
            (writing.join(), contents)
        });
        // A failed write also makes the check fail, so report the write error first.
        written.unwrap_or_else(|_| Err("writing the backup panicked".to_owned())).map_err(Failure::failed)?;
        let contents = contents.map_err(|error| match error {
            BackupError::Source(reason) => Failure::failed(reason),
            error => Failure::failed(format!("no backup was saved, because the received data is invalid: {error}")),
        })?;
        match self {
            Self::File(file) => file.publish()?,
            Self::StandardOutput => {
                let flushed = io::stdout().flush();
                flushed.map_err(|error| Failure::failed(format!("cannot write to standard output: {error}")))?;
            }
        }
        Ok(contents)
    }
}

/// The source of a backup.
pub(in crate::cli) struct Input {
    reader: Box<dyn Read + Send>,
    /// Unknown for standard input.
    pub(in crate::cli) size_bytes: Option<u64>,
}

impl Input {
    pub(in crate::cli) fn open(path: &Path) -> Result<Self, Failure> {
        if path == Path::new(STANDARD) {
            return Ok(Self { reader: Box::new(io::stdin()), size_bytes: None });
        }
        let opened = File::open(path).and_then(|file| Ok((file.metadata()?, file)));
        match opened {
            Ok((metadata, _)) if metadata.is_dir() => {
                Err(Failure::usage(format!("{} is a directory, not a backup", path.display())))
            }
            Ok((metadata, file)) => {
                Ok(Self { reader: Box::new(file), size_bytes: metadata.is_file().then_some(metadata.len()) })
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Err(Failure::absent(format!("there is no file {}", path.display())))
            }
            Err(error) => Err(Failure::usage(format!("cannot open {}: {error}", path.display()))),
        }
    }

    /// Returns the next chunk, or `None` at the end.
    pub(in crate::cli) fn next(&mut self) -> Result<Option<Bytes>, String> {
        let mut chunk = Vec::new();
        self.reader.by_ref().take(READ_BYTES).read_to_end(&mut chunk).map_err(|error| error.to_string())?;
        Ok((!chunk.is_empty()).then(|| chunk.into()))
    }
}
