//! The event loop: one task that owns all replicas of the node.
//!
//! It works in rounds ([`EventLoop::run`]). Each round passes the pending events to the replicas and carries out the
//! resulting effects (`effects`). Messages are sent immediately. Store writes and worker jobs are collected and handed
//! over at the end of the round, so that many share one fsync and one wake-up. Batches therefore form under load,
//! without delaying a single request. Between rounds the loop can poll briefly instead of sleeping (`busy_poll`).
//!
//! The event loop never waits for the disk, a component or the network. These have their own threads, tasks and queues,
//! and report back with an [`Event`], which `dispatch` passes to its handler.
//!
//! `state` defines the state, and the types that decide on creations, readiness, the spreading of leaders and shutdown.
//! Most other files add methods to it:
//!
//! - clients: `requests`, `sessions`, `live_queries`, `outside`, `shedding`, `locations`, `status`, `metrics`, `probes`
//! - replicas: `effects` carries out their effects, `completions` reports the results, `peer_messages` delivers
//!   messages
//! - peers on this node: `hosting`, `removal_check`, `replacement`, `recovery`, `surveys`, `leftovers`
//! - clusters, for the coordinator: `membership`, `leader_transfer`, `deletion`, `upgrade`, `canary`, `components`,
//!   `backup`, `archive`, `erasure`
//! - the node: `failover`, `quiescence`, `clock`, `disk_space`, `disk_health`, `fleet`, `leader_balancer`,
//!   `store_histories`, `chains`, `memory`, `shutdown`
//!
//! `busy_poll`, `liveness` and `wakes` are self-contained data structures that the loop uses.

mod admissions;
mod archive;
mod backup;
pub(super) mod busy_poll;
pub(super) mod canary;
mod chains;
pub(super) mod clock;
pub(super) mod completions;
pub(super) mod components;
pub(super) mod deletion;
mod disk_health;
pub(super) mod disk_space;
mod dispatch;
pub(super) mod effects;
mod erasure;
pub(super) mod failover;
mod fleet;
pub(super) mod hosting;
mod leader_balancer;
pub(super) mod leader_transfer;
mod leaks;
mod leftovers;
pub(super) mod live_queries;
pub(super) mod liveness;
mod locations;
pub(super) mod membership;
mod memory;
pub(super) mod metrics;
mod outside;
pub(super) mod peer_messages;
mod probes;
pub(super) mod quiescence;
pub(super) mod recovery;
pub(super) mod removal_check;
pub(super) mod replacement;
pub(super) mod requests;
pub(super) mod sessions;
mod shedding;
pub(super) mod shutdown;
pub(super) mod state;
pub(super) mod status;
pub(super) mod store_histories;
mod surveys;
pub(super) mod trials;
mod upgrade;
pub(super) mod wakes;
mod write_blockage;

use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tokio::time::MissedTickBehavior;

use crate::protocol::RequestError;
use crate::replica::{Job, Now};
use crate::server::node::event_loop::busy_poll::BusyPoll;
use crate::server::node::event_loop::state::{EventLoop, Parts};
use crate::server::node::messages::event::Event;
use crate::server::workers::job::MachineJob;
use crate::store::StoreError;
use crate::sys::clock::{thread_cpu_time, to_ms, wall_clock_ms};
use crate::util::task;

/// How long a stopping node waits for its workers.
const WORKERS_STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of events per round.
const MAX_EVENTS_PER_ROUND: usize = 512;

/// Why the event loop has ended.
#[derive(Debug)]
pub(super) enum Ended {
    /// The node was told to stop.
    Stopped,
    /// The disk has failed.
    StoreFailed(StoreError),
}

impl EventLoop {
    /// Runs until the node is told to stop, or the disk fails.
    pub(super) async fn run(mut self, mut events: mpsc::Receiver<Event>) -> Ended {
        let mut ticks = tokio::time::interval(self.parts.tick);
        // After a stall, deliver a single tick for all missed ones: the other nodes had no chance to be heard either.
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut round = Vec::with_capacity(MAX_EVENTS_PER_ROUND);
        let mut busy_poll = self.parts.busy_poll.then(|| BusyPoll::new(Instant::now()));
        let ended = loop {
            let is_tick = tokio::select! {
                biased;
                _ = ticks.tick() => true,
                _ = events.recv_many(&mut round, MAX_EVENTS_PER_ROUND) => false,
            };
            self.read_clocks();
            self.apply_new_deletions();
            if is_tick {
                self.tick();
                let polled = busy_poll.as_ref().map(BusyPoll::polled).unwrap_or_default();
                self.parts.threads.event_loop.raise_to(thread_cpu_time().saturating_sub(polled));
            }
            if let Some(ended) = round.drain(..).find_map(|event| self.handle(event)) {
                break ended;
            }
            for incarnation in std::mem::take(&mut self.touched) {
                while self.carry_out_effects(incarnation) {}
                self.publish_admission(incarnation);
                self.update_outside(incarnation);
                // Changes and transfers are rare, and checking for them costs as much as handling some messages, so
                // only check on ticks.
                if is_tick {
                    self.finish_membership_change(incarnation);
                    self.finish_leader_transfer(incarnation);
                }
                self.remove_if_left(incarnation, is_tick);
                self.update_quiescence(incarnation, is_tick);
            }
            let requests = self.requests_of_round();
            if !self.writes.is_empty() {
                // This round's messages are still queued on this thread, so the disk starts no later than the network.
                self.parts.store.write_all(self.writes.drain(..));
                self.parts.disk_watch.note_log_write();
            }
            if !self.jobs.is_empty() {
                self.parts.workers.give_all(self.jobs.drain(..));
            }
            if self.shutdown.is_some() && self.advance_shutdown() {
                break Ended::Stopped;
            }
            if let Some(busy_poll) = &mut busy_poll {
                busy_poll.wait(requests, || !events.is_empty()).await;
            }
        };
        self.warn_of_unarchived_writes();
        // From here on, senders of events must not block.
        events.close();
        self.close().await;
        ended
    }

    /// Counts this round's entries for the store and queries for the workers.
    fn requests_of_round(&self) -> usize {
        let entries = self.writes.iter().map(|(_, write)| write.entries.len());
        let queries = self.jobs.iter().map(|(_, job)| match job {
            MachineJob::Replica(Job::Query(_, queries)) => queries.len(),
            _ => 0,
        });
        entries.chain(queries).sum()
    }

    /// Fails the requests that are still open, and closes the node's other parts.
    async fn close(self) {
        self.record_chains();
        self.waiting_clients.fail_all(&RequestError::Stopping);
        for (_, stream) in self.session_streams {
            stream.sender.end(RequestError::Stopping);
        }
        let Parts { worker_threads, store, network, registry, chains, service_chains, witnesses, .. } = self.parts;
        registry.stop();
        network.close().await;
        tokio::join!(chains.close(), service_chains.close(), witnesses.close());
        let snapshots = store.snapshots();
        let workers = task::spawn_blocking(move || {
            snapshots.cancel_waiting_commits();
            worker_threads.stop();
        });
        if tokio::time::timeout(WORKERS_STOP_TIMEOUT, workers).await.is_err() {
            tracing::warn!("a call into a component, or a write of its state, has not returned; stopping without it");
        }
        if task::spawn_blocking(move || store.close()).await.is_err() {
            tracing::error!("closing the store panicked");
        }
    }

    pub(super) fn read_clocks(&mut self) {
        let elapsed = self.started_at.elapsed();
        self.round_us = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
        self.set_round_times(Now { wall_ms: wall_clock_ms(), monotonic_ms: to_ms(elapsed) });
    }

    fn tick(&mut self) {
        self.shed_useless_requests();
        self.note_waiting_states();
        let now = self.now();
        self.peers.for_each_active(|incarnation, peer| {
            if !peer.is_running() {
                return;
            }
            self.parts.disk_gauge.report_to(&mut peer.replica, &peer.memory);
            peer.replica.set_query_machine_missing(peer.memory.lacks_query_machine());
            peer.replica.tick(peer.now(self.round_times));
            peer.tick_archive(incarnation, &self.parts.archiving, now.monotonic_ms);
            self.touched.insert(incarnation);
        });
        self.give_up_deaf_leaders();
        self.tick_live_queries();
        self.tick_quiescence();
        self.tick_memory();
        self.tick_disk_space();
        self.tick_leaks();
        self.tick_trials();
        self.tick_components();
        self.tick_chains();
        self.exchange_time();
        self.tick_removal_checks();
        self.tick_readiness();
        self.tick_surveys();
        self.tick_leader_balancer();
        if self.parts.discovery.take_change() {
            self.publish_absent_peers();
        }
        self.expire_membership_changes(now.monotonic_ms);
        self.replace_rolled_back_peers(now.monotonic_ms);
        if self.creations.expire(now.monotonic_ms) {
            self.delete_unused_components();
            self.publish_catalog();
        }
    }
}
