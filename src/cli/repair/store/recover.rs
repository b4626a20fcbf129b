//! `zraft store recover`: turns the peers of a stopped node into single-peer clusters.

use clap::Args;
use serde_json::{Value, json};

use crate::cli::common::output::{Failure, Output};
use crate::cli::common::units::utc;
use crate::cli::compile::compiler;
use crate::cli::operate::hand_over::report_new_seed;
use crate::cli::operate::members::names;
use crate::cli::repair::store::selection::NodeDirs;
use crate::server::node::{LostPeers, Recovery, RecoveryError};
use crate::types::NodeAddr;

#[derive(Debug, Args)]
pub(in crate::cli) struct Recover {
    #[command(flatten)]
    dirs: NodeDirs,
    /// The nodes that are permanently lost, separated by commas. Clusters that still have a majority without them are
    /// skipped. [default: all other nodes]
    #[arg(long, value_name = "NODES", value_delimiter = ',')]
    lost: Vec<NodeAddr>,
    /// Recover only the cluster of the peer with this name. May be repeated.
    #[arg(long, value_name = "NAME")]
    peer: Vec<String>,
    /// Continue at the last index of the log. This runs no component and copies no state, but the cluster repeats the
    /// indexes and fencing tokens of the lost entries.
    #[arg(long)]
    keep_indexes: bool,
    /// Do not hand over a backend that has drawn random numbers.
    #[arg(long)]
    keep_instance: bool,
    /// Confirm the recovery. Without it, the command only shows what would happen.
    #[arg(long)]
    yes: bool,
}

impl Recover {
    pub(super) fn run(self, output: Output) -> Result<(), Failure> {
        let dir = self.dirs.log_dir.display();
        let lost = LostPeers { nodes: self.lost.into_iter().collect(), names: self.peer.into_iter().collect() };
        let (_owner, node) = self.dirs.open()?;
        let recoveries = node.without_majority(&lost);
        if recoveries.is_empty() {
            return Err(Failure::absent(format!(
                "no such peer in {dir} has lost the majority of its cluster; `zraft store check {dir}` lists the peers"
            )));
        }
        let is_confirmed = self.yes;
        if is_confirmed && self.keep_indexes {
            node.recover(&recoveries)?;
        } else if is_confirmed {
            let hand_overs = node.begin_timelines(&recoveries, compiler()?, self.keep_instance);
            for (peer, hand_over) in hand_overs.map_err(not_recovered)? {
                report_new_seed(peer.name(), &hand_over);
            }
        }
        let clusters: Vec<_> = recoveries.iter().map(as_json).collect();
        let text: Vec<_> = recoveries.iter().map(as_text).collect();
        output.result(text.join("\n"), &json!({ "recovered": is_confirmed, "clusters": clusters }));
        if !is_confirmed {
            return Err(Failure::usage(
                "nothing is changed yet. The other peers named above will no longer be members. Continue only if they \
                 are permanently lost, and recover each cluster on only one node, the one with the latest entry; add \
                 --yes to confirm",
            ));
        }
        output.say("start the node, and add peers with `zraft members --set`");
        output.say("sending is paused: any requests and pushes wait for `zraft outbound CLUSTER --resume`");
        Ok(())
    }
}

fn not_recovered(error: RecoveryError) -> Failure {
    match error {
        RecoveryError::Node(error) => error.into(),
        RecoveryError::State { ref peer, .. } => Failure::failed(format!(
            "nothing is changed: {error}; `--peer {} --keep-indexes` recovers it without that step, but it then repeats \
             the indexes of the lost entries",
            peer.name()
        )),
        RecoveryError::Contradiction { ref peer, .. } => Failure::failed(format!(
            "nothing is changed: {error}; or run the recovery there. To accept the replayed state instead, which can \
             undo acknowledged writes, first run `zraft store accept-replay LOG_DIR {}`",
            peer.name()
        )),
    }
}

fn as_text(recovery: &Recovery) -> String {
    let Recovery { peer, cluster, others, last, last_time_ms, unconfirmed, unverified, .. } = recovery;
    let mut text = format!(
        "{peer}  cluster {cluster}\n  continues alone from entry {last}, of {}, without {}\n  MISSING: any \
         writes that were acknowledged after that entry",
        utc(*last_time_ms),
        names(others).join(" "),
    );
    if *unconfirmed > 0 {
        text.push_str(&format!(
            "\n  NEW: the last {unconfirmed} entries take effect now, though their clients may have been told otherwise"
        ));
    }
    if *unverified > 0 {
        text.push_str(&format!(
            "\n  UNVERIFIED: no recorded hash chain covers entries {} to {last}, so nothing checks their replay",
            last.0 - unverified + 1
        ));
    }
    text
}

fn as_json(recovery: &Recovery) -> Value {
    json!({
        "peer": recovery.peer.to_string(),
        "cluster": recovery.cluster.to_string(),
        "without": names(&recovery.others),
        "last": recovery.last.0,
        "last_time_ms": recovery.last_time_ms,
        "unconfirmed": recovery.unconfirmed,
        "unverified": recovery.unverified,
    })
}
