//! `zraft members`: shows or changes the peers of a cluster.

use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};

use crate::cli::common::connect::{Identity, Peers};
use crate::cli::common::output::{Failure, Output};
use crate::cli::common::progress;
use crate::cli::common::runtime::block_on;
use crate::cli::operate::namesakes::warn_of_namesakes;
use crate::client::Client;
use crate::protocol::{Membership, SnapshotProgress};
use crate::server::node::parse_millis;
use crate::types::{ParseError, PeerId};

#[derive(Debug, Args)]
pub(in crate::cli) struct Members {
    /// The cluster's name, or one or more of its peers, separated by commas: name@host:port.
    peers: Peers,
    /// The new set of peers, separated by commas. Added peers are created on their nodes, and omitted ones are deleted.
    #[arg(long, value_name = "PEERS", requires = "from", value_parser = exact_peers)]
    set: Option<Peers>,
    /// The expected current peers, separated by commas. If the cluster has different ones, nothing is changed.
    #[arg(long, value_name = "PEERS", requires = "set", value_parser = exact_peers)]
    from: Option<Peers>,
    /// Timeout in milliseconds. A change that has started continues after the timeout.
    #[arg(long, value_name = "MS", value_parser = parse_millis::<u64>, default_value_t = 60_000)]
    timeout_ms: u64,
    #[command(flatten)]
    identity: Identity,
}

impl Members {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        let timeout = Duration::from_millis(self.timeout_ms);
        block_on(async {
            let client = self.identity.client()?;
            let admin = self.peers.admin(&client);
            if let (Some(Peers(new)), Some(Peers(old))) = (&self.set, &self.from) {
                let changing = admin.set_new_conf(new, old, timeout);
                let waiting = async || match admin.locate().await {
                    Ok((peer, _)) => state_transfers(&client, &peer, "the new peers are prepared").await,
                    Err(error) => error.to_string(),
                };
                progress::during(changing, waiting).await?;
                warn_of_namesakes(&client, new).await;
                let new: Vec<_> = names(new);
                output.result(format_args!("the peers are now {}", new.join(" ")), &json!({ "peers": new }));
                return Ok(());
            }
            let membership = admin.get_conf(timeout).await?;
            output.result(as_text(&membership), &as_json(&membership));
            Ok(())
        })
    }
}

/// Here a bare name must not stand for the nodes of `ZRAFT_NODES`.
fn exact_peers(text: &str) -> Result<Peers, ParseError> {
    text.split(',').map(|peer| peer.trim().parse()).collect::<Result<_, _>>().map(Peers)
}

/// Describes the transfers of a cluster's state to peers that lack it, or returns `otherwise` if there are none.
pub(in crate::cli) async fn state_transfers(client: &Client, peer: &PeerId, otherwise: &str) -> String {
    let transfers = transfers(client, peer).await;
    let as_text = |(to, progress): &(PeerId, SnapshotProgress)| {
        format!("{to} receives the state: {}", progress::amount(progress.done_bytes, progress.total_bytes))
    };
    transfers.first().map_or_else(|| otherwise.to_owned(), as_text)
}

/// The state transfers that the cluster's leader reports. Empty if the leader is unreachable.
pub(in crate::cli) async fn transfers(client: &Client, peer: &PeerId) -> Vec<(PeerId, SnapshotProgress)> {
    let mut asked = peer.clone();
    for _ in 0..2 {
        let Ok(status) = client.status(asked.node()).await else { break };
        let Some(found) = status.peers.into_iter().find(|found| found.peer == asked) else { break };
        match found.leader {
            Some(leader) if leader != asked => asked = leader,
            _ => return found.sending,
        }
    }
    Vec::new()
}

/// Peers in the form name@host:port.
pub(in crate::cli) fn names(peers: &[PeerId]) -> Vec<String> {
    peers.iter().map(ToString::to_string).collect()
}

fn as_text(membership: &Membership) -> String {
    let Membership { leader, index, peers, joining, leaving } = membership;
    let mut text = format!("peers {}\nleader {leader}, as of index {index}", names(peers).join(" "));
    for (change, peers) in [("joining", joining), ("leaving", leaving)] {
        if !peers.is_empty() {
            text.push_str(&format!("\n{change} {}", names(peers).join(" ")));
        }
    }
    text
}

fn as_json(membership: &Membership) -> Value {
    json!({
        "leader": membership.leader.to_string(),
        "index": membership.index.0,
        "peers": names(&membership.peers),
        "joining": names(&membership.joining),
        "leaving": names(&membership.leaving),
        "stable": membership.is_stable(),
    })
}
