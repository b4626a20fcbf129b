//! `zraft data`: shows, exports and imports the rows and timers of a service, and exports the state of a backend.

mod arguments;
mod backend;
pub(in crate::cli) mod export;
mod import;
mod read;

use clap::Subcommand;

use crate::cli::common::output::{Failure, Output};
use crate::cli::common::runtime::block_on;

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum Data {
    /// List the tables with their sizes, types and indexes.
    Tables(read::Tables),
    /// Print one row. Exits 5 if there is none.
    Get(read::Get),
    /// Print rows of a table in the order of their keys.
    Scan(read::Scan),
    /// Print the timers with their data.
    Timers(read::Timers),
    /// Save all rows and timers, one table, or the state of a backend, as of one entry.
    Export(read::Export),
    /// Write the rows and timers of a file, replacing those with the same keys.
    Import(import::Import),
}

impl Data {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Tables(tables) => block_on(tables.run(output)),
            Self::Get(get) => block_on(get.run()),
            Self::Scan(scan) => block_on(scan.run()),
            Self::Timers(timers) => block_on(timers.run()),
            Self::Export(export) => export.run(output),
            Self::Import(import) => block_on(import.run(output)),
        }
    }
}
