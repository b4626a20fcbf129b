//! Finds and runs the programs of a toolchain.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::project::error::ProjectError;

/// Runs a tool in the project's directory. Its output goes to standard error, because standard output is for results.
pub(in crate::project) fn run(dir: &Path, command: &mut Command) -> Result<(), ProjectError> {
    finish(dir, command.stdout(std::io::stderr())).map(drop)
}

/// Runs a tool in the project's directory, and returns its standard output.
pub(super) fn output_of(dir: &Path, command: &mut Command) -> Result<String, ProjectError> {
    Ok(String::from_utf8_lossy(&finish(dir, command)?).into_owned())
}

fn finish(dir: &Path, command: &mut Command) -> Result<Vec<u8>, ProjectError> {
    let program = command.get_program().display().to_string();
    match command.current_dir(dir).stdin(Stdio::null()).stderr(Stdio::inherit()).output() {
        Ok(output) if output.status.success() => Ok(output.stdout),
        // Compilers exit with 1 once they have explained what is wrong.
        Ok(output) if output.status.code() == Some(1) => {
            Err(ProjectError::failed("the build failed; see the messages above"))
        }
        Ok(output) => Err(ProjectError::failed(format!("{program} failed ({}); see its output above", output.status))),
        Err(error) => Err(ProjectError::failed(format!("cannot run {program}: {error}"))),
    }
}

/// Runs a tool and returns the first line of its output, or `None` if it fails.
pub(super) fn ask(dir: &Path, command: &mut Command) -> Option<String> {
    let output = command.current_dir(dir).stdin(Stdio::null()).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.lines().next().unwrap_or_default().to_owned())
}

/// Finds a program in `PATH`.
pub(super) fn find(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|dir| dir.join(program)).find(|path| path.is_file())
}
