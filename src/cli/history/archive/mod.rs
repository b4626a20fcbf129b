//! `zraft archive`: turns the archive of a cluster on or off (`control`), and reads archives (`inspect`).

mod control;
mod inspect;
mod retention;

use clap::Subcommand;

use crate::cli::common::output::{Failure, Output};
use crate::cli::common::runtime::block_on;
pub(in crate::cli) use control::flush_before_deletion;

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum ArchiveCommand {
    /// Begin to archive a cluster, or change its target, retention or interval. Waits until the archive can be restored.
    On(control::On),
    /// Stop archiving a cluster, once its last entries are uploaded. The archive stays as it is.
    Off(control::Off),
    /// Show where a cluster's archive is, and how far it has come.
    Status(control::Status),
    /// Add a base to a cluster's archive now, so that later moments depend on no earlier object.
    Base(control::Base),
    /// List the moments that can be restored from an archive, or from all archives in a target.
    List(inspect::List),
    /// Read all of an archive, and name each object that is damaged or missing. Exits 1 if there are any.
    Verify(inspect::Verify),
}

impl ArchiveCommand {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        match self {
            Self::On(on) => block_on(on.run(output)),
            Self::Off(off) => block_on(off.run(output)),
            Self::Status(status) => block_on(status.run(output)),
            Self::Base(base) => block_on(base.run(output)),
            Self::List(list) => list.run(output),
            Self::Verify(verify) => verify.run(output),
        }
    }
}
