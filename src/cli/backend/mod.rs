//! `zraft backend`: commands for authors of backends.

mod build;
mod check;
mod inspect;
mod language;
mod new;
mod signatures;

use clap::Subcommand;

use crate::cli::output::{Failure, Output};

#[derive(Debug, Subcommand)]
pub(super) enum Backend {
    /// Create a project for a backend: a small counter, ready to build.
    New(new::New),
    /// Build a project into a component.
    Build(build::Build),
    /// Show a component's imports, exports and resource usage. Exits 1 if a node would refuse it.
    Inspect(inspect::Inspect),
    /// Test that a component fits the contract, stays within its budgets and is deterministic.
    Check(check::Check),
}

impl Backend {
    pub(super) fn run(self, output: Output) -> Result<(), Failure> {
        match self {
            Self::New(new) => new.run(output),
            Self::Build(build) => build.run(output),
            Self::Inspect(inspect) => inspect.run(output),
            Self::Check(check) => check.run(output),
        }
    }
}
