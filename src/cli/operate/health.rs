//! `zraft health`: the probes of a node or a cluster, which report through the exit code.

use std::time::Duration;

use clap::Args;
use serde_json::json;

use crate::cli::common::connect::{Identity, Peers, is_name, nodes_of_environment};
use crate::cli::common::fleet::Members;
use crate::cli::common::output::{Failure, Output, complain};
use crate::cli::common::runtime::block_on;
use crate::client::Client;
use crate::server::node::parse_millis;
use crate::types::{NodeAddr, ParseError};

/// Fits probes that allow one second.
const TIMEOUT_MS: u64 = 800;

/// Leaves time to find out that another node is down.
const MAY_STOP_TIMEOUT_MS: u64 = 10_000;

#[derive(Debug, Args)]
pub(in crate::cli) struct Health {
    /// A node (host:port), to check that it responds; or a cluster's name or peers (name@host:port, separated by commas), to check
    /// that the cluster serves requests.
    #[arg(env = "ZRAFT_NODE")]
    target: Target,
    /// Check that the node has caught up: every peer that it should have exists, votes and is up to date. For peers,
    /// check each of them.
    #[arg(long, group = "probe")]
    ready: bool,
    /// Check that the node should get requests from a load balancer.
    #[arg(long, group = "probe")]
    serving: bool,
    /// Check that each cluster of the node keeps a current majority without it. Asks the other nodes too.
    #[arg(long, group = "probe")]
    may_stop: bool,
    /// Ignore the clusters with these names, separated by commas.
    #[arg(long, value_name = "NAMES", value_delimiter = ',', requires = "probe", conflicts_with = "serving")]
    exclude: Vec<String>,
    /// Overall timeout in milliseconds. [default: 800, or 10000 with --may-stop]
    #[arg(long, value_name = "MS", value_parser = parse_millis::<u64>)]
    timeout_ms: Option<u64>,
    #[command(flatten)]
    identity: Identity,
}

#[derive(Clone, Debug)]
enum Target {
    Node(NodeAddr),
    Peers(Members),
}

#[derive(Clone, Copy)]
enum Probe {
    Ready,
    Serving,
    MayStop,
}

impl std::str::FromStr for Target {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.contains('@') || is_name(text) && nodes_of_environment().is_ok() {
            return text.parse().map(Self::Peers);
        }
        text.parse().map(Self::Node).map_err(|error: ParseError| error.to_string())
    }
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Node(node) => write!(f, "{node}"),
            Self::Peers(peers) => write!(f, "{}", peers.given),
        }
    }
}

impl Health {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        let timeout_ms = self.timeout_ms.unwrap_or(if self.may_stop { MAY_STOP_TIMEOUT_MS } else { TIMEOUT_MS });
        let timeout = Duration::from_millis(timeout_ms);
        block_on(async {
            let client = self.identity.client()?;
            let late = |_| Err(Failure::unreachable(format!("{} did not answer within {timeout_ms} ms", self.target)));
            // Leave time for the cluster's error to arrive if it is not serving.
            tokio::time::timeout(timeout, self.check(&client, timeout.mul_f32(0.9), output)).await.unwrap_or_else(late)
        })
    }

    async fn check(&self, client: &Client, timeout: Duration, output: Output) -> Result<(), Failure> {
        let probes = [(self.ready, Probe::Ready), (self.serving, Probe::Serving), (self.may_stop, Probe::MayStop)];
        let probe = probes.into_iter().find_map(|(is_chosen, probe)| is_chosen.then_some(probe));
        match (&self.target, probe) {
            (Target::Node(node), None) => drop(client.status(node).await?),
            (Target::Node(node), Some(probe)) => probe.check(client, node, None, &self.exclude).await?,
            (Target::Peers(peers), None) => return check_cluster(client, &peers.given, timeout, output).await,
            (Target::Peers(peers), Some(Probe::Ready)) => {
                let deadline = tokio::time::Instant::now() + timeout;
                for peer in &peers.find(client).await?.0 {
                    let check = Probe::Ready.check(client, peer.node(), Some(peer.name()), &self.exclude);
                    let late = |_| Failure::unreachable(format!("{peer} did not answer in time"));
                    tokio::time::timeout_at(deadline, check).await.map_err(late)??;
                }
            }
            (Target::Peers(_), Some(_)) => {
                return Err(Failure::usage("--serving and --may-stop take a node: host:port"));
            }
        }
        let verdict = probe.map_or("answers", |probe| probe.verdict(true));
        output.result(format_args!("{} {verdict}", self.target), &json!({ "healthy": true }));
        Ok(())
    }
}

impl Probe {
    /// Checks a node, or only its peer with this name.
    async fn check(
        self,
        client: &Client,
        node: &NodeAddr,
        name: Option<&str>,
        excluded: &[String],
    ) -> Result<(), Failure> {
        let result = match self {
            Self::Ready => client.report(node).await?.ready,
            Self::Serving => client.report(node).await?.serving,
            Self::MayStop => Some(client.may_stop(node).await?),
        };
        let outdated =
            || format!("{node} runs a version of zraft without this probe; --may-stop works with any version");
        let mut result = result.ok_or_else(|| Failure::failed(outdated()))?;
        if let Some(name) = name {
            result =
                result.only(name).ok_or_else(|| Failure::absent(format!("there is no peer '{name}' on {node}")))?;
        }
        result
            .excluding(excluded)
            .failure
            .map_or(Ok(()), |reason| Err(Failure::failed(format!("{node} {}: {reason}", self.verdict(false)))))
    }

    fn verdict(self, has_passed: bool) -> &'static str {
        match (self, has_passed) {
            (Self::Ready, true) => "is ready",
            (Self::Ready, false) => "is not ready",
            (Self::Serving, true) => "is serving",
            (Self::Serving, false) => "is not serving",
            (Self::MayStop, true) => "may stop",
            (Self::MayStop, false) => "must not stop",
        }
    }
}

async fn check_cluster(client: &Client, peers: &Peers, timeout: Duration, output: Output) -> Result<(), Failure> {
    let deadline = tokio::time::Instant::now() + timeout;
    let leader = peers.admin(client).serving_leader(timeout).await?;
    if client.status(leader.node()).await?.is_disk_full {
        return Err(Failure::failed(format!("the disk of {leader}, which leads, is full: only reads work")));
    }

    // The success must not be mistaken for one of that peer.
    if let [peer] = &peers.0[..]
        && let Ok(Ok(report)) = tokio::time::timeout_at(deadline, client.report(peer.node())).await
        && let Some(ready) =
            report.ready.filter(|ready| report.fleet.is_empty() || ready.clusters.contains_key(peer.name()))
        && let Some(reason) = ready.clusters.get(peer.name()).map_or(Some("it has left"), Option::as_deref)
    {
        complain(format_args!("warning: {peer} itself is not ready ({reason}); --ready fails in that case"));
    }
    let text = format!("the cluster of {peers} serves, led by {leader}");
    output.result(text, &json!({ "healthy": true, "leader": leader.to_string() }));
    Ok(())
}
