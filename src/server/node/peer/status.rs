//! Collects what `zraft status` shows about a peer.

use std::sync::atomic::Ordering;

use crate::feature_level::FeatureLevel;
use crate::machine::StateUsage;
use crate::protocol::{
    ComponentMemory, FollowerStatus, Membership, PeerStatus, Sending, ServiceUsage, SnapshotProgress,
};
use crate::raft;
use crate::raft::{Contradiction, FollowerState};
use crate::replica::{Impairment, MemoryDifference};
use crate::server::node::peer::HostedPeer;
use crate::server::node::snapshot_transfer::SnapshotTransfers;
use crate::types::{Incarnation, Index, PeerId};

/// How long a past quarantine is still reported.
const PAST_QUARANTINE_MS: u64 = 7 * 86_400_000;

/// How many orphaned sessions a warning names.
const MAX_NAMED_ORPHANS: usize = 5;

/// Shown for a peer whose files were rolled back to an older copy.
const ROLLED_BACK: &str = "its files were put back to an older copy, so it does not vote; a new peer takes its place \
     by itself once a majority of the others is there. If most peers of the cluster say this, no leader can be elected: \
     stop their nodes and run `zraft store recover` on the one with the latest entry, as docs/operating/disasters.md describes";

/// Shown for a peer whose cluster was recovered without it.
const EXCLUDED: &str = "its cluster was recovered from the files of another node, without this peer. It takes part in nothing, \
     and stays only if it has writes that the recovered cluster lacks. Look at them with `zraft store dump`; once those that \
     count are written again, delete this peer and the cluster's other former peers with `zraft delete PEER --force --yes`";

impl HostedPeer {
    /// Whether it is on its way to the state that it had before its node started.
    pub(in crate::server::node) fn is_replaying(&self) -> bool {
        let (raft, (applied, _)) = (self.replica.raft(), self.replica.machine());
        // A new leader can have replaced the end of that log.
        let is_behind = || raft.leader().is_none() || applied < raft.status().commit;
        let is_starting = self.machine_state.is_starting();
        (is_starting || applied.0 < self.usage.meter.restored_through() && is_behind()) && self.applies_entries()
    }

    pub(in crate::server::node) fn applies_entries(&self) -> bool {
        self.is_running() && self.limitation().is_none() && self.replica.quarantine().is_none()
    }

    pub(in crate::server::node) fn status(
        &self,
        incarnation: Incarnation,
        snapshot_transfers: &SnapshotTransfers,
    ) -> PeerStatus {
        let raft = self.replica.raft().status();
        let (applied, chain) = self.replica.machine();
        let Membership { peers: members, joining, leaving, .. } = self.membership();
        let stop_reason = self.machine_state.stop_reason().map(str::to_owned);
        PeerStatus {
            peer: self.record.peer.clone(),
            incarnation,
            cluster: self.record.genesis.cluster,
            component: self.component(),
            upgrade: self.replica.latest_upgrade().cloned(),
            level: self.replica.feature_level(),
            role: raft.role,
            term: raft.term,
            leader: self.replica.leader(),
            members,
            joining,
            leaving,
            followers: self.followers(&raft),
            last: raft.last.index,
            first: raft.first,
            commit: raft.commit,
            applied,
            chain,
            snapshot: raft.snapshot.index,
            snapshot_time_ms: self.replica.raft().snapshot().map(|meta| meta.time_ms),
            snapshot_bytes: self.replica.snapshot_bytes(),
            triggers: self.replica.trigger_count() as u64,
            sessions: self.replica.session_count() as u64,
            is_asleep: self.replica.is_quiescent(),
            has_machine: self.machine_state.is_in_memory(),
            receiving: snapshot_transfers.received_by(incarnation),
            sending: self.with_receivers(snapshot_transfers.sent_by(incarnation)),
            refused: raft.refused + self.refused,
            quarantine: self.replica.quarantine(),
            stopped: self.missed_deletion().or(stop_reason).or_else(|| self.limitation()),
        }
    }

    /// Returns the component's memory usage and budget.
    pub(in crate::server::node) fn memory(&self) -> ComponentMemory {
        let budget_bytes = self.replica.settings().base.budgets.memory_bytes;
        let of_instance = || self.memory.used_bytes.load(Ordering::Relaxed);
        ComponentMemory {
            used_bytes: self.state_usage.get().map_or_else(of_instance, |usage| usage.bytes),
            budget_bytes,
        }
    }

    /// Returns `None` for a service, and until the machine has a state.
    pub(in crate::server::node) fn has_exact_snapshots(&self) -> Option<bool> {
        let has_state = self.replica.machine().0 > Index::ZERO && !self.machine_state.is_starting();
        let is_known = self.state_usage.get().is_none() && self.applies_entries() && has_state;
        is_known.then_some(self.is_exact)
    }

    /// Returns the size of the state and the number of timers, if the peer runs a service.
    pub(in crate::server::node) fn service_usage(&self) -> Option<ServiceUsage> {
        let StateUsage { bytes, timers, failing_timers } = self.state_usage.get()?;
        let quota_bytes = self.replica.settings().base.budgets.memory_bytes;
        Some(ServiceUsage { state_bytes: bytes, quota_bytes, timers, failing_timers })
    }

    /// Returns the peer's warnings for the operator.
    pub(in crate::server::node) fn warnings(&self, now_ms: u64) -> Vec<String> {
        let peer = &self.record.peer;
        if let Some(advice) = self.missed_deletion() {
            let incarnation = self.replica.raft().id();
            return vec![format!("{peer}: {advice}, which deletes only this leftover (incarnation {incarnation})")];
        }

        let snapshot = self.snapshot_failure.as_ref().map(|reason| {
            format!("{peer} could not make its latest snapshot, and keeps its log until it can: {reason}")
        });
        let stalled = self.replica.is_stalled().then(|| {
            format!("{peer} cannot write the state of its service, and takes no writes: make room in its snapshot_dir")
        });
        let is_recent = |(_, began_ms): &(_, u64)| now_ms.saturating_sub(*began_ms) < PAST_QUARANTINE_MS;
        let quarantine = self.replica.past_quarantine().filter(is_recent).map(|(at, began_ms)| {
            let hours = now_ms.saturating_sub(began_ms) / 3_600_000;
            format!(
                "{peer} was in quarantine {hours} hours ago: its state differed from the majority's at entry {at}, or \
                 it could not apply that entry, and was replaced; if that happens again, try its component with \
                 `zraft component check`, and test the memory of its machine"
            )
        });
        let of_service = self.service_usage().into_iter().flat_map(|usage| usage.warnings(peer));
        let level = self.state_usage.get().and_then(|_| self.replica.missing_level(FeatureLevel::SERVICES));
        let level = level
            .map(|reason| format!("the timers of {peer} do not run, and its rows do not expire on time; {reason}"));
        let has_timers_off = self.replica.raft().is_leader() && !self.replica.settings().extended.timers;
        let timers =
            has_timers_off.then(|| format!("the timers of {peer} are off: `zraft settings {peer} --timers on`"));
        let overload = self.usage.is_overloaded(now_ms).then(|| {
            format!(
                "{peer} is overloaded, and refuses the requests that it cannot answer in time ({} writes wait in front \
                 of its log, and {} entries in it): send fewer requests, or make them cheaper",
                self.replica.waiting_writes(),
                self.replica.raft().last_index().0.saturating_sub(self.replica.machine().0.0)
            )
        });
        let defect = self.defect.map(|defect| defect.warning(peer));
        // Every client can read these, and the reasons can quote data.
        let details = format!("`zraft hand-over {peer} --dry-run` and the node's log say why");
        let trial = self.trials.risk().map(|_| {
            let log = if self.trials.keeps_log() { ", so it keeps its log, up to 1 GiB" } else { "" };
            format!(
                "the backend of {peer} does not get its whole state back from its own `snapshot`{log}. Restarts are \
                 safe, but an upgrade or an erasure would fail or lose data: {details}"
            )
        });
        let leak = self.leaks.obstacle().filter(|_| self.replica.raft().is_leader()).map(|_| {
            format!(
                "the backend of {peer} cannot move to a fresh instance, which would free what it has leaked: {details}"
            )
        });
        let of_peer = [
            defect,
            self.memory_warning(),
            self.orphan_warning(),
            trial,
            leak,
            snapshot,
            stalled,
            overload,
            self.lag_warning(),
            quarantine,
            level,
            timers,
        ];
        of_peer.into_iter().flatten().chain(of_service).chain(self.sending_warnings()).collect()
    }

    pub(in crate::server::node) fn sending_warnings(&self) -> Vec<String> {
        let Some((_, sender)) = self.outside.sender.as_deref() else { return Vec::new() };
        sender.handle.metrics().warnings(&self.record.peer)
    }

    /// Only the leader warns, since all peers have the same orphans.
    fn orphan_warning(&self) -> Option<String> {
        let count = self.replica.orphans().len();
        if count == 0 || !self.replica.raft().is_leader() {
            return None;
        }

        let peer = &self.record.peer;
        let named: Vec<_> = self.replica.orphans().take(MAX_NAMED_ORPHANS).map(|session| session.to_string()).collect();
        let unit = if count == 1 { "session" } else { "sessions" };
        let others = if count > named.len() { format!(" and {} more", count - named.len()) } else { String::new() };
        Some(format!(
            "{peer} still has the ephemeral data of {unit} {}{others}, which its backend has failed to remove: \
             `zraft logs {peer}` says why, and an upgrade or a change of budgets tries again",
            named.join(", ")
        ))
    }

    fn memory_warning(&self) -> Option<String> {
        let MemoryDifference { at, is_outvoted } = self.replica.memory_difference()?;
        let peer = &self.record.peer;
        Some(if is_outvoted {
            format!(
                "the memory of {peer} differed from the majority's at entry {at}, and was not replaced: test the memory \
                 of its machine, and restart its node to let it take the leader's snapshot"
            )
        } else {
            format!(
                "the memory of {peer} differed from that of other peers at entry {at}, and no majority has the same: \
                 they keep serving, but their answers can differ. Start any peers that are down, or try `zraft \
                 hand-over`. If that does not help, remove all but one with `zraft members`, and add them again"
            )
        })
    }

    /// Says where the entries of a stale peer wait. One that is joining, starting or limited shows that instead.
    fn lag_warning(&self) -> Option<String> {
        let entries = self.replica.stale_by()?;
        if !self.has_caught_up || !self.applies_entries() {
            return None;
        }

        let unapplied = self.replica.raft().last_index().0.saturating_sub(self.replica.machine().0.0);
        let cause = match self.replica.impairment() {
            Some(Impairment::LogDisk(_)) => "they wait for the disk of its log_dir",
            Some(Impairment::Checkpoint(_)) => "they wait for the disk of its snapshot_dir",
            _ if unapplied < entries / 2 => "most have not arrived, so check the link from its leader",
            _ => "its component is still applying them",
        };
        let unit = if entries == 1 { "entry" } else { "entries" };
        Some(format!("{} is {entries} {unit} behind, and leaves its readers to other peers: {cause}", self.record.peer))
    }

    /// What to do about a member that a forced deletion did not reach. It might hold the last copy of the data, so only
    /// an operator deletes it.
    fn missed_deletion(&self) -> Option<String> {
        let peer = &self.record.peer;
        self.is_leftover().then(|| format!("{}; run `zraft delete {peer} --leftover --yes`", PeerStatus::LEFTOVER))
    }

    /// Returns the other members as this leader sees them, with their lag in entries. Empty unless the peer leads. A
    /// member that has just left no longer has a name, and is omitted.
    fn followers(&self, raft: &raft::Status) -> Vec<FollowerStatus> {
        let status = |follower: &raft::FollowerStatus| {
            // A peer's progress from before it lost its files is meaningless.
            let has_files = !follower.is_rolled_back;
            let matched = if has_files { follower.matched } else { Index::ZERO };
            Some(FollowerStatus {
                peer: self.replica.raft().address(follower.id)?.clone(),
                matched,
                behind: raft.last.index.0.saturating_sub(matched.0),
                sending: match follower.state {
                    FollowerState::Probe => Sending::Probe,
                    FollowerState::Replicate => Sending::Replicate,
                    FollowerState::Snapshot => Sending::Snapshot,
                },
                machine: self.replica.machine_of(follower.id).filter(|_| has_files),
                level: self.replica.feature_level_of(follower.id),
            })
        };
        let others = raft.followers.iter().filter(|follower| follower.id != raft.id);
        let mut followers: Vec<_> = others.filter_map(status).collect();
        followers.sort_by(|one, other| one.peer.cmp(&other.peer));
        followers
    }

    /// Labels outgoing snapshots with the names of their receivers. Receivers that have just left are omitted.
    fn with_receivers(&self, sent: Vec<(Incarnation, SnapshotProgress)>) -> Vec<(PeerId, SnapshotProgress)> {
        let with_receiver = |(to, progress)| Some((self.replica.raft().address(to)?.clone(), progress));
        sent.into_iter().filter_map(with_receiver).collect()
    }

    /// Returns why the peer is degraded, although it has not stopped.
    pub(in crate::server::node) fn limitation(&self) -> Option<String> {
        let raft = self.replica.raft();
        let obstacles = self.machine_state.obstacles();
        let forked = raft.has_forked().then(|| FORKED.to_owned() + KEEPS_ENTRIES);
        self.missed_deletion()
            .or(forked)
            .or_else(|| raft.is_rolled_back().then(|| ROLLED_BACK.to_owned()))
            .or_else(|| raft.is_excluded().then(|| EXCLUDED.to_owned()))
            .or_else(|| raft.contradiction().map(|contradiction| keeps_lost_entries(&contradiction)))
            .or_else(|| obstacles.missing_component.as_ref().map(ToString::to_string))
            .or_else(|| self.describe_lost_state())
            .or_else(|| self.wrong_replay.clone())
            .or_else(|| obstacles.lacks_space.clone())
            .or_else(|| obstacles.lacks_memory.clone())
    }

    /// Describes a state that is missing or damaged on this node, what happens next, and what the operator should do.
    pub(in crate::server::node) fn describe_lost_state(&self) -> Option<String> {
        let loss = self.machine_state.obstacles().lost_state.as_ref()?;
        let raft = self.replica.raft();
        let is_alone = raft.configuration().members().iter().all(|member| *member == raft.id());
        let advice = if is_alone {
            format!(
                "no other peer has the state: check the disk and start the node again; if that does not help, {FROM_BACKUP}"
            )
        } else if raft.leader().is_some() {
            "the leader sends the state again; until then the peer stores entries and votes".to_owned()
        } else {
            format!("the peer gets the state again once another one leads; if none has it any more, {FROM_BACKUP}")
        };
        Some(format!("{loss}; {advice}"))
    }
}

/// The advice for a cluster whose state is lost on every peer.
const FROM_BACKUP: &str = "create the cluster again from a backup, as docs/operating/restore.md describes";

/// Shown for a peer that has served clients from an older copy of its files, in which it was the only member.
const FORKED: &str = "it may hold acknowledged writes that the cluster lacks: its files were put back to an older \
     copy, which did not name the other peers, and it answered clients alone";

/// The advice for a peer that might hold the last copy of some entries.
const KEEPS_ENTRIES: &str = ". It does not vote, and keeps its files as they are. Copy its node's directory and look at \
     the entries with `zraft store dump`; once they are written again, or given up, take this peer out of the cluster \
     and add it again";

/// Shown for a peer that has committed entries which its cluster has lost.
fn keeps_lost_entries(Contradiction { committed, .. }: &Contradiction) -> String {
    format!(
        "it holds acknowledged writes up to entry {} of term {} or later that the cluster has lost: the files of \
         another node were put back to an older copy while this one was away{KEEPS_ENTRIES}",
        committed.index, committed.term
    )
}
