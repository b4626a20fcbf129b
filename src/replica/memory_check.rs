//! Compares the memories of a backend's replicas. The hash chain covers only outcomes, so it misses damage that no reply
//! has shown yet, which an exact snapshot would keep for ever.
//!
//! 1. The leader *marks* the last entry that it has given to its machine. No follower has applied a later one.
//! 2. Each replica hashes its instance at that entry, and the followers report the result.
//! 3. The leader tells each replica its [`MemoryVerdict`].
//!
//! A replica that a majority outvotes goes into `quarantine`, where it still stores entries and votes, and takes the
//! leader's snapshot. So does one whose instance has another ancestor (`machine::exact`), but that is no fault. A check
//! replaces at most one replica, and none while another waits for a snapshot. It gives up if no leader is left. A replica
//! only warns if there is no majority, or if it differs again soon after it was replaced.
//!
//! Nothing of this is in the log, so a replay hashes nothing, and an idle cluster stays quiescent.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::feature_level::FeatureLevel;
use crate::replica::memory_state::{Check, MemoryDifference, Phase, judge};
use crate::replica::{Fingerprint, HashReport, Job, Mark, MemoryVerdict, Replica};
use crate::types::{Incarnation, Index};

/// The shortest time between two checks, and before a leader's first one, in election timeouts.
const MIN_INTERVAL_TIMEOUTS: u64 = 20;

/// Checks are at least this many times as far apart as a hash takes, since commands wait for it.
const HASHES_PER_INTERVAL: u32 = 1_000;

/// The leader waits for reports for this many election timeouts. It then repeats its verdicts for one more.
const REPORT_TIMEOUTS: u64 = 10;

/// A replica that differs again within this time keeps its state. Another snapshot would probably not help.
const REPLACEMENT_INTERVAL_MS: u64 = 86_400_000;

impl Replica {
    /// Reports whether the machine [is exact](crate::machine::Machine::is_exact). Only then is its memory compared.
    pub fn set_exact(&mut self, is_exact: bool) {
        self.memory.is_exact = is_exact;
        self.snapshots.are_exact = is_exact;
    }

    /// Reports the result of [`Job::Hash`], and how long it has taken.
    pub fn hashed(&mut self, at: Index, fingerprint: Fingerprint, took: Duration) {
        if self.memory.marked != at || self.divergence.is_replacing() {
            return;
        }
        self.memory.own = Some(fingerprint);

        let pause_ms = u64::try_from((took * HASHES_PER_INTERVAL).as_millis()).unwrap_or(u64::MAX);
        self.memory.next_ms = self.clock.now_ms.saturating_add(pause_ms.max(self.min_check_interval_ms()));
    }

    /// How this replica's memory differed in the last check, unless it has been replaced since.
    #[must_use]
    pub fn memory_difference(&self) -> Option<MemoryDifference> {
        self.memory.difference
    }

    /// The entry of the last check, if that has found this replica's memory equal to those of others.
    #[must_use]
    pub fn memory_equal_at(&self) -> Option<Index> {
        self.memory.equal_at
    }

    /// Whether a leader must stay awake for a check.
    pub(super) fn is_checking_memory(&self) -> bool {
        self.own_check().is_some() || self.memory.is_urgent && self.has_memories_to_compare()
    }

    /// Marks the last entry that the machine was given, if a check is due. An ordinary one waits for `has_new_entries`,
    /// so that it loads no idle machine.
    pub(super) fn mark_if_due(&mut self, has_new_entries: bool, jobs: &mut Vec<Job>) {
        let is_due = self.memory.is_urgent || has_new_entries && self.clock.now_ms >= self.memory.next_ms;
        if !is_due || !self.raft.knows_all_verdicts() || self.own_check().is_some() || !self.has_memories_to_compare() {
            return;
        }
        // A replica that waits for a snapshot should be part of the check, and a retried entry might be skipped.
        if self.is_repairing() || !self.apply_control.has_no_retry() {
            return;
        }

        let phase = Phase::Collecting(BTreeMap::new());
        let until_ms = self.clock.now_ms + REPORT_TIMEOUTS * self.clock.election_timeout_ms;
        self.memory.check = Some(Box::new(Check { term: self.raft.term(), until_ms, phase }));
        self.memory.is_urgent = false;
        self.memory.next_ms = self.clock.now_ms + self.min_check_interval_ms();
        self.memory.mark(self.apply_queue.position().0.index);
        self.schedule_hash(jobs);
    }

    /// Has the machine hashed, if it is at the marked entry after its current jobs.
    pub(super) fn schedule_hash(&mut self, jobs: &mut Vec<Job>) {
        if self.memory.unhashed_mark() == Some(self.apply_queue.position().0.index) {
            self.memory.is_hash_scheduled = true;
            jobs.push(Job::Hash(self.memory.marked));
        }
    }

    /// The leader's mark for a follower, while there is a check.
    pub(super) fn mark_for(&self, to: Incarnation) -> Option<Mark> {
        let verdict = match &self.own_check()?.phase {
            Phase::Collecting(_) => None,
            Phase::Announcing(verdicts) => Some(*verdicts.get(&to)?),
        };
        // An older version could not decode the message.
        let is_supported = self.feature_level_of(to) >= Some(FeatureLevel::EXACT_SNAPSHOTS);
        is_supported.then_some(Mark { at: self.memory.marked, verdict })
    }

    /// Handles what the leader's latest directive says about a check.
    pub(super) fn on_mark(&mut self, mark: Option<Mark>) {
        let is_wanted = mark.is_some_and(|mark| mark.verdict.is_none());
        let was_wanted = std::mem::replace(&mut self.memory.is_report_wanted, is_wanted);
        match mark {
            Some(Mark { at, verdict: None }) if !was_wanted || at != self.memory.marked => self.memory.mark(at),
            Some(Mark { at, verdict: Some(verdict) }) if at == self.memory.marked => self.on_memory_verdict(verdict),
            _ => {}
        }
    }

    /// This replica's hash at the marked entry.
    pub(super) fn hash_report(&self) -> Option<HashReport> {
        let is_recent = |at_ms: u64| self.clock.now_ms.saturating_sub(at_ms) < REPLACEMENT_INTERVAL_MS;
        let was_replaced = self.memory.replaced_ms.is_some_and(is_recent);
        Some(HashReport { at: self.memory.marked, fingerprint: self.memory.own?, was_replaced })
    }

    pub(super) fn on_hash_report(&mut self, from: Incarnation, report: HashReport) {
        if let Some(Check { phase: Phase::Collecting(reports), .. }) = self.memory.check.as_deref_mut()
            && report.at == self.memory.marked
        {
            reports.insert(from, report);
        }
    }

    /// Moves a leader's check on to its next phase.
    pub(super) fn tick_memory_check(&mut self) {
        if self.resume_if_leaderless() {
            // Nothing was replaced, so the next check may do that.
            self.memory.replaced_ms = None;
        }

        let Some(check) = self.own_check() else {
            self.memory.check = None;
            if !self.raft.is_leader() || self.memory.next_ms == 0 {
                // A failover should not wait for a hash.
                self.memory.next_ms = self.memory.next_ms.max(self.clock.now_ms + self.min_check_interval_ms());
            }
            return;
        };

        let is_late = self.clock.now_ms >= check.until_ms;
        let member_count = self.raft.configuration().members().len();
        match (&check.phase, self.hash_report()) {
            (Phase::Collecting(reports), Some(own)) if is_late || reports.len() + 1 >= member_count => {
                let mut reports = reports.clone();
                reports.insert(self.raft.id(), own);
                self.announce_verdicts(&reports);
            }
            _ if is_late => self.memory.check = None,
            _ => {}
        }
    }

    fn announce_verdicts(&mut self, reports: &BTreeMap<Incarnation, HashReport>) {
        let me = self.raft.id();
        let verdicts = judge(reports, me, self.raft.configuration(), !self.is_repairing());
        // The next check replaces the next replica.
        self.memory.is_urgent = verdicts.values().any(|verdict| verdict.replaces());

        let own = verdicts.get(&me).copied();
        let until_ms = self.clock.now_ms + self.clock.election_timeout_ms;
        self.memory.check =
            Some(Box::new(Check { term: self.raft.term(), until_ms, phase: Phase::Announcing(verdicts) }));
        if let Some(verdict) = own {
            self.on_memory_verdict(verdict);
        }
    }

    fn on_memory_verdict(&mut self, verdict: MemoryVerdict) {
        // The leader repeats its verdict, even after a snapshot has replaced the memory that it concerns.
        if self.memory.own.take().is_none() {
            return;
        }

        let (me, at) = (self.raft.id(), self.memory.marked);
        self.memory.is_urgent &= self.raft.is_leader();
        self.memory.equal_at = (verdict == MemoryVerdict::Equal).then_some(at);
        match verdict {
            MemoryVerdict::Equal => self.memory.difference = None,
            MemoryVerdict::Differs { is_outvoted } => {
                let difference = MemoryDifference { at, is_outvoted };
                if self.memory.difference.replace(difference).is_none() {
                    tracing::warn!(%me, entry = %at, is_outvoted, "the backend's memory differs from that of other replicas");
                }
            }
            MemoryVerdict::Replace => {
                tracing::error!(%me, entry = %at,
                    "in quarantine: the memory differs from the majority's, and a snapshot from the leader will replace it");
                self.divergence.latest_quarantine = Some((at, self.clock.now_ms));
                self.memory.replaced_ms = Some(self.clock.now_ms);
                self.memory.wrong_at = at;
                self.quarantine_for_memory(at);
            }
            MemoryVerdict::Adopt => {
                tracing::info!(%me, entry = %at, "the peer takes another peer's instance, so that their memories are equal");
                self.memory.wrong_at = at;
                self.quarantine_for_memory(at);
            }
        }
    }

    /// The check that this replica runs as the leader of the current term.
    fn own_check(&self) -> Option<&Check> {
        self.memory.check.as_deref().filter(|check| self.raft.is_leader() && check.term == self.raft.term())
    }

    fn min_check_interval_ms(&self) -> u64 {
        MIN_INTERVAL_TIMEOUTS * self.clock.election_timeout_ms
    }

    fn has_memories_to_compare(&self) -> bool {
        self.memory.is_exact && self.raft.configuration().members().len() > 1
    }

    /// Whether a member's state is wrong or about to be replaced, as far as this leader knows.
    fn is_repairing(&self) -> bool {
        let members = self.raft.configuration().members();
        members.into_iter().any(|member| self.differs(member) || self.awaits_snapshot(member))
    }
}
