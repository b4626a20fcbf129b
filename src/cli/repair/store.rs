//! `zraft store`: examines and saves the files of a stopped node, and changes them after a disaster.

mod accept_replay;
pub(in crate::cli) mod backup;
mod check;
mod dump;
mod owner;
mod readdress;
mod recover;
mod selection;

use clap::Subcommand;

use crate::cli::common::output::{Failure, Output};
use crate::store::StoreError;

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum Store {
    /// Verify the files of a stopped node and list their contents. Exits 1 if a file is damaged. Changes nothing.
    Check(check::Check),
    /// Print the log entries of a stopped node. Changes nothing.
    Dump(dump::Dump),
    /// Back up a cluster from the files of a stopped node, when no majority is left. Changes nothing.
    Backup(backup::Backup),
    /// Turn a stopped node's peers into single-peer clusters, after their majority is permanently lost.
    Recover(recover::Recover),
    /// Change the address of a stopped node, and the addresses of the other nodes in its files.
    Readdress(readdress::Readdress),
    /// Let a stopped node's peer continue although its replay contradicts the recorded hash chain.
    AcceptReplay(accept_replay::AcceptReplay),
}

impl Store {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Check(check) => check.run(output),
            Self::Dump(dump) => dump.run(output),
            Self::Recover(recover) => recover.run(output),
            Self::Readdress(readdress) => readdress.run(output),
            Self::AcceptReplay(accept) => accept.run(output),
            Self::Backup(backup) => backup.run(output),
        }
    }
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::NothingThere { .. } => Self::absent(error.to_string()),
            StoreError::InUse { path } => Self::usage(format!(
                "{} is in use by a running node: stop the node first, or ask it with `zraft status`",
                path.display()
            )),
            error => Self::failed(error.to_string()),
        }
    }
}
