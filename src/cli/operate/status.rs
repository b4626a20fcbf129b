//! `zraft status`: shows the status of nodes and their peers.

mod functions;

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::Args;
use serde_json::{Value, json};

use crate::cli::common::connect::{Identity, is_name, nodes_of_environment};
use crate::cli::common::fleet::Members;
use crate::cli::common::output::{Failure, Output};
use crate::cli::common::runtime::block_on;
use crate::cli::common::units;
use crate::client::Client;
use crate::feature_level::FeatureLevel;
use crate::protocol::{
    ComponentMemory, FollowerContact, FollowerStatus, NodeReport, NodeStatus, PeerStatus, ServiceUsage,
    SnapshotProgress, UpgradeStatus,
};
use crate::transport::{Credentials, TlsFiles};
use crate::types::{HashChain, Index, NodeAddr, ParseError, PeerId};

#[derive(Debug, Args)]
pub(in crate::cli) struct Status {
    /// Nodes (host:port), single peers (name@host:port), or the names of clusters, separated by spaces or commas.
    #[arg(required = true, value_delimiter = ',')]
    targets: Vec<Argument>,
    #[command(flatten)]
    identity: Identity,
}

#[derive(Clone, Debug)]
enum Argument {
    Target(StatusTarget),
    Cluster(Members),
}

impl std::str::FromStr for Argument {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if is_name(text) && nodes_of_environment().is_ok() {
            return text.parse().map(Self::Cluster);
        }
        text.parse().map(Self::Target).map_err(|error: ParseError| error.to_string())
    }
}

/// A node, or one peer on it.
#[derive(Clone, Debug)]
pub(in crate::cli) struct StatusTarget {
    pub(in crate::cli) node: NodeAddr,
    pub(in crate::cli) name: Option<String>,
}

impl std::str::FromStr for StatusTarget {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        if !text.contains('@') {
            return Ok(Self { node: text.parse()?, name: None });
        }
        text.parse::<PeerId>().map(Self::from)
    }
}

impl From<PeerId> for StatusTarget {
    fn from(peer: PeerId) -> Self {
        Self { node: peer.node().clone(), name: Some(peer.name().to_owned()) }
    }
}

impl Status {
    pub(in crate::cli) fn run(self, output: Output) -> Result<(), Failure> {
        block_on(async {
            let client = self.identity.client()?;
            let mut targets = Vec::new();
            for argument in &self.targets {
                match argument {
                    Argument::Target(target) => targets.push(target.clone()),
                    Argument::Cluster(members) => {
                        targets.extend(members.find(&client).await?.0.into_iter().map(Into::into))
                    }
                }
            }

            let mut unreachable = None;
            for target in &targets {
                match client.status(&target.node).await {
                    Ok(mut status) => {
                        if let Some(name) = &target.name {
                            status.peers.retain(|peer| peer.peer.name() == name);
                            if status.peers.is_empty() {
                                return Err(Failure::absent(format!("there is no peer '{name}' on {}", target.node)));
                            }
                        }
                        let report = client.report(&target.node).await?;
                        output.result(as_text(&status, &report, SystemTime::now()), &as_json(&status, &report));
                    }
                    Err(error) => {
                        output.say(format_args!("node {}: {error}", target.node));
                        unreachable = Some(error);
                    }
                }
            }
            unreachable.map_or(Ok(()), |error| Err(error.into()))
        })
    }
}

/// What `zraft status --json` prints of a node, or `None` if that fails. It spares zraft's own tests a process for each
/// poll, and is not part of the API.
#[doc(hidden)]
#[must_use]
pub fn status_for_tests(files: &TlsFiles, node: &NodeAddr) -> Option<Value> {
    let fetch = async {
        let client = Client::new(Credentials::load(files)?)?;
        Ok(as_json(&client.status(node).await?, &client.report(node).await?))
    };
    block_on(fetch).ok()
}

fn as_text(status: &NodeStatus, report: &NodeReport, now: SystemTime) -> String {
    let mut text = format!("node {}, zraft {}, engine {}", status.node, status.version, status.engine);
    if let Some(architecture) = &report.architecture {
        text.push_str(&format!(" on {architecture}"));
    }
    for (label, expires_ms) in [("certificate valid", report.certificate_expires_ms), ("CA", report.ca_expires_ms)] {
        if let Some(expires) = expires_ms.map(units::utc) {
            text.push_str(&format!(", {label} until {}", expires.split('T').next().unwrap_or(&expires)));
        }
    }
    text.push_str(&match &report.no_rollback_reason {
        _ if report.rollback => "\n  instances of services: reset after each call".to_owned(),
        Some(reason) => format!("\n  instances of services: fresh for each call, because {reason}"),
        None => "\n  instances of services: fresh for each call".to_owned(),
    });
    if let Some(bytes) = report.memory_limit_bytes {
        let limit = report.memory_limit_source.as_ref().map(|from| format!("{}, from the {from}", units::size(bytes)));
        text.push_str(&format!("\n  memory limit: {}", limit.as_deref().unwrap_or("none")));
    }
    if status.is_disk_full {
        text.push_str("\n  DISK FULL: writes are refused until there is room");
        if let Some(bytes) = report.disk_free_bytes {
            text.push_str(&format!(" ({} are free; it takes a quarter more than min_free_bytes)", units::size(bytes)));
        }
    }
    if let Some(reason) = report.ready.as_ref().and_then(|ready| ready.failure.as_ref()) {
        text.push_str(&format!("\n  not ready: {reason}"));
    }
    if status.starting > 0 {
        text.push_str(&format!("\n  STARTING: {} peers are still restoring their state", status.starting));
    }
    for warning in &report.warnings {
        text.push_str(&format!("\n  WARNING: {warning}"));
    }
    if report.omitted_functions > 0 {
        text.push_str(&format!("\n  {} rarely called functions are not listed", report.omitted_functions));
    }
    if status.peers.is_empty() {
        text.push_str("\n  no peers");
    }
    let contacts = contacts(report);
    for peer in &status.peers {
        text.push_str(&peer_as_text(peer, report, &contacts, now));
    }
    text
}

fn peer_as_text(peer: &PeerStatus, report: &NodeReport, contacts: &Contacts<'_>, now: SystemTime) -> String {
    let leader = peer.leader.as_ref().map_or_else(|| "none".to_owned(), ToString::to_string);
    let mut text = format!(
        "\n  {}  {}  term {}  leader {leader}\n    log {}..{}  committed {}  applied {}  chain {}\n    {}\n    \
         sessions {}  triggers {}\n    cluster {}  members{}",
        peer.peer,
        peer.role,
        peer.term,
        peer.first,
        peer.last,
        peer.commit,
        peer.applied,
        shortened(peer.chain),
        snapshot_as_text(peer, now),
        peer.sessions,
        peer.triggers,
        peer.cluster,
        names(&peer.members),
    );
    if let Some(usage @ ServiceUsage { timers, failing_timers, .. }) = report.services.get(peer.peer.name()) {
        let (state, quota, percent) =
            (units::size(usage.state_bytes), units::size(usage.quota_bytes), usage.full_percent());
        text.push_str(&format!(
            "\n    state {state} of {quota} ({percent}%)  timers {timers}, {failing_timers} failing"
        ));
    } else if let Some(ComponentMemory { used_bytes, budget_bytes, .. }) = report.memory.get(peer.peer.name()) {
        text.push_str(&format!("\n    memory {} of {}", units::size(*used_bytes), units::size(*budget_bytes)));
    }
    if let Some(index) = report.memory_equal_at.get(peer.peer.name()) {
        text.push_str(&format!("  equal to that of other peers at entry {index}"));
    }
    if report.exact_snapshots.get(peer.peer.name()) == Some(&false) {
        text.push_str(&format!("\n    snapshots are not exact: {}", why_not_exact(peer.level)));
    }
    if peer.is_asleep {
        let unloaded = if peer.has_machine { "" } else { ", and its state is unloaded from memory" };
        text.push_str(&format!("\n    asleep: the cluster is idle{unloaded}"));
    }
    for (what, peers) in [("joining", &peer.joining), ("leaving", &peer.leaving)] {
        if !peers.is_empty() {
            text.push_str(&format!("  {what}{}", names(peers)));
        }
    }
    text.push_str(&format!("\n    feature level {}  {} {}", peer.level, kind(peer, report), peer.component));
    match &peer.upgrade {
        Some(UpgradeStatus { index, result: Ok(version) }) => {
            text.push_str(&format!("  {version}, since entry {index}"))
        }
        Some(UpgradeStatus { index, result: Err(refusal) }) => {
            text.push_str(&format!("\n    NOT UPGRADED by entry {index}: {refusal}"));
        }
        None => {}
    }
    for follower in &peer.followers {
        text.push_str(&follower_as_text(follower, contacts.get(&(&peer.peer, &follower.peer)).copied()));
    }
    if let Some(progress) = &peer.receiving {
        text.push_str(&format!("\n    receives {}", progress_as_text(progress)));
    }
    for (to, progress) in &peer.sending {
        text.push_str(&format!("\n    sends {to} {}", progress_as_text(progress)));
    }
    if peer.refused > 0 {
        text.push_str(&format!("\n    REFUSED {} invalid messages from other peers; see the node's log", peer.refused));
    }
    if let Some(at) = peer.quarantine {
        text.push_str(&format!(
            "\n    IN QUARANTINE: its state differs from the majority's at entry {at}, or it cannot apply that entry; \
             the state is being replaced"
        ));
    }
    if let Some(reason) = &peer.stopped {
        text.push_str("\n    STOPPED: ");
        text.push_str(reason);
    }
    text + &functions::as_text(report, peer.peer.name())
}

/// The kind of a peer's component.
fn kind(peer: &PeerStatus, report: &NodeReport) -> &'static str {
    if report.services.contains_key(peer.peer.name()) { "service" } else { "backend" }
}

fn why_not_exact(level: FeatureLevel) -> String {
    if level < FeatureLevel::EXACT_SNAPSHOTS {
        format!("that needs feature level {}", FeatureLevel::EXACT_SNAPSHOTS)
    } else {
        "the instances of this component cannot be copied".to_owned()
    }
}

fn progress_as_text(progress: &SnapshotProgress) -> String {
    let SnapshotProgress { index, began_at_bytes, done_bytes, total_bytes } = progress;
    let mut text = format!("snapshot {index}: {done_bytes} of {total_bytes} bytes");
    if *began_at_bytes > 0 {
        text.push_str(&format!(", resumed at {began_at_bytes}"));
    }
    text
}

/// The first digits of a hash chain, enough for a visual comparison.
fn shortened(chain: HashChain) -> String {
    format!("{}…", &chain.to_string()[..16])
}

fn names(peers: &[PeerId]) -> String {
    peers.iter().map(|peer| format!(" {peer}")).collect()
}

fn snapshot_as_text(peer: &PeerStatus, now: SystemTime) -> String {
    if peer.snapshot == Index::ZERO {
        return "no snapshot".to_owned();
    }
    let size = peer.snapshot_bytes.map_or_else(|| "being restored".to_owned(), units::size);
    let since = peer.snapshot_time_ms.map(|ms| units::age(UNIX_EPOCH + Duration::from_millis(ms), now));
    format!("snapshot at {}, {size}, {}", peer.snapshot, since.unwrap_or_default())
}

/// When each leader last heard from each follower, keyed by leader and follower. Empty if the node is too old to report
/// it.
type Contacts<'a> = BTreeMap<(&'a PeerId, &'a PeerId), &'a FollowerContact>;

fn contacts(report: &NodeReport) -> Contacts<'_> {
    report.contacts.iter().map(|contact| ((&contact.leader, &contact.follower), contact)).collect()
}

fn follower_as_text(follower: &FollowerStatus, contact: Option<&FollowerContact>) -> String {
    let FollowerStatus { peer, matched, behind, sending, machine, level } = follower;
    let mut text = format!("\n    follower {peer}  ");
    if let Some(contact) = contact.filter(|contact| contact.is_silent) {
        let Some(silent_ms) = contact.silent_ms else { return text + "SILENT since this node was started" };
        let ago = units::ago(Duration::from_millis(silent_ms));
        text.push_str(&format!("SILENT, last heard {ago}; as of then: "));
    }
    text.push_str(&format!("has {matched}, {behind} behind  {sending}"));
    match machine {
        None => text.push_str("  applied unknown"),
        Some(machine) => {
            text.push_str(&format!("  applied {}", machine.applied));
            match machine.differs {
                None => text.push_str(&format!(", agrees at {}", machine.agrees)),
                Some(at) => text.push_str(&format!(", DIFFERS from entry {at} on")),
            }
        }
    }
    if let Some(level) = level.filter(|level| *level < FeatureLevel::NEWEST) {
        text.push_str(&format!(", supports only feature level {level}"));
    }
    text
}

fn progress_as_json(progress: &SnapshotProgress) -> Value {
    let SnapshotProgress { index, began_at_bytes, done_bytes, total_bytes } = progress;
    json!({
        "snapshot": index.0,
        "began_at_bytes": began_at_bytes,
        "done_bytes": done_bytes,
        "total_bytes": total_bytes,
    })
}

fn follower_as_json(follower: &FollowerStatus, contact: Option<&FollowerContact>) -> Value {
    let FollowerStatus { peer, matched, behind, sending, machine, level } = follower;
    json!({
        "feature_level": level.map(|level| level.0),
        "peer": peer.to_string(),
        "matched": matched.0,
        "behind": behind,
        "sending": sending.to_string(),
        "applied": machine.map(|machine| machine.applied.0),
        "agrees": machine.map(|machine| machine.agrees.0),
        "differs": machine.and_then(|machine| machine.differs).map(|index| index.0),
        "silent": contact.map(|contact| contact.is_silent),
        "silent_ms": contact.and_then(|contact| contact.silent_ms),
    })
}

fn as_json(status: &NodeStatus, report: &NodeReport) -> Value {
    let contacts = contacts(report);
    let peers: Vec<_> = status
        .peers
        .iter()
        .map(|peer| {
            let memory = report.memory.get(peer.peer.name());
            let mut json = json!({
                "peer": peer.peer.to_string(),
                "incarnation": peer.incarnation.to_string(),
                "cluster": peer.cluster.to_string(),
                "backend": peer.component.to_string(),
                "upgrade": peer.upgrade.as_ref().map(|UpgradeStatus { index, result }| json!({
                    "index": index.0,
                    "version": result.as_ref().ok(),
                    "failed": result.as_ref().err().map(ToString::to_string),
                })),
                "feature_level": peer.level.0,
                "role": peer.role.to_string(),
                "term": peer.term.0,
                "leader": peer.leader.as_ref().map(ToString::to_string),
                "members": peer.members.iter().map(ToString::to_string).collect::<Vec<_>>(),
                "joining": peer.joining.iter().map(ToString::to_string).collect::<Vec<_>>(),
                "leaving": peer.leaving.iter().map(ToString::to_string).collect::<Vec<_>>(),
                "followers": peer
                    .followers
                    .iter()
                    .map(|follower| follower_as_json(follower, contacts.get(&(&peer.peer, &follower.peer)).copied()))
                    .collect::<Vec<_>>(),
                "first": peer.first.0,
                "last": peer.last.0,
                "committed": peer.commit.0,
                "applied": peer.applied.0,
                "snapshot": peer.snapshot.0,
                "snapshot_time_ms": peer.snapshot_time_ms,
                "snapshot_bytes": peer.snapshot_bytes,
                "triggers": peer.triggers,
                "sessions": peer.sessions,
                "asleep": peer.is_asleep,
                "has_machine": peer.has_machine,
                "memory_bytes": memory.map(|memory| memory.used_bytes),
                "memory_budget_bytes": memory.map(|memory| memory.budget_bytes),
                "chain": peer.chain.to_string(),
                "receiving": peer.receiving.as_ref().map(progress_as_json),
                "sending": peer
                    .sending
                    .iter()
                    .map(|(to, progress)| json!({ "to": to.to_string(), "progress": progress_as_json(progress) }))
                    .collect::<Vec<_>>(),
                "refused": peer.refused,
                "quarantine": peer.quarantine.map(|index| index.0),
                "stopped": peer.stopped,
            });
            let service = report.services.get(peer.peer.name());
            json["state_bytes"] = json!(service.map(|service| service.state_bytes));
            json["quota_bytes"] = json!(service.map(|service| service.quota_bytes));
            json["timers"] = json!(service.map(|service| service.timers));
            json["failing_timers"] = json!(service.map(|service| service.failing_timers));
            json["exact_snapshots"] = json!(report.exact_snapshots.get(peer.peer.name()));
            json["memory_equal_at"] = json!(report.memory_equal_at.get(peer.peer.name()).map(|index| index.0));
            json["kind"] = json!(kind(peer, report));
            json["functions"] = functions::as_json(report, peer.peer.name());
            json
        })
        .collect();
    json!({
        "node": status.node.to_string(),
        "version": status.version,
        "engine": status.engine,
        "architecture": report.architecture,
        "rollback": report.rollback,
        "no_rollback_reason": report.no_rollback_reason,
        "disk_full": status.is_disk_full,
        "memory_limit_bytes": report.memory_limit_bytes.filter(|bytes| *bytes > 0),
        "memory_limit_source": report.memory_limit_source,
        "starting": status.starting,
        "warnings": report.warnings,
        "certificate_expires_ms": report.certificate_expires_ms,
        "ca_expires_ms": report.ca_expires_ms,
        "crl_expires_ms": report.crl_expires_ms,
        "client_certificate_expires_ms": report.client_certificate_expires_ms,
        "omitted_functions": report.omitted_functions,
        "peers": peers,
    })
}
