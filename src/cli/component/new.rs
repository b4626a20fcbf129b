//! `zraft component new`: creates a project from a template.

use std::borrow::Cow;
use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use include_dir::Dir;
use serde_json::json;

use super::language::{CONTRACT, Language, SDK, SERVICE, SERVICE_CONTRACT, SERVICE_SDK};
use crate::cli::output::{Failure, Output};

/// The placeholder for the project's name in templates.
const NAME: &str = "{{name}}";

/// The directory of the SDK in Rust projects.
const SDK_DIR: &str = "zraft-backend";

/// The directory of the SDK in projects of services.
const SERVICE_SDK_DIR: &str = "zraft-service";

/// Maximum length of a project name, in bytes.
const MAX_NAME_BYTES: usize = 64;

#[derive(Debug, Args)]
pub(in crate::cli) struct New {
    /// Name of the project and of the new directory: lower-case letters, digits, - and _.
    #[arg(value_parser = parse_name)]
    name: String,
    /// Programming language.
    #[arg(long, value_enum, required_unless_present = "service")]
    lang: Option<Language>,
    /// Create a service instead of a backend: typed Rust functions over a replicated store.
    #[arg(long)]
    service: bool,
}

/// Accepts the names that the package managers of all languages accept.
fn parse_name(text: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-' || c == '_';
    if !text.starts_with(|c: char| c.is_ascii_lowercase()) || !text.chars().all(is_allowed) {
        return Err("a name has lower-case letters, digits, - and _ only, and begins with a letter".to_owned());
    }
    if text.len() > MAX_NAME_BYTES {
        return Err(format!("a name has at most {MAX_NAME_BYTES} characters"));
    }
    Ok(text.to_owned())
}

impl New {
    pub(super) fn run(self, output: Output) -> Result<(), Failure> {
        let language = self.language();
        if self.service && language != Language::Rust {
            return Err(Failure::usage(format!(
                "there is no template for services in {language}: leave out --lang, or begin with the contract \
                 wit/service.wit"
            )));
        }
        let dir = PathBuf::from(&self.name);
        // Fails if the directory exists, so that nothing is overwritten.
        fs::create_dir(&dir).map_err(|error| cannot_write(&dir, &error))?;
        let files = self.files();
        for (path, text) in &files {
            let path = dir.join(path);
            let parent = path.parent().unwrap_or(&dir);
            let written = fs::create_dir_all(parent).and_then(|()| fs::write(&path, text.as_bytes()));
            written.map_err(|error| cannot_write(&path, &error))?;
        }
        let names: Vec<_> = files.iter().map(|(path, _)| path.display().to_string()).collect();
        let json = json!({ "folder": self.name, "language": language.to_string(), "files": names });
        output.result(self.next_steps(), &json);
        Ok(())
    }

    /// Services are in Rust unless another language is given.
    fn language(&self) -> Language {
        self.lang.unwrap_or(Language::Rust)
    }

    /// The project's files, with their paths inside the project.
    fn files(&self) -> Vec<(PathBuf, Cow<'static, str>)> {
        let mut files = Vec::new();
        let language = self.language();
        collect(if self.service { &SERVICE } else { language.template() }, &mut files);
        for (path, text) in &mut files {
            *path = real_name(path);
            if text.contains(NAME) {
                *text = text.replace(NAME, &self.name).into();
            }
        }
        if self.service {
            add_sdk(&SERVICE_SDK, SERVICE_SDK_DIR, &mut files);
            files.push((PathBuf::from("wit/deps/zraft-service.wit"), SERVICE_CONTRACT.into()));
        } else if language == Language::Rust {
            add_sdk(&SDK, SDK_DIR, &mut files);
        } else {
            files.push((PathBuf::from("wit/zraft.wit"), CONTRACT.into()));
        }
        files.sort_unstable();
        files
    }

    fn next_steps(&self) -> String {
        let name = &self.name;
        if self.service {
            return format!(
                "Created {name}/, a service in Rust. Next steps:\n\n  cd {name}\n  zraft component build\n  zraft dev \
                 --service {name}=service.wasm\n\nSee also {name}/README.md."
            );
        }
        let language = self.language();
        let preparation = language.preparation().map(|command| format!("  {command}\n")).unwrap_or_default();
        format!(
            "Created {name}/, a counter in {language}. Next steps:\n\n  cd {name}\n{preparation}  zraft component build\n  zraft \
             dev --backend {name}=backend.wasm\n\nSee also {name}/README.md."
        )
    }
}

fn add_sdk(sdk: &Dir<'static>, dir: &str, files: &mut Vec<(PathBuf, Cow<'static, str>)>) {
    let mut own = Vec::new();
    collect(sdk, &mut own);
    files.extend(own.into_iter().map(|(path, text)| (Path::new(dir).join(real_name(&path)), text)));
}

fn collect(dir: &Dir<'static>, files: &mut Vec<(PathBuf, Cow<'static, str>)>) {
    for file in dir.files() {
        let text = file.contents_utf8().expect("templates and SDK are text");
        files.push((file.path().to_owned(), text.into()));
    }
    dir.dirs().for_each(|dir| collect(dir, files));
}

/// Maps a template file to its name in the project. Under their real names, cargo and git would act on these files in
/// this repository.
fn real_name(path: &Path) -> PathBuf {
    match path.to_str() {
        Some("manifest.toml") => PathBuf::from("Cargo.toml"),
        Some("cargo-config.toml") => PathBuf::from(".cargo/config.toml"),
        Some("gitignore") => PathBuf::from(".gitignore"),
        _ => path.to_owned(),
    }
}

fn cannot_write(path: &Path, error: &std::io::Error) -> Failure {
    match error.kind() {
        std::io::ErrorKind::AlreadyExists => {
            Failure::usage(format!("{} exists already: choose another name, or remove it", path.display()))
        }
        _ => Failure::failed(format!("cannot write {}: {error}", path.display())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paths(lang: Language) -> Vec<String> {
        paths_of(New { name: "counter2".to_owned(), lang: Some(lang), service: false })
    }

    fn paths_of(new: New) -> Vec<String> {
        let files = new.files();
        assert!(files.iter().all(|(_, text)| !text.contains(NAME)), "a placeholder was not replaced");
        files.into_iter().map(|(path, _)| path.display().to_string()).collect()
    }

    #[test]
    fn a_project_has_all_files_that_its_build_needs() {
        let rust = paths(Language::Rust);
        for path in ["Cargo.toml", "src/lib.rs", "zraft-backend/Cargo.toml", "zraft-backend/src/lib.rs"] {
            assert!(rust.iter().any(|there| there == path), "{path} is not in {rust:?}");
        }
        assert!(rust.iter().any(|there| there == "zraft-backend/wit/zraft.wit"), "{rust:?}");
        for lang in [Language::C, Language::Python, Language::Js, Language::Go] {
            let files = paths(lang);
            assert!(files.iter().any(|path| path == "wit/zraft.wit"), "{files:?}");
            assert!(files.iter().any(|path| path == ".gitignore"), "{files:?}");
        }
    }

    #[test]
    fn a_service_has_all_files_that_its_build_needs() {
        let files = paths_of(New { name: "sums".to_owned(), lang: None, service: true });
        let needed =
            [".cargo/config.toml", "Cargo.toml", "src/lib.rs", "wit/service.wit", "wit/deps/zraft-service.wit"];
        let sdk = ["Cargo.toml", "src/lib.rs", "src/described/encoder.rs", "wit/service.wit"];
        let sdk = sdk.iter().map(|path| format!("zraft-service/{path}"));
        for path in needed.map(str::to_owned).into_iter().chain(sdk) {
            assert!(files.contains(&path), "{path} is not in {files:?}");
        }
    }

    #[test]
    fn only_names_that_every_package_manager_accepts_are_valid() {
        for good in ["a", "counter2", "my-backend", "x_1"] {
            assert_eq!(parse_name(good).as_deref(), Ok(good));
        }
        for bad in ["", "2x", "-x", "a/b", "..", "A", "a b", "ä", &"x".repeat(MAX_NAME_BYTES + 1)] {
            assert!(parse_name(bad).is_err(), "{bad}");
        }
    }
}
