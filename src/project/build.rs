//! `zraft component build`: builds a project into a component with the tools of its language. It installs nothing: if
//! a tool is missing, the error names it.

mod c;
mod go;
mod js;
mod python;
mod rust;
mod script;
mod tools;

use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use serde_json::json;

use super::language::Language;
use crate::cli::common::component_file::is_service;
use crate::cli::common::input::read_file;
use crate::cli::common::output::{Failure, Output};
use crate::cli::common::units::size;
use crate::types::Digest;
use crate::wasm;

const BACKEND_FILE: &str = "backend.wasm";
const SERVICE_FILE: &str = "service.wasm";

/// How the output file is named when `--output` is not given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileName {
    /// `service.wasm` for a service, and `backend.wasm` for a backend.
    ByKind,
    /// Always `backend.wasm`. Scripts that run `zraft backend build` rely on that name.
    Backend,
}

#[derive(Debug, Args)]
pub(crate) struct Build {
    /// Directory of the project.
    #[arg(value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// Output file. [default: `service.wasm` or `backend.wasm` in the project]
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
}

/// The source code of a component.
pub(crate) struct Project {
    dir: PathBuf,
    language: Language,
    /// The module that declares a service in a scripting language.
    service_file: Option<&'static str>,
}

impl Project {
    /// Detects the language of the project in a directory by its main file.
    pub(crate) fn open(dir: &Path) -> Result<Self, Failure> {
        let languages = Language::value_variants().iter().copied();
        let backends = languages.clone().filter_map(|language| Some((language, language.main_file()?, false)));
        let services = languages.filter_map(|language| Some((language, language.service_file()?, true)));
        let mut all = backends.chain(services);
        let files: Vec<_> = all.clone().map(|(_, file, _)| file).collect();
        let (language, file, is_service) = all.find(|(_, file, _)| dir.join(file).is_file()).ok_or_else(|| {
            let (dir, files) = (dir.display(), files.join(", "));
            Failure::usage(format!("there is no project in {dir}: it has none of the files {files}"))
        })?;
        Ok(Self { dir: dir.to_owned(), language, service_file: is_service.then_some(file) })
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// The usual place of a generated client in the project's own language.
    pub(crate) fn client_file(&self) -> Option<PathBuf> {
        let name = if self.language == Language::Python { "client_api.py" } else { "client-api.ts" };
        self.service_file.map(|_| inside(&self.dir, name))
    }

    /// Builds the component into `output`, or else into the project. Returns the file and its contents.
    pub(crate) fn build(&self, output: Option<&Path>, name: FileName) -> Result<(PathBuf, Vec<u8>), Failure> {
        let by_kind = output.is_none() && name == FileName::ByKind;
        // The kind of a Rust component is known only after the build. Some tools need an output path before that.
        let guess = if by_kind && self.service_file.is_some() { SERVICE_FILE } else { BACKEND_FILE };
        let provisional = output.map_or_else(|| inside(&self.dir, guess), Path::to_owned);
        // The tools run in the project's directory.
        let target = std::path::absolute(&provisional)
            .map_err(|error| Failure::usage(format!("cannot write {}: {error}", provisional.display())))?;
        let dir = &self.dir;
        if let Some(missing) = self.service_file.map(|file| inside(dir, file)).filter(|file| !file.is_file()) {
            return Err(Failure::failed(format!("{} is missing; it declares the service", missing.display())));
        }
        let (built, component) = match (self.language, self.service_file) {
            (Language::Python, Some(file)) => read(python::build_service(dir, file, &target)?)?,
            (_, Some(file)) => (None, script::build(dir, file)?),
            (Language::Rust, _) => read(rust::build(dir)?)?,
            (Language::C, _) => read(c::build(dir, &target)?)?,
            (Language::Python, _) => read(python::build(dir, &target)?)?,
            (Language::Js | Language::Ts, _) => read(js::build(dir, &target)?)?,
            (Language::Go, _) => read(go::build(dir, &target)?)?,
        };
        let component = wasm::to_component(component)
            .map_err(|error| Failure::failed(format!("the build result is not a valid component: {error}")))?;
        let has_wit = self.service_file.is_none();
        let component = if has_wit { wasm::with_docs(component, &dir.join("wit")) } else { component };
        let file = if by_kind && is_service(&component) { inside(dir, SERVICE_FILE) } else { provisional };
        let moved = if built.as_ref() == Some(&target) { std::fs::rename(&target, &file) } else { Ok(()) };
        moved
            .and_then(|()| std::fs::write(&file, &component))
            .map_err(|error| Failure::failed(format!("cannot write {}: {error}", file.display())))?;
        Ok((file, component))
    }
}

/// Returns a file that a tool has built, and its contents.
fn read(built: PathBuf) -> Result<(Option<PathBuf>, Vec<u8>), Failure> {
    read_file(&built).map(|component| (Some(built), component))
}

impl Build {
    pub(crate) fn run(self, file_name: FileName, output: Output) -> Result<(), Failure> {
        let project = Project::open(&self.dir)?;
        let ((file, component), language) = (project.build(self.output.as_deref(), file_name)?, project.language);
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
