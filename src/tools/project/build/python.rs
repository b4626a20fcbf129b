//! Builds Python projects with componentize-py.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::inputs::{Inputs, reported_by};
use super::tools::{ask, find, run};
use crate::tools::project::error::ProjectError;
use crate::tools::project::language::Language;

const TOOL: &str = "componentize-py";

/// Builds the module `machine` in a directory. Returns the built file.
pub(super) fn build(dir: &Path, target: &Path) -> Result<PathBuf, ProjectError> {
    let own = std::path::absolute(dir.join(".venv/bin").join(TOOL)).ok().filter(|tool| tool.is_file());
    let tool = own.or_else(|| find(TOOL)).ok_or_else(|| {
        let command = Language::Python.preparation().unwrap_or_default();
        ProjectError::failed(format!("building Python needs {TOOL}; in {}: {command}", dir.display()))
    })?;
    let arguments = ["--wit-path", "wit", "--world", "backend", "componentize", "machine", "--output"];
    run(dir, Command::new(tool).args(arguments).arg(target))?;
    Ok(target.to_owned())
}

/// Builds a service with its SDK, in the project's virtual environment or else the active one. Returns the built file.
pub(super) fn build_service(
    dir: &Path,
    entry: &str,
    target: &Path,
    inputs: &mut Inputs,
) -> Result<PathBuf, ProjectError> {
    let own = std::path::absolute(dir.join(".venv/bin/python")).ok().filter(|python| python.is_file());
    let has_sdk = |python: &PathBuf| ask(dir, Command::new(python).args(["-c", "import zraft_service"])).is_some();
    let python = own.or_else(|| find("python3")).filter(has_sdk).ok_or_else(|| {
        let command = Language::Python.preparation().unwrap_or_default();
        ProjectError::failed(format!("the package zraft-service is not installed; in {}: {command}", dir.display()))
    })?;
    let arguments = ["-m", "zraft_service.build", entry, "--output"];
    reported_by(Command::new(python).args(arguments).arg(target), inputs, |command| run(dir, command))?;
    Ok(target.to_owned())
}
