//! Finds and runs the programs of a toolchain.

use std::io::{IsTerminal as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use crate::tools::project::error::ProjectError;

/// Runs a tool in the project's directory. Its output goes to standard error, because standard output is for results.
pub(in crate::tools::project) fn run(dir: &Path, command: &mut Command) -> Result<(), ProjectError> {
    let result =
        command.current_dir(dir).stdin(Stdio::null()).stdout(std::io::stderr()).stderr(Stdio::inherit()).output();
    standard_output(command, result).map(drop)
}

/// Runs a tool in the project's directory, and returns its standard output. If it succeeds with the warnings that were
/// `shown` last, they are not repeated.
pub(super) fn output_of(dir: &Path, command: &mut Command, shown: &mut Vec<u8>) -> Result<String, ProjectError> {
    if std::io::stderr().is_terminal() {
        command.env("FORCE_COLOR", "1");
    }
    let result = command.current_dir(dir).stdin(Stdio::null()).output();

    if let Ok(output) = &result {
        // If standard error is closed, there is nowhere to report that.
        let _ = std::io::stderr().write_all(new_messages(output, shown));
    }
    Ok(String::from_utf8_lossy(&standard_output(command, result)?).into_owned())
}

/// The messages of a tool that must be shown, which are then remembered.
fn new_messages<'a>(output: &'a Output, shown: &mut Vec<u8>) -> &'a [u8] {
    if output.status.success() && output.stderr == *shown {
        return &[];
    }
    shown.clone_from(&output.stderr);
    &output.stderr
}

fn standard_output(command: &Command, result: std::io::Result<Output>) -> Result<Vec<u8>, ProjectError> {
    let program = command.get_program().display().to_string();
    match result {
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
pub(in crate::tools::project) fn ask(dir: &Path, command: &mut Command) -> Option<String> {
    let output = command.current_dir(dir).stdin(Stdio::null()).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.lines().next().unwrap_or_default().to_owned())
}

/// Finds a program in `PATH`.
pub(super) fn find(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|dir| dir.join(program)).find(|path| path.is_file())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_are_shown_when_they_change_and_errors_each_time() {
        let mut shown = Vec::new();
        let builds = [("a", 0), ("a", 0), ("b", 0), ("b", 1), ("b", 1), ("a", 0)];
        let messages = builds.map(|(text, code)| {
            let output = Command::new("sh").args(["-c", &format!("printf {text} >&2; exit {code}")]).output().unwrap();
            String::from_utf8_lossy(new_messages(&output, &mut shown)).into_owned()
        });
        assert_eq!(messages, ["a", "", "b", "b", "b", "a"]);
    }
}
