//! Uses strace to fail or delay the system calls of a running node.

use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use zraft_test_support::shell;

use crate::scratch::Scratch;

/// How long to wait for strace to attach.
const MAX_WAIT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(20);

/// A process under strace. Detached when dropped.
pub(super) struct Tracer {
    child: Child,
    output: PathBuf,
}

impl Tracer {
    /// Attaches strace to a process and applies `injection` to `calls`, both in strace syntax. Returns once it is
    /// attached.
    pub async fn attach(scratch: &Scratch, process: &str, calls: &str, injection: &str) -> Result<Self, String> {
        let output = scratch.path().join(format!("{process}.strace"));
        let (trace, inject) = (format!("trace={calls}"), format!("inject={calls}:{injection}"));
        let child = Command::new("strace")
            .args(["-f", "-q", "-p", process, "-e", &trace, "-e", &inject, "-o"])
            .arg(&output)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        let mut tracer = Self { child: child.map_err(|error| format!("strace: {error}"))?, output };
        let deadline = tokio::time::Instant::now() + MAX_WAIT;
        while !traces_all_threads(process, tracer.child.id()) {
            let has_ended = tracer.child.try_wait().map_err(|error| format!("strace: {error}"))?;
            if has_ended.is_some() || tokio::time::Instant::now() >= deadline {
                return Err(format!("strace cannot attach to process {process}: {has_ended:?}"));
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(tracer)
    }

    /// Returns the number of system calls that strace has marked with `what`, such as `(INJECTED)`.
    pub fn count(&self, what: &str) -> usize {
        fs::read_to_string(&self.output).map_or(0, |trace| trace.matches(what).count())
    }
}

impl Drop for Tracer {
    fn drop(&mut self) {
        // SIGINT makes strace detach and leaves the process running. Either might have already exited.
        let _ = shell::run("kill", &["-INT", &self.child.id().to_string()]);
        let _ = self.child.wait();
        let _ = fs::remove_file(&self.output);
    }
}

fn traces_all_threads(process: &str, tracer: u32) -> bool {
    let wanted = format!("TracerPid:\t{tracer}\n");
    let Ok(threads) = fs::read_dir(format!("/proc/{process}/task")) else { return false };
    let mut status = threads.filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("status")).ok());
    status.all(|status| status.contains(&wanted))
}
