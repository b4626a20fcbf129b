//! Builds JavaScript projects with componentize-js.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::tools::{find, run};
use crate::tools::project::error::ProjectError;
use crate::tools::project::language::Language;

const TOOL: &str = "componentize-js";

/// Builds `machine.js` in a directory. Returns the built file.
pub(super) fn build(dir: &Path, target: &Path) -> Result<PathBuf, ProjectError> {
    if find("node").is_none() {
        return Err(ProjectError::failed("building JavaScript needs node and npm: apt-get install nodejs npm"));
    }
    let tool = std::path::absolute(dir.join("node_modules/.bin").join(TOOL)).ok().filter(|tool| tool.is_file());
    let tool = tool.ok_or_else(|| {
        let command = Language::Js.preparation().unwrap_or_default();
        ProjectError::failed(format!("building JavaScript needs {TOOL}; in {}: {command}", dir.display()))
    })?;
    // These features would import network interfaces, which backends do not have.
    let mut command = Command::new(tool);
    command.args(["machine.js", "--wit", "wit", "--world-name", "backend", "--out"]).arg(target);
    run(dir, command.args(["--disable", "http", "fetch-event"]))?;
    Ok(target.to_owned())
}
