//! Starts the processes of a run, and holds the directory for their files.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;
use zraft_test_support::launch::ChildProcess;

/// Maximum time that a system may take to answer.
pub const MAX_WAIT: Duration = Duration::from_secs(60);

/// A temporary directory for all files of a run.
pub struct RunDir(TempDir);

impl RunDir {
    /// Creates the directory under `target/`, so that the systems write to that disk.
    pub fn new() -> Self {
        let above = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target");
        std::fs::create_dir_all(&above).expect("target/ can be made");
        Self(TempDir::with_prefix_in("compare-", above).expect("a directory can be made in target/"))
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Creates a subdirectory.
    pub fn make(&self, name: &str) -> PathBuf {
        let path = self.0.path().join(name);
        std::fs::create_dir_all(&path).expect("a directory can be made");
        path
    }
}

/// Starts a process and redirects its output to the file `log` in `dir`.
pub fn spawn(command: &mut Command, dir: &Path) -> ChildProcess {
    let log = File::create(dir.join("log")).expect("a log can be written");
    let errors = log.try_clone().expect("a log can be shared");
    let child = ChildProcess::spawn(command.stdin(Stdio::null()).stdout(log).stderr(errors));
    child.unwrap_or_else(|error| panic!("{command:?} does not start: {error}"))
}
