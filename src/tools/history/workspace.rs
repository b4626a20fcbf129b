//! The engine and the temporary files of a command that replays.

use std::path::PathBuf;
use std::sync::Arc;

use super::{Engine, HistoryError};
use crate::wasm::{CompileLimits, Compiler, UserCache, Wasm};

/// Set for the scripts of a bisection, so that the replays in them need not compile anything again.
pub(super) const COMPILED_VARIABLE: &str = "ZRAFT_BISECT_COMPILED";

/// An engine, and a directory that is removed when the command ends.
pub(crate) struct Workspace {
    pub(crate) engine: Arc<Engine>,
    pub(crate) directory: PathBuf,
    /// The directory of compiled code, unless that is in the user's cache.
    pub(super) compiled: Option<PathBuf>,
}

impl Workspace {
    /// Starts an engine in a private directory, which the caller removes.
    pub(crate) fn open(directory: PathBuf, compiler: Compiler) -> Result<Self, HistoryError> {
        let cache = UserCache::from_environment();
        let compiled = match std::env::var_os(COMPILED_VARIABLE) {
            Some(inherited) => Some(PathBuf::from(inherited)),
            None if cache.is_writable() => None,
            None => Some(directory.join("compiled")),
        };

        let wasm = match &compiled {
            Some(compiled) => Wasm::new(compiled, compiler, CompileLimits::default()),
            None => Wasm::for_command(cache, compiler),
        };
        let engine = Engine::new(wasm.map_err(|error| HistoryError::Engine(error.to_string()))?, &directory);
        Ok(Self { engine, directory, compiled })
    }
}
