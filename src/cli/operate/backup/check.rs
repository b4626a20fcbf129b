//! `zraft backup check`: verifies a whole backup and prints a summary.

use std::path::PathBuf;

use clap::Args;

use crate::cli::common::output::{Failure, Output};
use crate::cli::operate::backup::archived::ArchivedSnapshot;
use crate::cli::operate::backup::contents::Contents;
use crate::cli::operate::backup::files::Input;

#[derive(Debug, Args)]
pub(super) struct Check {
    /// The backup, or a copy of a node's snapshot. `-` is standard input.
    file: PathBuf,
}

impl Check {
    pub(super) fn run(self, output: Output) -> Result<(), Failure> {
        let mut input = Input::open(&self.file)?;
        let contents = match ArchivedSnapshot::open(&self.file)? {
            Some(archived) => Contents::of_snapshot(archived, input.size_bytes.unwrap_or_default())?,
            None => {
                let contents = Contents::read("checking the backup", input.size_bytes, || input.next());
                let failed = |error| Failure::failed(format!("{} cannot be used: {error}", self.file.display()));
                contents.map_err(failed)?
            }
        };
        let verdict =
            "the backup is intact; its component was not run, so only `zraft create --from` proves that it restores";
        output.result(format_args!("{}\n{verdict}", contents.as_text()), &contents.as_json());
        Ok(())
    }
}
