//! Tests `zraft component`, under its former name, the way authors use it. `tests/languages/run` tests the builds in
//! each language.

use std::path::Path;
use std::process::{Command, Output};

use serde_json::Value;
use tempfile::TempDir;

fn zraft(dir: &Path, arguments: &[&str]) -> Output {
    // An empty PATH hides the toolchains of all languages.
    let mut command = Command::new(env!("CARGO_BIN_EXE_zraft"));
    command.args(arguments).current_dir(dir).env("PATH", "").env_remove("WASI_SDK_PATH").output().unwrap()
}

fn run_ok(dir: &TempDir, arguments: &[&str]) -> String {
    let output = zraft(dir.path(), arguments);
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn run_err(dir: &TempDir, code: i32, arguments: &[&str]) -> String {
    let output = zraft(dir.path(), arguments);
    let complaint = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(code), "{arguments:?}: {complaint}");
    complaint
}

#[test]
fn a_project_is_created_once_and_its_build_names_what_is_missing() {
    let dir = tempfile::tempdir().unwrap();
    for (lang, needs) in [
        ("rust", "wasm32-wasip2"),
        ("c", "wasi-libc"),
        ("python", "componentize-py"),
        ("js", "apt-get install nodejs"),
        ("go", "go 1.24 or newer, and there is none"),
    ] {
        let created: Value =
            serde_json::from_str(&run_ok(&dir, &["--json", "backend", "new", lang, "--lang", lang])).unwrap();
        for file in created["files"].as_array().unwrap() {
            assert!(dir.path().join(lang).join(file.as_str().unwrap()).is_file(), "{file}");
        }
        let again = run_err(&dir, 2, &["backend", "new", lang, "--lang", lang]);
        assert!(again.contains("exists already"), "{again}");
        let missing = run_err(&dir, 1, &["backend", "build", lang]);
        assert!(missing.contains(needs), "{missing}");
    }
    let nothing = run_err(&dir, 2, &["backend", "build"]);
    assert!(nothing.contains("no project"), "{nothing}");
    run_err(&dir, 2, &["backend", "new", "../elsewhere", "--lang", "c"]);
}

/// Without the checks, arithmetic that panics in tests would silently wrap in production.
#[test]
fn rust_projects_and_the_examples_are_built_with_overflow_checks() {
    let dir = tempfile::tempdir().unwrap();
    run_ok(&dir, &["backend", "new", "backend", "--lang", "rust"]);
    run_ok(&dir, &["backend", "new", "service", "--service"]);
    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("guests");
    for project in [dir.path().join("backend"), dir.path().join("service"), examples] {
        let manifest: toml::Table = std::fs::read_to_string(project.join("Cargo.toml")).unwrap().parse().unwrap();
        let checks = manifest["profile"]["release"].get("overflow-checks");
        assert_eq!(checks, Some(&true.into()), "{}", project.display());
    }
}

/// Creates two Rust backends beside a client that depends on the messages of both. The directory has this manifest.
fn backends_and_a_client(workspace: Option<&str>) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    if let Some(manifest) = workspace {
        std::fs::write(dir.path().join("Cargo.toml"), manifest).unwrap();
    }
    for name in ["tally", "high-score"] {
        let mut new = Command::new(env!("CARGO_BIN_EXE_zraft"));
        new.args(["component", "new", name, "--lang", "rust"]).current_dir(dir.path());
        assert!(new.output().unwrap().status.success());
    }

    let manifest = "[package]\nname = 'client'\nedition = '2024'\n[dependencies]\n\
                    tally-api.path = '../tally/api'\nhigh-score-api.path = '../high-score/api'\n";
    std::fs::create_dir_all(dir.path().join("client/src")).unwrap();
    std::fs::write(dir.path().join("client/src/lib.rs"), "").unwrap();
    std::fs::write(dir.path().join("client/Cargo.toml"), manifest).unwrap();
    dir
}

/// Checks that cargo accepts each of those projects without a warning. Returns whether they share one workspace.
fn share_a_workspace(dir: &TempDir) -> bool {
    let roots = ["tally", "high-score", "client"].map(|project| {
        let mut cargo = Command::new("cargo");
        cargo.args(["metadata", "--no-deps", "--format-version=1"]).current_dir(dir.path().join(project));
        let output = cargo.output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stderr), "", "{project}");
        serde_json::from_slice::<Value>(&output.stdout).unwrap()["workspace_root"].take()
    });
    roots.iter().all(|root| *root == roots[0])
}

#[test]
fn rust_backends_fit_the_workspace_around_them() {
    let workspace = |members: &str| format!("[workspace]\nresolver = '3'\nmembers = {members}\n");
    assert!(share_a_workspace(&backends_and_a_client(Some(&workspace("['*']")))));
    assert!(!share_a_workspace(&backends_and_a_client(Some(&workspace("['client']")))));

    let dir = backends_and_a_client(None);
    assert!(!share_a_workspace(&dir));
    for project in ["tally", "high-score"] {
        // Cargo warns that it ignores the profile of a member.
        let path = dir.path().join(project).join("Cargo.toml");
        let mut manifest: toml::Table = std::fs::read_to_string(&path).unwrap().parse().unwrap();
        assert_eq!(manifest.remove("profile").unwrap()["release"]["overflow-checks"].as_bool(), Some(true));
        std::fs::write(&path, manifest.to_string()).unwrap();
    }
    std::fs::write(dir.path().join("Cargo.toml"), workspace("['*']")).unwrap();
    assert!(share_a_workspace(&dir));
}

#[test]
fn a_component_is_inspected_and_one_that_a_node_refuses_exits_1() {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, bytes: &[u8]| std::fs::write(dir.path().join(name), bytes).unwrap();
    write("kv.wasm", include_bytes!("../../guests/dist/kv.wasm"));
    let seen: Value = serde_json::from_str(&run_ok(&dir, &["--json", "backend", "inspect", "kv.wasm"])).unwrap();
    assert_eq!((&seen["kind"], &seen["refused"]), (&Value::from("component"), &Value::Null));
    assert_eq!(seen["component"]["exports"][0], "zraft:backend/machine@0.1.0");
    assert_eq!(seen["first_calls"]["version"], "kv 1");
    assert_eq!(seen["first_calls"]["calls"][1]["call"], "init");
    assert!(seen["first_calls"]["calls"][1]["fuel"].as_u64().unwrap() > 0);

    write("core.wasm", &wat::parse_str(include_str!("../components/core.wat")).unwrap());
    let text = run_ok(&dir, &["backend", "inspect", "core.wasm"]);
    assert!(text.contains("core module") && text.contains("wasi:clocks/wall-clock"), "{text}");

    write("timers.wasm", &wat::parse_str(r#"(module (func (export "zraft:backend/timers@0.1.0#next")))"#).unwrap());
    assert!(run_err(&dir, 1, &["backend", "inspect", "timers.wasm"]).contains("nodes ignore the export `timers`"));

    let config = run_err(&dir, 1, &["backend", "inspect", "kv.wasm", "--config", "fast=yes"]);
    assert!(config.contains("kv backend takes no config"), "{config}");

    let import = r#"(component (import "wasi:http/types@0.2.0" (instance)))"#;
    write("http.wasm", &wat::parse_str(import).unwrap());
    let output = zraft(dir.path(), &["--json", "backend", "inspect", "http.wasm"]);
    assert_eq!(output.status.code(), Some(1));
    let lines = String::from_utf8(output.stdout).unwrap();
    let seen: Value = serde_json::from_str(lines.lines().next().unwrap()).unwrap();
    assert_eq!(seen["component"]["imports"][0]["given"], "refused");
    assert!(seen["refused"].as_str().unwrap().contains("wasi:http/types@0.2.0"), "{seen}");

    write("text.wasm", b"hello");
    assert!(run_err(&dir, 1, &["backend", "inspect", "text.wasm"]).contains("not WebAssembly"));
    assert!(run_err(&dir, 2, &["backend", "inspect", "absent.wasm"]).contains("absent.wasm"));
}
