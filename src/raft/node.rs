//! The public methods of [`Raft`]: inputs are method calls, outputs come from [`Raft::ready`].

use std::collections::VecDeque;
use std::mem::{Discriminant, discriminant};
use std::ops::RangeInclusive;

use bytes::Bytes;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::raft::apply_cursor::{ApplyCursor, Next};
use crate::raft::log::Log;
use crate::raft::log_clock::LogClock;
use crate::raft::longest_silence::LongestSilence;
use crate::raft::progress::Progress;
use crate::raft::role::{Follower, Role};
use crate::raft::roll_call::RollCall;
use crate::raft::validate::{self, InvalidMessage};
use crate::raft::{
    Config, ConfigValues, Configuration, Contradiction, Entry, Envelope, Health, LogRead, LogReadPurpose, Message,
    Payload, PersistentState, ReadId, Ready, SnapshotMeta, SoftState, WriteToken,
};
use crate::types::{Incarnation, Index, LogPosition, PeerId, Term};
use crate::util::log_rate_limit::LogRateLimit;

/// Why a proposal was refused. Nothing has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Only a leader accepts proposals.
    #[error("this peer is not the leader: ask the leader instead")]
    NotLeader {
        /// The leader, if known.
        leader: Option<Incarnation>,
    },
    /// A leadership transfer is in progress. It lasts an election timeout at most.
    #[error("leadership is being handed to {to}: try again soon, there or here")]
    Transferring {
        /// The next leader.
        to: Incarnation,
    },
    /// Proposals arrive faster than entries are committed.
    #[error("too many bytes wait to be committed: try again later")]
    TooMuchUncommitted,
}

/// Why a read was refused. Nothing has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// Reads need a leader.
    #[error("no leader is known: try again later")]
    NoLeader,
    /// Reads arrive faster than they are confirmed.
    #[error("too many reads are waiting for confirmation: try again later")]
    TooManyReads,
}

/// One peer of a Raft cluster, without a clock, a disk or a network.
///
/// The driver (the code that owns this value and does its I/O) calls the input methods, then carries out what
/// [`Raft::ready`] returns. Only [`Raft::tick`] advances timeouts. The same inputs and the same seed give the same
/// outputs. A clone continues from the same state, which lets a model checker follow every branch.
///
/// Invariants, which hold whatever other peers send:
/// - The term and the commit index never go back, and a peer votes once in a term.
/// - Only a candidate that has voted for itself becomes leader. Only a leader creates entries, and it overwrites none.
/// - A reply that grants a vote or accepts entries is sent only once the vote or the entries are durable. If the term
///   ends first, the reply is dropped.
/// - The state machine gets committed and durable entries, in order and without gaps.
/// - A leader appends a configuration only once the previous one and an entry of the leader's term are committed.
/// - A peer whose state machine has diverged (see `quarantine`) is a follower.
/// - A peer enters no new term if its files were replaced with an older copy (see `rollback`), or if its cluster was
///   recovered without it (see `recovery`).
#[derive(Clone, Debug)]
pub struct Raft {
    pub(super) id: Incarnation,
    pub(super) config: ConfigValues,
    pub(super) rng: ChaCha8Rng,
    pub(super) log: Log,
    pub(super) role: Role,
    pub(super) apply_cursor: ApplyCursor,
    /// The outputs collected so far for the next [`Ready`], such as messages. `ready` adds the rest when it is called:
    /// the write for the store, the entries to apply, and the status.
    pub(super) out: Ready,
    /// Messages that wait for a write to become durable, oldest first. A candidate's vote for itself waits here too, as
    /// a message addressed to this peer.
    pub(super) held: VecDeque<(WriteToken, Envelope)>,
    /// The wall clock at the last input, in milliseconds.
    pub(super) clock_ms: u64,
    pub(super) log_clock: LogClock,
    pub(super) next_read: u64,
    /// For how many ticks the disk has had pending writes without finishing any. Zero while no write is pending.
    pub(super) disk_silent_ticks: u32,
    /// Ticks since this peer last heard from any leader, or since it started.
    pub(super) leader_silent_ticks: u32,
    pub(super) longest_silence: LongestSilence,
    /// The term of the first leader that this peer has seen since it started. That leader can be this peer itself.
    pub(super) first_leader_term: Option<Term>,
    /// The latest term in which this peer has received the leader's resignation.
    pub(super) resigned_term: Option<Term>,
    /// The number of ticks in which this peer has heard from a leader since it started. `u32::MAX` once it has led.
    ///
    /// A leader can disable this peer by claiming that it has lost entries (see `rollback`), and the claim can be a
    /// lie. Files can be replaced only while the peer is stopped, so a true claim comes soon after the start. Hence,
    /// once this count reaches an election timeout, the peer believes the claim only in `first_leader_term`.
    pub(super) followed_ticks: u32,
    /// What this peer has learned about the other voters' logs since it restarted. Its own files might be an older
    /// copy, so it also compares a candidate's log with these logs: see `roll_call`. `None` once a leader is known, or
    /// once the wait for the voters has timed out.
    pub(super) roll_call: Option<Box<RollCall>>,
    reported: SoftState,
    refused: u64,
    refusal_log_limit: LogRateLimit<(Incarnation, Discriminant<InvalidMessage>)>,
    /// Whether this peer's machine has diverged from the other replicas: see `quarantine`.
    pub(super) is_quarantined: bool,
    pub(super) health: Health,
    /// Set if the cluster has lost entries that this peer has committed: see `contradiction`.
    pub(super) contradiction: Option<Contradiction>,
    /// Set when a cluster's only member learns that its files were replaced with an older copy. Holds the configuration
    /// from those files. It is in doubt because the cluster might have grown since the copy was made: see `outgrown`.
    pub(super) doubted_configuration: Option<Configuration>,
    /// How many ticks this peer waits before it campaigns, if its configuration lists it as the only voter. Its files
    /// might be an older copy, from before the cluster gained more voters. The wait gives the current leader time to
    /// make contact before this peer elects itself: see `outgrown`.
    pub(super) leader_wait_ticks: u32,
    /// Whether this peer has accepted proposals since it started, or might have before (see `doubt_configuration`).
    ///
    /// This matters if the peer has led alone on an older copy of its files, and then learns that the cluster has
    /// grown. Its files can then hold acknowledged entries that no other peer has. So it does not ask to be replaced,
    /// which would delete them: see `outgrown`.
    pub(super) has_proposed: bool,
}

impl Raft {
    /// Starts a peer from the state in its store. If the store has a snapshot, the machine must already have restored
    /// it. Otherwise the machine must be new. `seed` decides the randomized timeouts and must differ between peers.
    #[must_use]
    pub fn new(id: Incarnation, config: Config, restored: PersistentState, seed: u64) -> Self {
        let config = config.values().clone();
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let next_read = rng.random();
        let log = Log::new(restored, config.cached_log_bytes);
        let applied = log.snapshot().map_or(Index::ZERO, |meta| meta.position.index);
        let reported = SoftState { role: crate::raft::RoleName::Follower, term: log.term(), leader: None };

        let mut raft = Self {
            id,
            apply_cursor: ApplyCursor::new(applied, config.max_apply_bytes),
            longest_silence: LongestSilence::new(&config),
            config,
            rng,
            log,
            role: Role::Follower(Follower::default()),
            out: Ready::default(),
            held: VecDeque::new(),
            clock_ms: 0,
            log_clock: LogClock::default(),
            next_read,
            disk_silent_ticks: 0,
            leader_silent_ticks: 0,
            first_leader_term: None,
            resigned_term: None,
            followed_ticks: 0,
            roll_call: None,
            reported,
            refused: 0,
            refusal_log_limit: LogRateLimit::default(),
            is_quarantined: false,
            health: Health::Healthy,
            contradiction: None,
            doubted_configuration: None,
            leader_wait_ticks: 0,
            has_proposed: false,
        };

        raft.remember_contradiction();
        raft.become_follower(raft.term(), None);
        raft
    }

    /// Advances time by one tick. `now_ms` is the wall clock in milliseconds since the Unix epoch. It provides the
    /// timestamps of entries, and does not affect timeouts.
    pub fn tick(&mut self, now_ms: u64) {
        self.clock_ms = now_ms;
        if self.is_quiescent() || self.is_rolled_back() || self.is_excluded() {
            return;
        }
        self.leader_silent_ticks = self.leader_silent_ticks.saturating_add(1);
        self.disk_silent_ticks = if self.log.is_writing() { self.disk_silent_ticks.saturating_add(1) } else { 0 };
        match &self.role {
            Role::Follower(_) => self.tick_follower(),
            Role::PreCandidate(_) | Role::Candidate(_) => self.tick_candidate(),
            Role::Leader(_) => self.tick_leader(),
        }
        self.tick_roll_call();
    }

    /// Handles a received message. Messages that no correct peer sends are logged and counted in
    /// [`Status::refused`](crate::raft::Status::refused).
    pub fn step(&mut self, envelope: Envelope, now_ms: u64) {
        self.clock_ms = now_ms;

        if envelope.to != self.id || envelope.from == self.id {
            tracing::debug!(me = %self.id, from = %envelope.from, to = %envelope.to,
                "dropped a message for another peer");
            return;
        }
        if let Err(reason) = validate::check(&envelope) {
            return self.refuse(envelope.from, reason);
        }

        // `check_growth` can mark this peer as rolled back, so it must run before `is_rolled_back` is tested.
        self.check_growth(&envelope);
        if self.is_rolled_back() {
            return self.reply_rolled_back(&envelope);
        }
        if self.is_excluded() {
            return;
        }
        if !self.accepts_sender(&envelope) {
            tracing::debug!(me = %self.id, from = %envelope.from, "dropped a message from a peer that is not a member");
            return;
        }

        self.wake_by(&envelope);
        self.step_checked(envelope);
    }

    /// Whether to handle this message, given its sender.
    ///
    /// - Most messages are accepted from anyone, since this peer's configuration may be too old to list the sender
    ///   (thesis section 4.1).
    /// - `ReadIndex` requests, and replies to votes, appends, heartbeats and `Quiesce`, are accepted only from members.
    /// - A leader still replicates to a removed follower until the removal is committed. Until then, the leader also
    ///   accepts that follower's replies to appends, heartbeats and `Quiesce`.
    fn accepts_sender(&self, envelope: &Envelope) -> bool {
        let is_member = || self.log.configuration().contains(envelope.from);
        match &envelope.message {
            Message::PreVoteReply { .. } | Message::VoteReply { .. } | Message::ReadIndex { .. } => is_member(),
            Message::AppendReply(_) | Message::HeartbeatReply { .. } | Message::QuiesceReply { .. } => match &self.role
            {
                Role::Leader(leader) => leader.progress.contains_key(&envelope.from),
                _ => is_member(),
            },
            _ => true,
        }
    }

    /// Appends all of the commands to the log, or none of them. Only a leader accepts proposals. The commands will be
    /// committed unless the leader changes. The returned indexes identify their entries in [`Ready::apply`].
    ///
    /// # Errors
    /// [`ProposeError`].
    pub fn propose(&mut self, data: Vec<Bytes>, now_ms: u64) -> Result<RangeInclusive<Index>, ProposeError> {
        self.propose_all(data.into_iter().map(Payload::Data).collect(), now_ms)
    }

    pub(super) fn propose_all(
        &mut self,
        payloads: Vec<Payload>,
        now_ms: u64,
    ) -> Result<RangeInclusive<Index>, ProposeError> {
        self.clock_ms = now_ms;
        let leader = self.leader();
        let next_leader = self.transferring_to();
        let Role::Leader(state) = &mut self.role else { return Err(ProposeError::NotLeader { leader }) };
        if let Some(to) = next_leader {
            return Err(ProposeError::Transferring { to });
        }

        let bytes: usize = payloads.iter().map(Payload::size_bytes).sum();
        let pending = state.uncommitted.bytes();
        // The limit applies only while other proposals are uncommitted. Otherwise a batch that is larger than the limit
        // could never be proposed.
        if pending > 0 && pending + bytes > self.config.max_uncommitted_bytes {
            return Err(ProposeError::TooMuchUncommitted);
        }

        let first = self.log.last().next();
        state.uncommitted.add(Index(self.log.last().0 + payloads.len() as u64), bytes);
        state.flush = true;
        self.has_proposed = true;
        payloads.into_iter().for_each(|payload| self.append_own(payload));
        Ok(first..=self.log.last())
    }

    /// The size of the proposals that this leader has yet to commit, in bytes.
    #[must_use]
    pub fn uncommitted_bytes(&self) -> usize {
        if let Role::Leader(leader) = &self.role { leader.uncommitted.bytes() } else { 0 }
    }

    /// The limit on [`Raft::uncommitted_bytes`], beyond which proposals are refused.
    #[must_use]
    pub fn max_uncommitted_bytes(&self) -> usize {
        self.config.max_uncommitted_bytes
    }

    /// Requests the index at which a linearizable read may be served. The answer comes in [`Ready::reads`] or
    /// [`Ready::reads_lost`].
    ///
    /// # Errors
    /// [`ReadError`].
    pub fn read_index(&mut self) -> Result<ReadId, ReadError> {
        let id = ReadId(self.next_read);
        match &self.role {
            Role::Leader(_) => self.read_at_leader(None, id)?,
            Role::Follower(_) => self.forward_read(id)?,
            Role::PreCandidate(_) | Role::Candidate(_) => return Err(ReadError::NoLeader),
        }
        self.next_read = self.next_read.wrapping_add(1);
        Ok(id)
    }

    /// Reports that the write with this token, and all earlier writes, are durable.
    pub fn persisted(&mut self, token: WriteToken) {
        self.log.persisted(token);
        self.log.evict_unneeded(self.unneeded_through());
        self.disk_silent_ticks = 0;
        while let Some((_, envelope)) = self.held.pop_front_if(|(after, _)| *after <= token) {
            self.dispatch(envelope);
        }
        self.advance_commit();
    }

    /// The last entry that has been handed to the machine and, if this peer leads, replicated to all followers.
    fn unneeded_through(&self) -> Index {
        let given = self.apply_cursor.given();
        match &self.role {
            Role::Leader(leader) => leader.progress.values().map(|progress| progress.matched).fold(given, Index::min),
            _ => given,
        }
    }

    /// Reports that the machine has applied everything up to `index`, or has restored a snapshot at `index`.
    pub fn applied(&mut self, index: Index) {
        self.apply_cursor.set_applied(index);
        self.notify_subscribers();
    }

    /// Delivers the entries that [`Ready::log_reads`] asked for. `entries` is empty if they were compacted. The call is
    /// ignored if Raft no longer needs the entries.
    pub fn log_read(&mut self, read: LogRead, entries: Vec<Entry>) {
        match read.purpose {
            LogReadPurpose::Apply => self.apply_cursor.log_read(&self.log, read, entries),
            LogReadPurpose::Replicate(to) => self.send_read(to, read, entries),
        }
    }

    /// Reports that a snapshot of the local machine is durable. The log that the snapshot covers is discarded, except
    /// for the last `keep` entries, which let slightly lagging followers catch up without a snapshot. A snapshot is
    /// ignored if it is not newer than the current one or does not match this peer's log.
    pub fn snapshot_taken(&mut self, meta: SnapshotMeta, keep: u64) {
        let position = meta.position;
        let is_newer = self.log.snapshot().map_or(Index::ZERO, |old| old.position.index) < position.index;
        if is_newer && position.index <= self.apply_cursor.given() && self.log.holds(position) {
            self.log.compact(meta, keep);
        } else {
            tracing::debug!(me = %self.id, %position, "ignored a snapshot that is not newer, or not of this log");
        }
    }

    /// Discards the entries that the local snapshot covers, except for the last `keep` of them.
    pub fn discard_covered_log(&mut self, keep: u64) {
        self.log.discard_covered(keep);
    }

    /// Returns the index after which this leader must keep its log, because a follower still needs those entries.
    /// Returns `None` if this peer does not lead, or keeps the log for no follower.
    ///
    /// The leader keeps the log for a follower only if both of these hold:
    /// - The follower has responded recently, or is receiving a snapshot.
    /// - The entries that the follower needs are all after `floor`, and are still in the log.
    #[must_use]
    pub fn log_needed_after(&self, floor: Index) -> Option<Index> {
        let Role::Leader(leader) = &self.role else { return None };
        let floor = floor.max(self.log.base().index);
        let needs = |progress: &Progress| progress.needs_log_after(self.silent_member_ticks());
        leader.progress.values().filter_map(needs).filter(|index| *index >= floor).min()
    }

    /// Reports that a snapshot transfer to a follower has ended. `ok` is set if it succeeded.
    pub fn snapshot_sent(&mut self, to: Incarnation, ok: bool) {
        if let Role::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress.get_mut(&to)
        {
            progress.snapshot_ended(ok);
            leader.flush = true;
        }
    }

    /// Whether [`Raft::ready`] would return anything.
    #[must_use]
    pub fn has_ready(&self) -> bool {
        !self.out.is_empty()
            || self.log.has_write()
            || self.apply_cursor.has_next(&self.log)
            || matches!(&self.role, Role::Leader(leader) if leader.flush)
            || self.soft_state() != self.reported
    }

    /// Returns all effects that have accumulated since the last call.
    #[must_use]
    pub fn ready(&mut self) -> Ready {
        self.flush();
        let next = self.apply_cursor.next(&self.log);
        let mut ready = std::mem::take(&mut self.out);
        match next {
            Some(Next::Entries(entries)) => ready.apply = entries,
            Some(Next::Read(read)) => ready.log_reads.push(read),
            None => {}
        }
        ready.write = self.log.take_write();
        let soft_state = self.soft_state();
        ready.status = Some(soft_state).filter(|now| *now != self.reported);
        self.reported = soft_state;
        ready
    }

    /// This peer's incarnation.
    #[must_use]
    pub fn id(&self) -> Incarnation {
        self.id
    }

    /// The last entry that this peer knows to be committed.
    #[must_use]
    pub fn commit(&self) -> Index {
        self.log.commit()
    }

    /// The current term.
    #[must_use]
    pub fn term(&self) -> Term {
        self.log.term()
    }

    /// Whether this peer leads its term.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// The leader of the current term, if known.
    #[must_use]
    pub fn leader(&self) -> Option<Incarnation> {
        match &self.role {
            Role::Follower(follower) => follower.leader,
            Role::PreCandidate(_) | Role::Candidate(_) => None,
            Role::Leader(_) => Some(self.id),
        }
    }

    /// The configuration in effect: the newest in the log, committed or not (thesis section 4.1).
    #[must_use]
    pub fn configuration(&self) -> &Configuration {
        self.log.configuration()
    }

    /// Returns the name and node of `peer`. Older configurations are searched too, because a leader must still reach a
    /// removed peer until the removal is committed. Returns `None` if no configuration in the local log or snapshot has
    /// `peer`.
    #[must_use]
    pub fn address(&self, peer: Incarnation) -> Option<&PeerId> {
        self.log.address(peer)
    }

    /// The last entry in the log.
    #[must_use]
    pub fn last_index(&self) -> Index {
        self.log.last()
    }

    /// Evicts all durable entries from memory.
    pub fn forget_cached(&mut self) {
        self.log.forget_cached();
    }

    /// The index of the configuration in effect. Once this index is committed, no new leader can undo the
    /// configuration.
    #[must_use]
    pub fn configuration_index(&self) -> Index {
        self.log.configuration_index()
    }

    /// The index and term of the last entry that is known to be committed. A new leader returns an entry from an
    /// earlier term, until it has committed an entry of its own term.
    #[must_use]
    pub fn committed(&self) -> LogPosition {
        let index = self.log.commit();
        LogPosition::new(self.log.term_at(index).unwrap_or_default(), index)
    }

    /// The configuration in effect at `index`, which must not be before the latest snapshot. Empty if this peer has not
    /// received a configuration yet.
    #[must_use]
    pub fn configuration_at(&self, index: Index) -> Configuration {
        self.log.configuration_at(index).clone()
    }

    /// The voters of the configuration in effect, without this peer.
    pub(super) fn other_voters(&self) -> impl Iterator<Item = Incarnation> + use<> {
        let id = self.id;
        self.log.configuration().all_voters().into_iter().filter(move |voter| *voter != id)
    }

    /// How many received messages were refused because no correct peer would send them.
    pub(super) fn refused(&self) -> u64 {
        self.refused
    }

    fn soft_state(&self) -> SoftState {
        SoftState { role: self.role.name(), term: self.term(), leader: self.leader() }
    }

    pub(super) fn refuse(&mut self, from: Incarnation, why: InvalidMessage) {
        self.refused += 1;
        if let Some(unlogged) = self.refusal_log_limit.admit((from, discriminant(&why)), self.clock_ms) {
            tracing::warn!(me = %self.id, %from, %why, unlogged, "refused a message that no correct peer sends");
        }
    }
}
