//! `zraft component build`: builds a project into a component with the tools of its language. It installs nothing: if
//! a tool is missing, the error names it.

mod c;
mod go;
mod js;
mod python;
mod rust;
mod tools;

use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::json;

use super::language::Language;
use crate::cli::component_file::is_service;
use crate::cli::input::read_file;
use crate::cli::output::{Failure, Output};
use crate::cli::units::size;
use crate::types::Digest;
use crate::wasm;

const BACKEND_FILE: &str = "backend.wasm";
const SERVICE_FILE: &str = "service.wasm";

/// How the output file is named when `--output` is not given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cli) enum FileName {
    /// `service.wasm` for a service, and `backend.wasm` for a backend.
    ByKind,
    /// Always `backend.wasm`. Scripts that run `zraft backend build` rely on that name.
    Backend,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Build {
    /// Directory of the project.
    #[arg(value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// Output file. [default: `service.wasm` or `backend.wasm` in the project]
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
}

impl Build {
    pub(super) fn run(self, file_name: FileName, output: Output) -> Result<(), Failure> {
        let language = Language::of(&self.dir)?;
        // The kind of the component is known only after the build. Some tools need an output path before that.
        let provisional = self.output.clone().unwrap_or_else(|| inside(&self.dir, BACKEND_FILE));
        // The tools run in the project's directory.
        let target = std::path::absolute(&provisional)
            .map_err(|error| Failure::usage(format!("cannot write {}: {error}", provisional.display())))?;
        let built = match language {
            Language::Rust => rust::build(&self.dir)?,
            Language::C => c::build(&self.dir, &target)?,
            Language::Python => python::build(&self.dir, &target)?,
            Language::Js => js::build(&self.dir, &target)?,
            Language::Go => go::build(&self.dir, &target)?,
        };
        let component = wasm::to_component(read_file(&built)?)
            .map_err(|error| Failure::failed(format!("the build result is not a valid component: {error}")))?;
        let component = wasm::with_docs(component, &self.dir.join("wit"));
        let is_renamed = self.output.is_none() && file_name == FileName::ByKind && is_service(&component);
        let file = if is_renamed { inside(&self.dir, SERVICE_FILE) } else { provisional };
        let moved = if is_renamed && built == target { std::fs::rename(&built, &file) } else { Ok(()) };
        moved
            .and_then(|()| std::fs::write(&file, &component))
            .map_err(|error| Failure::failed(format!("cannot write {}: {error}", file.display())))?;
        let (size_bytes, digest) = (component.len() as u64, Digest::of(&component));
        output.result(
            format_args!("built {} from {language}: {}, digest {digest}", file.display(), size(size_bytes)),
            &json!({
                "file": file,
                "language": language.to_string(),
                "size_bytes": size_bytes,
                "digest": digest.to_string(),
            }),
        );
        Ok(())
    }
}

/// The path of a file in the project's directory, without a leading `./`.
fn inside(dir: &Path, name: &str) -> PathBuf {
    if dir == Path::new(".") { PathBuf::from(name) } else { dir.join(name) }
}
