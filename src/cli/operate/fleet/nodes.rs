//! `zraft nodes` and `zraft forget`: list the nodes of a fleet, or take some off that list.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::Args;
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::cli::common::connect::Identity;
use crate::cli::common::fleet::Via;
use crate::cli::common::output::{Failure, Output, complain};
use crate::cli::common::printable::in_line;
use crate::cli::common::runtime::block_on;
use crate::cli::common::units;
use crate::client::Client;
use crate::client::fleet::{FleetError, FleetNode, NodeState};
use crate::placement::{ZoneMap, zone_key};
use crate::protocol::RevokedSerials;
use crate::types::NodeAddr;

const HEADINGS: [&str; 8] = ["ZONE", "NODE", "STATE", "PEERS", "LEADERS", "FREE", "ISSUER", "REVOKED"];

/// How long a node may take to say what it revokes. The caller might not reach all nodes of the fleet.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// What each node revokes, if it has said so.
type Revoked = BTreeMap<NodeAddr, RevokedSerials>;

#[derive(Debug, Args)]
pub(in crate::cli) struct ListNodes {
    #[command(flatten)]
    via: Via,
    #[command(flatten)]
    identity: Identity,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct Forget {
    /// The nodes, which must be drained and stopped, separated by spaces or commas: host:port.
    #[arg(required = true, value_delimiter = ',', value_name = "NODE")]
    forgotten: Vec<NodeAddr>,
    /// Forget a node that is not drained. Its clusters still count on it, and the names that only it has become free.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    via: Via,
    #[command(flatten)]
    identity: Identity,
}

impl ListNodes {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        let (mut nodes, revoked) = block_on(async {
            let client = self.identity.client()?;
            let nodes = self.via.fleet(&client)?.nodes().await?;
            let revoked = revoked_by(&client, &nodes).await;
            Ok((nodes, revoked))
        })?;

        nodes.sort_by_cached_key(|node| (node.facts.zone.as_deref().map(zone_key), node.node.clone()));
        let listed = Vec::from_iter(nodes.iter().map(|node| as_json(node, &revoked)));
        output.result(as_text(&nodes, &revoked), &json!({ "nodes": listed }));
        warn_of_lists(&revoked);
        warn_of_spellings(&nodes);
        warn_of_majorities(&nodes);
        Ok(())
    }
}

impl Forget {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        block_on(async {
            let fleet = self.via.fleet(&self.identity.client()?)?;
            let nodes = fleet.nodes().await?;
            for node in &self.forgotten {
                let known = nodes.iter().find(|known| known.node == *node);
                self.check(known.ok_or_else(|| FleetError::NoSuchNode(node.clone()))?)?;
            }

            for node in &self.forgotten {
                fleet.set_state(node, NodeState::Forgotten).await?;
                output.result(format_args!("{node} is forgotten"), &json!({ "node": node, "state": "forgotten" }));
            }
            Ok(())
        })
    }

    fn check(&self, FleetNode { node, state, silence, .. }: &FleetNode) -> Result<(), Failure> {
        if silence.is_none() {
            return Err(Failure::failed(format!("{node} is running, and would join again: drain and stop it first")));
        }
        if *state != NodeState::Drained && !self.force {
            return Err(Failure::failed(format!(
                "clusters might count on {node}: run `zraft drain {node}` first, or give them up with --force"
            )));
        }
        Ok(())
    }
}

async fn revoked_by(client: &Client, nodes: &[FleetNode]) -> Revoked {
    let asking = nodes.iter().filter(|node| node.silence.is_none()).map(|node| ask_revoked(client, &node.node));
    join_all(asking).await.into_iter().flatten().collect()
}

async fn ask_revoked(client: &Client, node: &NodeAddr) -> Option<(NodeAddr, RevokedSerials)> {
    let report = timeout(REPORT_TIMEOUT, client.report(node)).await.ok()?.ok()?;
    Some((node.clone(), report.revoked?))
}

fn warn_of_lists(revoked: &Revoked) {
    let mut groups: BTreeMap<_, Vec<&str>> = BTreeMap::new();
    for (node, serials) in revoked {
        groups.entry((serials.count, serials.digest)).or_default().push(node.as_str());
    }
    if groups.len() > 1 {
        let groups = groups.iter().map(|((count, _), nodes)| format!("{count} revoked at {}", nodes.join(", ")));
        complain(format_args!(
            "warning: the revocation lists differ ({}): give all nodes the same crl.pem",
            Vec::from_iter(groups).join("; ")
        ));
    }
}

fn warn_of_spellings(nodes: &[FleetNode]) {
    let mut spellings: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    for zone in nodes.iter().filter_map(|node| node.facts.zone.as_deref()) {
        spellings.entry(zone_key(zone)).or_default().insert(zone);
    }
    for names in spellings.into_values().filter(|names| names.len() > 1) {
        let names = Vec::from_iter(names).join(" and ");
        complain(format_args!("warning: {names} count as one zone: give them the same name, or really different ones"));
    }
}

fn warn_of_majorities(nodes: &[FleetNode]) {
    let mut zones = BTreeMap::new();
    let mut clusters: BTreeMap<&str, Vec<&NodeAddr>> = BTreeMap::new();
    for FleetNode { node, facts, names, .. } in nodes.iter().filter(|node| node.state < NodeState::Drained) {
        zones.insert(node.clone(), facts.zone.clone());
        for name in names {
            clusters.entry(name).or_default().push(node);
        }
    }
    for warning in ZoneMap::new(zones).warnings(clusters) {
        complain(format_args!("warning: {warning}"));
    }
}

/// A table, and then why some nodes are down.
fn as_text(nodes: &[FleetNode], revoked: &Revoked) -> String {
    let rows = nodes.iter().map(|node| as_row(node, revoked));
    let rows: Vec<_> = [HEADINGS.map(str::to_owned)].into_iter().chain(rows).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let line = |row: &[String; HEADINGS.len()]| {
        let cells = row.iter().enumerate().map(|(column, cell)| format!("{cell:0$}", width(column)));
        Vec::from_iter(cells).join("  ").trim_end().to_owned()
    };

    let silence =
        |node: &FleetNode| Some(format!("{} is down: {}", node.node, in_line(node.silence.as_ref()?.as_bytes())));
    Vec::from_iter(rows.iter().map(line).chain(nodes.iter().filter_map(silence))).join("\n")
}

fn as_row(
    FleetNode { node, state, silence, facts, names, .. }: &FleetNode,
    revoked: &Revoked,
) -> [String; HEADINGS.len()] {
    let text = |text: &Option<String>| text.as_ref().map_or("-".into(), |text| in_line(text.as_bytes()).to_string());
    // The last list of a node that was drained while it was down has peers that have moved since.
    let peers = if silence.is_some() && *state == NodeState::Drained { 0 } else { names.len() };
    let (state, leaders) = match silence {
        None => (state.to_string(), facts.leaders.to_string()),
        Some(_) => (format!("{state}, down"), "-".to_owned()),
    };
    let (peers, free) = (peers.to_string(), units::size(facts.room_bytes));
    let revoked = text(&revoked.get(node).map(|serials| serials.count.to_string()));
    [text(&facts.zone), node.to_string(), state, peers, leaders, free, text(&facts.issuer), revoked]
}

fn as_json(FleetNode { node, state, silence, facts, names, .. }: &FleetNode, revoked: &Revoked) -> Value {
    json!({
        "node": node, "zone": facts.zone, "state": state.to_string(), "up": silence.is_none(), "error": silence,
        "peers": names.len(), "leaders": facts.leaders, "free_bytes": facts.room_bytes, "issuer": facts.issuer,
        "architecture": facts.architecture, "revoked": revoked.get(node).map(|serials| serials.count),
    })
}
