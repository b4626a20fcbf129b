//! Controls how far machines may apply the log, and handles entries that crash a component.
//!
//! The fuel and memory that a call needs depend on an instance's history, and on the engine. So replicas must not decide
//! independently that an entry cannot be applied: the leader decides, and the log carries its verdict.
//!
//! - The *apply limit* is the last entry that the leader has applied. The leader sends it to the followers in a
//!   [`Directive`], with the index of the last verdict on entries up to there. It does so once it knows all verdicts,
//!   which is when an entry of its own term is committed. A follower applies up to the limit once that verdict is
//!   committed here as well.
//! - The leader applies entries within the configured budget. If its component crashes on an entry of the leader's own
//!   term, no other replica can have applied that entry, so the leader proposes to skip it. It applies nothing after
//!   the entry until the verdict is committed. Then it answers the client, even if its machine is still being rebuilt.
//! - An entry of an earlier term might have been applied by a previous leader, or by this replica before a restart. An
//!   instance that is near its memory budget might exceed it when it replays the entry, so the leader doubles the
//!   budget.
//! - If the component still crashes on such an entry, the leader retries it within a relaxed budget. If the retry
//!   passes, the leader proposes to keep the entry, and withholds its outcome until that is committed. If the retry
//!   fails, the leader asks the followers to retry the entry (`retry`), and they send the result in a [`Report`]. A
//!   follower that passed takes over leadership and proposes to keep the entry; if a majority failed, the leader
//!   proposes to skip it.
//! - Followers apply entries up to the limit within the relaxed budget, and kept entries without any budget. If a
//!   component crashes on one of these, its replica gets a snapshot from the leader. If it then crashes on the same
//!   entry again, the replica stops. It does the same if a retry lacks fuel or stack for an entry that it knows to have
//!   been applied, since skipping that would undo an acknowledged write.

use std::collections::BTreeSet;

use crate::machine::{Applied, ApplyFailure, Budget, Ruling, Rulings, Run};
use crate::protocol::{BackendFault, GuestFault, RequestError};
use crate::raft::{Entry, Payload, Verdict};
use crate::replica::apply_state::{FailedEntry, PassedRetry, Remedy, Retry};
use crate::replica::divergence::Majority;
use crate::replica::{Answer, Directive, HashReport, Job, Mark, Piggyback, Replica, Report};
use crate::types::{Incarnation, Index, Term};

/// Maximum number of entries in one batch for a service. Entries that the batch does not reach are copied again for the
/// next one.
const MAX_SERVICE_BATCH_ENTRIES: u64 = 1_024;

impl Replica {
    /// Returns the information to attach to an outgoing message.
    pub(super) fn piggyback(&self, to: Incarnation) -> Option<Piggyback> {
        if self.raft.is_leader() {
            let failed_entry = self
                .apply_control
                .failed_entry
                .as_ref()
                .filter(|failed_entry| matches!(failed_entry.remedy, Remedy::RetryElsewhere { .. }));
            let apply_limit = self.applied;
            let retry = failed_entry.map(|failed_entry| failed_entry.on);
            let verdict = self.raft.last_verdict(apply_limit);
            return self.raft.knows_all_verdicts().then(|| {
                let directive = Directive { apply_limit, verdict, retry, diverged: self.diverged(to) };
                self.mark_for(to).map_or(Piggyback::Directive(directive), |mark| Piggyback::Marked(directive, mark))
            });
        }

        if self.raft.leader() != Some(to) {
            return None;
        }

        // The snapshot must also be later than one that this replica is writing, and than an entry that it cannot replay.
        let needs_after = self.quarantine().map(|_| {
            let recorded = self.unconfirmed_record().unwrap_or_default();
            self.raft.snapshot_index().max(self.snapshots.latest_index).max(recorded).max(self.memory.wrong_at)
        });
        let retry = self.apply_control.requested_retry(&self.raft).and_then(|on| Some((on, self.retry_result(on)?)));
        let [applied, mark] = self.divergence.reported_chains(self.health());
        let report = Report { applied, mark, retry, needs_after, level: self.levels.own };
        let hashed = if self.memory.is_report_wanted { self.hash_report() } else { None };
        Some(hashed.map_or(Piggyback::Report(report), |hashed| Piggyback::Hashed(report, hashed.into())))
    }

    /// Whether the machine has passed the retry of an entry; `None` while there is no result.
    fn retry_result(&self, on: Index) -> Option<bool> {
        let passed_retry = self.apply_control.passed_retry.as_ref();
        let has_passed = self.applied >= on || passed_retry.is_some_and(|retry| retry.on() == on);
        let has_failed = || self.apply_control.failed_retry.as_ref().is_some_and(|(failed, _)| *failed == on);
        (has_passed || has_failed()).then_some(has_passed)
    }

    /// Handles the data that was piggybacked on a message of `term`, after Raft has processed the message.
    pub(super) fn on_piggyback(&mut self, piggyback: Piggyback, from: Incarnation, term: Term) {
        if term != self.raft.term() {
            return;
        }

        match piggyback {
            Piggyback::Directive(directive) => self.on_directive(from, directive, None),
            Piggyback::Marked(directive, mark) => self.on_directive(from, directive, Some(mark)),
            Piggyback::Report(report) => self.on_report(from, &report, None),
            Piggyback::Hashed(report, hashed) => self.on_report(from, &report, Some(*hashed)),
            Piggyback::NeedsTime => {}
        }
    }

    fn on_directive(&mut self, from: Incarnation, directive: Directive, mark: Option<Mark>) {
        if self.raft.leader() != Some(from) || self.raft.is_leader() {
            return;
        }

        let term = self.raft.term();
        self.apply_control.directive = Some((term, directive));
        self.health.note_leader_applied(term, directive.apply_limit);
        if let Some((at, chain)) = directive.diverged {
            self.on_diverged(at, chain);
        }
        self.on_mark(mark);
    }

    fn on_report(&mut self, from: Incarnation, report: &Report, hashed: Option<HashReport>) {
        if !self.raft.knows_all_verdicts() || !self.raft.configuration().contains(from) {
            return;
        }

        self.on_feature_level(from, report.level);
        self.on_chains(from, report);
        self.raft.set_follower_health(from, report.health());
        if let Some((on, has_passed)) = report.retry
            && self.raft.configuration().is_voter(from)
        {
            self.on_retry_result(from, on, has_passed);
        }
        if let Some(hashed) = hashed {
            self.on_hash_report(from, hashed);
        }
    }

    fn on_retry_result(&mut self, from: Incarnation, on: Index, has_passed: bool) {
        debug_assert!(self.raft.is_leader(), "only a leader collects the results of retries");
        let term = self.raft.term();
        let failed_entry = self
            .apply_control
            .failed_entry
            .as_mut()
            .filter(|failed_entry| (failed_entry.on, failed_entry.term) == (on, term));
        if let Some(Remedy::RetryElsewhere { failed, passed, .. }) =
            failed_entry.map(|failed_entry| &mut failed_entry.remedy)
        {
            if has_passed { passed } else { failed }.insert(from);
        }
    }

    /// Reports that the machine crashed on an entry. All earlier entries must already have been reported as applied.
    pub fn apply_failed(&mut self, failure: ApplyFailure) {
        let ApplyFailure { on, budget, fault } = failure;
        let retry = self.apply_control.retrying.take_if(|retry| retry.on == on);
        let Some(entry) = self.apply_queue.first().filter(|entry| entry.index == on) else { return };
        if retry.is_some_and(|retry| retry.is_stale) || self.divergence.is_suspect() {
            return;
        }

        if self.snapshots.is_service() && fault.kind != GuestFault::StackOverflow {
            // This can happen thousands of times a second, and the service's own log has it.
            tracing::debug!(entry = %on, %fault, ?budget, "the service failed on an entry");
        } else if let Some(reason) = fault.hand_over_refusal() {
            tracing::info!(entry = %on, reason, "a hand-over was refused, so the backend's instance is rebuilt");
        } else {
            tracing::warn!(entry = %on, %fault, ?budget, "the backend crashed on an entry");
        }
        let is_own = entry.term == self.raft.term();
        self.apply_queue.requeue();
        if self.snapshots.latest_index > self.applied {
            // The snapshot that was requested after this entry will not be written.
            self.snapshots.missed(self.raft.snapshot_index());
        }

        if retry.is_some() && !self.blames_own_engine(on, &fault) {
            self.apply_control.failed_retry = Some((on, fault.clone()));
            if let Some(failed_entry) =
                self.apply_control.failed_entry.as_mut().filter(|failed_entry| failed_entry.on == on)
            {
                let failed = [self.raft.id()].into();
                failed_entry.remedy = Remedy::RetryElsewhere { fault, failed, passed: BTreeSet::new() };
            }
        } else if matches!(budget, Budget::Relaxed | Budget::Unlimited) {
            // Other replicas have applied the entry, so the fault is local and no verdict can help.
            let reason = format!("its backend crashed on entry {on}, which other replicas could apply ({fault})");
            if self.cannot_apply(on, fault) {
                self.apply_control.stop = Some(reason);
            }
        } else if self.raft.knows_all_verdicts() {
            self.writes.window().crashed(on, self.activities.of_commands());
            let remedy = if is_own { Remedy::Skip(fault) } else { Remedy::RetryHere };
            self.apply_control.failed_entry = Some(FailedEntry { on, term: self.raft.term(), remedy });
        }
    }

    /// Reports the last entry that a backend had applied before the restart, by its node's record.
    pub fn recall_applied(&mut self, index: Index) {
        self.apply_control.recorded = index;
    }

    /// Whether an entry is known to have been applied, so that only this replica's engine can have failed on it.
    fn blames_own_engine(&self, on: Index, fault: &BackendFault) -> bool {
        let was_applied = on <= self.apply_control.apply_limit.max(self.apply_control.recorded);
        // The apply limit also passes an entry whose verdict was committed during the retry.
        was_applied && !self.raft.has_verdict(on) && self.depends_on_engine(fault)
    }

    /// Whether another engine might not have this fault. Those are the only ones that a service has. A lossy backend
    /// fails for what it has lost, and on every engine.
    pub(super) fn depends_on_engine(&self, fault: &BackendFault) -> bool {
        let is_counted = matches!(fault.kind, GuestFault::OutOfFuel | GuestFault::StackOverflow);
        self.snapshots.is_service() || is_counted && !self.divergence.are_snapshots_lossy
    }

    /// Reports that the machine ended a batch early, before the entry `next`. All earlier entries must already have
    /// been reported as applied.
    pub fn apply_paused(&mut self, next: Index) {
        // Nothing needs to be requeued if a snapshot is replacing the state.
        if !self.divergence.is_suspect() && self.apply_queue.first().is_some_and(|entry| entry.index == next) {
            self.apply_queue.requeue();
        }
    }

    /// Holds back the result of a passed retry. Returns the results that may be reported.
    pub(super) fn hold_passed_retry(&mut self, mut applied: Vec<Applied>) -> Vec<Applied> {
        let is_of = |retry: &mut Retry| applied.last().is_some_and(|last| last.position.index == retry.on);
        let Some(Retry { on, is_stale }) = self.apply_control.retrying.take_if(is_of) else { return applied };
        let last = applied.pop().expect("a retry has an outcome");
        if !is_stale {
            assert!(self.apply_control.passed_retry.is_none(), "one passed retry waits for its verdict at a time");
            tracing::info!(entry = %on, "a retry has passed: the backend can apply the entry");
            self.apply_control.passed_retry = Some(Box::new(PassedRetry { applied: last, before: self.chain }));
        }
        applied
    }

    /// Schedules the jobs that the machine may run now.
    pub(super) fn schedule_jobs(&mut self, wall_ms: u64, jobs: &mut Vec<Job>) {
        self.apply_control.take_effect(&self.raft);
        if self.quarantine().is_some() {
            assert!(!self.raft.is_leader(), "a replica in quarantine does not lead");
            return;
        }
        if !self.resolve_passed_retry(wall_ms, jobs) || self.apply_control.retrying.is_some() {
            return;
        }

        let limit = self.limit(wall_ms, jobs);
        let limit = self.before_missing_component(limit);
        if self.apply_queue.may_defer() && !self.is_machine_wanted() {
            return;
        }

        if self.snapshots.is_service() {
            self.schedule_transactions(limit, jobs);
        } else {
            let before = self.apply_queue.position().0.index;
            if let Some(mark) = self.memory.unhashed_mark().filter(|mark| (before..=limit).contains(mark)) {
                self.schedule_commands(mark, jobs);
                self.schedule_hash(jobs);
            }
            self.schedule_commands(limit, jobs);
            self.mark_if_due(self.apply_queue.position().0.index > before, jobs);
        }

        if let Some(on) = self.apply_control.requested_retry(&self.raft) {
            let has_failed = self.apply_control.failed_retry.as_ref().is_some_and(|(failed, _)| *failed == on);
            if !has_failed {
                self.retry_entry(on, jobs);
            }
        }
    }

    /// Gives a backend the entries up to `limit`.
    fn schedule_commands(&mut self, limit: Index, jobs: &mut Vec<Job>) {
        // All replicas take snapshots at the same entries, however their entries are batched. An interrupted transfer
        // can therefore resume from another replica's snapshot.
        let next_snapshot = self.snapshots.next_at(&self.settings.base);
        if (self.apply_queue.position().0.index..limit).contains(&next_snapshot) {
            while self.schedule_batch(next_snapshot, jobs) {}
            jobs.extend(self.snapshot_due());
        }
        while self.schedule_batch(limit, jobs) {}
    }

    /// Gives a service one batch at a time, because only its machine knows what the entries cost. Queries and
    /// checkpoints run between batches.
    fn schedule_transactions(&mut self, limit: Index, jobs: &mut Vec<Job>) {
        if !self.apply_queue.is_idle() {
            return;
        }
        jobs.extend(self.snapshot_due());
        // No commit makes room before the recorded entry. The changes up to there were in memory before the restart too.
        if !self.snapshots.holds_entries() || self.unconfirmed_record().is_some() {
            let next_snapshot = Some(self.snapshots.next_at(&self.settings.base)).filter(|next| *next > self.applied);
            let limit = limit.min(Index(self.applied.0 + MAX_SERVICE_BATCH_ENTRIES));
            self.schedule_batch(next_snapshot.map_or(limit, |next| next.min(limit)), jobs);
        }
    }

    /// Gives the machine the next batch of the entries up to `limit`. Returns whether any are left.
    fn schedule_batch(&mut self, limit: Index, jobs: &mut Vec<Job>) -> bool {
        let first = self.apply_queue.position().0.index.next();
        let last = limit.min(self.apply_queue.last());
        let end = self.writes.window().batch_end(first, last);
        let entries = self.apply_queue.give(end);
        self.run_committed(entries, jobs);
        end < last
    }

    /// Reports whether consumers of events or live queries wait for entries. A follower then gets and applies each one
    /// as soon as it may.
    pub fn set_has_consumers(&mut self, has_consumers: bool) {
        self.has_consumers = has_consumers;
    }

    /// Whether any request is waiting for the machine. With quorum-first replication, a follower that serves no reads
    /// applies entries in large batches at ticks, because waking its machine costs as much as several commands.
    fn is_machine_wanted(&self) -> bool {
        !self.raft.is_quorum_first()
            || self.raft.is_leader()
            || self.has_reads()
            || self.has_consumers
            || self.apply_control.requested_retry(&self.raft).is_some()
    }

    /// Checks for a verdict on an entry whose retry has passed. Returns whether the machine may continue.
    fn resolve_passed_retry(&mut self, wall_ms: u64, jobs: &mut Vec<Job>) -> bool {
        let Some(retry) = self.apply_control.passed_retry.take() else { return true };
        let on = retry.on();
        let ruling = self.raft.rulings(on..=on).next().map(|(_, ruling)| Ruling::decode(ruling));

        // Without a verdict, an apply limit that covers the entry shows that a leader has applied it.
        let is_kept = matches!(ruling, Some(Ok(Ruling::Keep)));
        if is_kept || (ruling.is_none() && self.apply_control.apply_limit >= on) {
            self.notify(vec![retry.applied]);
            return true;
        }

        // The entry is skipped, but this machine has run it.
        if ruling.is_some() {
            jobs.push(Job::Rewind(on.prev(), retry.before));
            return true;
        }

        self.propose_ruling(on, &Ruling::Keep, wall_ms);
        self.apply_control.passed_retry = Some(retry);
        false
    }

    /// Returns the last entry that the machine may apply. If the machine has crashed on an entry, also takes the next
    /// step to resolve the failure.
    fn limit(&mut self, wall_ms: u64, jobs: &mut Vec<Job>) -> Index {
        if !self.raft.knows_all_verdicts() {
            self.apply_control.failed_entry = None;
            return self.apply_control.apply_limit;
        }

        let majority_limit = match self.majority() {
            Majority::Agrees => self.raft.commit(),
            Majority::Unknown(limit) => limit.min(self.raft.commit()),
            Majority::Disagrees(at) => {
                self.enter_quarantine(at);
                return self.applied;
            }
        };

        let is_resolved = |failed_entry: &mut FailedEntry| {
            let is_ruled = self.raft.rulings(failed_entry.on..=failed_entry.on).next().is_some();
            is_ruled || failed_entry.term != self.raft.term() || failed_entry.on <= self.applied
        };
        if let Some(FailedEntry { on, .. }) = self.apply_control.failed_entry.take_if(is_resolved) {
            self.answer_if_skipped(on);
        }

        let Some(FailedEntry { on, remedy, .. }) = &mut self.apply_control.failed_entry else { return majority_limit };
        let on = *on;
        let skip = match remedy {
            Remedy::Skip(fault) => Some(fault.clone()),
            Remedy::RetryHere => {
                self.retry_entry(on, jobs);
                None
            }
            Remedy::RetryElsewhere { fault, failed, passed } => {
                let has_quorum = self.raft.configuration().has_quorum(|voter| failed.contains(&voter));
                // If the follower is alive but does not take over, it will report its result again.
                match passed.pop_first() {
                    Some(successor) => {
                        // If the transfer fails, it is retried while this replica leads.
                        let _ = self.transfer(successor);
                        None
                    }
                    None => has_quorum.then(|| fault.clone()),
                }
            }
        };

        if let Some(fault) = skip {
            assert!(on > self.applied, "an applied entry is never skipped");
            if self.unconfirmed_record().is_some_and(|recorded| on <= recorded) {
                // The entry was applied before the restart, and a verdict would undo it on every engine.
                self.record_contradicted();
            } else if self.snapshots.is_service() && self.voter_that_applied(on).is_some() {
                // Likewise, by the record of another replica.
                self.enter_quarantine(on);
            } else {
                self.propose_ruling(on, &Ruling::Skip(fault), wall_ms);
            }
        }
        on.prev()
    }

    /// Answers the client of a write as soon as it is certain that all replicas will skip it, because rebuilding the
    /// machine can take longer than the client waits. Clients with a session instead get the reply that the machine
    /// records for them, and so do those of a service, which needs no rebuild.
    fn answer_if_skipped(&mut self, on: Index) {
        if self.snapshots.is_service() {
            return;
        }

        let ruling = self.raft.rulings(on..=on).next().map(|(_, ruling)| Ruling::decode(ruling));
        let is_command = |entry: &&Entry| entry.index == on && matches!(entry.payload, Payload::Data(_));
        if let (Some(Ok(Ruling::Skip(fault))), Some(entry)) = (ruling, self.apply_queue.first().filter(is_command))
            && let Some(ticket) = self.writes.take_client(entry.position())
        {
            self.answers.push(Answer { ticket, result: Err(RequestError::Skipped { index: on, fault }) });
        }
    }

    /// Proposes a ruling, if this replica leads and has not proposed one.
    fn propose_ruling(&mut self, on: Index, ruling: &Ruling, wall_ms: u64) {
        assert!(on <= self.raft.commit(), "a verdict concerns a committed entry");
        if self.raft.knows_all_verdicts() && !self.raft.has_verdict(on) {
            let verdict = Verdict { on, ruling: ruling.encode() };
            match self.raft.propose_verdict(verdict, wall_ms) {
                Ok(_) if self.snapshots.is_service() => tracing::debug!(entry = %on, ?ruling, "proposed a verdict"),
                Ok(_) => tracing::info!(entry = %on, ?ruling, "proposed a verdict"),
                Err(error) => tracing::debug!(entry = %on, %error, "cannot propose a verdict yet"),
            }
        }
    }

    /// Schedules the retry of an entry, once the machine has applied all earlier ones.
    fn retry_entry(&mut self, on: Index, jobs: &mut Vec<Job>) {
        let is_next = self.apply_queue.is_idle() && self.apply_queue.first().is_some_and(|entry| entry.index == on);
        if is_next && self.before_missing_component(on) == on {
            assert!(self.apply_control.has_no_retry(), "one entry is retried at a time");
            let entries = self.apply_queue.first().cloned().into_iter().collect();
            self.apply_control.retrying = Some(Retry { on, is_stale: false });
            self.run(entries, Budget::Relaxed, jobs);
        }
    }

    /// Schedules committed entries. Their budget depends on whether they might have been applied before.
    fn run_committed(&mut self, mut entries: Vec<Entry>, jobs: &mut Vec<Job>) {
        if !self.raft.is_leader() {
            return self.run(entries, Budget::Relaxed, jobs);
        }
        let term = self.raft.term();
        let earlier = entries.partition_point(|entry| entry.term < term);
        if earlier > 0 {
            let own = entries.split_off(earlier);
            self.run(entries, Budget::Repeated, jobs);
            entries = own;
        }
        self.run(entries, Budget::Configured, jobs);
    }

    /// Schedules entries together with their rulings.
    fn run(&mut self, entries: Vec<Entry>, budget: Budget, jobs: &mut Vec<Job>) {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return };
        assert!(last.index <= self.raft.commit(), "only committed entries are applied");

        let of_entries = self.raft.rulings(first.index..=last.index);
        let decoded = of_entries.map(|(on, ruling)| Ruling::decode(ruling).map(|ruling| (on, ruling)));
        match decoded.collect() {
            Ok(rulings) => jobs.push(Job::Apply(Run { entries, rulings: Rulings { budget, rulings } })),
            Err(error) => {
                self.apply_control.stop = Some(format!(
                    "its log holds a verdict that this version of zraft cannot read ({error}); run the same version as \
                     the other replicas"
                ));
            }
        }
    }
}
