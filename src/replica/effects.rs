//! Collects a replica's outputs: those of its Raft peer, the jobs for its machine, and the answers for its clients.

use crate::protocol::RequestError;
use crate::raft::{Envelope, Message, ReadId};
use crate::replica::admission::Window;
use crate::replica::reads::QueryMachineState;
use crate::replica::{Answer, Effects, Job, Now, PeerMessage, Replica};

impl Replica {
    /// Whether [`Replica::effects`] has output to return. New reads and writes that `effects` has yet to hand to Raft
    /// do not count as output.
    #[must_use]
    pub fn has_effects(&self) -> bool {
        !self.answers.is_empty()
            || self.streams.events.has_events()
            || self.writes.has_dropped()
            || self.raft.has_ready()
            || self.reads.has_newly_outdated()
    }

    /// Returns the answers for clients if there are no other effects, which is common after [`Replica::applied`]. The
    /// driver can then skip the much more expensive [`Replica::effects`] until the next tick.
    pub fn only_answers(&mut self) -> Option<Vec<Answer>> {
        let has_more =
            self.streams.events.has_events() || self.raft.has_ready() || self.apply_control.awaits_machine(&self.raft);
        // Applying entries can call for a new entry or job. The component may now have timed work that is due (see
        // `deadlines`), and a service gets its next batch of entries only after finishing the previous batch.
        let is_due = self.deadlines.is_due(self.apply_queue.reported_time_ms()) || self.awaits_present_time();
        let has_more = has_more || is_due || self.snapshots.is_service() && self.apply_queue.first().is_some();
        let has_more = has_more || self.writes.waiting() > 0 || self.writes.has_dropped();
        let has_more = has_more || self.writes.window().is_timing_crash();
        (!has_more).then(|| std::mem::take(&mut self.answers))
    }

    /// Returns all effects. The driver calls this again as long as [`Replica::has_effects`] returns true.
    pub fn effects(&mut self, now: Now) -> Effects {
        self.clock.now_ms = now.monotonic_ms;
        self.raft.set_clocks(now.wall_ms, now.monotonic_ms);
        let mut settled = Vec::new();

        // Hand the new requests to Raft first, so that `raft.ready()` below returns their log writes and messages.
        self.update_window();
        if !self.awaits_seed() && !self.holds_writes {
            self.writes.propose(&mut self.raft, now, |waiter| self.streams.has_ended(waiter), &mut settled);
        }
        self.serve_present_time(now);
        self.advance_time_if_due(now);
        let read_request = self.reads.ask(&mut self.raft);
        if let Some(request) = read_request {
            self.note_read_request(request);
        }
        self.streams.ask(&mut self.raft);
        if self.has_consumers {
            self.raft.subscribe();
        }

        let ready = self.raft.ready();
        let mut jobs = Vec::new();
        if let Some(meta) = ready.install {
            assert_eq!(meta.position.index, self.raft.snapshot_index(), "the log continues from this snapshot");
            self.writes.skipped(meta.position.index, &mut settled);
            self.apply_queue.install(&meta);
            self.apply_control.install(meta.position.index);
            self.leave_quarantine();
            self.snapshots.install(&meta);
            self.memory.install();
            jobs.push(Job::Restore(*meta));
        }

        self.apply_queue.push(ready.apply);
        self.update_window();
        self.schedule_jobs(now.wall_ms, &mut jobs);
        jobs.extend(self.snapshot_due());

        // Queries are scheduled last: jobs run in order, so the queries see the entries that the jobs above apply.
        self.reads.lost(&ready.reads_lost);
        let visible_index = self.visible_index();
        let early_answers = self.reads.confirmed(&ready.reads, visible_index);
        self.answer_early_reads(early_answers);
        self.streams.lost(&ready.reads_lost);
        self.streams.confirmed(&ready.reads);
        self.serve_checks();
        self.schedule_queries(read_request, now, &mut jobs);
        if self.reads.query_machine == QueryMachineState::Wanted {
            self.reads.query_machine = QueryMachineState::Ordered;
            jobs.push(Job::PrepareQueries);
        }

        if !self.raft.is_leader() && self.writes.waiting() > 0 {
            self.writes.redirect(self.leader().as_ref(), &mut settled);
        }
        self.settle(settled);
        self.update_session_leadership();

        let mut snapshots = ready.snapshots;
        self.send_snapshots_to_diverged(&mut snapshots);
        let with_piggyback = |mut envelope: Envelope| {
            // Raft gives a follower the commit index as its read index. Lower it to the last entry that this leader has
            // applied. That is enough for the read, since no client can have seen a later entry: see `reads`.
            if let Message::ReadIndexReply { index, .. } = &mut envelope.message
                && let Some(visible_index) = visible_index
            {
                *index = visible_index.min(*index);
            }
            let piggyback = self.present.piggyback(&envelope.message).or_else(|| self.piggyback(envelope.to));
            PeerMessage { piggyback, envelope }
        };
        let messages = ready.messages.into_iter().map(with_piggyback).collect();

        Effects {
            write: ready.write,
            messages,
            log_reads: ready.log_reads,
            snapshots,
            jobs,
            component: self.upgrades.take_wanted(),
            answers: std::mem::take(&mut self.answers),
            dropped_writes: self.writes.take_dropped(),
            events: self.streams.events.take(),
            status: ready.status,
            stop: self.apply_control.take_stop(),
        }
    }

    fn update_window(&mut self) {
        let window = self.writes.window();
        if self.raft.is_leader() {
            window.observe(
                self.clock.now_ms,
                self.apply_queue.last(),
                self.apply_queue.reported().index,
                self.activities.of_commands(),
            );
        } else {
            *window = Window::default();
        }
    }

    /// Adds jobs for the reads that can run now. `request` is the ReadIndex request just issued for the newest reads. A
    /// leader starts some of those reads before the request is confirmed, and holds back their answers (`early_reads`).
    fn schedule_queries(&mut self, request: Option<ReadId>, now: Now, jobs: &mut Vec<Job>) {
        let may_answer = self.apply_control.has_no_retry() && self.quarantine().is_none();
        // Jobs run in order, so a backend's query sees all entries of earlier jobs. A service may apply only part of a
        // job's entries, so its queries can rely only on the entries that the machine has reported as applied.
        let is_service = self.snapshots.is_service();
        let position = if is_service { self.apply_queue.reported() } else { self.apply_queue.position().0 }.index;
        let (mut at, mut queries) = if may_answer { self.reads.servable(position) } else { (position, Vec::new()) };
        if may_answer
            && let Some(request) = request
            && let Some(visible_index) = self.visible_index()
        {
            queries.extend(self.reads.early(request));
            at = at.max(visible_index);
        }

        for query in self.reads.hold(&mut queries, now.monotonic_ms) {
            self.refuse_query(query.requester, RequestError::Overloaded);
        }
        self.check_time_of(&mut queries, now);
        self.hold_events_for(&queries);
        let mut queries = queries.into_iter();
        while queries.len() > 0 {
            jobs.push(Job::Query(at, queries.by_ref().take(Self::MAX_QUERIES_PER_JOB).collect()));
        }
    }
}
