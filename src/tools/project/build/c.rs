//! Builds C projects with a clang that has a C library for WASI, or with zig, which includes both.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::tools::{ask, find, run};
use crate::tools::project::error::ProjectError;

/// The C library of Debian's wasi-libc.
const DEBIAN_LIBC: &str = "/usr/lib/wasm32-wasi/libc.a";

pub(super) const CLANG_TARGET: &str = "--target=wasm32-wasi";

/// How to get a [`clang`].
pub(super) const CLANGS: &str =
    "Debian's (apt-get install clang lld wasi-libc libclang-rt-14-dev-wasm32), or wasi-sdk (set WASI_SDK_PATH)";

/// Includes a stack of 1 MiB in linear memory. The compilers' defaults range from 64 KiB to 16 MiB. zig drops
/// assertions when it optimizes, unless told otherwise.
const FLAGS: [&str; 7] =
    ["-O2", "-UNDEBUG", "-Wall", "-Wextra", "-s", "-mexec-model=reactor", "-Wl,-z,stack-size=1048576"];

/// Compiles and links all C files in a directory and in its subdirectory `bindings`. Returns the built file.
pub(super) fn build(dir: &Path, target: &Path) -> Result<PathBuf, ProjectError> {
    let mut compiler = compiler(dir)?;
    compiler.args(FLAGS).arg("-o").arg(target);
    let mut sources = c_files(dir, Path::new(""));
    sources.append(&mut c_files(dir, Path::new("bindings")));
    run(dir, compiler.args(sources))?;
    Ok(target.to_owned())
}

/// The C files in a directory of the project, sorted.
fn c_files(dir: &Path, inside: &Path) -> Vec<PathBuf> {
    let entries = dir.join(inside).read_dir().into_iter().flatten().flatten();
    let names = entries.map(|entry| inside.join(entry.file_name()));
    let mut files: Vec<_> = names.filter(|path| path.extension().is_some_and(|extension| extension == "c")).collect();
    files.sort_unstable();
    files
}

/// Returns the first compiler that is installed, with the options to compile for WASI.
fn compiler(dir: &Path) -> Result<Command, ProjectError> {
    let found = if let Some(clang) = clang() {
        command(clang, &[CLANG_TARGET])
    } else if let Some(zig) = find("zig") {
        command(zig, &["cc", "-target", "wasm32-wasi"])
    } else if let Some(python) = python_with_zig(dir) {
        command(python, &["-m", "ziglang", "cc", "-target", "wasm32-wasi"])
    } else {
        return Err(ProjectError::failed(format!(
            "building C needs a compiler with a C library for WASI: zig (pip install ziglang), {CLANGS}"
        )));
    };
    Ok(found)
}

/// Finds a clang that has a C library for WASI.
pub(super) fn clang() -> Option<PathBuf> {
    let sdk = std::env::var_os("WASI_SDK_PATH").map(|sdk| Path::new(&sdk).join("bin/clang"));
    sdk.filter(|clang| clang.is_file()).or_else(|| find("clang").filter(|_| Path::new(DEBIAN_LIBC).is_file()))
}

fn command(program: PathBuf, arguments: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.args(arguments);
    command
}

fn python_with_zig(dir: &Path) -> Option<PathBuf> {
    let own = dir.join(".venv/bin/python3");
    let candidates = [std::path::absolute(own).ok(), find("python3")];
    let has_zig = |python: &PathBuf| ask(dir, Command::new(python).args(["-m", "ziglang", "version"])).is_some();
    candidates.into_iter().flatten().find(has_zig)
}
