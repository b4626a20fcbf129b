//! The console's view of a cluster, assembled from its peers' reports, with a diagnosis of its problems.

use std::collections::BTreeSet;

use serde::Serialize;

use crate::protocol::{
    ArchiveStatus, ComponentMemory, FollowerStatus, FunctionUsage, PeerStatus, ServiceUsage, SnapshotProgress,
    UpgradeStatus,
};
use crate::server::http::console::functions::{FunctionView, combine};
use crate::server::telemetry::functions;
use crate::types::{ClusterId, Index, NodeAddr, PeerId, RoleName};

/// The health of a node or a cluster, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Condition {
    /// Healthy.
    Fine,
    /// An operation is in progress that will finish on its own.
    Changing,
    /// Available, but needs attention.
    Degraded,
    /// Unavailable.
    Down,
}

/// A node's report about one of its peers.
#[derive(Clone, Copy)]
pub(super) struct PeerReport<'a> {
    pub(super) status: &'a PeerStatus,
    /// Set if the peer runs a service.
    pub(super) service: Option<ServiceUsage>,
    pub(super) functions: &'a [FunctionUsage],
    /// The functions that have recently crashed, if any have.
    pub(super) failing: Option<&'a BTreeSet<String>>,
    /// A leader's warnings about requests and pushes.
    pub(super) sending: &'a [String],
    pub(super) memory: Option<ComponentMemory>,
    /// Only a leader has it.
    pub(super) archive: Option<&'a ArchiveStatus>,
    /// Why its cluster takes no writes.
    pub(super) write_blockage: Option<&'a str>,
    /// Whether the node is still responding.
    pub(super) is_current: bool,
}

/// A cluster as the page shows it.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct ClusterView {
    id: String,
    name: String,
    condition: Condition,
    /// One sentence per problem, worst first.
    problems: Vec<String>,
    term: u64,
    committed: u64,
    log_entries: u64,
    sessions: u64,
    is_idle: bool,
    refuses_writes: bool,
    backend: String,
    feature_level: u16,
    snapshot: Option<SnapshotView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    service: Option<ServiceUsage>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    functions: Vec<FunctionView>,
    /// That of a backend, while it is loaded.
    #[serde(skip_serializing_if = "Option::is_none")]
    memory: Option<ComponentMemory>,
    #[serde(skip_serializing_if = "Option::is_none")]
    archive: Option<ArchiveView>,
    peers: Vec<PeerView>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
struct SnapshotView {
    index: u64,
    bytes: Option<u64>,
    time_ms: u64,
}

/// Its location and its errors can name a bucket or a path, which visitors must not see.
#[derive(Clone, Debug, PartialEq, Serialize)]
struct ArchiveView {
    target: String,
    /// The last entry that can be restored, if any can.
    index: Option<u64>,
    lag_ms: u64,
    is_failing: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
struct PeerView {
    peer: PeerId,
    role: PeerRole,
    /// How many of the leader's entries the peer is not known to have.
    #[serde(skip_serializing_if = "is_zero")]
    behind: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    change: Option<Change>,
    /// The progress of a snapshot transfer to the peer.
    #[serde(skip_serializing_if = "Option::is_none")]
    snapshot: Option<ProgressView>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum PeerRole {
    Leader,
    Follower,
    Candidate,
    /// Its node does not respond.
    Silent,
    /// Its node responds, but does not have the peer.
    Missing,
    /// Its node has not been polled yet.
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Change {
    Joining,
    Leaving,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
struct ProgressView {
    done_bytes: u64,
    total_bytes: u64,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl ClusterView {
    /// Combines the reports of a cluster's peers. There must be at least one.
    pub(super) fn new(
        id: ClusterId,
        reports: &[PeerReport<'_>],
        answering: &BTreeSet<&NodeAddr>,
        silent: &BTreeSet<&NodeAddr>,
    ) -> Self {
        // Prefer the leader's report, then that of the peer with the latest term.
        let rank = |report: &&PeerReport<'_>| {
            let PeerReport { status, is_current, .. } = report;
            (*is_current, *is_current && status.role == RoleName::Leader, status.term, status.commit)
        };
        let best = reports.iter().max_by_key(rank).expect("a cluster is known by its peers");
        let leads = best.is_current && best.status.role == RoleName::Leader;
        let PeerReport { status: best, service, sending, memory, archive, write_blockage, .. } = *best;
        let members: BTreeSet<_> = best.members.iter().chain(&best.joining).chain(&best.leaving).collect();
        let peers: Vec<_> = members
            .iter()
            .map(|peer| {
                let report = reports.iter().find(|report| report.status.peer == **peer);
                let role = match report {
                    Some(PeerReport { status, is_current: true, .. }) => match status.role {
                        // A deposed leader might not have noticed yet.
                        RoleName::Leader if **peer != best.peer => PeerRole::Follower,
                        RoleName::Leader => PeerRole::Leader,
                        RoleName::Follower => PeerRole::Follower,
                        RoleName::PreCandidate | RoleName::Candidate => PeerRole::Candidate,
                    },
                    _ if silent.contains(peer.node()) => PeerRole::Silent,
                    _ if answering.contains(peer.node()) => PeerRole::Missing,
                    _ => PeerRole::Unknown,
                };
                PeerView::new(peer, role, best, report.map(|report| report.status))
            })
            .collect();
        let current = || reports.iter().filter(|report| report.is_current);
        let failing: BTreeSet<_> = current().filter_map(|report| report.failing).flatten().cloned().collect();
        let of_service = service.into_iter().flat_map(|usage| usage.warnings(&best.peer));
        let warnings =
            (!failing.is_empty()).then(|| functions::warning(&best.peer, &failing)).into_iter().chain(of_service);
        let write_blockage = write_blockage.filter(|_| leads).map(|text| format!("it {text}"));
        let refuses_writes = write_blockage.is_some();
        let archive = archive.map(ArchiveView::new);
        let of_archive = archive.iter().filter(|archive| archive.is_failing).map(|archive| {
            format!("its archive in '{}' fails: `zraft status {}` shows why", archive.target, best.peer)
        });
        let warnings = write_blockage.into_iter().chain(warnings).chain(sending.iter().cloned()).chain(of_archive);
        let (condition, problems) = diagnose(best, warnings, leads, &peers, reports);
        Self {
            id: id.to_string(),
            name: members.first().map_or(best.peer.name(), |peer| peer.name()).to_owned(),
            condition,
            problems,
            term: best.term.0,
            committed: best.commit.0,
            log_entries: (best.last.0 + 1).saturating_sub(best.first.0),
            sessions: best.sessions,
            is_idle: best.is_asleep,
            refuses_writes,
            backend: best.component.to_string(),
            feature_level: best.level.0,
            snapshot: (best.snapshot > Index::ZERO).then(|| SnapshotView {
                index: best.snapshot.0,
                bytes: best.snapshot_bytes,
                time_ms: best.snapshot_time_ms.unwrap_or_default(),
            }),
            service,
            memory: memory.filter(|memory| service.is_none() && memory.used_bytes > 0),
            archive,
            functions: combine(current().flat_map(|report| report.functions), &failing),
            peers,
        }
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// The leader, or else another peer whose node answers.
    pub(super) fn answering_peer(&self) -> Option<&PeerId> {
        let answers = |peer: &&PeerView| matches!(peer.role, PeerRole::Follower | PeerRole::Candidate);
        self.leader().or_else(|| self.peers.iter().find(answers).map(|peer| &peer.peer))
    }

    pub(super) fn leader(&self) -> Option<&PeerId> {
        self.peers.iter().find(|peer| peer.role == PeerRole::Leader).map(|peer| &peer.peer)
    }
}

impl ArchiveView {
    fn new(status: &ArchiveStatus) -> Self {
        Self {
            target: status.target.clone(),
            index: status.base.map(|_| status.index.0),
            lag_ms: status.lag_ms,
            is_failing: status.error.is_some() || status.location.is_none(),
        }
    }
}

impl PeerView {
    fn new(peer: &PeerId, role: PeerRole, best: &PeerStatus, own: Option<&PeerStatus>) -> Self {
        let follower = best.followers.iter().find(|follower| follower.peer == *peer);
        let behind = match (follower, own) {
            // The leader's information about this peer is stale.
            _ if matches!(role, PeerRole::Silent | PeerRole::Missing) => 0,
            (Some(follower), _) => follower.behind,
            (None, Some(own)) => best.last.0.saturating_sub(own.last.0),
            (None, None) => 0,
        };
        let changes = [(&best.joining, Change::Joining), (&best.leaving, Change::Leaving)];
        let change = changes.into_iter().find(|(peers, _)| peers.contains(peer)).map(|(_, change)| change);
        let sent = best.sending.iter().find(|(to, _)| to == peer).map(|(_, progress)| progress);
        let snapshot = sent.map(|SnapshotProgress { done_bytes, total_bytes, .. }| ProgressView {
            done_bytes: *done_bytes,
            total_bytes: *total_bytes,
        });
        Self { peer: peer.clone(), role, behind, change, snapshot }
    }
}

/// Returns the condition of a cluster and its problems, worst first. `warnings` are those about its component.
fn diagnose(
    best: &PeerStatus,
    warnings: impl Iterator<Item = String>,
    has_leader: bool,
    peers: &[PeerView],
    reports: &[PeerReport<'_>],
) -> (Condition, Vec<String>) {
    let mut found: Vec<(Condition, String)> = Vec::new();
    let lost: Vec<_> = peers.iter().filter(|peer| matches!(peer.role, PeerRole::Silent | PeerRole::Missing)).collect();
    let lost_voters = lost.iter().filter(|peer| best.members.contains(&peer.peer)).count();
    let voters = best.members.len();
    let is_unasked_leader =
        |peer: &PeerView| peer.role == PeerRole::Unknown && best.leader.as_ref() == Some(&peer.peer);
    if voters > 0 && 2 * lost_voters >= voters {
        let left = voters - lost_voters;
        found.push((Condition::Down, format!("only {left} of its {voters} peers answer, and it needs a majority")));
    } else if !has_leader && !peers.iter().any(is_unasked_leader) {
        found.push((Condition::Down, "it has no leader: an election is due".to_owned()));
    }
    for peer in lost {
        let why = if peer.role == PeerRole::Silent { "does not answer" } else { "is not on its node" };
        found.push((Condition::Degraded, format!("{} {why}", peer.peer)));
    }
    for PeerReport { status, .. } in reports.iter().filter(|report| report.is_current) {
        found.extend(problems_of(status));
    }
    found.extend(warnings.map(|warning| (Condition::Degraded, warning)));
    for FollowerStatus { peer, machine, .. } in &best.followers {
        if let Some(at) = machine.and_then(|machine| machine.differs) {
            found.push((
                Condition::Degraded,
                format!("the state of {peer} differs from the leader's from entry {at} on"),
            ));
        }
    }
    for PeerView { peer, change, snapshot, .. } in peers {
        let text = match (change, snapshot) {
            (Some(Change::Joining), _) => format!("{peer} is joining"),
            (Some(Change::Leaving), _) => format!("{peer} is leaving"),
            (None, Some(_)) => format!("{peer} is being sent a snapshot"),
            (None, None) => continue,
        };
        found.push((Condition::Changing, text));
    }
    // The sort is stable, so the order of problems does not change between refreshes.
    found.sort_by_key(|(condition, _)| std::cmp::Reverse(*condition));
    let worst = found.first().map_or(Condition::Fine, |(condition, _)| *condition);
    (worst, found.into_iter().map(|(_, text)| text).collect())
}

/// Returns the problems that a peer reports about itself.
fn problems_of(status: &PeerStatus) -> Vec<(Condition, String)> {
    let peer = &status.peer;
    let mut found = Vec::new();
    if let Some(reason) = &status.stopped {
        found.push((Condition::Degraded, format!("{peer} has stopped: {reason}")));
    }
    if let Some(at) = status.quarantine {
        let text = format!("{peer} is in quarantine since entry {at}, until a snapshot has replaced its state");
        found.push((Condition::Degraded, text));
    }
    if let Some(UpgradeStatus { index, result: Err(_) }) = &status.upgrade
        && status.role == RoleName::Leader
    {
        // The cluster keeps running its previous component. The reason can quote a row or a panic, which visitors must not
        // see.
        let text = format!("the upgrade at entry {index} was refused: `zraft status {peer}` shows why");
        found.push((Condition::Fine, text));
    }
    found
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::feature_level::FeatureLevel;
    use crate::protocol::{MachineStatus, Sending};
    use crate::types::{Digest, HashChain, Incarnation, Term};

    fn plain(status: &PeerStatus) -> PeerReport<'_> {
        PeerReport {
            status,
            service: None,
            functions: &[],
            failing: None,
            sending: &[],
            memory: None,
            archive: None,
            write_blockage: None,
            is_current: true,
        }
    }

    /// The status of the only peer of a cluster.
    pub fn peer(cluster: u128, name: &str, role: RoleName) -> PeerStatus {
        let peer: PeerId = name.parse().unwrap();
        PeerStatus {
            incarnation: Incarnation(1),
            cluster: ClusterId(cluster),
            component: Digest::of(b"a component"),
            upgrade: None,
            level: FeatureLevel::NEWEST,
            role,
            term: Term(1),
            leader: (role == RoleName::Leader).then(|| peer.clone()),
            members: vec![peer.clone()],
            joining: Vec::new(),
            leaving: Vec::new(),
            followers: Vec::new(),
            last: Index(9),
            first: Index(1),
            commit: Index(9),
            applied: Index(9),
            chain: HashChain::default(),
            snapshot: Index::ZERO,
            snapshot_time_ms: None,
            snapshot_bytes: None,
            triggers: 0,
            sessions: 0,
            is_asleep: false,
            has_machine: true,
            receiving: None,
            sending: Vec::new(),
            refused: 0,
            quarantine: None,
            stopped: None,
            peer,
        }
    }

    const NAMES: [&str; 3] = ["kv@h:1", "kv@h:2", "kv@h:3"];

    /// A healthy cluster of three, led by the first.
    fn three() -> [PeerStatus; 3] {
        let members: Vec<PeerId> = NAMES.map(|name| name.parse().unwrap()).into();
        let role = |at| if at == 0 { RoleName::Leader } else { RoleName::Follower };
        let mut peers: [PeerStatus; 3] = std::array::from_fn(|at| peer(1, NAMES[at], role(at)));
        peers.iter_mut().for_each(|peer| peer.members.clone_from(&members));
        let follower = |peer: &PeerId| FollowerStatus {
            peer: peer.clone(),
            matched: Index(9),
            behind: 0,
            sending: Sending::Replicate,
            machine: None,
            level: None,
        };
        peers[0].followers = members[1..].iter().map(follower).collect();
        peers
    }

    /// Builds the view with the nodes at these indices silent.
    fn view(peers: &[PeerStatus], silent: &[usize]) -> ClusterView {
        let nodes: Vec<NodeAddr> = NAMES.map(|name| name.parse::<PeerId>().unwrap().node().clone()).into();
        let (mut answering, mut gone) = (BTreeSet::new(), BTreeSet::new());
        for (at, node) in nodes.iter().enumerate() {
            let nodes = if silent.contains(&at) { &mut gone } else { &mut answering };
            nodes.insert(node);
        }
        let reports =
            peers.iter().map(|status| PeerReport { is_current: !gone.contains(status.peer.node()), ..plain(status) });
        let reports: Vec<_> = reports.collect();
        ClusterView::new(ClusterId(1), &reports, &answering, &gone)
    }

    fn roles(view: &ClusterView) -> Vec<PeerRole> {
        view.peers.iter().map(|peer| peer.role).collect()
    }

    #[test]
    fn a_healthy_cluster_has_a_leader_and_no_problems() {
        let view = view(&three(), &[]);
        assert_eq!((view.condition, &view.problems), (Condition::Fine, &Vec::new()));
        assert_eq!(roles(&view), [PeerRole::Leader, PeerRole::Follower, PeerRole::Follower]);
        assert_eq!((view.name(), view.leader().unwrap().to_string()), ("kv", "kv@h:1".to_owned()));
    }

    #[test]
    fn without_its_leader_a_cluster_is_down_until_another_leads() {
        let mut peers = three();
        let waiting = view(&peers, &[0]);
        assert_eq!((waiting.condition, waiting.leader()), (Condition::Down, None));
        assert_eq!(roles(&waiting), [PeerRole::Silent, PeerRole::Follower, PeerRole::Follower]);

        peers[1].role = RoleName::Leader;
        peers[1].term = Term(2);
        let led = view(&peers, &[0]);
        assert_eq!((led.condition, led.leader().unwrap().node().port()), (Condition::Degraded, 2));
        assert_eq!(led.problems, ["kv@h:1 does not answer"]);

        // The old leader is back, and has not heard of the new one.
        let back = view(&peers, &[]);
        assert_eq!(roles(&back), [PeerRole::Follower, PeerRole::Leader, PeerRole::Follower]);
        assert_eq!(back.condition, Condition::Fine);
    }

    #[test]
    fn without_a_majority_a_cluster_is_down_whatever_the_last_peer_believes() {
        let view = view(&three(), &[1, 2]);
        assert_eq!(view.condition, Condition::Down);
        assert!(view.problems[0].contains("only 1 of its 3 peers"), "{:?}", view.problems);
    }

    #[test]
    fn a_peer_that_its_node_does_not_have_is_missing() {
        let view = view(&three()[..2], &[]);
        assert_eq!((view.condition, roles(&view)[2]), (Condition::Degraded, PeerRole::Missing));
    }

    #[test]
    fn a_service_is_degraded_when_it_is_nearly_full_or_its_timers_fail() {
        let status = peer(1, NAMES[0], RoleName::Leader);
        let view = |state_bytes, failing_timers| {
            let service = Some(ServiceUsage { state_bytes, quota_bytes: 1_000, timers: 5, failing_timers });
            let report = PeerReport { service, ..plain(&status) };
            let view = ClusterView::new(ClusterId(1), &[report], &BTreeSet::new(), &BTreeSet::new());
            assert_eq!(view.service, service);
            (view.condition, view.problems.concat())
        };
        assert_eq!(view(799, 0), (Condition::Fine, String::new()));
        assert!(matches!(view(800, 0), (Condition::Degraded, problem) if problem.contains("takes 80% of its quota")));
        assert!(matches!(view(0, 2), (Condition::Degraded, problem) if problem.contains("2 of the timers")));
    }

    #[test]
    fn a_cluster_is_degraded_while_calls_fail_on_any_peer_that_answers() {
        let (peers, failing) = (three(), BTreeSet::from(["pay".to_owned()]));
        let view = |is_current| {
            let report = |status, failing, is_current| PeerReport { failing, is_current, ..plain(status) };
            let reports = [report(&peers[0], None, true), report(&peers[1], Some(&failing), is_current)];
            ClusterView::new(ClusterId(1), &reports, &BTreeSet::new(), &BTreeSet::new())
        };
        assert_eq!([view(true).condition, view(false).condition], [Condition::Degraded, Condition::Fine]);
        assert!(view(true).problems[0].starts_with("calls of pay have failed"), "{:?}", view(true).problems);
    }

    #[test]
    fn a_cluster_is_degraded_while_its_requests_fail() {
        let status = &peer(1, NAMES[0], RoleName::Leader);
        let sending = &["2 requests failed".to_owned()];
        let report = PeerReport { sending, ..plain(status) };
        let view = ClusterView::new(ClusterId(1), &[report], &BTreeSet::new(), &BTreeSet::new());
        assert_eq!((view.condition, view.problems), (Condition::Degraded, sending.to_vec()));
    }

    #[test]
    fn the_worst_problem_comes_first_and_decides() {
        let mut peers = three();
        peers[0].joining = vec!["kv@h:4".parse().unwrap()];
        assert_eq!(view(&peers, &[]).condition, Condition::Changing);
        peers[2].quarantine = Some(Index(5));
        peers[0].followers[0].machine =
            Some(MachineStatus { applied: Index(9), agrees: Index(3), differs: Some(Index(4)) });
        let view = view(&peers, &[]);
        assert_eq!(view.condition, Condition::Degraded);
        assert!(view.problems[0].contains("in quarantine"), "{:?}", view.problems);
        assert!(view.problems.last().unwrap().contains("is joining"), "{:?}", view.problems);
        assert_eq!(roles(&view)[3], PeerRole::Unknown);
    }
}
