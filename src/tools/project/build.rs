//! Builds a project into a component with the tools of its language. It installs nothing: if a tool is missing, the
//! error names it.

mod c;
mod go;
mod inputs;
mod js;
mod python;
mod rust;
mod script;
pub(super) mod tools;

use std::path::{Path, PathBuf};

pub(super) use inputs::Inputs;

use super::error::ProjectError;
use super::exports::is_service;
use super::language::Language;
use crate::wasm;

const BACKEND_FILE: &str = "backend.wasm";
const SERVICE_FILE: &str = "service.wasm";

/// How the output file is named if the caller names none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileName {
    /// `service.wasm` for a service, and `backend.wasm` for a backend.
    ByKind,
    /// Always `backend.wasm`. Scripts that run `zraft backend build` rely on that name.
    Backend,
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
    pub(crate) fn open(dir: &Path) -> Result<Self, ProjectError> {
        let backends = Language::ALL.into_iter().filter_map(|language| Some((language, language.main_file()?, false)));
        let services =
            Language::ALL.into_iter().filter_map(|language| Some((language, language.service_file()?, true)));
        let all: Vec<_> = backends.chain(services).collect();

        let Some(&(language, file, is_service)) = all.iter().find(|(_, file, _)| dir.join(file).is_file()) else {
            let files = all.iter().map(|(_, file, _)| *file).collect::<Vec<_>>().join(", ");
            let dir = dir.display();
            return Err(ProjectError::usage(format!("there is no project in {dir}: it has none of the files {files}")));
        };
        Ok(Self { dir: dir.to_owned(), language, service_file: is_service.then_some(file) })
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn language(&self) -> Language {
        self.language
    }

    /// The usual place of a generated client in the project's own language.
    pub(crate) fn client_file(&self) -> Option<PathBuf> {
        let name = if self.language == Language::Python { "client_api.py" } else { "client-api.ts" };
        self.service_file.map(|_| inside(&self.dir, name))
    }

    pub(super) fn is_scripted_service(&self) -> bool {
        self.service_file.is_some()
    }

    /// Builds the component into `output`, or else into the project. Returns the file and its contents. Fails for a
    /// script that cannot be loaded.
    pub(crate) fn build(&self, output: Option<&Path>, name: FileName) -> Result<(PathBuf, Vec<u8>), ProjectError> {
        // The build of a Python service has already loaded it.
        let is_script = self.service_file.is_some() && self.language != Language::Python;
        let load = |component: &[u8]| if is_script { script::load(&self.dir, component) } else { Ok(()) };
        let (file, component, ()) = self.build_with(output, name, &mut Inputs::new(), &mut Vec::new(), load)?;
        Ok((file, component))
    }

    /// Builds, and keeps the result only if it passes `check`. Adds the files that were read to `inputs`, even if it
    /// fails. `warnings` holds what the last build of a script has shown, which is not repeated.
    pub(super) fn build_with<T>(
        &self,
        output: Option<&Path>,
        name: FileName,
        inputs: &mut Inputs,
        warnings: &mut Vec<u8>,
        check: impl FnOnce(&[u8]) -> Result<T, ProjectError>,
    ) -> Result<(PathBuf, Vec<u8>, T), ProjectError> {
        let by_kind = output.is_none() && name == FileName::ByKind;
        // The kind of a Rust component is known only after the build. Some tools need an output path before that.
        let guess = if by_kind && self.service_file.is_some() { SERVICE_FILE } else { BACKEND_FILE };
        let provisional = output.map_or_else(|| inside(&self.dir, guess), Path::to_owned);
        // The tools run in the project's directory.
        let target = std::path::absolute(&provisional)
            .map_err(|error| ProjectError::usage(format!("cannot write {}: {error}", provisional.display())))?;

        let dir = &self.dir;
        if let Some(missing) = self.service_file.map(|file| inside(dir, file)).filter(|file| !file.is_file()) {
            return Err(ProjectError::failed(format!("{} is missing; it declares the service", missing.display())));
        }
        let (built, component) = match (self.language, self.service_file) {
            (Language::Python, Some(file)) => read(python::build_service(dir, file, &target, inputs)?)?,
            (_, Some(file)) => (None, script::build(dir, file, inputs, warnings)?),
            (Language::Rust, _) => read(rust::build(dir, inputs)?)?,
            (Language::C, _) => (None, core_module(dir, c::build)?),
            (Language::Python, _) => read(python::build(dir, &target)?)?,
            (Language::Js | Language::Ts, _) => read(js::build(dir, &target)?)?,
            (Language::Go, _) => (None, core_module(dir, go::build)?),
        };

        let component = wasm::to_component(component)
            .map_err(|error| ProjectError::failed(format!("the build result is not a valid component: {error}")))?;
        let has_wit = self.service_file.is_none();
        let component = if has_wit { wasm::with_docs(component, &dir.join("wit")) } else { component };
        let checked = check(&component)?;

        let file = if by_kind && is_service(&component) { inside(dir, SERVICE_FILE) } else { provisional };
        let moved = if built.as_ref() == Some(&target) { std::fs::rename(&target, &file) } else { Ok(()) };
        moved
            .and_then(|()| std::fs::write(&file, &component))
            .map_err(|error| ProjectError::failed(format!("cannot write {}: {error}", file.display())))?;
        Ok((file, component, checked))
    }
}

/// Compiles a core module, and describes it by the project's world. The compiler writes to a temporary file, because its
/// result can still be refused.
fn core_module(
    dir: &Path,
    compile: fn(&Path, &Path) -> Result<PathBuf, ProjectError>,
) -> Result<Vec<u8>, ProjectError> {
    let scratch = tempfile::tempdir()
        .map_err(|error| ProjectError::failed(format!("cannot create a temporary directory: {error}")))?;
    let (_, mut module) = read(compile(dir, &scratch.path().join(BACKEND_FILE))?)?;

    // A project without optional interfaces needs no copy of the contract.
    let wit = inside(dir, "wit");
    if wit.is_dir() || !wasm::ignored_exports(&module).is_empty() {
        wasm::embed_world(&mut module, &wit)
            .map_err(|error| ProjectError::failed(format!("cannot use the world in {}/: {error}", wit.display())))?;
    }
    Ok(module)
}

/// Returns a file that a tool has built, and its contents.
fn read(built: PathBuf) -> Result<(Option<PathBuf>, Vec<u8>), ProjectError> {
    match std::fs::read(&built) {
        Ok(component) => Ok((Some(built), component)),
        Err(error) => Err(ProjectError::usage(format!("cannot read {}: {error}", built.display()))),
    }
}

/// The path of a file in the project's directory, without a leading `./`.
fn inside(dir: &Path, name: &str) -> PathBuf {
    if dir == Path::new(".") { PathBuf::from(name) } else { dir.join(name) }
}
