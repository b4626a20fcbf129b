//! Selects the stopped node, and the peer, on which a `zraft store` command works.

use std::path::{Path, PathBuf};

use clap::Args;

use crate::cli::common::output::Failure;
use crate::cli::repair::store::owner::KeptOwner;
use crate::server::node::{NodeLog, StoppedNode, default_snapshot_dir};
use crate::store::LOG_FILE;

/// The directories of a node whose files are to be changed.
#[derive(Debug, Args)]
pub(super) struct NodeDirs {
    /// The node's log_dir.
    #[arg(value_name = "DIR")]
    pub(super) log_dir: PathBuf,
    /// The node's snapshot_dir. [default: `snapshots` in log_dir]
    #[arg(long, value_name = "DIR")]
    snapshots: Option<PathBuf>,
}

impl NodeDirs {
    /// The first value must outlive the node.
    pub(super) fn open(&self) -> Result<(Option<KeptOwner>, StoppedNode), Failure> {
        let snapshot_dir = self.snapshots.clone().unwrap_or_else(|| default_snapshot_dir(&self.log_dir));
        if self.log_dir.is_dir() && !snapshot_dir.is_dir() {
            let dir = snapshot_dir.display();
            return Err(Failure::usage(format!(
                "there is no directory {dir}: specify the node's snapshot_dir with --snapshots"
            )));
        }

        let owner = KeptOwner::of(&self.log_dir.join(LOG_FILE), [self.log_dir.clone(), snapshot_dir.clone()]);
        Ok((owner, StoppedNode::open(&self.log_dir, &snapshot_dir)?))
    }
}

/// Keeps only the peer with the given name or incarnation.
pub(super) fn keep_peer(node: &mut NodeLog, wanted: &str, log_dir: &Path) -> Result<(), Failure> {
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
