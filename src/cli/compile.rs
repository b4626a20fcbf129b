//! The hidden command that a node runs in a child process to compile a component.

use clap::Args;

use crate::cli::common::output::Failure;
use crate::wasm::{self, Compiler};

#[derive(Debug, Args)]
pub(super) struct Compile {
    /// Limit for the address space in bytes.
    #[arg(long, value_name = "BYTES")]
    memory_bytes: u64,
}

impl Compile {
    pub(super) fn run(self) -> Result<(), Failure> {
        wasm::compile_for_parent(self.memory_bytes).map_err(|error| Failure::failed(error.to_string()))
    }
}

/// The compiler for the nodes of this process: child processes that run this program.
pub(super) fn compiler() -> Result<Compiler, Failure> {
    let unknown = |error| Failure::failed(format!("cannot find the path of this program: {error}"));
    Compiler::this_program().map_err(unknown)
}
