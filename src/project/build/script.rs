//! Builds services in TypeScript and JavaScript: the SDK bundles the project, and the bundle is appended to the engine.

use std::path::Path;
use std::process::Command;

use super::tools::{find, output_of};
use crate::project::error::ProjectError;
use crate::wasm::with_script;

const ENGINE: &[u8] = include_bytes!("../../../bundled/components/quickjs.wasm");

/// The SDK's program, relative to the directory in which it is installed.
const BUNDLER: &str = "node_modules/zraft-service/dist/build/main.js";

/// Builds the module `entry` in a directory. Returns the component.
pub(super) fn build(dir: &Path, entry: &str) -> Result<Vec<u8>, ProjectError> {
    if find("node").is_none() {
        return Err(ProjectError::failed("building TypeScript and JavaScript needs Node.js 20 or later, with npm"));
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
    Ok(with_script(ENGINE, &output_of(dir, Command::new("node").arg(bundler).arg(entry))?))
}
