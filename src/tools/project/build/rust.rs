//! Builds Rust projects with `cargo`, for a WebAssembly target.

mod host_settings;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;

use super::c::{self, CLANGS};
use super::inputs::{Inputs, add_prerequisites};
use super::tools::{ask, find};
use crate::tools::project::error::ProjectError;
use crate::tools::project::workspace::Placement;

/// This target produces components.
const WASIP2: &str = "wasm32-wasip2";

/// This target produces core modules without WASI.
const UNKNOWN: &str = "wasm32-unknown-unknown";

/// The names of Debian's linkers.
const DEBIAN_LINKERS: [&str; 3] = ["wasm-ld", "wasm-ld-14", "wasm-ld-19"];

/// Builds the crate in a directory. Returns the built file.
pub(super) fn build(dir: &Path, inputs: &mut Inputs) -> Result<PathBuf, ProjectError> {
    let (mut command, target) = cargo(dir)?;
    let placement = Placement::of(dir, Command::new(command.get_program()));
    command.args(placement.profile_arguments());
    // `cargo build` ignores `lto` for a crate that is also a library, as the templates are for their tests.
    command.args(["rustc", "--release", "--lib", "--crate-type=cdylib", "--message-format=json-render-diagnostics"]);
    command.args(["--target", target]);
    let clang = c::clang();
    host_settings::keep_out(&mut command, dir, target, clang.as_deref(), &|name| std::env::var(name).ok());

    let output = command.current_dir(dir).stdin(Stdio::null()).stderr(Stdio::inherit()).output();
    let output = output.map_err(|error| ProjectError::failed(format!("cannot run cargo: {error}")))?;
    if !output.status.success() {
        let advice = if clang.is_none() && builds_c(&output.stdout) {
            format!(". A crate that contains C needs a clang with a C library for WASI: {CLANGS}")
        } else {
            String::new()
        };
        return Err(ProjectError::failed(format!("cargo failed; see its output above{advice}")));
    }

    let manifest = std::fs::canonicalize(dir.join("Cargo.toml")).ok();
    let messages = output.stdout.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok());
    let built = messages.filter_map(|message: Value| artifact(&message, manifest.as_deref())).next_back();
    let built = built.ok_or_else(|| ProjectError::failed(format!("cargo built no .wasm file in {}", dir.display())))?;
    add_prerequisites(&built.with_extension("d"), dir, inputs);
    Ok(built)
}

/// Whether cargo's messages name `cc`, with which build scripts compile C.
fn builds_c(messages: &[u8]) -> bool {
    let mut messages =
        messages.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice::<Value>(line).ok());
    messages.any(|message| message["target"]["name"] == "cc")
}

/// Returns the .wasm file that a message of cargo reports, if it belongs to this crate.
fn artifact(message: &Value, manifest: Option<&Path>) -> Option<PathBuf> {
    let is_ours =
        message["reason"] == "compiler-artifact" && message["manifest_path"].as_str().map(Path::new) == manifest;
    let mut files = message["filenames"].as_array()?.iter().filter_map(Value::as_str).map(PathBuf::from);
    files.find(|file| is_ours && file.extension().is_some_and(|extension| extension == "wasm"))
}

/// Returns the cargo command and its target: an installed one, or else that of Debian's toolchain.
fn cargo(dir: &Path) -> Result<(Command, &'static str), ProjectError> {
    for target in [WASIP2, UNKNOWN] {
        if has_target(dir, target) {
            return Ok((Command::new("cargo"), target));
        }
    }
    debian_cargo(dir).map(|command| (command, UNKNOWN)).ok_or_else(|| {
        ProjectError::failed(format!(
            "building Rust needs cargo and the target {WASIP2}: rustup target add {WASIP2}; or Debian's toolchain: \
             apt-get install rustc-web cargo-web rust-web-src lld"
        ))
    })
}

fn has_target(dir: &Path, target: &str) -> bool {
    let libraries = ask(dir, Command::new("rustc").args(["--print", "target-libdir", "--target", target]));
    libraries.is_some_and(|libraries| Path::new(&libraries).is_dir())
}

/// Debian packages the standard library for WebAssembly only as sources, so this command builds them too.
fn debian_cargo(dir: &Path) -> Option<Command> {
    const RUSTC: &str = "/usr/bin/rustc";
    let sysroot = ask(dir, Command::new(RUSTC).args(["--print", "sysroot"]))?;
    let linker = DEBIAN_LINKERS.iter().find_map(|name| find(name))?;
    if !Path::new(&sysroot).join("lib/rustlib/src/rust/library").is_dir() {
        return None;
    }
    let mut command = Command::new("/usr/bin/cargo");
    command
        .args(["-Z", "build-std=std,panic_abort"])
        .env("RUSTC", RUSTC)
        .env("RUSTC_BOOTSTRAP", "1")
        .env("CARGO_TARGET_WASM32_UNKNOWN_UNKNOWN_LINKER", linker);
    Some(command)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_component_is_found_among_the_messages_of_cargo() {
        let message = json!({
            "reason": "compiler-artifact",
            "manifest_path": "/p/Cargo.toml",
            "filenames": ["/p/target/x.rlib", "/p/target/x.wasm"],
        });
        let manifest = Some(Path::new("/p/Cargo.toml"));
        assert_eq!(artifact(&message, manifest), Some(PathBuf::from("/p/target/x.wasm")));
        assert_eq!(artifact(&message, Some(Path::new("/q/Cargo.toml"))), None, "a dependency");
        assert_eq!(artifact(&json!({ "reason": "build-finished" }), manifest), None);
    }
}
