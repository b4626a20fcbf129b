//! `zraft store`: examines and saves the files of a stopped node, and changes them after a disaster.

mod backup;
mod check;
mod dump;
mod readdress;
mod recover;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};

use crate::cli::output::{Failure, Output};
use crate::node::{NodeLog, StoppedNode, default_snapshot_dir};
use crate::store::StoreError;

#[derive(Debug, Subcommand)]
pub(super) enum Store {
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
}

/// The directories of a node whose files are to be changed.
#[derive(Debug, Args)]
struct NodeDirs {
    /// The node's log_dir.
    #[arg(value_name = "DIR")]
    log_dir: PathBuf,
    /// The node's snapshot_dir. [default: `snapshots` in log_dir]
    #[arg(long, value_name = "DIR")]
    snapshots: Option<PathBuf>,
}

impl NodeDirs {
    fn open(&self) -> Result<StoppedNode, Failure> {
        let snapshot_dir = self.snapshots.clone().unwrap_or_else(|| default_snapshot_dir(&self.log_dir));
        if self.log_dir.is_dir() && !snapshot_dir.is_dir() {
            let dir = snapshot_dir.display();
            return Err(Failure::usage(format!(
                "there is no directory {dir}: specify the node's snapshot_dir with --snapshots"
            )));
        }
        Ok(StoppedNode::open(&self.log_dir, &snapshot_dir)?)
    }
}

impl Store {
    pub(super) fn run(self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Check(check) => check.run(output),
            Self::Dump(dump) => dump.run(output),
            Self::Recover(recover) => recover.run(output),
            Self::Readdress(readdress) => readdress.run(output),
            Self::Backup(backup) => backup.run(output),
        }
    }
}

/// Keeps only the peer with the given name or incarnation.
fn keep_peer(node: &mut NodeLog, wanted: &str, log_dir: &Path) -> Result<(), Failure> {
    node.peers.retain(|(peer, record)| {
        record.peer.name() == wanted || record.peer.to_string() == wanted || peer.incarnation.to_string() == wanted
    });
    if node.peers.is_empty() {
        let dir = log_dir.display();
        return Err(Failure::absent(format!(
            "there is no peer '{wanted}' in {dir}; `zraft store check {dir}` lists the peers"
        )));
    }
    Ok(())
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
