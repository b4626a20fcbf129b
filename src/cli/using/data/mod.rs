//! `zraft data`: shows, exports and imports the rows and timers of a service.

mod arguments;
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
    /// Save all rows and timers, or one table, as of one entry.
    Export(read::Export),
    /// Write the rows and timers of a file, replacing those with the same keys.
    Import(import::Import),
}

impl Data {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        block_on(async {
            match self {
                Self::Tables(tables) => tables.run(output).await,
                Self::Get(get) => get.run().await,
                Self::Scan(scan) => scan.run().await,
                Self::Timers(timers) => timers.run().await,
                Self::Export(export) => export.run(output).await,
                Self::Import(import) => import.run(output).await,
            }
        })
    }
}
