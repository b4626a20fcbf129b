//! `zraft health`: the probes of a node or a cluster, which report through the exit code.

mod wait;

use std::fmt::Display;
use std::time::Duration;

use clap::Args;
use futures_util::future::join_all;
use serde_json::json;
use tokio::time::{Instant, timeout_at};

use crate::cli::common::connect::{Identity, Peers, is_name, nodes_of_environment};
use crate::cli::common::fleet::Members;
use crate::cli::common::output::{Failure, Output, complain};
use crate::cli::common::runtime::block_on;
use crate::cli::common::tunnel;
use crate::client::Client;
use crate::client::fleet::Nodes;
use crate::server::node::parse_millis;
use crate::types::{NodeAddr, ParseError};
use crate::util::text::plain;

/// Fits probes that allow one second.
const TIMEOUT_MS: u64 = 800;

/// Leaves time to find out that another node is down, or to reach one that is busy starting or behind a tunnel.
const LONG_TIMEOUT_MS: u64 = 10_000;

#[derive(Debug, Args)]
pub(in crate::cli) struct Health {
    /// A node (host:port), to check that it responds; or a cluster's name or peers (name@host:port, separated by commas), to check
    /// that the cluster serves requests. [default: all nodes of ZRAFT_NODES]
    #[arg(env = "ZRAFT_NODE")]
    target: Option<Target>,
    /// Retry until the check passes, for 5 minutes or as long as given: `--wait=30s`.
    ///
    /// For nodes, it implies --ready unless another check is chosen. The certificates need not exist yet. The nodes of
    /// `zraft dev` are ready once it has deployed all its components.
    #[arg(long, value_name = "TIME", value_parser = parse_millis::<u64>)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "5min")]
    wait: Option<u64>,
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
    /// Timeout of one check in milliseconds. [default: 800, or 10000 with --may-stop, --wait or --tunnel]
    #[arg(long, value_name = "MS", value_parser = parse_millis::<u64>)]
    timeout_ms: Option<u64>,
    #[command(flatten)]
    identity: Identity,
}

#[derive(Clone, Debug)]
enum Target {
    Nodes(Nodes),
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
        let text = plain(text);
        if text.contains('@') || is_name(text) && nodes_of_environment().is_ok() {
            return text.parse().map(Self::Peers);
        }
        let node: NodeAddr = text.parse().map_err(|error: ParseError| error.to_string())?;
        Ok(Self::Nodes(node.into()))
    }
}

impl Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Nodes(nodes) => write!(f, "{nodes}"),
            Self::Peers(peers) => write!(f, "{}", peers.given),
        }
    }
}

impl Health {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        let target = self.target()?;
        let is_slow = self.may_stop || self.wait.is_some() || tunnel::address().is_some();
        let default_ms = if is_slow { LONG_TIMEOUT_MS } else { TIMEOUT_MS };
        let timeout = Duration::from_millis(self.timeout_ms.unwrap_or(default_ms));
        match self.wait {
            Some(limit_ms) => wait::retry(limit_ms, |time_left| self.attempt(&target, timeout.min(time_left), output)),
            None => self.attempt(&target, timeout, output),
        }
    }

    fn target(&self) -> Result<Target, Failure> {
        match &self.target {
            Some(Target::Peers(_)) if self.serving || self.may_stop => {
                Err(Failure::usage("--serving and --may-stop take a node: host:port"))
            }
            Some(target) => Ok(target.clone()),
            // That each node may stop does not mean that all may.
            None if self.may_stop => Err(Failure::usage("--may-stop takes a node: host:port")),
            None => nodes_of_environment().map(Target::Nodes).map_err(|_| {
                Failure::usage("name a node or a cluster, or set ZRAFT_NODES to nodes: host:port, separated by commas")
            }),
        }
    }

    /// Loads the certificate anew, since `zraft dev` might only just have written it.
    fn attempt(&self, target: &Target, timeout: Duration, output: Output) -> Result<(), Failure> {
        block_on(async {
            let client = self.identity.client()?;
            // Leave time for the errors of single nodes, or of a cluster that is not serving.
            let check = self.check(&client, target, timeout.mul_f32(0.9), output);
            let late = |_| Failure::unreachable(format!("{target} did not answer within {} ms", timeout.as_millis()));
            tokio::time::timeout(timeout, check).await.map_err(late)?
        })
    }

    async fn check(&self, client: &Client, target: &Target, timeout: Duration, output: Output) -> Result<(), Failure> {
        let deadline = Instant::now() + timeout;
        match target {
            Target::Nodes(nodes) => {
                let check = |node| (node, self.check_node(client, node));
                check_each(nodes.as_slice().iter().map(check), deadline).await?;
            }
            Target::Peers(peers) if self.ready => {
                let peers = peers.find(client).await?.0;
                let checks =
                    peers.iter().map(|it| (it, Probe::Ready.check(client, it.node(), Some(it.name()), &self.exclude)));
                check_each(checks, deadline).await?;
            }
            Target::Peers(peers) => return check_cluster(client, &peers.given, timeout, output).await,
        }

        let is_plural = matches!(target, Target::Nodes(nodes) if nodes.as_slice().len() > 1);
        let verdict = match self.probe() {
            Some(Probe::Ready) if is_plural => "are ready",
            Some(Probe::Serving) if is_plural => "are serving",
            Some(probe) => probe.verdict(true),
            None if is_plural => "answer",
            None => "answers",
        };
        output.result(format_args!("{target} {verdict}"), &json!({ "healthy": true }));
        Ok(())
    }

    async fn check_node(&self, client: &Client, node: &NodeAddr) -> Result<(), Failure> {
        match self.probe() {
            Some(probe) => probe.check(client, node, None, &self.exclude).await,
            None => Ok(client.status(node).await.map(drop)?),
        }
    }

    /// The probe that a node must pass. Without one, it only has to answer.
    fn probe(&self) -> Option<Probe> {
        if self.serving {
            Some(Probe::Serving)
        } else if self.may_stop {
            Some(Probe::MayStop)
        } else if self.ready || self.wait.is_some() {
            Some(Probe::Ready)
        } else {
            None
        }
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

/// Runs the checks of several nodes or peers together. If one fails, the error has a line for each, and its exit code.
async fn check_each(
    checks: impl Iterator<Item = (impl Display, impl Future<Output = Result<(), Failure>>)>,
    deadline: Instant,
) -> Result<(), Failure> {
    let checks = checks.map(async |(name, check)| {
        let late = |_| Err(Failure::unreachable(format!("{name} did not answer in time")));
        let result = timeout_at(deadline, check).await.unwrap_or_else(late);
        (name, result)
    });
    let results = join_all(checks).await;

    let line = |(name, result): &(_, Result<(), Failure>)| match result {
        Ok(()) => format!("{name} has passed"),
        Err(failure) => failure.to_string(),
    };
    let (failed, passed): (Vec<_>, Vec<_>) = results.into_iter().partition(|(_, result)| result.is_err());
    let lines: Vec<_> = failed.iter().chain(&passed).map(line).collect();
    let first = failed.into_iter().next().map_or(Ok(()), |(_, result)| result);
    first.map_err(|failure| failure.with_message(lines.join("\n")))
}

async fn check_cluster(client: &Client, peers: &Peers, timeout: Duration, output: Output) -> Result<(), Failure> {
    let deadline = Instant::now() + timeout;
    let leader = peers.admin(client).serving_leader(timeout).await?;
    if let Some(peer) = client.report(leader.node()).await?.peers.get(leader.name())
        && let Some(blockage) = &peer.write_blockage
    {
        return Err(Failure::failed(format!("{leader} {blockage}: only reads work")));
    }
    if client.status(leader.node()).await?.is_disk_full {
        return Err(Failure::failed(format!("the disk of {leader}, which leads, is full: only reads work")));
    }

    // The success must not be mistaken for one of that peer.
    if let [peer] = &peers.0[..]
        && let Ok(Ok(report)) = timeout_at(deadline, client.report(peer.node())).await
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
