//! `zraft backup check`: verifies a whole backup and prints a summary.

use std::path::PathBuf;

use clap::Args;

use crate::cli::common::output::{Failure, Output, complain};
use crate::cli::common::progress::Progress;
use crate::cli::history::workspace;
use crate::cli::operate::backup::archived::ArchivedSnapshot;
use crate::cli::operate::backup::contents::Contents;
use crate::cli::operate::backup::files::Input;
use crate::tools::history::{Point, Replay, Source};
use crate::types::Index;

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

        // A replay reads the backup again, which a pipe does not allow.
        let verdict = match contents.header.notes.recorded.filter(|_| input.size_bytes.is_some()) {
            Some((at, _)) => {
                replay(self.file, at)?;
                format!("the backup is intact, and its replay has the recorded hash chain at entry {at}")
            }
            None => {
                "the backup is intact; its component was not run, so only `zraft create --from` proves that it restores"
                    .to_owned()
            }
        };
        contents.warn_if_unverified();
        output.result(format_args!("{}\n{verdict}", contents.as_text()), &contents.as_json());
        Ok(())
    }
}

/// Replays a backup up to the entry of its record. No running peer has vouched for the files of a stopped node.
fn replay(file: PathBuf, to: Index) -> Result<(), Failure> {
    let directory = workspace::private_directory()?;
    workspace::run(directory.path(), move |workspace| {
        let span = Source::Backup(file)
            .span(Point::Index(to), None, |problem| complain(format_args!("warning: {problem}")))?;
        let mut progress = Progress::begin();
        let mut show = |index: Index| progress.show(|| format!("replaying entry {index} of {to}"));

        // The usual advice names flags that this command lacks.
        let replayed = Replay::open(&workspace.engine, &span, span.to, &mut show);
        replayed.map(drop).map_err(|error| Failure::failed(error.to_string()))
    })
}
