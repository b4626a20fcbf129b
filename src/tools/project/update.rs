//! Replaces a project's copies of its SDK and of the contract by those of this version.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use super::build::Project;
use super::build::tools::run;
use super::error::ProjectError;
use super::language::Language;
use super::template::{
    self, BACKEND_CONTRACT, BACKEND_CONTRACT_FILE, PACKAGES_DIR, RUST_BACKEND_DIR, RUST_SERVICE_DIR,
};

/// Keeps the replaced files, which their owner may have edited, in a numbered directory for each update.
const BACKUP_DIR: &str = ".zraft-backup";

/// The interpreter of a project's own environment.
const PYTHON: &str = ".venv/bin/python";

/// What an update has done.
pub(crate) struct Update {
    /// The files that were written or removed, inside the project.
    pub(crate) changed: Vec<PathBuf>,
    /// Where their former contents are, if any existed.
    pub(crate) backup: Option<PathBuf>,
    /// Whether the project has packages of Python, but no environment of its own to install them in.
    pub(crate) needs_install: bool,
}

/// The new contents of files, or `None` for those to remove.
type Changes = BTreeMap<PathBuf, Option<Vec<u8>>>;

/// Updates the files, and installs the packages among them. If it is interrupted, it can run again.
pub(crate) fn update(project: &Project) -> Result<Update, ProjectError> {
    let (dir, language) = (project.dir(), project.language());
    let is_service = project.is_scripted_service() || dir.join(RUST_SERVICE_DIR).is_dir();
    let own_dir = match (language, is_service) {
        (Language::Rust, true) => RUST_SERVICE_DIR,
        (Language::Rust, false) => RUST_BACKEND_DIR,
        (_, true) => PACKAGES_DIR,
        (_, false) => "wit",
    };
    if !dir.join(own_dir).is_dir() {
        return Err(ProjectError::usage(format!(
            "the project in {} has no copy of the SDK in {own_dir}/; update it where it comes from",
            dir.display()
        )));
    }

    let mut files = template::sdk(language, is_service);
    if let Some(package) = backend_sdk_name(dir).filter(|package| package != RUST_BACKEND_DIR) {
        template::rename_backend_sdk(&mut files, &package);
    }
    let mut changes: Changes = files.into_iter().map(|(path, new)| (path, Some(new))).collect();
    let packages: Vec<_> = changes.keys().filter(|path| path.starts_with(PACKAGES_DIR)).cloned().collect();
    if language == Language::Rust {
        // A leftover module can conflict with a new one.
        for path in ["src", "macros/src"].into_iter().flat_map(|it| files_in(dir, &Path::new(own_dir).join(it))) {
            changes.entry(path).or_default();
        }
    } else if is_service {
        rename_packages(dir, language, &packages, &mut changes)?;
    } else if let Some(old) = read_text(dir, Path::new(BACKEND_CONTRACT_FILE))? {
        changes.insert(BACKEND_CONTRACT_FILE.into(), Some(merge_contract(&old).into_bytes()));
    }
    changes.retain(|path, new| fs::read(dir.join(path)).ok() != *new);

    let backup = apply(dir, &changes)
        .map_err(|error| ProjectError::failed(format!("cannot update the project in {}: {error}", dir.display())))?;
    let needs_install = !packages.is_empty() && language == Language::Python && !dir.join(PYTHON).is_file();
    if !packages.is_empty() && !needs_install {
        install(dir, language, &packages).map_err(|error| {
            let kept = format!("the files are updated, and the former ones are in {BACKUP_DIR}/");
            ProjectError::failed(format!("{error}\n{kept}; run this command again to install the packages"))
        })?;
    }
    Ok(Update { changed: changes.into_keys().collect(), backup, needs_install })
}

/// The package name by which a Rust backend refers to its copy of the SDK.
fn backend_sdk_name(dir: &Path) -> Option<String> {
    let manifest: toml::Table = fs::read_to_string(dir.join(RUST_BACKEND_DIR).join("Cargo.toml")).ok()?.parse().ok()?;
    Some(manifest.get("package")?.get("name")?.as_str()?.to_owned())
}

/// Reads a file that has parts of its author's. Returns `None` if it is missing.
fn read_text(dir: &Path, path: &Path) -> Result<Option<String>, ProjectError> {
    let path = dir.join(path);
    match fs::read_to_string(&path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => {
            Err(ProjectError::failed(format!("cannot read {}: {error}; nothing was changed", path.display())))
        }
    }
}

/// Returns zraft's present interfaces, followed by the author's own and the world of the `old` contract.
fn merge_contract(old: &str) -> String {
    let (stock, stock_world): (Vec<_>, Vec<_>) =
        items(BACKEND_CONTRACT).partition(|item| name_of("interface", item).is_some());
    let is_world = |item: &str| name_of("world", item).is_some();
    let is_stock = |item: &str| stock.iter().any(|stock| name_of("interface", stock) == name_of("interface", item));

    // The package declaration is part of the first item, and must not be copied with it.
    let old = old.replace("\r\n", "\n");
    let body = name_of("package", &old).and_then(|name| old.split_once(name)).map_or(old.as_str(), |(_, body)| body);
    let own: Vec<_> = items(body).filter(|item| is_world(item) || !is_stock(item)).collect();
    let has_world = own.iter().any(|item| is_world(item));
    [stock, own, if has_world { Vec::new() } else { stock_world }].concat().concat()
}

/// Splits a contract after each interface and world.
fn items(contract: &str) -> impl Iterator<Item = &str> {
    contract.split_inclusive("\n}\n")
}

/// The word after this keyword, in the first line that begins with it.
fn name_of<'a>(keyword: &str, text: &'a str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix(keyword)?.strip_prefix(' ')?.split([' ', '{']).next())
}

/// The files below a directory of the project, with their paths inside the project.
fn files_in(dir: &Path, inner: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir.join(inner)).into_iter().flatten().flatten();
    let files = |entry: fs::DirEntry| {
        let path = inner.join(entry.file_name());
        if entry.file_type().is_ok_and(|ty| ty.is_dir()) { files_in(dir, &path) } else { vec![path] }
    };
    entries.flat_map(files).collect()
}

/// Removes other versions of the packages, and makes the manifest name the new ones.
fn rename_packages(
    dir: &Path,
    language: Language,
    packages: &[PathBuf],
    changes: &mut Changes,
) -> Result<(), ProjectError> {
    let manifest = Path::new(if language == Language::Python { "requirements.txt" } else { "package.json" });
    let mut text = read_text(dir, manifest)?;
    for old in files_in(dir, Path::new(PACKAGES_DIR)).into_iter().filter(|old| !packages.contains(old)) {
        let Some(new) = packages.iter().find(|new| package_name(new) == package_name(&old)) else { continue };
        text = text.map(|text| text.replace(&*old.to_string_lossy(), &new.to_string_lossy()));
        changes.insert(old, None);
    }
    changes.extend(text.map(|text| (manifest.to_owned(), Some(text.into_bytes()))));
    Ok(())
}

/// The part of a package's file name before its version.
fn package_name(file: &Path) -> Option<&str> {
    let name = file.file_name()?.to_str()?;
    let (before_minor, _) = name.split_once('.')?;
    before_minor.rsplit_once('-').filter(|(_, major)| major.parse::<u32>().is_ok()).map(|(name, _)| name)
}

/// Returns the directory to which the former files were copied.
fn apply(dir: &Path, changes: &Changes) -> io::Result<Option<PathBuf>> {
    let write = |path: PathBuf, contents: &[u8]| {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        // A full disk must not cut a file that the next attempt would read.
        let unfinished = path.with_added_extension("unfinished");
        let written = fs::write(&unfinished, contents).and_then(|()| fs::rename(&unfinished, &path));
        written.inspect_err(|_| drop(fs::remove_file(&unfinished)))
    };

    let backups = dir.join(BACKUP_DIR);
    let backup = (1..).map(|number| backups.join(format!("{number}"))).find(|backup| !backup.exists());
    let backup = backup.expect("some number is unused");
    for path in changes.keys().filter(|path| dir.join(path).exists()) {
        write(backups.join(".gitignore"), b"*\n")?;
        write(backup.join(path), &fs::read(dir.join(path))?)?;
    }

    // Removals come last, because an old package shows what the manifest still has to be changed from.
    for (path, contents) in changes.iter().filter_map(|(path, new)| Some((path, new.as_ref()?))) {
        write(dir.join(path), contents)?;
    }
    for (path, _) in changes.iter().filter(|(_, new)| new.is_none()) {
        fs::remove_file(dir.join(path))?;
    }
    Ok(backup.exists().then_some(backup))
}

/// Installs the packages by their paths. Otherwise the tools would keep what they have of the same version.
fn install(dir: &Path, language: Language, packages: &[PathBuf]) -> Result<(), ProjectError> {
    let packages: Vec<_> = packages.iter().map(|package| Path::new(".").join(package)).collect();
    if language != Language::Python {
        return run(dir, Command::new("npm").args(["install", "--no-audit", "--no-fund"]).args(packages));
    }

    let python = std::path::absolute(dir.join(PYTHON)).map_err(|error| ProjectError::failed(error.to_string()))?;
    let pip = ["-m", "pip", "install", "--quiet", "--disable-pip-version-check"];
    run(dir, Command::new(&python).args(pip).args(["--force-reinstall", "--no-deps"]).args(&packages))?;
    run(dir, Command::new(&python).args(pip).args(&packages))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Updates a project with these files.
    fn updated(files: &[(&str, &str)]) -> (tempfile::TempDir, Result<Update, ProjectError>) {
        let dir = tempfile::tempdir().unwrap();
        let files = files.iter().map(|(path, text)| (PathBuf::from(path), Some(text.as_bytes().to_vec())));
        apply(dir.path(), &files.collect()).unwrap();
        let update = update(&Project::open(dir.path()).unwrap());
        (dir, update)
    }

    fn read(dir: &Path, path: &str) -> Option<String> {
        fs::read_to_string(dir.join(path)).ok()
    }

    #[test]
    fn only_the_sdk_is_replaced_and_its_former_files_are_kept() {
        let own = [("Cargo.toml", "mine"), ("src/lib.rs", "mine")];
        let sdk = [("zraft-backend/src/lib.rs", "edited"), ("zraft-backend/src/old/mod.rs", "old")];
        let (dir, first) = updated(&[own, sdk].concat());
        let (dir, backup) = (dir.path(), first.unwrap().backup.unwrap());

        assert!(own.iter().all(|(path, text)| read(dir, path).as_deref() == Some(text)));
        assert!(sdk.iter().all(|(path, text)| read(&backup, path).as_deref() == Some(text)));
        assert!(read(dir, sdk[0].0).unwrap().contains("macro_rules! log") && read(dir, sdk[1].0).is_none());
        let second = update(&Project::open(dir).unwrap()).unwrap();
        assert!(second.changed.is_empty() && second.backup.is_none());
    }

    #[test]
    fn the_copy_of_the_sdk_keeps_its_package_name() {
        for name in ["zraft-backend", "zraft-backend-tally"] {
            let manifest = format!("[package]\nname = '{name}'\n");
            let (dir, update) = updated(&[("Cargo.toml", "mine"), ("zraft-backend/Cargo.toml", &manifest)]);
            assert!(update.unwrap().changed.contains(&"zraft-backend/Cargo.toml".into()));
            assert_eq!(backend_sdk_name(dir.path()).as_deref(), Some(name));
        }
    }

    #[test]
    fn the_manifest_names_the_new_packages() {
        let (old, other) = ("vendor/zraft_service-0.1.9-py3-none-any.whl", "vendor/zraft_service-2fa-1.0.tar.gz");
        let requirements = format!("./{old}\n./{other}\n");
        let (dir, update) = updated(&[("service.py", ""), ("requirements.txt", &requirements), (old, ""), (other, "")]);
        assert!(update.unwrap().needs_install);

        let requirements = read(dir.path(), "requirements.txt").unwrap();
        assert!(requirements.lines().all(|path| dir.path().join(path).is_file()), "{requirements}");
        assert!(requirements.contains(other) && !requirements.contains(old) && !dir.path().join(old).exists());
    }

    #[test]
    fn the_world_and_the_bindings_of_a_backend_are_kept() {
        let world = "\nworld backend {\n    export machine;\n    export timers;\n}\n";
        let mine = "\n/// Mine.\ninterface mine {\n    f: func();\n}\n";
        let contract = format!("package zraft:backend@0.1.0;{mine}\ninterface types {{\n    outdated\n}}\n{world}");
        let own = [("machine.c", "mine"), ("bindings/backend.h", "mine"), (BACKEND_CONTRACT_FILE, &contract)];
        let (dir, update) = updated(&own);
        assert_eq!(update.unwrap().changed, [Path::new(BACKEND_CONTRACT_FILE)]);

        let contract = read(dir.path(), BACKEND_CONTRACT_FILE).unwrap();
        assert!(contract.contains("interface logging") && contract.ends_with(&[mine, world].concat()), "{contract}");
        assert!(!contract.contains("outdated") && contract.matches("package zraft:").count() == 1, "{contract}");
        assert_eq!([merge_contract(BACKEND_CONTRACT), merge_contract("")], [BACKEND_CONTRACT; 2]);
    }

    #[test]
    fn a_contract_that_is_no_text_is_not_replaced() {
        let (dir, _) = updated(&[("machine.c", ""), (BACKEND_CONTRACT_FILE, "")]);
        let contract = dir.path().join(BACKEND_CONTRACT_FILE);
        fs::write(&contract, b"// caf\xe9").unwrap();
        assert!(update(&Project::open(dir.path()).unwrap()).is_err());
        assert_eq!(fs::read(contract).unwrap(), b"// caf\xe9");
    }

    #[test]
    fn a_project_without_a_copy_is_left_alone() {
        let (dir, update) = updated(&[("Cargo.toml", "mine")]);
        assert!(matches!(update, Err(ProjectError::Usage(_))));
        assert_eq!(files_in(dir.path(), Path::new("")), [Path::new("Cargo.toml")]);
    }
}
