//! Child processes that are killed when dropped, and the directory for their files.

use std::fs::File;
use std::net::{TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use tempfile::TempDir;
use zraft_test_support::usage;

/// Maximum time that a system may take to start.
pub const MAX_WAIT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(100);

/// A temporary directory for all files of a run.
pub struct RunDir(TempDir);

impl RunDir {
    /// Creates the directory under `target/`, so that the systems write to that disk.
    pub fn new() -> Self {
        let above = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target");
        std::fs::create_dir_all(&above).expect("target/ can be made");
        Self(TempDir::with_prefix_in("compare-", above).expect("a directory can be made in target/"))
    }

    /// Creates a subdirectory.
    pub fn make(&self, name: &str) -> PathBuf {
        let path = self.0.path().join(name);
        std::fs::create_dir_all(&path).expect("a directory can be made");
        path
    }
}

/// A process that is killed when this is dropped.
pub struct Process(Child);

impl Process {
    /// Starts a process and redirects its output to the file `log` in `dir`.
    pub fn start(command: &mut Command, dir: &Path) -> Self {
        let log = File::create(dir.join("log")).expect("a log can be written");
        let errors = log.try_clone().expect("a log can be shared");
        let child = command.stdin(Stdio::null()).stdout(log).stderr(errors).spawn();
        Self(child.unwrap_or_else(|error| panic!("{command:?} does not start: {error}")))
    }

    /// Returns a handle for reading the process's memory use and CPU time.
    pub fn usage(&self) -> usage::Process {
        usage::Process(self.0.id())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process might have already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns another port that is free for both TCP and UDP. It is not ephemeral, so no connection takes it meanwhile.
pub fn free_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    loop {
        let port = 10_000 + NEXT.fetch_add(1, Ordering::Relaxed) % 20_000;
        if TcpListener::bind(("127.0.0.1", port)).is_ok() && UdpSocket::bind(("127.0.0.1", port)).is_ok() {
            return port;
        }
    }
}

/// Polls `find` until it returns a value.
pub fn until_some<T>(what: &str, mut find: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + MAX_WAIT;
    loop {
        if let Some(found) = find() {
            return found;
        }
        assert!(Instant::now() < deadline, "{what} took more than {MAX_WAIT:?}");
        std::thread::sleep(POLL);
    }
}

/// Creates a runtime for requests before and after a load.
pub fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime can be made")
}
