//! Runs a command for one cluster, or for all whose names match a pattern.

use std::cell::Cell;
use std::collections::BTreeSet;

use clap::Args;
use futures_util::StreamExt as _;
use serde_json::json;
use wildmatch::WildMatch;

use crate::cli::common::connect::Peers;
use crate::cli::common::fleet::Via;
use crate::cli::common::output::{Failure, Output};
use crate::cli::common::progress;
use crate::client::Client;
use crate::client::fleet::{NodeState, peer_names};
use crate::protocol::PeerStatus;
use crate::types::{Digest, NodeAddr, PeerId};

/// Number of clusters that a command works on at a time.
const MAX_CONCURRENT: usize = 4;

/// How many names a summary lists.
const MAX_LISTED: usize = 10;

/// The alternative to a command's argument `peers`.
#[derive(Debug, Args)]
pub(in crate::cli) struct Selection {
    /// Do this for each cluster of the fleet whose name matches, such as 'tenant-*'. `?` stands for one character.
    #[arg(id = "pattern", long = "match", value_name = "PATTERN", conflicts_with = "peers")]
    pattern: Option<String>,
    #[command(flatten)]
    via: Via,
}

/// A cluster that matches.
pub(in crate::cli) struct Selected {
    pub(in crate::cli) name: String,
    /// The followers come first.
    pub(in crate::cli) peers: Peers,
    /// `None` if none of its peers answers.
    pub(in crate::cli) component: Option<Digest>,
    /// Another cluster of this name. Nothing is done for either.
    namesake: Option<Peers>,
    /// Prints its results, with its name.
    pub(in crate::cli) output: Output,
}

/// What happens to the remaining clusters after one has failed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::cli) enum OnFailure {
    Continue,
    Stop,
}

/// The clusters for which some work has ended.
#[derive(Default)]
pub(in crate::cli) struct Tally {
    pub(in crate::cli) done: usize,
    pub(in crate::cli) failed: Vec<String>,
    /// Whether one of the failures might have changed something.
    is_unfinished: bool,
}

impl Selection {
    /// Runs `work` for the cluster of `peers`, or else for each one that matches.
    pub(in crate::cli) async fn run(
        &self,
        (peers, client): (Option<&Peers>, &Client),
        output: Output,
        work: impl AsyncFn(&Peers, Output) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        if let Some(peers) = peers {
            return work(peers, output).await;
        }
        let clusters = self.find(client, output).await?;
        let tally = for_each(&clusters, OnFailure::Continue, async |it| work(&it.peers, it.output).await).await;
        if tally.done == 0 && !tally.is_unfinished {
            return Err(Failure::failed(format!("nothing was done; {} failed", listed(&tally.failed))));
        }
        tally.report(clusters.len(), output)
    }

    /// Returns the clusters that match, by name. There is at least one.
    pub(in crate::cli) async fn find(&self, client: &Client, output: Output) -> Result<Vec<Selected>, Failure> {
        let text = self.pattern.as_deref().ok_or_else(|| Failure::usage("name a cluster, or several with --match"))?;
        let (pattern, fleet) = (WildMatch::new(text), self.via.fleet(client)?);
        let mut nodes = fleet.nodes().await?;
        let statuses = fleet.clusters(&mut nodes).await;
        progress::hide();

        let select = |name: &str, peers, component| Selected {
            name: name.to_owned(),
            peers: Peers(peers),
            component,
            namesake: None,
            output: output.about(name),
        };
        let mut selected = Vec::new();
        for status in &statuses {
            let name = peer_names(status).into_iter().find(|name| pattern.matches(name));
            selected.extend(name.map(|name| select(name, followers_first(status), Some(status.component))));
        }
        selected.sort_by(|one, other| one.name.cmp(&other.name));
        for at in 1..selected.len() {
            if selected[at - 1].name == selected[at].name {
                selected[at - 1].namesake = Some(selected[at].peers.clone());
                selected[at].namesake = Some(selected[at - 1].peers.clone());
            }
        }

        // A cluster that is down must fail, and not be left out in silence.
        let mut seen: BTreeSet<_> = statuses.iter().flat_map(peer_names).collect();
        for node in nodes.iter().filter(|node| node.silence.is_some() && node.state < NodeState::Drained) {
            for name in node.names.iter().filter(|name| pattern.matches(name) && seen.insert(name)) {
                selected.push(select(name, peer_on(name, &node.node)?, None));
            }
        }
        if selected.is_empty() {
            return Err(Failure::absent(format!("no cluster's name matches '{text}'")));
        }
        Ok(selected)
    }
}

/// Runs `work` for a few clusters at a time, and prints each failure.
pub(in crate::cli) async fn for_each<'a>(
    clusters: impl IntoIterator<Item = &'a Selected>,
    on_failure: OnFailure,
    work: impl AsyncFn(&Selected) -> Result<(), Failure>,
) -> Tally {
    let is_stopped = Cell::new(false);
    let (work, is_stopped) = (&work, &is_stopped);
    let clusters = futures_util::stream::iter(clusters.into_iter().take_while(|_| !is_stopped.get()));
    let run = |cluster: &'a Selected| async move {
        let Some(other) = &cluster.namesake else { return (cluster, work(cluster).await) };
        (
            cluster,
            Err(Failure::failed(format!("{} and {other} are two clusters of one name: delete one", cluster.peers))),
        )
    };
    let mut results = clusters.map(run).buffer_unordered(MAX_CONCURRENT);

    let mut tally = Tally::default();
    while let Some((cluster, result)) = results.next().await {
        tally.add(cluster, result);
        is_stopped.set(on_failure == OnFailure::Stop && !tally.failed.is_empty());
    }
    tally
}

impl Tally {
    /// Counts a cluster, and prints its failure.
    pub(in crate::cli) fn add(&mut self, cluster: &Selected, result: Result<(), Failure>) {
        match result {
            Ok(()) => self.done += 1,
            Err(mut failure) => {
                failure.show(cluster.output);
                self.is_unfinished |= failure.is_unfinished();
                self.failed.push(cluster.name.clone());
            }
        }
    }

    /// Prints a summary, or fails with it. `total` also counts the clusters that were not begun.
    pub(in crate::cli) fn report(&self, total: usize, output: Output) -> Result<(), Failure> {
        let Self { done, failed, .. } = self;
        if failed.is_empty() {
            output
                .result(format_args!("done for {done} of {total} clusters"), &json!({ "done": done, "total": total }));
            return Ok(());
        }
        Err(Failure::unfinished(format!("done for {done} of {total} clusters; {} failed", listed(failed))))
    }
}

/// Joins some names, and counts the rest.
pub(in crate::cli) fn listed(names: &[String]) -> String {
    match names.split_at_checked(MAX_LISTED) {
        Some((first, rest)) if !rest.is_empty() => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

fn followers_first(status: &PeerStatus) -> Vec<PeerId> {
    let mut peers = if status.members.is_empty() { vec![status.peer.clone()] } else { status.members.clone() };
    peers.sort_by_key(|peer| Some(peer) == status.leader.as_ref());
    peers
}

fn peer_on(name: &str, node: &NodeAddr) -> Result<Vec<PeerId>, Failure> {
    Ok(vec![PeerId::new(name, node.clone()).map_err(|error| Failure::failed(error.to_string()))?])
}
