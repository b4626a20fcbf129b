//! `zraft store accept-replay`: lets a peer continue although its replay contradicts the recorded hash chain.

use clap::Args;
use serde_json::json;

use crate::cli::common::output::{Failure, Output};
use crate::cli::repair::store::selection::NodeDirs;

#[derive(Debug, Args)]
pub(in crate::cli) struct AcceptReplay {
    #[command(flatten)]
    dirs: NodeDirs,
    /// The name of the peer.
    name: String,
    /// Confirm that acknowledged writes may be undone.
    #[arg(long)]
    yes: bool,
}

impl AcceptReplay {
    pub(super) fn run(self, output: Output) -> Result<(), Failure> {
        let Self { dirs, name, yes } = self;
        let (_owner, node) = dirs.open()?;
        let Some(peer) = node.recorded_peer(&name) else {
            let dir = dirs.log_dir.display();
            return Err(Failure::absent(format!(
                "no peer '{name}' in {dir} has a recorded hash chain; `zraft store check {dir}` lists the peers"
            )));
        };
        if !yes {
            return Err(Failure::usage(format!(
                "nothing is changed yet. '{name}' will serve whatever state its replay leads to, which can undo \
                 acknowledged writes for good. Copy the node's directories first, and add --yes to confirm"
            )));
        }

        node.remove_record(peer)?;
        output.result(format!("the next replay of '{name}' is not checked"), &json!({ "accepted": name }));
        output.say("do the same on a majority of the cluster's nodes, and start them");
        Ok(())
    }
}
