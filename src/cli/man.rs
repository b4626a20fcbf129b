//! The hidden command that generates the manual pages for packages, one page per command.

use std::path::PathBuf;

use clap::{Args, Command};

use crate::cli::common::output::Failure;

#[derive(Debug, Args)]
pub(super) struct Man {
    /// Directory for the pages.
    dir: PathBuf,
}

impl Man {
    pub(super) fn run(self, program: Command) -> Result<(), Failure> {
        let Self { dir } = self;
        std::fs::create_dir_all(&dir)
            .and_then(|()| clap_mangen::generate_to(program, &dir))
            .map_err(|error| Failure::failed(format!("cannot write manual pages to {}: {error}", dir.display())))
    }
}
