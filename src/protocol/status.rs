//! The state of a node and of its peers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::feature_level::FeatureLevel;
use crate::protocol::resources::{NodeResources, Resource};
use crate::protocol::{FunctionUsage, ProbeResult, UpgradeStatus};
use crate::types::{ClusterId, Digest, HashChain, Incarnation, Index, NodeAddr, PeerId, RoleName, Term};

/// The state of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The node's advertised address.
    pub node: NodeAddr,
    /// The version of zraft that it runs.
    pub version: String,
    /// The WebAssembly engine that it runs. All replicas of a cluster should have the same.
    pub engine: String,
    /// Whether the node refuses writes because its disk is full.
    pub is_disk_full: bool,
    /// How many of the peers that the node had when it started are still restoring their machine.
    pub starting: u64,
    /// Its peers, by name.
    pub peers: Vec<PeerStatus>,
}

/// The progress of a snapshot transfer between two peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotProgress {
    /// The last entry that the snapshot covers.
    pub index: Index,
    /// How many bytes the receiver had from earlier, interrupted transfers.
    pub began_at_bytes: u64,
    /// How many bytes were transferred in total, including those.
    pub done_bytes: u64,
    /// The snapshot's size, in bytes.
    pub total_bytes: u64,
}

/// The state of a peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerStatus {
    /// The peer.
    pub peer: PeerId,
    /// The ID of this replica. It is never reused.
    pub incarnation: Incarnation,
    /// Its cluster.
    pub cluster: ClusterId,
    /// The component that its machine runs.
    pub component: Digest,
    /// The result of the latest upgrade; `None` if the machine was restored from a snapshot since.
    pub upgrade: Option<UpgradeStatus>,
    /// The feature level of the cluster, as of the last entry applied.
    pub level: FeatureLevel,
    /// Its role.
    pub role: RoleName,
    /// Its term.
    pub term: Term,
    /// The leader that it follows, if it knows one.
    pub leader: Option<PeerId>,
    /// The members of the cluster, as far as the peer knows.
    pub members: Vec<PeerId>,
    /// The peers that a membership change in progress adds: learners, and new voters of a joint configuration.
    pub joining: Vec<PeerId>,
    /// The peers that a membership change in progress removes.
    pub leaving: Vec<PeerId>,
    /// The other members, as the leader sees them; empty unless this peer leads.
    pub followers: Vec<FollowerStatus>,
    /// The index of the last entry in its log.
    pub last: Index,
    /// The index of the first entry that its log still holds.
    pub first: Index,
    /// The index of the last entry that it knows to be committed.
    pub commit: Index,
    /// The index of the last entry that its machine has applied.
    pub applied: Index,
    /// The hash chain at `applied`: two peers that applied the same entries with the same results have the same value.
    /// From feature level 7 on, a client without an admin certificate gets a digest of it.
    pub chain: HashChain,
    /// The last entry that its snapshot covers; zero without a snapshot.
    pub snapshot: Index,
    /// The time of that entry, in milliseconds since the Unix epoch.
    pub snapshot_time_ms: Option<u64>,
    /// The snapshot's size, in bytes; `None` without a snapshot, and while the machine is being restored.
    pub snapshot_bytes: Option<u64>,
    /// How many triggers are armed; zero unless this peer leads.
    pub triggers: u64,
    /// How many sessions are open.
    pub sessions: u64,
    /// Whether the peer is quiescent: its cluster is idle, and it sends no messages.
    pub is_asleep: bool,
    /// Whether its machine is in memory. A node unloads the machine of an idle cluster and restores it when it is
    /// needed. A peer also has none if it has stopped, or if its machine cannot be built.
    pub has_machine: bool,
    /// The snapshot that it is receiving.
    pub receiving: Option<SnapshotProgress>,
    /// The snapshots that it is sending, by receiver.
    pub sending: Vec<(PeerId, SnapshotProgress)>,
    /// How many invalid messages it has refused since the node started. The node's log has the details.
    pub refused: u64,
    /// Set while the peer is in quarantine and waits for a snapshot: the entry at which the problem was found.
    pub quarantine: Option<Index>,
    /// Set if the peer has stopped, or if its machine waits for a component: the reason.
    pub stopped: Option<String>,
}

#[cfg(feature = "client")]
impl PeerStatus {
    /// How `stopped` begins for a leftover. Clients recognize it, so it must not change.
    pub(crate) const LEFTOVER: &str = "its cluster was deleted while this node was away";

    /// Whether the peer only keeps the files of a deleted cluster.
    pub(crate) fn is_leftover(&self) -> bool {
        self.stopped.as_ref().is_some_and(|reason| reason.starts_with(Self::LEFTOVER))
    }
}

/// What a node reports besides its [`NodeStatus`], whose format is fixed because clients of earlier versions read it.
/// This type travels as JSON, so a later version may add fields: a reader ignores unknown fields and leaves missing
/// ones empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct NodeReport {
    /// Problems that an operator should solve, one sentence each.
    pub warnings: Vec<String>,
    /// When the node's certificate or a CA above it expires, in milliseconds since the Unix epoch.
    pub certificate_expires_ms: Option<u64>,
    /// When the last of the CAs that it trusts expires; `None` before version 0.5.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca_expires_ms: Option<u64>,
    /// When the first of its revocation lists is due for an update.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub crl_expires_ms: Option<u64>,
    /// When the first certificate of its recent clients expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_certificate_expires_ms: Option<u64>,
    /// What its revocation lists revoke; `None` before version 0.5.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) revoked: Option<RevokedSerials>,
    /// How many other nodes have long had other revocation lists. Only the node's own metrics need it.
    #[cfg(feature = "server")]
    #[serde(skip)]
    pub(crate) differing_lists: u64,
    /// The node's CPU architecture, such as `x86_64`.
    pub architecture: Option<String>,
    /// The highest feature level that the node allows; `None` before version 0.4.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub feature_level: Option<FeatureLevel>,
    /// When the leaders on the node last heard from their followers.
    pub contacts: Vec<FollowerContact>,
    /// The memory of each peer's component, by the peer's name.
    pub memory: BTreeMap<String, ComponentMemory>,
    /// The node's memory limit, or zero for none; `None` before version 0.5.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_limit_bytes: Option<u64>,
    /// Where that limit comes from: `setting`, `cgroup` or `machine`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_limit_source: Option<String>,
    /// The memory that the node's process uses; `None` before version 0.6.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_used_bytes: Option<u64>,
    /// The free space on the disk of its log; `None` before version 0.6.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_free_bytes: Option<u64>,
    /// The state of each peer that runs a service, by the peer's name.
    pub services: BTreeMap<String, ServiceUsage>,
    /// Whether the node rolls back the instances of services. Otherwise each call gets a fresh one.
    pub rollback: bool,
    /// Why it does not.
    pub no_rollback_reason: Option<String>,
    /// The functions of each service that have been called, by the peer's name, and in the order of their names.
    pub functions: BTreeMap<String, Vec<FunctionUsage>>,
    /// How many functions were left out, because the node has too many. It lists those that fail, and the busiest.
    pub omitted_functions: u64,
    /// The functions that have crashed in the last few minutes, by the peer's name.
    pub failing: BTreeMap<String, BTreeSet<String>>,
    /// The names of the peers whose snapshots do not reproduce their backends.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub lossy_backends: BTreeSet<String>,
    /// The peers whose latest trial has shown that a hand-over would fail, or lose data.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub failed_trials: BTreeSet<String>,
    /// Whether the snapshots of each backend hold its instance, by the peer's name. Empty before version 0.6.0.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub exact_snapshots: BTreeMap<String, bool>,
    /// The entry at which each backend's memory was last found equal to those of other peers, by the peer's name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub memory_equal_at: BTreeMap<String, Index>,
    /// The locations of the node's archive targets, by name.
    pub archive_targets: BTreeMap<String, String>,
    /// The archives of the clusters that the node leads, by the peer's name.
    pub archives: BTreeMap<String, ArchiveStatus>,
    /// Whether the node has caught up, as `/readyz` reports it; `None` before version 0.3.0.
    pub ready: Option<ProbeResult>,
    /// Whether the node should get requests, as `/servingz` reports it; `None` before version 0.3.0.
    pub serving: Option<ProbeResult>,
    /// The nodes of its fleet, including itself, with their zones. Empty without `seed_nodes`.
    pub fleet: BTreeMap<NodeAddr, Option<String>>,
    /// What the node offers to clusters; `None` before version 0.4.0. Only administrators get this and the next field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) resources: Option<NodeResources>,
    /// What the clusters use, by the peer's name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) used_resources: BTreeMap<String, BTreeSet<Resource>>,
    /// By the peer's name. Empty before version 0.4.0.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) peers: BTreeMap<String, PeerReport>,
}

/// Equal for nodes whose lists revoke the same certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RevokedSerials {
    pub(crate) count: u64,
    pub(crate) digest: Digest,
}

/// What plans, waves of upgrades and the console need to know about a peer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PeerReport {
    /// The size of the log that its snapshot does not cover.
    pub(crate) log_bytes: u64,
    pub(crate) component_bytes: u64,
    /// The calls that it has taken from clients since its node started.
    pub(crate) writes: u64,
    pub(crate) queries: u64,
    /// Crashes before this entry might be those of another component.
    pub(crate) component_since: Index,
    /// The entry at which each function last crashed, as far as `zraft logs` reaches back.
    pub(crate) crashes: BTreeMap<String, Index>,
    /// Those of the node's warnings that are about its requests and pushes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) sending_warnings: Vec<String>,
    /// Why its cluster takes no writes, in words that follow the cluster's name. Only the leader knows every cause.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) write_blockage: Option<String>,
}

/// A cluster's archive, as the leader that writes it knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ArchiveStatus {
    /// The name of the target.
    pub target: String,
    /// The archive's directory or URL; `None` if the leader's node lacks the target.
    pub location: Option<String>,
    /// The last entry in the archive; zero until the leader has reached the target.
    pub index: Index,
    /// The time of that entry, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The SHA-256 that seals the archive up to that entry, in hex.
    pub seal: Option<String>,
    /// The entry of the latest base; `None` while the latest entries have none, and so cannot be restored.
    pub base: Option<Index>,
    /// For how long the cluster has had entries that cannot be restored from the archive, in milliseconds.
    pub lag_ms: u64,
    /// Why the latest upload has failed, if it has.
    pub error: Option<String>,
    /// What an operator should know although the archive works, such as the moments that a new retention will delete.
    pub warnings: Vec<String>,
}

/// The size of a service's state, as of the last entry that a peer has applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ServiceUsage {
    /// The size of its keys and values, in bytes.
    pub state_bytes: u64,
    /// The quota for keys and values, in bytes.
    pub quota_bytes: u64,
    /// How many timers it has.
    pub timers: u64,
    /// How many of them have failed and await a retry.
    pub failing_timers: u64,
}

impl ServiceUsage {
    /// The percentage of the quota at which a state counts as nearly full. The alert `ZraftStateNearlyFull` uses the
    /// same threshold.
    #[cfg(feature = "server")]
    const NEARLY_FULL_PERCENT: u64 = 80;

    /// The share of the quota that the state takes, in percent. It is above 100 if the quota was lowered below the
    /// state.
    #[must_use]
    pub fn full_percent(&self) -> u64 {
        self.state_bytes.saturating_mul(100) / self.quota_bytes.max(1)
    }

    /// Warnings for an operator, one sentence each. `peer` is any peer of the cluster.
    #[cfg(feature = "server")]
    pub(crate) fn warnings(&self, peer: &PeerId) -> impl Iterator<Item = String> + use<> {
        let percent = self.full_percent();
        let full = (percent >= Self::NEARLY_FULL_PERCENT).then(|| {
            format!(
                "the state of {peer} takes {percent}% of its quota, beyond which calls that add data are refused: delete \
                 data, or raise the quota with `zraft settings {peer} --quota SIZE`"
            )
        });
        let failing = (self.failing_timers > 0).then(|| {
            format!(
                "{} of the timers of {peer} failed and will be retried: `zraft timers {peer} --failing` shows why",
                self.failing_timers
            )
        });
        full.into_iter().chain(failing)
    }
}

/// When a leader last heard from a follower or learner. The leader's view of that peer dates from then.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FollowerContact {
    /// The leader.
    pub leader: PeerId,
    /// The other peer.
    pub follower: PeerId,
    /// How long ago that was, in milliseconds; `None` if the leader's node has not heard from it since the node
    /// started.
    pub silent_ms: Option<u64>,
    /// Whether a message from it is overdue, which means that it is down or partitioned.
    pub is_silent: bool,
}

/// The memory of a component's instance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ComponentMemory {
    /// The size of its memory in bytes, which never shrinks; zero if the instance is unloaded. For a service, this is
    /// [`ServiceUsage::state_bytes`].
    pub used_bytes: u64,
    /// The memory budget of the cluster, in bytes.
    pub budget_bytes: u64,
}

/// A follower or learner, as its leader sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowerStatus {
    /// The peer.
    pub peer: PeerId,
    /// The last entry that is known to be durable there.
    pub matched: Index,
    /// How many entries of the leader's log are not known to be durable there.
    pub behind: u64,
    /// How the leader replicates to it.
    pub sending: Sending,
    /// The state of its machine; `None` if it has not reported that in the leader's term.
    pub machine: Option<MachineStatus>,
    /// The highest feature level that it supports; `None` if it has not reported that in the leader's term.
    pub level: Option<FeatureLevel>,
}

/// The machine of a follower, as the leader knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineStatus {
    /// The last entry that it has reported as applied.
    pub applied: Index,
    /// The last entry at which its hash chain was equal to the leader's; zero if none was compared.
    pub agrees: Index,
    /// The first entry at which its hash chain differed from the leader's; `None` if they agree.
    pub differs: Option<Index>,
}

/// How a leader replicates to a follower (`Progress` in etcd's Raft).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Sending {
    /// Searches for the last entry that both logs share, or waits for the follower to respond.
    Probe,
    /// Pipelines entries: sends more before the earlier ones are acknowledged.
    Replicate,
    /// Waits until the follower has received a snapshot.
    Snapshot,
}

impl fmt::Display for Sending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Probe => "probe",
            Self::Replicate => "replicate",
            Self::Snapshot => "snapshot",
        })
    }
}
