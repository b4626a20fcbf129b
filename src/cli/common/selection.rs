//! Runs a command for one cluster, or for all whose names match a pattern.

use std::cell::Cell;
use std::collections::BTreeMap;

use clap::Args;
use futures_util::StreamExt as _;
use serde_json::json;
use wildmatch::WildMatch;

use crate::cli::common::connect::Peers;
use crate::cli::common::fleet::Via;
use crate::cli::common::output::{Failure, Output, complain};
use crate::cli::common::progress;
use crate::client::Client;
use crate::client::fleet::{Census, FleetAdmin, FleetError, FleetNode, peer_names};
use crate::protocol::PeerStatus;
use crate::types::{Digest, PeerId};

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

/// The result of a search by pattern.
pub(in crate::cli) struct Matches {
    /// Sorted by name. There is at least one.
    pub(in crate::cli) clusters: Vec<Selected>,
    /// The nodes that might have peers, and have not answered.
    down: Vec<FleetNode>,
}

/// A cluster that matches.
pub(in crate::cli) struct Selected {
    pub(in crate::cli) name: String,
    /// The followers come first.
    pub(in crate::cli) peers: Peers,
    /// `None` if none of its peers answers.
    pub(in crate::cli) component: Option<Digest>,
    /// Set if another cluster has its name, and describes both. Nothing is done for either.
    ambiguity: Option<String>,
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
        let matches = self.find(client, output).await?;
        let tally = for_each(&matches.clusters, OnFailure::Continue, async |it| work(&it.peers, it.output).await).await;
        if tally.done == 0 && !tally.is_unfinished {
            return Err(Failure::failed(format!("nothing was done; {} failed", listed(&tally.failed))));
        }
        matches.report(&tally, output)
    }

    pub(in crate::cli) async fn find(&self, client: &Client, output: Output) -> Result<Matches, Failure> {
        let text = self.pattern.as_deref().ok_or_else(|| Failure::usage("name a cluster, or several with --match"))?;
        let (pattern, fleet) = (WildMatch::new(text), self.via.fleet(client)?);
        let census = fleet.census(&mut fleet.nodes().await?).await;
        progress::hide();

        let select = |name: &str, peers, component| Selected {
            name: name.to_owned(),
            peers: Peers(peers),
            component,
            ambiguity: None,
            output: output.about(name),
        };
        let mut selected = Vec::new();
        for status in &census.clusters {
            let name = peer_names(status).into_iter().find(|name| pattern.matches(name));
            selected.extend(name.map(|name| select(name, followers_first(status), Some(status.component))));
        }

        // A cluster that is down must fail, and not be left out in silence.
        let mut stranded: BTreeMap<String, Vec<PeerId>> = BTreeMap::new();
        for peer in census.stranded().into_iter().filter(|peer| pattern.matches(peer.name())) {
            stranded.entry(peer.name().to_owned()).or_default().push(peer);
        }
        // A peer that has yet to join such a cluster is no second one.
        selected.retain(|cluster| !stranded.contains_key(&cluster.name));
        selected.extend(stranded.into_iter().map(|(name, peers)| select(&name, peers, None)));

        selected.sort_by(|one, other| one.name.cmp(&other.name));
        mark_namesakes(&mut selected, &fleet, &census).await?;
        let matches = Matches { clusters: selected, down: census.down };
        if matches.clusters.is_empty() {
            matches.check_complete()?;
            return Err(Failure::absent(format!("no cluster's name matches '{text}'")));
        }
        Ok(matches)
    }
}

impl Matches {
    /// Prints a summary. Fails if a cluster has failed, or if there might be more clusters.
    pub(in crate::cli) fn report(&self, tally: &Tally, output: Output) -> Result<(), Failure> {
        tally.report(self.clusters.len(), output)?;
        self.check_complete()
    }

    /// Fails if there might be more clusters.
    pub(in crate::cli) fn check_complete(&self) -> Result<(), Failure> {
        for FleetNode { node, facts, .. } in &self.down {
            if facts.level.is_none() {
                return Err(Failure::unfinished(format!(
                    "{node} is down, and might have clusters that match, since its names are not known: see `zraft \
                     nodes`, start or drain it, and run this again"
                )));
            }
            complain(format_args!("warning: {node} is down, so its clusters were taken from its last answer"));
        }
        Ok(())
    }
}

impl Selected {
    /// Fails if another cluster has the same name.
    pub(in crate::cli) fn check_name(&self) -> Result<(), Failure> {
        self.ambiguity.as_ref().map_or(Ok(()), |text| Err(Failure::failed(text)))
    }
}

/// The clusters must be sorted by name.
async fn mark_namesakes(clusters: &mut [Selected], fleet: &FleetAdmin, census: &Census) -> Result<(), Failure> {
    for group in clusters.chunk_by_mut(|one, other| one.name == other.name) {
        let Selected { name, peers, .. } = &group[0];
        let has_other_peer =
            |down: &FleetNode| down.names.contains(name) && peers.0.iter().all(|peer| *peer.node() != down.node);
        let ambiguity = if let Some(other) = group.get(1) {
            format!("{peers} and {} are two clusters of one name: delete one", other.peers)
        } else if census.down.iter().any(has_other_peer) {
            // The fleet knows whether that is a former member, or a peer of another cluster.
            match fleet.find(name).await {
                Err(FleetError::Ambiguous(text)) => text,
                Err(error @ FleetError::Call(_)) => return Err(error.into()),
                _ => continue,
            }
        } else {
            continue;
        };
        for cluster in group {
            cluster.ambiguity = Some(ambiguity.clone());
        }
    }
    Ok(())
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
        match cluster.check_name() {
            Ok(()) => (cluster, work(cluster).await),
            refusal => (cluster, refusal),
        }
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
