//! One replica of a cluster: its Raft peer, the clients waiting for it, and the schedule of its machine. Sans-IO.
//!
//! Inputs are calls, and [`Replica::effects`] returns all outputs as data. The driver carries out the effects and
//! reports the results by calls, in any order. The machine runs elsewhere, because a component may run for a long time:
//! the replica returns [`Job`]s for it, which must run in the given order, and the driver reports their results. That
//! order places reads and snapshots between the right entries.
//!
//! - `effects`: the order in which the outputs are collected.
//! - `machine_reports`: what follows once the machine has applied entries, or was restored.
//! - `clients`: requests without a session, and their answers.
//! - `writes`: all writes since the last `effects` are proposed as one append, as far as `admission` allows.
//! - `reads`: reads are linearizable (ReadIndex, thesis section 6.4). All reads since the last `effects` share one
//!   confirmation, and run once the machine has applied the confirmed index. A leader runs them during the
//!   confirmation, and holds back their answers (`early_reads`).
//! - `snapshots`: when the replica takes a snapshot of its machine.
//! - `archive`: what the cluster's archive still needs of the log.
//! - `apply_control`: the leader decides how far machines may apply the log, and how to handle entries that crash a
//!   component. `apply_queue` holds committed entries until they are applied.
//! - `quarantine`: replicas compare their hash chains (`chains`), and one that differs from the majority is replaced.
//! - `memory_check`: replicas of a backend also compare their memories.
//! - `replay_check`: after a restart, a service must reach the hash chain that its node has recorded.
//! - `health`: whether the peer can do its work, and when a leader hands over to one that is better off.
//! - `upgrades`: an upgrade entry is not applied until this node has the new component.
//! - `feature_levels`: what the log may contain while nodes run different versions.
//! - `deadlines`: the leader advances the log's time when the component has work due.
//! - `present`: the leader advances the log's time when a service's query depends on it.
//! - `idle`: an idle cluster becomes quiescent, and its machines can be unloaded.
//! - `sessions` and `streams`: only the leader serves sessions, each on one session stream, with commands, queries,
//!   pings, and triggers on the keys that a query has read (`triggers`). A stream carries replies and triggers in log
//!   order (`event_order`). `pacing` slows down the followers of queries without keys.
//! - `orphans`: the leader tries again to end the sessions whose data the backend has failed to remove.
//!
//! Most of these modules add methods to [`Replica`]. The state that they work on is defined in `apply_state`,
//! `divergence`, `memory_state`, `snapshot_schedule` and `state`. `work` and `piggyback` define the public inputs and outputs.

mod admission;
mod apply_control;
mod apply_queue;
mod apply_state;
mod archive;
mod chains;
mod clients;
mod deadlines;
mod divergence;
mod early_reads;
mod effects;
mod erasure;
mod event_order;
mod feature_levels;
mod health;
mod idle;
mod machine_reports;
mod memory_check;
mod memory_state;
mod orphans;
mod pacing;
mod piggyback;
mod present;
mod quarantine;
mod read_index_queue;
mod reads;
mod replay_check;
mod sessions;
mod snapshot_schedule;
mod snapshots;
mod state;
mod streams;
#[cfg(test)]
mod tests;
mod triggers;
mod upgrades;
mod work;
mod writes;

use std::collections::BTreeMap;

use crate::access::{Access, AccessControl, AccessDenied};
use crate::raft::{self, Entry, LogRead, MembershipError, PersistentState, Raft, TransferError, WriteToken};
use crate::settings::{ClusterSettings, Settings};
use crate::types::{HashChain, Incarnation, Index, LogPosition, PeerId};

#[cfg(feature = "server")]
pub(crate) use admission::FairQueue;
pub use admission::Origin;
pub use archive::SettledLog;
pub use erasure::TrimObstacle;
pub use health::{DiskTrouble, DiskTroubles, Impairment};
pub use memory_state::MemoryDifference;
pub use piggyback::{Directive, Fingerprint, HashReport, Mark, MemoryVerdict, PeerMessage, Piggyback, Report};
pub use work::{
    Answer, DroppedWrite, Effects, Job, Now, Query, QueryAnswer, QueryTime, Requester, SessionStreamId, Ticket, Wanted,
};

#[doc(hidden)]
#[deprecated(note = "renamed to `Requester`")]
pub type Asker = Requester;
#[doc(hidden)]
#[deprecated(note = "renamed to `Directive`")]
pub type Judgement = Directive;
#[doc(hidden)]
#[deprecated(note = "renamed to `SessionStreamId`")]
pub type LinkId = SessionStreamId;
#[doc(hidden)]
#[deprecated(note = "renamed to `Piggyback`")]
pub type Rider = Piggyback;

use admission::Activities;
use apply_queue::ApplyQueue;
use apply_state::ApplyControl;
use divergence::Divergence;
use health::HealthState;
use memory_state::MemoryChecks;
use orphans::Orphans;
use pacing::Pacing;
use reads::Reads;
use snapshot_schedule::Snapshots;
use state::{Deadlines, FeatureLevels, Present, Upgrades};
use streams::SessionStreams;
use triggers::Triggers;
use writes::{NewWrite, Waiter, Writes};

/// One replica of a cluster.
///
/// Invariants, which hold whatever peers and clients send:
/// - The machine gets only committed entries, in order. A verdict concerns a committed entry, and a leader never
///   proposes to skip one that it has applied.
/// - At most one entry is being retried or waits for the verdict on its retry.
/// - No answer shows a state after the last entry that is reported as applied.
/// - At most one snapshot is being written, and it covers only committed entries.
/// - A replica in quarantine does not lead, and only a leader accepts session streams.
pub struct Replica {
    raft: Raft,
    /// The cluster's settings as of the last entry applied.
    settings: ClusterSettings,
    writes: Writes,
    reads: Reads,
    activities: Activities,
    streams: SessionStreams,
    triggers: Triggers,
    pacing: Pacing,
    orphans: Orphans,
    apply_queue: ApplyQueue,
    apply_control: ApplyControl,
    divergence: Divergence,
    memory: MemoryChecks,
    health: HealthState,
    snapshots: Snapshots,
    /// Entries after this one are retained for a backup, subject to the same limit as those retained for followers.
    held_after: Option<Index>,
    /// The last entry that is known to be in the cluster's archive.
    archived: Index,
    /// Whether consumers of events or live queries follow this replica.
    has_consumers: bool,
    /// Whether writes wait in front of the log, because a hand-over is about to make room for them.
    holds_writes: bool,
    upgrades: Upgrades,
    levels: FeatureLevels,
    deadlines: Deadlines,
    present: Present,
    /// The access list as of the last entry applied.
    access: AccessControl,
    applied: Index,
    chain: HashChain,
    answers: Vec<Answer>,
    clock: Clock,
}

/// The time as of the latest calls.
struct Clock {
    now_ms: u64,
    ticked_ms: u64,
    /// The time between two ticks.
    tick_ms: u64,
    /// A gap this long between ticks is a stall: the replica might have missed messages from clients.
    election_timeout_ms: u64,
}

impl Replica {
    /// Maximum number of pending writes, and of pending reads. A read is pending until the machine has answered it.
    pub const MAX_WAITING: usize = writes::MAX_WAITING;

    /// Maximum number of queries in one job. Their answers arrive together, and other clusters on the node wait while
    /// the job runs.
    pub const MAX_QUERIES_PER_JOB: usize = 64;

    /// Creates a replica from its stored state. `tick_ms` is the time between ticks, and `seed` is the source of
    /// randomness for elections. The driver must start the machine first. If there is a `restored.snapshot`, it
    /// restores the machine from that, and reports it by [`Replica::restored`].
    #[must_use]
    pub fn new(
        id: Incarnation,
        config: raft::Config,
        settings: Settings,
        restored: PersistentState,
        tick_ms: u64,
        seed: u64,
    ) -> Self {
        let snapshot = restored.snapshot.as_ref();
        let apply_queue = ApplyQueue::new(snapshot);
        let snapshots = Snapshots::new(snapshot);
        let election_timeout_ms = tick_ms.saturating_mul(config.values().election_ticks.into());

        Self {
            apply_control: ApplyControl::new(snapshots.latest_index),
            health: HealthState::new(config.values().election_ticks),
            raft: Raft::new(id, config, restored, seed),
            settings: settings.into(),
            writes: Writes::default(),
            reads: Reads::default(),
            activities: Activities::default(),
            streams: SessionStreams::default(),
            triggers: Triggers::new(seed),
            pacing: Pacing::default(),
            orphans: Orphans::default(),
            apply_queue,
            divergence: Divergence::default(),
            memory: MemoryChecks::default(),
            snapshots,
            held_after: None,
            has_consumers: false,
            holds_writes: false,
            archived: Index::ZERO,
            upgrades: Upgrades::default(),
            levels: FeatureLevels::new(),
            deadlines: Deadlines::default(),
            present: Present::default(),
            access: AccessControl::default(),
            applied: Index::ZERO,
            chain: HashChain::default(),
            answers: Vec::new(),
            clock: Clock { now_ms: 0, ticked_ms: 0, tick_ms, election_timeout_ms },
        }
    }

    /// Advances the Raft clock by one tick. Clients whose deadline has passed get their answer, and sessions whose
    /// clients were silent for their timeout are expired.
    pub fn tick(&mut self, now: Now) {
        self.clock.now_ms = now.monotonic_ms;
        let stalled_ms =
            now.monotonic_ms.saturating_sub(std::mem::replace(&mut self.clock.ticked_ms, now.monotonic_ms));
        let transferred_to = self.raft.transferring_to();
        self.raft.set_clocks(now.wall_ms, now.monotonic_ms);
        self.raft.tick(now.wall_ms);
        self.apply_queue.tick();

        let mut settled = Vec::new();
        self.writes.expire(now.monotonic_ms, &mut settled);
        // By the next tick, these clients might have given up without learning that nothing was applied.
        let next_tick_ms = now.monotonic_ms + self.clock.tick_ms;
        self.writes.drop_late(next_tick_ms);
        let is_useless = |write: &NewWrite| write.deadline_ms <= next_tick_ms || self.streams.has_ended(write.waiter);
        self.writes.shed(is_useless, &mut settled);
        self.settle(settled);
        for (query, error) in self.reads.expired(now.monotonic_ms) {
            self.refuse_query(query.requester, error);
        }
        self.redirect_held_up_reads();
        self.reads.release(now.monotonic_ms, self.activities.of_queries());
        self.writes.window().end_holds(now.monotonic_ms, self.activities.of_commands());

        self.tick_sessions(stalled_ms);
        self.retry_end(now);
        self.tick_levels(now);
        self.follow_clock(now);
        self.advance_time_if_due(now);

        self.snapshots.tick(self.clock.tick_ms);
        self.add_entry_for_snapshot(now);

        self.tick_memory_check();
        self.tick_health(transferred_to);
        self.prevent_quiescence();
    }

    /// Processes a message from another peer. For a [`raft::Message::Snapshot`], the snapshot's file must be durable
    /// here.
    pub fn step(&mut self, message: PeerMessage, now: Now) {
        let PeerMessage { envelope, piggyback } = message;
        if piggyback == Some(Piggyback::NeedsTime) {
            return self.on_needs_time(envelope, now);
        }
        let from = envelope.from;
        let term = envelope.term;
        self.raft.step(envelope, now.wall_ms);
        if let Some(piggyback) = piggyback {
            self.on_piggyback(piggyback, from, term);
        }
    }

    /// Reports that a write to the store, and all before it, is durable.
    pub fn persisted(&mut self, token: WriteToken) {
        self.raft.persisted(token);
    }

    /// Delivers entries that were read from the store.
    pub fn log_read(&mut self, read: LogRead, entries: Vec<Entry>) {
        self.raft.log_read(read, entries);
    }

    /// Reports that a snapshot has reached its receiver, or could not be sent.
    pub fn snapshot_sent(&mut self, to: Incarnation, ok: bool) {
        self.diverged_snapshot_sent(to, ok);
        self.raft.snapshot_sent(to, ok);
    }

    /// Transfers leadership to another voter: see [`Raft::transfer`].
    ///
    /// # Errors
    /// [`TransferError`].
    pub fn transfer(&mut self, to: Incarnation) -> Result<(), TransferError> {
        self.raft.transfer(to)
    }

    /// Sends a leader's deferred messages: see [`Raft::send_deferred`].
    pub fn send_deferred(&mut self) {
        self.raft.send_deferred();
    }

    /// Marks this peer's files as rolled back to an older copy: see [`Raft::mark_rolled_back`].
    pub fn mark_rolled_back(&mut self) {
        self.raft.mark_rolled_back();
    }

    /// Makes a restarted peer hear the other voters before an election: see [`Raft::begin_roll_call`].
    pub fn begin_roll_call(&mut self) {
        self.raft.begin_roll_call();
    }

    /// Delays the campaign of a sole voter: see [`Raft::wait_for_other_leaders`].
    pub fn wait_for_other_leaders(&mut self, ticks: u32) {
        self.raft.wait_for_other_leaders(ticks);
    }

    /// Makes a sole member doubt its configuration: see [`Raft::doubt_configuration`].
    pub fn doubt_configuration(&mut self, wait_ticks: u32, has_led: bool) {
        self.raft.doubt_configuration(wait_ticks, has_led);
    }

    /// Marks a sole member as rolled back because its cluster has grown: see [`Raft::mark_outgrown`].
    pub fn mark_outgrown(&mut self) {
        self.raft.mark_outgrown();
    }

    /// Whether this peer has stopped participating because its files were rolled back to an older copy.
    #[must_use]
    pub fn is_rolled_back(&self) -> bool {
        self.raft.is_rolled_back()
    }

    /// Marks this peer as excluded from its cluster, which was recovered without it: see [`Raft::exclude`].
    pub fn exclude(&mut self) {
        self.raft.exclude();
    }

    /// Reports that the leader's process has exited: see [`Raft::forget_leader`].
    pub fn forget_leader(&mut self) {
        self.raft.forget_leader();
    }

    /// Reports that nothing reaches the leader: see [`Raft::give_up_leader`].
    pub fn give_up_leader(&mut self) {
        self.raft.give_up_leader();
    }

    /// Starts an election immediately if no leader is known: see [`Raft::campaign_if_leaderless`].
    pub fn campaign_if_leaderless(&mut self) {
        self.raft.campaign_if_leaderless();
    }

    /// Starts changing the set of voters to `voters`, or withdraws a change: see [`Raft::propose_membership`]. The
    /// leader refuses a change that would give the majority to replicas that have diverged from it, are waiting for a
    /// snapshot, or have yet to apply the latest upgrade. They would outvote the correct replicas, or no member would
    /// be left to send them a snapshot or a component.
    ///
    /// # Errors
    /// [`MembershipError`].
    pub fn change_members(
        &mut self,
        voters: BTreeMap<Incarnation, PeerId>,
        now: Now,
    ) -> Result<Index, MembershipError> {
        let upgraded = self.raft.upgrades().iter().map(|(index, _)| *index).rfind(|index| *index <= self.applied);
        let is_unfit = |voter: &&Incarnation| {
            self.differs(**voter)
                || self.awaits_snapshot(**voter)
                || upgraded.is_some_and(|on| self.has_yet_to_apply(**voter, on))
        };
        let unfit = voters.keys().filter(is_unfit).count();
        if unfit > 0 && 2 * (voters.len() - unfit) <= voters.len() {
            return Err(MembershipError::Diverged);
        }

        self.raft.propose_membership(voters, now.wall_ms)
    }

    /// Returns the last entry that any client can have observed, if this replica leads and has applied an entry of its
    /// own term. Everything that previous leaders exposed precedes that entry.
    fn visible_index(&self) -> Option<Index> {
        let is_current = self.raft.is_leader() && self.apply_queue.reported().term == self.raft.term();
        is_current.then_some(self.applied)
    }

    /// Rejects a client early if this leader already knows that it lacks the needed access, so that its write takes no
    /// space in the log. The machine makes the final decision, using the access list at the entry's position. A leader
    /// whose machine has not applied an entry of its own term rejects nothing, because a previous leader might have
    /// changed the list.
    ///
    /// # Errors
    /// [`AccessDenied`] if the client lacks access.
    pub fn check_access(&self, client: &str, needed: Access) -> Result<(), AccessDenied> {
        let is_current = self.raft.is_leader() && self.apply_queue.reported().term == self.raft.term();
        if is_current { self.access.list.check_client(client, needed) } else { Ok(()) }
    }

    /// The access list as of the last entry applied.
    #[must_use]
    pub fn access(&self) -> &AccessControl {
        &self.access
    }

    /// The settings as of the last entry applied.
    #[must_use]
    pub fn settings(&self) -> &ClusterSettings {
        &self.settings
    }

    /// The leader, if it is known.
    #[must_use]
    pub fn leader(&self) -> Option<PeerId> {
        let leader = self.raft.leader()?;
        self.raft.address(leader).cloned()
    }

    /// The Raft peer, to inspect its state.
    #[must_use]
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// The log position of a client's write, if it has been proposed and is still pending.
    #[must_use]
    pub fn position_of_write(&self, ticket: Ticket) -> Option<LogPosition> {
        self.writes.position_of(Waiter::Client(ticket))
    }

    /// The log position of a session's write, by stream and sequence number, if it has been proposed and is still
    /// pending.
    #[must_use]
    pub fn position_of_session_write(&self, stream: SessionStreamId, seq: u64) -> Option<LogPosition> {
        self.writes.position_of(Waiter::Session(stream, seq))
    }

    /// How many triggers are armed; zero unless this peer leads.
    #[must_use]
    pub fn trigger_count(&self) -> usize {
        self.triggers.total()
    }

    /// The size of the latest snapshot, in bytes; `None` without one, and while the machine is being restored.
    #[must_use]
    pub fn snapshot_bytes(&self) -> Option<u64> {
        self.snapshots.size_bytes().filter(|_| self.raft.snapshot().is_some())
    }

    /// The size of the applied log that the latest snapshot does not cover, in bytes.
    #[must_use]
    pub fn log_bytes(&self) -> u64 {
        self.apply_queue.log_bytes().saturating_sub(self.snapshots.log_bytes())
    }

    /// The last entry that the machine has reported as applied, and its hash chain there. Both are zero before the
    /// first report.
    #[must_use]
    pub fn machine(&self) -> (Index, HashChain) {
        (self.applied, self.chain)
    }

    /// The last entry that the machine has applied, and its hash chain there, unless its state is in doubt.
    #[must_use]
    pub fn trusted_chain(&self) -> Option<(LogPosition, HashChain)> {
        let position = self.apply_queue.reported();
        let is_trusted = self.quarantine().is_none() && !self.divergence.is_replacing();
        (is_trusted && position.index == self.applied).then_some((position, self.chain))
    }
}
