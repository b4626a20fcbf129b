//! The binary under test and the command line that starts a node.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use zraft_test_support::chaos::clock::Clock;
use zraft_test_support::launch::ChildProcess;

/// How to run the program.
pub struct Program {
    /// The copy of the binary.
    pub binary: PathBuf,
    /// The deliberate bug to enable, if the binary was built with the `planted` feature.
    pub planted: Option<String>,
}

impl Program {
    /// Copies the binary to `dir`, because nodes start throughout a run and `binary` might be rebuilt in the
    /// meantime.
    pub fn with_copy(binary: &Path, planted: Option<String>, dir: &Path) -> Result<Self, String> {
        let kept = dir.join("zraft");
        let copied = std::fs::copy(binary, &kept);
        copied.map_err(|error| format!("cannot copy {} to {}: {error}", binary.display(), kept.display()))?;
        Ok(Self { binary: kept, planted })
    }

    /// Starts a node in a namespace, and appends its output to `log`.
    pub fn serve(&self, namespace: &str, clock: &Clock, config: &Path, log: &Path) -> Result<ChildProcess, String> {
        let log = File::options().create(true).append(true).open(log);
        let log = log.map_err(|error| format!("cannot write a log: {error}"))?;
        let planted = self.planted.iter().map(|name| format!("ZRAFT_PLANTED={name}"));
        // `nsenter` and `env` both exec their command, so the child process is the node itself. `ip netns exec` would
        // also create a mount namespace, which would keep the disks of other nodes mounted.
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net=/run/netns/{namespace}"))
            .arg("env")
            .args(clock.environment())
            .args(planted)
            .arg(&self.binary)
            .args(["serve", "--config"])
            .arg(config)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log);
        let child = ChildProcess::spawn(&mut command);
        child.map_err(|error| format!("{} cannot be started: {error}", self.binary.display()))
    }
}
