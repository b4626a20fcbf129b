//! `zraft component`: commands for the authors of services and backends.

mod build;
mod check;
mod declarations;
mod get;
mod inspect;
mod new;
mod signatures;
mod update;

use clap::Subcommand;

use crate::cli::common::output::{Failure, Output};
use crate::tools::project::FileName;

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum Component {
    /// Create a project with a small example, ready to build.
    New(new::New),
    /// Build a project into a component.
    Build(build::Build),
    /// Show a component's imports, exports and resource usage. Exits 1 if a node would refuse it.
    Inspect(inspect::Inspect),
    /// Test that a component fits the contract, stays within its budgets and is deterministic.
    Check(check::Check),
    /// Replace a project's copy of its SDK by that of this version of zraft, and install it.
    Update(update::Update),
    /// Save the component that a cluster runs, to be able to go back to it.
    Get(get::Get),
}

impl Component {
    pub(in crate::cli) fn run(self, file_name: FileName, output: Output) -> Result<(), Failure> {
        match self {
            Self::New(new) => new.run(output),
            Self::Build(build) => build.run(file_name, output),
            Self::Inspect(inspect) => inspect.run(output),
            Self::Check(check) => check.run(output),
            Self::Update(update) => update.run(output),
            Self::Get(get) => get.run(output),
        }
    }
}
