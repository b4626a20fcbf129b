//! What `cargo package` packs. Cargo leaves out every directory with a manifest of its own, so `bundled` links to what
//! the program embeds of `guests`.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use crate::{root, rust_files};

/// The paths in the manifest's key `include`.
fn packed() -> Vec<PathBuf> {
    let manifest = std::fs::read_to_string(root().join("Cargo.toml")).unwrap();
    let line = manifest.lines().find(|line| line.starts_with("include = [")).expect("a list in one line");
    line.split('"').skip(1).step_by(2).map(|path| root().join(path.trim_start_matches('/'))).collect()
}

/// The files and directories that a source file embeds, excluding its tests.
fn embedded(file: &Path) -> Vec<PathBuf> {
    let text = std::fs::read_to_string(file).unwrap();
    let code = text.split("#[cfg(test)]\nmod tests").next().unwrap();
    let folder = file.parent().unwrap();
    let forms =
        [("include_bytes!(\"", folder), ("include_str!(\"", folder), ("include_dir!(\"$CARGO_MANIFEST_DIR/", root())];
    let paths = forms.into_iter().flat_map(|(form, base)| {
        let ends = code.match_indices(form).map(move |(at, _)| at + form.len());
        ends.map(move |end| without_dots(&base.join(code[end..].split('"').next().unwrap())))
    });
    paths.collect()
}

/// Resolves `..` by name alone: links stay.
fn without_dots(path: &Path) -> PathBuf {
    let mut resolved = PathBuf::new();
    for part in path.components() {
        if part == Component::ParentDir {
            resolved.pop();
        } else {
            resolved.push(part);
        }
    }
    resolved
}

#[test]
fn the_packed_crate_has_what_the_program_embeds() {
    let packed = packed();
    let is_test = |file: &PathBuf| file.iter().any(|part| part.to_str().unwrap().starts_with("tests"));
    let sources: Vec<_> = rust_files(&root().join("src")).into_iter().filter(|file| !is_test(file)).collect();
    let embedded: BTreeSet<_> = sources.iter().flat_map(|file| embedded(file)).collect();
    assert!(embedded.len() >= 10, "only {embedded:?}: does this test still parse the source correctly?");
    for path in embedded {
        let is_packed = packed.iter().any(|folder| path.starts_with(folder));
        let own_root = path.ancestors().find(|folder| folder.join("Cargo.toml").exists()).unwrap();
        assert!(is_packed && own_root == root(), "cargo package leaves {} out: link to it in bundled", path.display());
    }
}

#[test]
fn the_whole_sdks_are_bundled() {
    let names = |folder: &str| -> BTreeSet<_> {
        let entries = root().join(folder).read_dir().unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap().replace("manifest", "Cargo")).collect()
    };
    // Projects do not need the SDK's integration tests.
    let mut backend = names("guests/sdks/backend");
    backend.remove("tests");
    assert_eq!(names("bundled/sdk"), backend);
    assert_eq!(names("bundled/service"), names("guests/sdks/rust"));
}
