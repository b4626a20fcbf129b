//! Handles replicas whose state has diverged from the others' because of a defect in the hardware, the engine or zraft.
//!
//! Each follower reports its hash chain to the leader ([`Report`]), and the leader compares it
//! with its own chain at the same entry.
//!
//! - If a majority of voters agrees with the leader past the entries at which others differ, the leader notifies the
//!   diverged replicas. They go into *quarantine*: they store entries and vote, but do not apply, answer or lead until
//!   a snapshot from the leader has replaced their state.
//! - If no majority can agree with the leader any more, the leader goes into quarantine itself, and so steps down.
//! - While it is unknown which side has the majority, the leader applies only entries that a potentially agreeing
//!   replica has already applied, so that the two can be compared.
//!
//! Lossy snapshots can leave each replica with another state, and all would go into quarantine in turn. So for such a
//! backend, a leader keeps its state once so many have asked for it that the rest could elect no other leader.
//!
//! A replica whose state is missing or damaged on its node goes into quarantine as well, and so does one that fails its
//! `replay_check` or a `memory_check`, or that has no room for a hand-over.
//!
//! Quarantine is not stored. After a restart, the next comparison finds the difference again; until then, a replica
//! that was restored from a wrong snapshot and leads can give wrong answers.

use std::collections::BTreeMap;

use crate::protocol::{BackendFault, MachineStatus, RequestError};
use crate::raft::{Envelope, Message};
use crate::replica::divergence::{MachineProgress, Majority};
use crate::replica::{Answer, Now, Replica, Report, Requester};
use crate::types::{Digest, HashChain, Incarnation, Index};

/// How long a replica can keep requesting a snapshot that it has just received, in milliseconds. After that, the leader
/// assumes that the snapshot was lost.
const SNAPSHOT_INSTALL_GRACE_MS: u64 = 500;

/// A replica that is in quarantine only for its memory waits this many election timeouts for a leader.
const LEADERLESS_TIMEOUTS: u64 = 4;

impl Replica {
    /// Set while this replica is in quarantine, because its state differs from the majority's or a component is
    /// missing: the entry at which that was found.
    #[must_use]
    pub fn quarantine(&self) -> Option<Index> {
        self.divergence.quarantine
    }

    /// The entry for which this replica is in quarantine and its fault, if another engine might be able to apply it.
    #[must_use]
    pub fn exceeded_margin(&self) -> Option<&(Index, BackendFault)> {
        let unable_at = self.divergence.unable_at.as_ref();
        unable_at.filter(|(on, fault)| self.quarantine() == Some(*on) && self.depends_on_engine(fault))
    }

    /// Reports whether the backend is known to change when it is restored from a snapshot.
    pub fn set_snapshots_lossy(&mut self, are_lossy: bool) {
        self.divergence.are_snapshots_lossy = are_lossy;
    }

    /// Handles another replica's report of its hash chains, and of whether it needs a newer snapshot.
    pub(super) fn on_chains(&mut self, from: Incarnation, report: &Report) {
        debug_assert!(self.raft.is_leader(), "only a leader compares the chains of others");
        if self.divergence.term != self.raft.term() {
            self.divergence.term = self.raft.term();
            self.divergence.machines = BTreeMap::new();
            self.divergence.chains_ahead = BTreeMap::new();
        }

        self.divergence.chains_ahead.remove(&from);
        if let Some((at, chain)) = report.mark {
            self.divergence.compare(from, at, chain, false);
        }
        if let Some((at, chain)) = report.applied.or(report.mark) {
            self.divergence.compare(from, at, chain, true);
            if at > self.applied && self.snapshots.is_service() {
                // By the next report, a replay can be too far past that entry to know its chain.
                self.divergence.chains_ahead.insert(from, (at, chain));
            }
            let progress = self.divergence.machines.entry(from).or_default();
            progress.applied = at;
            // The replica is before the entry at which it differed, so an earlier state has replaced the wrong one.
            // This counts even if the leader does not know its own chain there.
            progress.differs.take_if(|differs| at < *differs);
        }

        let progress = self.divergence.machines.entry(from).or_default();
        progress.needs_after = report.needs_after;
        progress.has_yielded |= report.needs_after.is_some();
        progress.health = report.health();
    }

    /// The machines of other replicas, if this one leads and they have reported in this term.
    pub(super) fn reported_machines(&self) -> Option<&BTreeMap<Incarnation, MachineProgress>> {
        let is_current = self.raft.is_leader() && self.divergence.term == self.raft.term();
        is_current.then_some(&self.divergence.machines)
    }

    /// The last quarantine that has ended: its entry, and when it began, by [`Now::monotonic_ms`].
    #[must_use]
    pub fn past_quarantine(&self) -> Option<(Index, u64)> {
        self.divergence.latest_quarantine.filter(|_| self.divergence.quarantine.is_none())
    }

    /// Whether another replica's state differs from this leader's, as far as it has reported.
    pub(super) fn differs(&self, other: Incarnation) -> bool {
        let progress = self.divergence.machines.get(&other).filter(|_| self.divergence.term == self.raft.term());
        progress.is_some_and(|progress| progress.differs.is_some())
    }

    /// Whether another replica needs a snapshot that replaces its state, and has not reported since that it has one.
    pub(super) fn awaits_snapshot(&self, other: Incarnation) -> bool {
        let progress = self.divergence.machines.get(&other).filter(|_| self.divergence.term == self.raft.term());
        self.divergence.receiving_snapshot.contains_key(&other)
            || progress.is_some_and(|progress| progress.needs_after.is_some())
    }

    /// Whether another replica has reported in this term that it has not applied an entry yet.
    pub(super) fn has_yet_to_apply(&self, other: Incarnation, on: Index) -> bool {
        let progress = self.divergence.machines.get(&other).filter(|_| self.divergence.term == self.raft.term());
        progress.is_some_and(|progress| progress.applied < on)
    }

    /// The machine of another replica, as it has reported it to this leader in this term.
    #[must_use]
    pub fn machine_of(&self, other: Incarnation) -> Option<MachineStatus> {
        let MachineProgress { applied, agrees, differs, .. } = self.reported_machines()?.get(&other)?;
        Some(MachineStatus { applied: *applied, agrees: *agrees, differs: *differs })
    }

    /// Returns a voter that has reported to this leader that it applied the entry at `on`.
    pub(super) fn voter_that_applied(&self, on: Index) -> Option<Incarnation> {
        let mut others = self.divergence.machines.iter().filter(|_| self.divergence.term == self.raft.term());
        let is_able = |(other, progress): &(&Incarnation, &MachineProgress)| {
            progress.applied >= on && self.raft.configuration().is_voter(**other)
        };
        others.find(is_able).map(|(other, _)| *other)
    }

    /// Whether a majority agrees with this leader.
    pub(super) fn majority(&self) -> Majority {
        if self.divergence.term != self.raft.term() {
            return Majority::Agrees;
        }
        let machines = &self.divergence.machines;
        let Some(at) = machines.values().filter_map(|progress| progress.differs).max() else { return Majority::Agrees };

        let me = self.raft.id();
        let differs = |voter| self.differs(voter);
        let agrees = |voter| machines.get(&voter).is_some_and(|progress| progress.agrees >= at);
        let has_yielded = |voter| machines.get(&voter).is_some_and(|progress| progress.has_yielded);
        let configuration = self.raft.configuration();
        let is_last_state = self.divergence.are_snapshots_lossy
            && !configuration.has_quorum(|voter| voter != me && !has_yielded(voter));
        if is_last_state || configuration.has_quorum(|voter| voter == me || (agrees(voter) && !differs(voter))) {
            Majority::Agrees
        } else if configuration.has_quorum(|voter| !differs(voter)) {
            let others = machines.values().filter(|progress| progress.differs.is_none());
            Majority::Unknown(others.map(|progress| progress.applied).max().unwrap_or_default())
        } else {
            Majority::Disagrees(at)
        }
    }

    /// The correct hash chain for a replica that differs from the majority, at an entry at which it differs.
    pub(super) fn diverged(&self, to: Incarnation) -> Option<(Index, HashChain)> {
        let progress = self.divergence.machines.get(&to).filter(|_| self.differs(to))?;
        // Use the last difference, not the first. Both sides might have forgotten their chain at the first one, because
        // a restarting replica applies many entries between two reports.
        let at = progress.last_difference;
        let chain = self.divergence.chains.at(at)?;
        (self.majority() == Majority::Agrees).then_some((at, chain))
    }

    /// Compares the majority's chain, as sent by the leader, with the local one. They agree if this replica's state was
    /// replaced in the meantime.
    pub(super) fn on_diverged(&mut self, at: Index, chain: HashChain) {
        if self.divergence.chains.at(at).is_some_and(|own| own != chain) {
            self.enter_quarantine(at);
        }
    }

    /// Handles a crash of the component on an entry that other replicas can apply. The first time, requests a snapshot
    /// from the leader. Returns whether that was already tried.
    pub(super) fn cannot_apply(&mut self, on: Index, fault: BackendFault) -> bool {
        let has_tried = self.divergence.unable_at.replace((on, fault)).is_some_and(|(before, _)| before == on);
        if !has_tried {
            self.enter_quarantine(on);
        }
        has_tried
    }

    pub(super) fn enter_quarantine(&mut self, at: Index) {
        let has_right_outcomes = self.divergence.missing_component.is_some() || self.divergence.led_at_ms.is_some();
        if self.divergence.quarantine.is_some() && !has_right_outcomes {
            return;
        }
        tracing::error!(me = %self.raft.id(), entry = %at,
            "in quarantine: the state differs from the majority's, and a snapshot from the leader will replace it");
        self.quarantine_wrong_state(at);
    }

    pub(super) fn quarantine_wrong_state(&mut self, at: Index) {
        self.divergence.latest_quarantine = Some((at, self.clock.now_ms));
        self.divergence.quarantine = Some(at);
        self.divergence.missing_component = None;
        self.divergence.led_at_ms = None;
        self.divergence.is_suspect = true;
        self.begin_quarantine();
    }

    /// Enters quarantine although the outcomes agree: the memory differs from that of other replicas, or is too small.
    pub(super) fn quarantine_for_memory(&mut self, at: Index) {
        if self.divergence.quarantine.is_none() {
            self.divergence.quarantine = Some(at);
            self.divergence.led_at_ms = Some(self.clock.now_ms);
            self.begin_quarantine();
        }
    }

    /// Asks for a snapshot from after an entry that this node cannot afford to apply. Returns false if there is no
    /// other leader, or a snapshot is awaited already.
    pub fn skip_by_snapshot(&mut self, on: Index) -> bool {
        let is_follower = self.raft.leader().is_some() && !self.raft.is_leader();
        // The report can be older than a snapshot that has arrived.
        if !is_follower || self.quarantine().is_some() || self.raft.snapshot_index() >= on {
            return false;
        }

        self.wake();
        self.memory.wrong_at = self.memory.wrong_at.max(on.prev());
        self.divergence.unaffordable = Some(on);
        self.quarantine_for_memory(on);
        true
    }

    /// Ends that quarantine, because the machine has got room after all. The leader might be unable to send a snapshot.
    pub(super) fn end_skipping(&mut self) {
        let is_skipping = self.divergence.unaffordable.take().is_some_and(|on| self.quarantine() == Some(on));
        if is_skipping && self.divergence.led_at_ms.take().is_some() {
            self.divergence.quarantine = None;
            self.raft.end_quarantine();
        }
    }

    /// Ends such a quarantine if the others elect no leader. One of them might be down, and another lack entries that
    /// this replica has. Returns whether it has ended.
    pub(super) fn resume_if_leaderless(&mut self) -> bool {
        let Some(led_at_ms) = &mut self.divergence.led_at_ms else { return false };
        if self.raft.leader().is_some() {
            *led_at_ms = self.clock.now_ms;
        }
        if self.clock.now_ms < *led_at_ms + LEADERLESS_TIMEOUTS * self.clock.election_timeout_ms {
            return false;
        }

        tracing::info!(me = %self.raft.id(), "out of quarantine: the peer keeps its memory, since the cluster has no leader");
        self.divergence.led_at_ms = None;
        self.divergence.quarantine = None;
        self.raft.end_quarantine();
        true
    }

    /// Enters quarantine because an entry needs a missing component. A snapshot from the leader will replace the state,
    /// unless the component is found first.
    pub(super) fn quarantine_for_component(&mut self, at: Index, component: Digest) {
        if self.divergence.quarantine.is_some() {
            return;
        }
        tracing::warn!(me = %self.raft.id(), entry = %at, %component,
            "in quarantine: no reachable node has this component; a snapshot from the leader will replace the state");
        self.divergence.quarantine = Some(at);
        self.divergence.missing_component = Some(component);
        self.begin_quarantine();
    }

    /// Reports that the machine's state is missing or damaged on this node. A snapshot from the leader will replace it.
    pub fn state_lost(&mut self) {
        // A quiescent peer receives no messages.
        self.wake();
        let at = self.applied.max(self.raft.snapshot_index());
        self.divergence.quarantine.get_or_insert(at);
        // Finding the missing component would no longer end the quarantine.
        self.divergence.missing_component = None;
        self.divergence.led_at_ms = None;
        self.begin_quarantine();
    }

    /// Proposes an entry if a replica needs a snapshot beyond the end of the log, because clients might not write for a
    /// long time.
    pub(super) fn add_entry_for_snapshot(&mut self, now: Now) {
        let is_beyond_log = self.snapshots.wanted_after.is_some_and(|after| after >= self.raft.last_index());
        if is_beyond_log && self.may_advance_time() {
            // If the log has no room for the entry, the next tick tries again.
            let _ = self.raft.propose(vec![self.deadlines.command().encode()], now.wall_ms);
        }
    }

    /// Resumes with the local state after the missing component was found. This matters if the remaining members have
    /// no state to send.
    pub(super) fn on_component_found(&mut self, component: Digest) {
        if self.divergence.missing_component.take_if(|missing_component| *missing_component == component).is_some() {
            debug_assert!(self.quarantine().is_some(), "a missing component is recorded only in quarantine");
            tracing::info!(me = %self.raft.id(), %component, "out of quarantine: the missing component was found");
            self.divergence.quarantine = None;
            self.raft.end_quarantine();
        }
    }

    fn begin_quarantine(&mut self) {
        debug_assert!(self.quarantine().is_some(), "the entry of the quarantine is recorded first");
        self.raft.quarantine();
        for query in self.reads.take_all() {
            if let Requester::Client(ticket) = query.requester {
                self.answers.push(Answer { ticket, result: Err(RequestError::Quarantined) });
            }
        }
    }

    /// Ends the quarantine because a snapshot from the leader is about to replace the state.
    pub(super) fn leave_quarantine(&mut self) {
        self.divergence.chains.reset();
        self.divergence.is_replacing = true;
        self.divergence.missing_component = None;
        self.divergence.led_at_ms = None;
        if let Some(record) = &mut self.divergence.record {
            // If the snapshot precedes the recorded entry, the next replay is checked too.
            record.is_contradicted = false;
        }
        // The old state can have been reported as lost since Raft accepted the snapshot.
        self.raft.end_quarantine();
        if self.divergence.quarantine.take().is_some() {
            self.snapshots.invalidate();
            tracing::info!(me = %self.raft.id(), "out of quarantine: a snapshot from the leader replaces the state");
        }
    }

    /// Sends snapshots to the replicas in quarantine that need one. If the latest snapshot is too old for one of them,
    /// requests a new one.
    pub(super) fn send_snapshots_to_diverged(&mut self, snapshots: &mut Vec<Envelope>) {
        if !self.raft.knows_all_verdicts() || self.divergence.term != self.raft.term() {
            self.snapshots.wanted_after = None;
            return;
        }

        let from = self.raft.id();
        let term = self.raft.term();
        let own = self.raft.snapshot();
        let respects_records = self.snapshots.is_service() && self.majority() != Majority::Agrees;
        let mut wanted_after = None;
        for (to, progress) in &mut self.divergence.machines {
            let is_receiving = self.divergence.receiving_snapshot.contains_key(to);
            let has_received = |needs_after: Index| {
                progress.received.is_some_and(|(index, until_ms)| needs_after < index && self.clock.now_ms < until_ms)
            };
            let needs_after = progress.needs_after.filter(|needs_after| !is_receiving && !has_received(*needs_after));
            let Some(needs_after) = needs_after else { continue };
            if respects_records && progress.differs == Some(needs_after) {
                // That is the entry of the replica's record, and its files might be the last that lead there.
                continue;
            }

            match own.filter(|meta| meta.position.index > needs_after) {
                Some(meta) => {
                    let meta = meta.clone();
                    // The replica asks again if the snapshot does not arrive.
                    progress.needs_after = None;
                    self.divergence.receiving_snapshot.insert(*to, meta.position.index);
                    snapshots.push(Envelope { from, to: *to, term, message: Message::Snapshot { meta } });
                }
                None => wanted_after = wanted_after.max(Some(needs_after)),
            }
        }

        self.snapshots.wanted_after = wanted_after;
        if wanted_after.is_some() && !self.snapshots.is_writing() {
            // An attempt at the last entry might have failed before anybody needed it.
            self.snapshots.latest_index = self.raft.snapshot_index();
        }
    }

    /// Records the end of a snapshot transfer to a quarantined replica.
    pub(super) fn diverged_snapshot_sent(&mut self, to: Incarnation, ok: bool) {
        let sent = self.divergence.receiving_snapshot.remove(&to).filter(|_| ok);
        if let (Some(index), Some(progress)) = (sent, self.divergence.machines.get_mut(&to)) {
            progress.received = Some((index, self.clock.now_ms + SNAPSHOT_INSTALL_GRACE_MS));
        }
    }
}
