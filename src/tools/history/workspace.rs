//! The engine and the temporary files of a command that replays.

use std::path::PathBuf;
use std::sync::Arc;

use super::{Engine, HistoryError};
use crate::wasm::Compiler;

/// Set for the scripts of a bisection, so that the replays in them need not compile anything again.
pub(super) const COMPILED_VARIABLE: &str = "ZRAFT_BISECT_COMPILED";

/// An engine, and a directory that is removed when the command ends.
pub(crate) struct Workspace {
    pub(crate) engine: Arc<Engine>,
    pub(crate) directory: PathBuf,
    pub(super) compiled: PathBuf,
}

impl Workspace {
    /// Starts an engine in a private directory, which the caller removes.
    pub(crate) fn open(directory: PathBuf, compiler: Compiler) -> Result<Self, HistoryError> {
        let compiled = std::env::var_os(COMPILED_VARIABLE).map_or_else(|| directory.join("compiled"), PathBuf::from);
        let engine = Engine::start(compiler, &compiled, &directory)?;
        Ok(Self { engine, directory, compiled })
    }
}
