//! The console's combined view of all nodes, clusters and events.
//!
//! An [`Overview`] has a version. The page sends the version that it has and only receives the changes since then,
//! because a thousand clusters take hundreds of kilobytes and most of them are idle.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::protocol::{NodeReport, NodeStatus};
use crate::server::http::console::cluster::{ClusterView, Condition, PeerReport};
use crate::server::http::console::load::{Load, rounded};
use crate::server::telemetry::recent::{LoadSample, RecentEvent, Severity};
use crate::types::{ClusterId, NodeAddr, RoleName};

/// Maximum number of events sent to the page.
const MAX_EVENTS: usize = 500;

/// Identical events that different nodes record within this time are merged.
const SAME_EVENT_MS: u64 = 10_000;

/// The latest information about one node.
pub(super) struct NodeInfo<'a> {
    pub(super) node: &'a NodeAddr,
    /// When its last response arrived, in milliseconds since the Unix epoch.
    pub(super) answered_ms: Option<u64>,
    /// The reason why it has stopped responding, if it has.
    pub(super) silence: Option<&'a str>,
    /// This field and the following ones come from its last response.
    pub(super) status: Option<&'a NodeStatus>,
    pub(super) report: &'a NodeReport,
    pub(super) load: &'a [LoadSample],
    pub(super) events: &'a [RecentEvent],
}

/// What the page shows at one point in time.
pub(super) struct Overview {
    /// The time in milliseconds since the Unix epoch, or the previous version plus one if that is higher. Versions
    /// therefore do not repeat after a restart.
    version: u64,
    /// The earliest version since which no cluster has been removed. Pages with an older version need a full update.
    whole_since: u64,
    time_ms: u64,
    served_by: NodeAddr,
    nodes: Vec<NodeView>,
    load: Load,
    clusters: BTreeMap<ClusterId, Versioned<ClusterView>>,
    /// Newest first.
    events: Versioned<Vec<EventView>>,
}

/// A value and the version in which it last changed.
struct Versioned<T> {
    since: u64,
    value: T,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
struct NodeView {
    node: NodeAddr,
    zone: Option<String>,
    condition: Condition,
    problems: Vec<String>,
    answered_ms: Option<u64>,
    version: Option<String>,
    engine: Option<String>,
    certificate_expires_ms: Option<u64>,
    peers: usize,
    leaders: usize,
    requests: Vec<f64>,
    fsync_p99_ms: Option<f64>,
    memory_used_bytes: Option<u64>,
    /// Zero for none.
    memory_limit_bytes: Option<u64>,
    disk_free_bytes: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
struct EventView {
    at_ms: u64,
    /// The nodes that recorded the event.
    nodes: BTreeSet<NodeAddr>,
    severity: Severity,
    cluster: Option<String>,
    text: String,
}

/// The changes since a version.
#[derive(Serialize)]
pub(super) struct Changes<'a> {
    version: u64,
    is_whole: bool,
    time_ms: u64,
    served_by: &'a NodeAddr,
    nodes: &'a [NodeView],
    load: &'a Load,
    clusters: Vec<&'a ClusterView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    events: Option<&'a [EventView]>,
}

impl Overview {
    /// Combines the nodes' reports. The first node is the one that serves the page.
    pub(super) fn new(before: Option<&Self>, now_ms: u64, nodes: &[NodeInfo<'_>]) -> Self {
        let version = before.map_or(now_ms, |before| now_ms.max(before.version + 1));
        let clusters: BTreeMap<_, _> = clusters(nodes)
            .into_iter()
            .map(|(id, value)| {
                (id, Versioned::after(before.and_then(|before| before.clusters.get(&id)), version, value))
            })
            .collect();
        let whole_since = match before {
            Some(before) if before.clusters.keys().all(|id| clusters.contains_key(id)) => before.whole_since,
            _ => version,
        };
        let load: Vec<_> = nodes.iter().map(|node| node.load).collect();
        Self {
            version,
            whole_since,
            time_ms: now_ms,
            served_by: nodes[0].node.clone(),
            nodes: nodes
                .iter()
                .map(|node| NodeView::new(node, nodes[0].report.fleet.get(node.node).cloned().flatten()))
                .collect(),
            load: Load::of_all(&load),
            clusters,
            events: Versioned::after(before.map(|before| &before.events), version, events(nodes)),
        }
    }

    /// Returns the changes since a version, or everything if no delta can be computed from that version.
    pub(super) fn since(&self, version: u64) -> Changes<'_> {
        let is_whole = version < self.whole_since || version > self.version;
        let is_changed = |since: u64| is_whole || since > version;
        let changed = self.clusters.values().filter(|cluster| is_changed(cluster.since));
        Changes {
            version: self.version,
            is_whole,
            time_ms: self.time_ms,
            served_by: &self.served_by,
            nodes: &self.nodes,
            load: &self.load,
            clusters: changed.map(|cluster| &cluster.value).collect(),
            events: is_changed(self.events.since).then_some(&self.events.value),
        }
    }

    /// The cluster with this ID.
    pub(super) fn cluster(&self, id: &str) -> Option<&ClusterView> {
        let id = u128::from_str_radix(id, 16).map(ClusterId).ok()?;
        self.clusters.get(&id).map(|cluster| &cluster.value)
    }
}

impl<T: PartialEq> Versioned<T> {
    fn after(before: Option<&Self>, version: u64, value: T) -> Self {
        let since = before.filter(|before| before.value == value).map_or(version, |before| before.since);
        Self { since, value }
    }
}

fn clusters(nodes: &[NodeInfo<'_>]) -> BTreeMap<ClusterId, ClusterView> {
    let silent: BTreeSet<_> = nodes.iter().filter(|node| node.silence.is_some()).map(|node| node.node).collect();
    let mut reports: BTreeMap<ClusterId, Vec<PeerReport<'_>>> = BTreeMap::new();
    for node in nodes {
        for status in node.status.iter().flat_map(|status| &status.peers) {
            let name = status.peer.name();
            let report = PeerReport {
                status,
                service: node.report.services.get(name).copied(),
                functions: node.report.functions.get(name).map_or(&[], Vec::as_slice),
                failing: node.report.failing.get(name),
                sending: node.report.peers.get(name).map_or(&[], |peer| peer.sending_warnings.as_slice()),
                memory: node.report.memory.get(name).copied(),
                archive: node.report.archives.get(name),
                write_blockage: node.report.peers.get(name).and_then(|peer| peer.write_blockage.as_deref()),
                is_current: node.silence.is_none(),
            };
            reports.entry(status.cluster).or_default().push(report);
        }
    }
    let answering: BTreeSet<_> =
        nodes.iter().filter(|node| node.silence.is_none() && node.status.is_some()).map(|node| node.node).collect();
    reports.into_iter().map(|(id, reports)| (id, ClusterView::new(id, &reports, &answering, &silent))).collect()
}

/// Returns the latest events of all nodes, newest first. An event that several nodes recorded appears once.
fn events(nodes: &[NodeInfo<'_>]) -> Vec<EventView> {
    let mut found: Vec<_> = nodes.iter().flat_map(|node| node.events.iter().map(|event| (node.node, event))).collect();
    // The sort is stable, so a node's events with equal timestamps keep their order.
    found.reverse();
    found.sort_by_key(|(_, event)| std::cmp::Reverse(event.at_ms));
    let mut events: Vec<EventView> = Vec::new();
    let mut positions = BTreeMap::new();
    for (node, RecentEvent { at_ms, severity, cluster, text }) in found {
        let is_same = |at: &usize| {
            let EventView { at_ms: latest_ms, nodes, .. } = &events[*at];
            latest_ms - at_ms <= SAME_EVENT_MS && !nodes.contains(node)
        };
        match positions.get(&(cluster, text)).copied().filter(is_same) {
            Some(at) => {
                events[at].nodes.insert(node.clone());
            }
            None if events.len() == MAX_EVENTS => break,
            None => {
                positions.insert((cluster, text), events.len());
                events.push(EventView {
                    at_ms: *at_ms,
                    nodes: BTreeSet::from([node.clone()]),
                    severity: *severity,
                    cluster: cluster.clone(),
                    text: text.clone(),
                });
            }
        }
    }
    events
}

impl NodeView {
    fn new(seen: &NodeInfo<'_>, zone: Option<String>) -> Self {
        let NodeInfo { node, answered_ms, silence, status, report, load, .. } = seen;
        let mut problems = report.warnings.clone();
        let mut condition = if problems.is_empty() { Condition::Fine } else { Condition::Degraded };
        if let Some(status) = status {
            if status.starting > 0 {
                condition = condition.max(Condition::Changing);
                problems.insert(0, format!("peers whose state is still being restored: {}", status.starting));
            }
            if status.is_disk_full {
                condition = Condition::Degraded;
                problems.insert(0, "the disk is full: writes are refused until there is room".to_owned());
            }
        }
        if status.is_none() {
            condition = Condition::Changing;
        }
        if let Some(reason) = silence {
            // Its earlier warnings are stale.
            condition = Condition::Down;
            problems = vec![(*reason).to_owned()];
        }
        let peers = status.map_or(&[][..], |status| &status.peers);
        let requests = load.iter().map(|sample| rounded(sample.writes_per_second + sample.queries_per_second));
        Self {
            node: (*node).clone(),
            zone,
            condition,
            problems,
            answered_ms: silence.and(*answered_ms),
            version: status.map(|status| status.version.clone()),
            engine: status.map(|status| status.engine.clone()),
            certificate_expires_ms: report.certificate_expires_ms,
            peers: peers.len(),
            leaders: peers.iter().filter(|peer| peer.role == RoleName::Leader).count(),
            requests: requests.collect(),
            fsync_p99_ms: load.last().and_then(|sample| sample.fsync_p99_ms).map(rounded),
            memory_used_bytes: report.memory_used_bytes,
            memory_limit_bytes: report.memory_limit_bytes,
            disk_free_bytes: report.disk_free_bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::protocol::PeerStatus;
    use crate::server::http::console::cluster::tests::peer;

    fn status(node: &str, peers: Vec<PeerStatus>) -> NodeStatus {
        let (version, engine) = ("0.1.0".to_owned(), "wasmtime".to_owned());
        NodeStatus { node: node.parse().unwrap(), version, engine, is_disk_full: false, starting: 0, peers }
    }

    fn seen<'a>(status: &'a NodeStatus, report: &'a NodeReport, events: &'a [RecentEvent]) -> NodeInfo<'a> {
        let node = &status.node;
        NodeInfo { node, answered_ms: Some(5), silence: None, status: Some(status), report, load: &[], events }
    }

    fn names(changes: &Changes<'_>) -> Vec<String> {
        changes.clusters.iter().map(|cluster| cluster.name().to_owned()).collect()
    }

    #[test]
    fn a_page_gets_what_has_changed_since_its_version() {
        let report = NodeReport::default();
        let mut node = status("h:1", vec![peer(1, "a@h:1", RoleName::Leader), peer(2, "b@h:1", RoleName::Leader)]);
        let first = Overview::new(None, 1000, &[seen(&node, &report, &[])]);
        assert!(first.since(0).is_whole);
        assert_eq!(names(&first.since(0)), ["a", "b"]);

        node.peers[1].sessions = 7;
        let event =
            |text: &str| RecentEvent { at_ms: 1, severity: Severity::Info, cluster: None, text: text.to_owned() };
        let events = [event("one"), event("two")];
        // The clock has gone backwards, but the version still increases.
        let second = Overview::new(Some(&first), 900, &[seen(&node, &report, &events)]);
        let changes = second.since(first.version);
        assert_eq!((changes.version, changes.is_whole, names(&changes)), (1001, false, vec!["b".to_owned()]));
        let texts = changes.events.unwrap().iter().map(|event| event.text.as_str());
        assert_eq!(texts.collect::<Vec<_>>(), ["two", "one"], "the newest is first");
        assert!(names(&second.since(second.version)).is_empty());
        assert!(second.since(second.version).events.is_none());

        node.peers.remove(0);
        let third = Overview::new(Some(&second), 2000, &[seen(&node, &report, &events)]);
        assert!(third.since(second.version).is_whole, "a cluster is gone");
        assert_eq!(names(&third.since(second.version)), ["b"]);
        assert!(third.since(9000).is_whole, "the version is that of another process");
    }

    #[test]
    fn an_event_that_several_nodes_record_appears_once() {
        let report = NodeReport::default();
        let nodes = ["h:1", "h:2"].map(|node| status(node, Vec::new()));
        let leads = |at_ms| RecentEvent {
            at_ms,
            severity: Severity::Info,
            cluster: Some("kv".to_owned()),
            text: "kv@h:1 leads".to_owned(),
        };
        let (one, two) = ([leads(1_000), leads(50_000)], [leads(50_020), leads(90_000)]);
        let found = events(&[seen(&nodes[0], &report, &one), seen(&nodes[1], &report, &two)]);
        let found: Vec<_> = found.iter().map(|event| (event.at_ms, event.nodes.len())).collect();
        assert_eq!(found, [(90_000, 1), (50_020, 2), (1_000, 1)]);
    }

    #[test]
    fn a_silent_node_is_down_and_its_last_report_is_kept() {
        let report = NodeReport::default();
        let (one, two) = (status("h:1", Vec::new()), status("h:2", vec![peer(1, "a@h:2", RoleName::Leader)]));
        let silent = NodeInfo { silence: Some("it did not answer"), ..seen(&two, &report, &[]) };
        let overview = Overview::new(None, 1000, &[seen(&one, &report, &[]), silent]);
        let changes: Value = json!(overview.since(0));
        assert_eq!(changes["served_by"], "h:1");
        let node = &changes["nodes"][1];
        assert_eq!((&node["condition"], &node["answered_ms"]), (&json!("down"), &json!(5)));
        assert_eq!(node["problems"], json!(["it did not answer"]));
        assert_eq!(changes["clusters"][0]["condition"], "down");
    }

    #[test]
    fn a_full_disk_and_warnings_need_attention() {
        let mut report = NodeReport::default();
        let mut node = status("h:1", Vec::new());
        let condition =
            |node: &NodeStatus, report: &NodeReport| NodeView::new(&seen(node, report, &[]), None).condition;
        assert_eq!(condition(&node, &report), Condition::Fine);
        node.starting = 1;
        assert_eq!(condition(&node, &report), Condition::Changing);
        report.warnings.push("its certificate expires".to_owned());
        assert_eq!(condition(&node, &report), Condition::Degraded);
        report = NodeReport::default();
        node.starting = 0;
        node.is_disk_full = true;
        assert_eq!(condition(&node, &report), Condition::Degraded);
    }
}
