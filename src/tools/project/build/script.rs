//! Builds services in TypeScript and JavaScript: the SDK bundles the project, and the bundle is appended to the engine.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::thread;

use super::inputs::{Inputs, reported_by};
use super::tools::{find, output_of};
use crate::tools::project::error::ProjectError;
use crate::types::Digest;
use crate::wasm::{Compiler, GUEST_THREAD_STACK_BYTES, UserCache, Wasm, WasmError, with_script};

const ENGINE: &[u8] = include_bytes!("../../../../bundled/components/quickjs.wasm");

/// The SDK's program, relative to the directory in which it is installed.
const BUNDLER: &str = "node_modules/zraft-service/dist/build/main.js";

/// Keeps the compiled engine if the user has no cache, beside the other code that a build runs.
const CACHE_DIR: &str = "node_modules/.cache/zraft";

/// Builds the module `entry` in a directory. Returns the component. `warnings` are those of the last build.
pub(super) fn build(
    dir: &Path,
    entry: &str,
    inputs: &mut Inputs,
    warnings: &mut Vec<u8>,
) -> Result<Vec<u8>, ProjectError> {
    if find("node").is_none() {
        return Err(ProjectError::failed("building TypeScript and JavaScript needs Node.js 26 or later, with npm"));
    }
    // The packages of a workspace are installed in a directory above.
    let real = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    let bundler = real.ancestors().map(|dir| dir.join(BUNDLER)).find(|bundler| bundler.is_file());
    let bundler = bundler.ok_or_else(|| {
        ProjectError::failed(format!(
            "the package zraft-service is not installed; run `npm install` in {}",
            real.display()
        ))
    })?;

    let bundle = |command: &mut Command| output_of(dir, command, warnings);
    let script = reported_by(Command::new("node").arg(bundler).arg(entry), inputs, bundle)?;
    Ok(with_script(ENGINE, &script))
}

/// Runs the script's top level on the engine, as a node does. Only that shows what the script needs of it.
pub(super) fn load(dir: &Path, component: &[u8]) -> Result<(), ProjectError> {
    let compile = || {
        let wasm = start_engine(dir).map_err(|error| error.to_string())?;
        wasm.compile_component(component).map_err(|reason| format!("nodes would refuse it: {reason}"))?;
        // This only saves space.
        let _ = wasm.forget_all_but(&BTreeSet::from([Digest::of(component)]));
        Ok(())
    };

    let loaded: Result<(), String> = thread::scope(|scope| {
        let loading = thread::Builder::new().stack_size(GUEST_THREAD_STACK_BYTES).spawn_scoped(scope, compile);
        let loading = loading.map_err(|error| format!("cannot start a thread: {error}"))?;
        loading.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    });
    loaded.map_err(ProjectError::failed)
}

fn start_engine(project: &Path) -> Result<Wasm, WasmError> {
    let cache = UserCache::from_environment();
    // The project may be read-only too.
    if !cache.is_writable()
        && let Ok(wasm) = Wasm::in_process(&project.join(CACHE_DIR))
    {
        return Ok(wasm);
    }
    Wasm::for_command(cache, Compiler::InProcess)
}
