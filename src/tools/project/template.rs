//! The files of new projects. The templates are also the only examples of backends in C, Python, JavaScript and Go.
//!
//! A project gets a copy of the SDK and of the contract, so that it needs no registry and fits this version of zraft.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use include_dir::{Dir, include_dir};

use super::error::ProjectError;
use super::language::Language;
use super::workspace::Placement;

/// The placeholders for the project's name, for that name in Rust code, and for `ts` or `js`.
const NAME: &str = "{{name}}";
const CRATE: &str = "{{crate}}";
const EXTENSION: &str = "{{extension}}";

static TEMPLATES: Dir<'static> = include_dir!("$CARGO_MANIFEST_DIR/src/tools/project/templates");

pub(super) const BACKEND_CONTRACT: &str = include_str!("../../../wit/zraft.wit");
const SERVICE_CONTRACT: &str = include_str!("../../../wit/service.wit");

static RUST_BACKEND_SDK: Dir<'static> = include_dir!("$CARGO_MANIFEST_DIR/bundled/sdk");
static RUST_SERVICE_SDK: Dir<'static> = include_dir!("$CARGO_MANIFEST_DIR/bundled/service");

/// The packages of the SDK and of the client, which `guests/pack` builds.
static NPM_PACKAGES: Dir<'static> = include_dir!("$CARGO_MANIFEST_DIR/bundled/components/npm");
static WHEELS: Dir<'static> = include_dir!("$CARGO_MANIFEST_DIR/bundled/components/wheels");

/// The licenses of the JavaScript engine. A built service contains the engine, so its author must pass them on.
const ENGINE_NOTICES: &str = include_str!("../../../bundled/engine-notices");

/// Where projects have those copies.
pub(super) const RUST_BACKEND_DIR: &str = "zraft-backend";
pub(super) const RUST_SERVICE_DIR: &str = "zraft-service";
pub(super) const PACKAGES_DIR: &str = "vendor";
pub(super) const BACKEND_CONTRACT_FILE: &str = "wit/zraft.wit";
const ENGINE_NOTICES_FILE: &str = "zraft-notices.txt";

/// A path inside the project, and the contents of the file.
type File = (PathBuf, Vec<u8>);

/// Creates a project in the new directory `name`. Returns the paths of its files inside that, in order.
pub(crate) fn create(name: &str, language: Language, is_service: bool) -> Result<Vec<PathBuf>, ProjectError> {
    let files = files(name, language, is_service).ok_or_else(|| no_template(language, is_service))?;

    // Fails if the directory exists, so that nothing is overwritten.
    let dir = Path::new(name);
    fs::create_dir(dir).map_err(|error| cannot_write(dir, &error))?;
    for (path, contents) in &files {
        let path = dir.join(path);
        let parent = path.parent().unwrap_or(dir);
        let written = fs::create_dir_all(parent).and_then(|()| fs::write(&path, contents));
        written.map_err(|error| cannot_write(&path, &error))?;
    }
    if language == Language::Rust && !is_service {
        complete_manifest(dir)?;
    }
    Ok(files.into_iter().map(|(path, _)| path).collect())
}

/// Adds what depends on the workspace around a Rust backend. Cargo can only report that once the project exists.
fn complete_manifest(dir: &Path) -> Result<(), ProjectError> {
    let tables = Placement::of(dir, Command::new("cargo")).manifest_tables();
    let path = dir.join("Cargo.toml");
    let written = fs::read_to_string(&path).and_then(|manifest| fs::write(&path, manifest + &tables));
    written.map_err(|error| cannot_write(&path, &error))
}

fn no_template(language: Language, is_service: bool) -> ProjectError {
    ProjectError::usage(if is_service {
        format!(
            "there is no template for services in {language}: use rust, ts, js or python, or begin with the contract \
             wit/service.wit"
        )
    } else {
        format!("there is no template for backends in {language}: add --service, or use --lang js")
    })
}

fn cannot_write(path: &Path, error: &std::io::Error) -> ProjectError {
    match error.kind() {
        std::io::ErrorKind::AlreadyExists => {
            ProjectError::usage(format!("{} exists already: choose another name, or remove it", path.display()))
        }
        _ => ProjectError::failed(format!("cannot write {}: {error}", path.display())),
    }
}

/// Returns the files of a new project in order, or `None` if there is no such template.
fn files(name: &str, language: Language, is_service: bool) -> Option<Vec<File>> {
    let template = match (language, is_service) {
        (Language::Rust, true) => "service",
        (Language::Ts | Language::Js, true) => "service-typescript",
        (Language::Python, true) => "service-python",
        (Language::Rust, false) => "rust",
        (Language::C, false) => "c",
        (Language::Python, false) => "python",
        (Language::Js, false) => "js",
        (Language::Go, false) => "go",
        (Language::C | Language::Go, true) | (Language::Ts, false) => return None,
    };

    let mut files = sdk(language, is_service);
    rename_backend_sdk(&mut files, &format!("{RUST_BACKEND_DIR}-{name}"));
    let extension = if language == Language::Js { "js" } else { "ts" };
    for (path, contents) in copy(TEMPLATES.get_dir(template)?, "") {
        let text = String::from_utf8_lossy(&contents).replace(NAME, name).replace(EXTENSION, extension);
        let text = text.replace(CRATE, &name.replace('-', "_"));
        // The TypeScript template has no type annotations, so it is JavaScript too.
        let is_script = path.extension().is_some_and(|own| own == "ts");
        files.push((if is_script { path.with_extension(extension) } else { path }, text.into()));
    }
    files.sort_unstable();
    Some(files)
}

/// Returns the files of a project that are zraft's, and not its author's.
pub(super) fn sdk(language: Language, is_service: bool) -> Vec<File> {
    let file = |path: &str, text: &str| vec![(PathBuf::from(path), text.into())];
    match (language, is_service) {
        (Language::Rust, true) => {
            let contract = file("wit/deps/zraft-service.wit", SERVICE_CONTRACT);
            [copy(&RUST_SERVICE_SDK, RUST_SERVICE_DIR), contract].concat()
        }
        (Language::Rust, false) => copy(&RUST_BACKEND_SDK, RUST_BACKEND_DIR),
        (Language::Ts | Language::Js, true) => {
            [copy(&NPM_PACKAGES, PACKAGES_DIR), file(ENGINE_NOTICES_FILE, ENGINE_NOTICES)].concat()
        }
        (Language::Python, true) => copy(&WHEELS, PACKAGES_DIR),
        // The bindings for C and Go are the author's, who generates them again for another world.
        (Language::C | Language::Go, _) | (Language::Python | Language::Js | Language::Ts, false) => {
            file(BACKEND_CONTRACT_FILE, BACKEND_CONTRACT)
        }
    }
}

/// Gives a copy of the Rust SDK for backends, if there is one among the files, this package name. Cargo refuses two
/// copies with the same name in one workspace or lock file.
pub(super) fn rename_backend_sdk(files: &mut [File], package: &str) {
    let is_manifest = |path: &Path| path.starts_with(RUST_BACKEND_DIR) && path.ends_with("Cargo.toml");
    for (_, manifest) in files.iter_mut().filter(|(path, _)| is_manifest(path)) {
        // That also renames the package of its macros.
        *manifest =
            String::from_utf8_lossy(manifest).replace(r#"= "zraft-backend"#, &format!(r#"= "{package}"#)).into();
    }

    let path = Path::new(RUST_BACKEND_DIR).join("Cargo.toml");
    let Some((_, manifest)) = files.iter_mut().find(|(own, _)| *own == path) else { return };
    // Its examples use the original name.
    let without_tests =
        "\n# `cargo test --workspace` leaves out the SDK's own tests.\n[lib]\ntest = false\ndoctest = false\n";
    manifest.extend(without_tests.bytes());
}

/// Returns all files below a directory, with their paths below `target`.
fn copy(root: &Dir<'static>, target: &str) -> Vec<File> {
    let (mut files, mut dirs) = (Vec::new(), vec![root]);
    while let Some(dir) = dirs.pop() {
        dirs.extend(dir.dirs());
        files.extend(dir.files().map(|file| {
            let path = file.path().strip_prefix(root.path()).unwrap_or(file.path());
            (Path::new(target).join(real_name(path)), file.contents().to_vec())
        }));
    }
    files
}

/// Maps a template file to its name in the project. Under their real names, cargo and git would act on these files in
/// this repository.
fn real_name(path: &Path) -> PathBuf {
    match path.to_str() {
        Some("manifest.toml" | "api/manifest.toml" | "macros/manifest.toml") => path.with_file_name("Cargo.toml"),
        Some("cargo-config.toml") => PathBuf::from(".cargo/config.toml"),
        Some("gitignore") => PathBuf::from(".gitignore"),
        _ => path.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paths(language: Language, is_service: bool) -> Vec<String> {
        let files = files("counter2", language, is_service).unwrap();
        let has_placeholder = |text: &str| [NAME, CRATE, EXTENSION].iter().any(|it| text.contains(it));
        assert!(!files.iter().any(|(_, contents)| has_placeholder(&String::from_utf8_lossy(contents))));
        files.into_iter().map(|(path, _)| path.display().to_string()).collect()
    }

    #[test]
    fn a_project_has_all_files_that_its_build_needs() {
        let rust = paths(Language::Rust, false);
        for path in [
            "Cargo.toml",
            "src/lib.rs",
            "api/Cargo.toml",
            "zraft-backend/Cargo.toml",
            "zraft-backend/macros/Cargo.toml",
        ] {
            assert!(rust.iter().any(|there| there == path), "{path} is not in {rust:?}");
        }
        assert!(rust.iter().any(|there| there == "zraft-backend/wit/zraft.wit"), "{rust:?}");
        for lang in [Language::C, Language::Python, Language::Js, Language::Go] {
            let files = paths(lang, false);
            assert!(files.iter().any(|path| path == "wit/zraft.wit"), "{files:?}");
            assert!(files.iter().any(|path| path == ".gitignore"), "{files:?}");
        }
    }

    #[test]
    fn a_service_has_all_files_that_its_build_needs() {
        let files = paths(Language::Rust, true);
        let needed =
            [".cargo/config.toml", "Cargo.toml", "src/lib.rs", "wit/service.wit", "wit/deps/zraft-service.wit"];
        let sdk = ["Cargo.toml", "src/lib.rs", "src/described/encoder.rs", "wit/service.wit"];
        let sdk = sdk.iter().map(|path| format!("zraft-service/{path}"));
        for path in needed.map(str::to_owned).into_iter().chain(sdk) {
            assert!(files.contains(&path), "{path} is not in {files:?}");
        }
    }

    #[test]
    fn a_project_has_the_licenses_of_what_zraft_adds_to_it() {
        let licenses = [
            (Language::Rust, false, "zraft-backend/LICENSE"),
            (Language::Rust, true, "zraft-service/LICENSE"),
            (Language::Ts, true, ENGINE_NOTICES_FILE),
            (Language::Js, true, ENGINE_NOTICES_FILE),
        ];
        for (language, is_service, license) in licenses {
            let files = paths(language, is_service);
            assert!(files.iter().any(|path| path == license), "{license} is not in {files:?}");
        }
    }

    #[test]
    fn a_service_in_a_scripting_language_has_the_packages_that_it_names() {
        let manifests =
            [(Language::Ts, "package.json"), (Language::Js, "package.json"), (Language::Python, "requirements.txt")];
        for (language, manifest) in manifests {
            let (paths, files) = (paths(language, true), files("sums", language, true).unwrap());
            assert!(paths.iter().any(|path| Some(path.as_str()) == language.service_file()), "{paths:?}");
            let (_, manifest) = files.iter().find(|(path, _)| path == Path::new(manifest)).unwrap();
            let named =
                |path: &&String| path.starts_with("vendor/") && String::from_utf8_lossy(manifest).contains(*path);
            assert_eq!(paths.iter().filter(named).count(), 2, "{paths:?}");
        }
    }
}
