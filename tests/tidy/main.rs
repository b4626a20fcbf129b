//! Checks of the source tree: the layers of modules, files that must be equal in two places, and the tables of golden
//! scripts. Clippy's lists of disallowed items cannot do this: they apply to a whole package.

mod manual;
mod packed_crate;
mod structure;
mod system_calls;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// The directories of `src` whose modules have layers of their own.
const GROUPS: [&str; 3] = ["util", "server", "tools"];

/// The modules of `src` and of its groups, from the lowest layer up. A module depends on lower layers only.
const LAYERS: [&[&str]; 19] = [
    &["types", "histogram", "log_rate_limit", "feature_level", "fault_injection", "text", "text_file", "units"],
    &["access", "codec", "settings", "placement", "bundled"],
    &["interface", "protocol", "id_map"],
    &["raft", "component", "description", "codegen"],
    &["service"],
    &["machine"],
    &["replica", "comparison"],
    &["sys", "tls_provider"],
    &["permission", "temporary", "https", "cache", "rate_limit", "task"],
    &["store", "wasm", "transport", "backend_state"],
    &["archive", "client", "trial"],
    // The server.
    &["feed", "clocks", "token", "store_histories", "memory", "deletions"],
    &["outbound"],
    &["config", "telemetry", "discovery", "fleet"],
    &["workers", "http"],
    &["node"],
    // The tools.
    &["load", "cert_dir", "project", "check", "data"],
    &["history", "local"],
    &["cli", "testing"],
];

/// The highest layer that does no I/O.
const LAST_PURE_LAYER: usize = 6;

/// Released paths of modules that have moved up: each is a file, and what it re-exports.
const RELEASED_PATHS: [(&str, &str); 2] =
    [("src/interface/mod.rs", "pub use crate::codegen::"), ("src/transport/mod.rs", "pub use crate::server::token::")];

fn layer(module: &str) -> Option<usize> {
    LAYERS.iter().position(|layer| layer.contains(&module))
}

fn rust_files(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in folder.read_dir().unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(rust_files(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
    files
}

fn module_of(file: &Path) -> String {
    let inside = file.strip_prefix(root().join("src")).unwrap();
    let mut parts = inside.iter().map(|part| part.to_str().unwrap());
    parts.find(|part| !GROUPS.contains(part)).unwrap().trim_end_matches(".rs").to_owned()
}

fn is_test(file: &Path) -> bool {
    file.strip_prefix(root()).unwrap().iter().any(|part| part.to_str().unwrap().starts_with("tests"))
}

/// The modules that a file names by `crate::module`.
fn modules_named_in(text: &str) -> Vec<&str> {
    let is_code = |line: &&str| !line.trim_start().starts_with("//");
    let code = text.lines().filter(is_code);
    let names = code.flat_map(|line| line.match_indices("crate::").map(move |(at, found)| &line[at + found.len()..]));
    names
        .map(|path| path.split(is_outside_name).find(|part| !part.is_empty() && !GROUPS.contains(part)).unwrap())
        .collect()
}

fn is_outside_name(c: char) -> bool {
    !c.is_alphanumeric() && c != '_'
}

#[test]
fn modules_depend_on_lower_layers_only() {
    let mut wrong = Vec::new();
    let mut seen = 0;
    for file in rust_files(&root().join("src")) {
        let module = module_of(&file);
        if ["lib", "main", "mod"].contains(&module.as_str()) {
            continue;
        }
        let here = layer(&module).unwrap_or_else(|| panic!("{} belongs to no known module", file.display()));
        let mut text = std::fs::read_to_string(&file).unwrap();
        for (_, reexport) in RELEASED_PATHS.iter().filter(|(path, _)| file.ends_with(path)) {
            text = text.replace(reexport, "");
        }

        for other in modules_named_in(&text) {
            seen += 1;
            let Some(other_layer) = layer(other) else {
                wrong.push(format!("{}: 'crate::{other}' is no known module", file.display()));
                continue;
            };
            // Tests may use modules of all layers.
            if other != module && other_layer >= here && !is_test(&file) {
                wrong.push(format!("{}: {module} must not use {other}", file.display()));
            }
        }
    }
    assert!(seen > 100, "only {seen} dependencies were found: does this test still parse the source correctly?");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// The layers up to `replica` do no I/O: time, randomness and identity are arguments.
#[test]
fn the_lower_layers_do_no_io() {
    const BANNED: [&str; 12] = [
        "Instant::now",
        "SystemTime",
        "std::thread",
        "std::net::Udp",
        "std::net::Tcp",
        "std::fs",
        "std::io::",
        "std::env::",
        "tokio",
        "HashMap",
        "HashSet",
        "getrandom",
    ];
    let mut wrong = Vec::new();
    for file in rust_files(&root().join("src")) {
        if layer(&module_of(&file)).is_none_or(|layer| layer > LAST_PURE_LAYER) || is_test(&file) {
            continue;
        }
        let text = std::fs::read_to_string(&file).unwrap();
        // `id_map` does not expose the order of its table, and its hash function is the same everywhere.
        let may_hash = module_of(&file) == "id_map";
        for (number, line) in text.lines().enumerate().filter(|(_, line)| !line.trim_start().starts_with("//")) {
            wrong.extend(
                BANNED
                    .iter()
                    .filter(|word| line.contains(**word) && !(may_hash && **word == "HashMap"))
                    .map(|word| format!("{}:{}: {word}", file.display(), number + 1)),
            );
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// The README of each directory of golden scripts lists every script by subject.
#[test]
fn every_golden_script_is_in_the_table_once() {
    for folder in ["tests/raft", "tests/machine"] {
        check_table_of_scripts(&root().join(folder));
    }
}

fn check_table_of_scripts(folder: &Path) {
    let table = std::fs::read_to_string(folder.join("README.md")).unwrap();
    let links = table.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    let listed: Vec<_> = links.filter(|link| link.ends_with(".golden")).map(str::to_owned).collect();
    let files = folder.read_dir().unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let present: BTreeSet<_> = files.filter(|name| name.ends_with(".golden")).collect();
    let in_table: BTreeSet<_> = listed.iter().cloned().collect();
    assert!(!present.is_empty(), "there is no script in {}", folder.display());
    assert_eq!(in_table.len(), listed.len(), "a script is in the table twice");
    let missing: Vec<_> = present.difference(&in_table).collect();
    let gone: Vec<_> = in_table.difference(&present).collect();
    assert!(missing.is_empty() && gone.is_empty(), "not in the table: {missing:?}; not in the folder: {gone:?}");
}

/// The contracts are shipped with their SDKs, which must build outside of this repository.
#[test]
fn the_sdks_have_their_contracts() {
    let read = |path: &str| std::fs::read_to_string(root().join(path)).unwrap();
    assert_eq!(
        read("wit/zraft.wit"),
        read("guests/sdks/backend/wit/zraft.wit"),
        "copy wit/zraft.wit to guests/sdks/backend/wit"
    );
    // guests/sdks/rust/src/lib.rs has the reason for the later version.
    let later = read("wit/service.wit").replace("package zraft:service@0.1.0;", "package zraft:service@0.1.1;");
    assert_eq!(later, read("guests/sdks/rust/wit/service.wit"), "copy it to guests/sdks/rust/wit, as version 0.1.1");
}

/// Nodes report the engine's version in their status. It must be that of the manifest.
#[test]
#[cfg(feature = "server")]
fn the_engine_is_the_one_in_the_manifest() {
    let manifest = std::fs::read_to_string(root().join("Cargo.toml")).unwrap();
    let version = zraft::wasm::ENGINE.strip_prefix("wasmtime ").unwrap();
    assert!(manifest.contains(&format!("wasmtime = {{ version = \"={version}\"")), "{}", zraft::wasm::ENGINE);
}
