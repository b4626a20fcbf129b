//! What all launchers of nodes have in common: the configuration, the ports and the processes.

use std::fs::{self, Permissions};
use std::io;
use std::net::{TcpListener, UdpSocket};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Child, Command, ExitStatus};
use std::sync::atomic::{AtomicU16, Ordering};

use crate::waiting::until;
use crate::{shell, usage};

/// Returns the lines that every node's configuration file needs. `certs` is the directory that `zraft cert` has written
/// to. A relative path starts at that file.
pub fn node_config(address: &str, log_dir: &Path, certs: &Path) -> String {
    let stem = address.replace(':', "-");
    format!(
        "node = \"{address}\"\nlog_dir = \"{log_dir}\"\nca = \"{certs}/ca.pem\"\ncert = \"{certs}/{stem}.pem\"\n\
         key = \"{certs}/{stem}-key.pem\"\n",
        log_dir = log_dir.display(),
        certs = certs.display(),
    )
}

/// Saves the certificate of a client's name or a node's address, as `zraft cert` does.
pub fn save_certificate(certs: &Path, name: &str, cert_pem: &str, key_pem: &str) {
    let stem = name.replace(':', "-");
    fs::write(certs.join(format!("{stem}.pem")), cert_pem).unwrap();

    let key = certs.join(format!("{stem}-key.pem"));
    fs::write(&key, key_pem).unwrap();
    fs::set_permissions(key, Permissions::from_mode(0o600)).unwrap();
}

/// Returns a port that is free for UDP and TCP. It is not ephemeral, so it stays free while its node is down.
pub fn free_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    // Concurrent test processes start at different ports.
    let begin = u16::try_from(std::process::id() % 500).unwrap() * 40;
    loop {
        let port = 10_000 + (begin + NEXT.fetch_add(1, Ordering::Relaxed)) % 20_000;
        if UdpSocket::bind(("127.0.0.1", port)).is_ok() && TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return port;
        }
    }
}

/// Sends SIGSTOP, and waits for its effect. Until one of the process's threads gets a CPU to take the signal, the others
/// keep running.
pub fn pause(process: u32) -> Result<(), String> {
    let process = process.to_string();
    shell::run("kill", &["-STOP", &process])?;

    let has_stopped = |state: String| state.trim_start().starts_with(['T', 't', 'Z']);
    until("the process has stopped", || shell::run("ps", &["-o", "stat=", "-p", &process]).map_or(true, has_stopped));
    Ok(())
}

/// A process that is killed when this is dropped.
pub struct ChildProcess(Child);

impl ChildProcess {
    pub fn spawn(command: &mut Command) -> io::Result<Self> {
        command.spawn().map(Self)
    }

    pub fn id(&self) -> u32 {
        self.0.id()
    }

    /// Returns a handle for reading the process's memory use and CPU time.
    pub fn usage(&self) -> usage::Process {
        usage::Process(self.id())
    }

    /// Sends a signal, given as an option of `kill`.
    pub fn signal(&self, signal: &str) -> Result<(), String> {
        shell::run("kill", &[signal, &self.id().to_string()]).map(drop)
    }

    /// Returns the exit status, if the process has exited.
    pub fn try_wait(&mut self) -> io::Result<Option<ExitStatus>> {
        self.0.try_wait()
    }

    /// Sends SIGKILL, unless the process has already exited, and returns its exit status.
    pub fn kill(mut self) -> io::Result<ExitStatus> {
        self.0.kill()?;
        self.0.wait()
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        // The process might have already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
