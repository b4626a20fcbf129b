//! Pending writes: client commands, and the entries that open, use and end sessions. Each write waits first to be
//! proposed, then to be applied.
//!
//! Before it is proposed, a write must pass admission control (`admission`), which limits the load on the machine and
//! lets senders take turns. Each sender, a connection or a session, is called an *origin*. A write that opens or
//! expires a session, or administers the cluster, skips admission control.
//!
//! A write that would miss its deadline is refused. A session's command cannot simply be refused, because the session's
//! later writes cannot run until its sequence number is used. So such a command is *dropped* instead: a
//! [`Command::DroppedWrite`] takes its place and uses up the number.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::machine::{Command, Outcome};
use crate::protocol::RequestError;
use crate::raft::{Entry, Raft};
use crate::replica::admission::{FairQueue, Origin, Window};
use crate::replica::{DroppedWrite, Now, SessionStreamId, Ticket};
use crate::types::{Index, LogPosition, PeerId, SessionId, Term};

/// The deadline of a request that never times out.
pub(super) const NO_DEADLINE_MS: u64 = u64::MAX;

/// Maximum number of pending writes.
pub(super) const MAX_WAITING: usize = 1 << 16;

/// Maximum size of the writes that wait to be proposed, in bytes.
const MAX_WAITING_BYTES: usize = 32 << 20;

/// Reserves the last eighth of `MAX_WAITING` and `MAX_WAITING_BYTES`, so that one busy client cannot lock out the
/// others. A client can have several origins (connections or sessions). A new write may fill these limits up to:
///
/// - 7/8 if its origin already has queued writes.
/// - 15/16 if only other origins of its client have queued writes.
/// - The whole limit if its client has no queued writes.
/// - 9/8 if it skips admission control, as the expiry of a session does.
///
/// The 7/8 and 15/16 rules are suspended while any origin's writes are held back because it has crashed the component.
///
/// Likewise, an eighth of Raft's limit on uncommitted bytes is reserved for writes that skip admission control.
const RESERVE_DIVISOR: usize = 8;

/// The writes of a connection or session can be held back in the queue because it has crashed the component. To keep
/// them from filling the queue, that sender's new writes are refused once the queue is at `1 / HELD_DIVISOR` of
/// `MAX_WAITING` or `MAX_WAITING_BYTES`.
const HELD_DIVISOR: usize = 2;

/// Identifies who is waiting for a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Waiter {
    /// A client without a session.
    Client(Ticket),
    /// The client on this stream, which waits for its new session to open.
    Opening(SessionStreamId),
    /// The client on this stream, which waits for its command with this number.
    Session(SessionStreamId, u64),
    /// The client on this stream, whose command with this number was replaced by a [`Command::DroppedWrite`].
    Dropped(SessionStreamId, u64),
    /// The client on this stream, which waits for its session to close.
    Closing(SessionStreamId),
    /// This replica, which expires a session.
    Expiring(SessionId),
}

impl Waiter {
    /// The session stream that waits, if any.
    pub(super) fn stream(self) -> Option<SessionStreamId> {
        match self {
            Self::Opening(stream) | Self::Session(stream, _) | Self::Dropped(stream, _) | Self::Closing(stream) => {
                Some(stream)
            }
            Self::Client(_) | Self::Expiring(_) => None,
        }
    }
}

/// A write that has completed or failed.
#[derive(Debug)]
pub(super) struct SettledWrite {
    pub(super) waiter: Waiter,
    /// The write's index and outcome, or an error that says whether it might have been applied.
    pub(super) result: Result<(Index, Outcome), RequestError>,
}

impl SettledWrite {
    fn failed(waiter: Waiter, error: RequestError) -> Self {
        Self { waiter, result: Err(error) }
    }
}

/// The waiting writes of one replica.
///
/// - A write is in `new` until the next proposal, in `queue` while it waits for admission, and in `proposed` until the
///   entry at its index is applied.
/// - The writes of one origin are proposed in the order of their arrival.
/// - Several writes can wait at one index, each with a different term. After another leader has replaced this peer's
///   entry, this peer can lead again and propose a new write at the same index. The earlier write must keep waiting,
///   because other peers might still hold its entry and commit it.
/// - Each write is answered exactly once, with its outcome or with an error that says whether it might have been
///   applied.
#[derive(Default)]
pub(super) struct Writes {
    new: Vec<NewWrite>,
    queue: FairQueue<QueuedWrite>,
    /// The total size of the writes in `new` and `queue`, including the overhead of a log entry for each.
    waiting_bytes: usize,
    window: Window,
    proposed: BTreeMap<(Index, Term), ProposedWrite>,
    /// The sessions' writes that were dropped because they would miss their deadlines. `Replica::effects` takes them,
    /// so that their clients are notified.
    dropped: Vec<DroppedWrite>,
}

/// A write that is not in the log.
pub(super) struct NewWrite {
    pub(super) waiter: Waiter,
    /// The connection or session that sent the write. `None` if the write skips admission control.
    pub(super) origin: Option<Origin>,
    pub(super) data: Bytes,
    pub(super) deadline_ms: u64,
}

struct QueuedWrite {
    write: NewWrite,
    /// The most time that `would_be_late` expects for committing and applying this write: half of what was left until
    /// its deadline when it was queued. Without this cap, too high an estimate would make every write look late. No
    /// write would then run, so nothing would correct the estimate.
    half_time_ms: u64,
}

struct ProposedWrite {
    waiter: Waiter,
    deadline_ms: u64,
}

/// The writes for one append.
struct Batch {
    data: Vec<Bytes>,
    term: Term,
    last: Index,
    /// The size of the uncommitted log, including the writes in `data`.
    uncommitted_bytes: usize,
    max_uncommitted_bytes: usize,
}

impl Batch {
    /// Whether the uncommitted log has room for a write. If nothing is uncommitted, a write of any size fits.
    fn has_room_for(&self, write: &NewWrite) -> bool {
        let reserved_bytes = if write.origin.is_some() { self.max_uncommitted_bytes / RESERVE_DIVISOR } else { 0 };
        let max_bytes = self.max_uncommitted_bytes - reserved_bytes;
        self.uncommitted_bytes == 0 || self.uncommitted_bytes + write.entry_bytes() <= max_bytes
    }
}

impl Writes {
    /// Whether no write is pending.
    pub(super) fn is_empty(&self) -> bool {
        self.waiting() == 0 && self.proposed.is_empty()
    }

    /// How many writes wait to be proposed.
    pub(super) fn waiting(&self) -> usize {
        self.new.len() + self.queue.len()
    }

    /// Adds a write, unless too many are waiting.
    pub(super) fn add(&mut self, write: NewWrite) -> Result<(), RequestError> {
        // A client that already has writes in the queue may not use its last part, the reserve (`RESERVE_DIVISOR`).
        // That rule is lifted while writes are held back after a crash, because those can fill much of the queue.
        let keeps_reserve = self.queue.ready_len() == self.queue.len();
        let usable = |bound: usize| match write.origin {
            None => bound + bound / RESERVE_DIVISOR,
            Some(origin) if self.queue.is_held(origin) => bound / HELD_DIVISOR,
            Some(origin) if keeps_reserve && self.queue.contains(origin) => bound - bound / RESERVE_DIVISOR,
            Some(origin) if keeps_reserve && self.queue.contains_identity(origin) => {
                bound - bound / RESERVE_DIVISOR / 2
            }
            Some(_) => bound,
        };
        let bytes = self.waiting_bytes + write.entry_bytes();
        let count = self.waiting() + self.proposed.len() + 1;
        if bytes > usable(MAX_WAITING_BYTES) || count > usable(MAX_WAITING) {
            return Err(RequestError::Overloaded);
        }

        self.waiting_bytes = bytes;
        self.new.push(write);
        Ok(())
    }

    pub(super) fn window(&mut self) -> &mut Window {
        &mut self.window
    }

    /// Proposes, in one append, the writes that pass admission and the writes that are exempt from it.
    pub(super) fn propose(
        &mut self,
        raft: &mut Raft,
        now: Now,
        has_gone: impl Fn(Waiter) -> bool,
        settled: &mut Vec<SettledWrite>,
    ) {
        if self.waiting() == 0 || !raft.is_leader() || raft.transferring_to().is_some() {
            return;
        }
        // A leader that is being removed from the voters would never learn the outcome of new writes. So the writes
        // wait until this peer steps down, and `redirect` then sends their clients to the next leader.
        if !raft.configuration().voters.contains_key(&raft.id()) {
            return;
        }

        let mut batch = Batch {
            data: Vec::with_capacity(self.new.len()),
            term: raft.term(),
            last: raft.last_index(),
            uncommitted_bytes: raft.uncommitted_bytes(),
            max_uncommitted_bytes: raft.max_uncommitted_bytes(),
        };
        self.queue.release(|origin, queued| !queued.write.is_held(origin, &self.window));
        self.sort_new(&mut batch, now.monotonic_ms, settled);
        self.admit_queued(&mut batch, now.monotonic_ms, has_gone, settled);

        if !batch.data.is_empty() {
            let indexes = raft.propose(batch.data, now.wall_ms).expect("this peer leads, and the batch fits");
            assert_eq!(*indexes.end(), batch.last, "each write waits at its own index");
        }
    }

    /// Moves each write in `new` into the batch, or into `queue` if the write must wait for admission. A write that is
    /// exempt from admission is never queued: it is refused if the batch has no room.
    fn sort_new(&mut self, batch: &mut Batch, now_ms: u64, settled: &mut Vec<SettledWrite>) {
        for write in std::mem::take(&mut self.new) {
            let Some(origin) = write.origin else {
                if batch.has_room_for(&write) {
                    self.append(write, batch);
                } else {
                    self.refuse(write, RequestError::Overloaded, settled);
                }
                continue;
            };

            let queued = QueuedWrite { half_time_ms: write.deadline_ms.saturating_sub(now_ms) / 2, write };
            let is_first = self.queue.is_empty() || (self.queue.ready_len() == 0 && !self.queue.is_held(origin));
            let is_next =
                is_first && !self.window.holds(origin) && self.window.is_open() && batch.has_room_for(&queued.write);
            if is_next && (self.window.is_empty() || !self.would_be_late(origin, &queued, now_ms)) {
                self.append(queued.write, batch);
            } else {
                self.queue.push(origin, self.window.cost_ns(origin), queued);
            }
        }
    }

    fn admit_queued(
        &mut self,
        batch: &mut Batch,
        now_ms: u64,
        has_gone: impl Fn(Waiter) -> bool,
        settled: &mut Vec<SettledWrite>,
    ) {
        while let Some((origin, next)) = self.queue.peek()
            && self.window.is_open()
            && batch.has_room_for(&next.write)
        {
            if next.write.is_held(origin, &self.window) {
                self.queue.hold_first();
                continue;
            }

            let waiter = next.write.waiter;
            let is_wanted = !has_gone(waiter);
            if is_wanted && !matches!(waiter, Waiter::Dropped(..)) && !self.would_be_late(origin, next, now_ms) {
                let admitted = self.queue.pop(self.window.cost_ns(origin)).expect("it was just seen");
                self.append(admitted.write, batch);
                continue;
            }

            let mut write = self.queue.discard().expect("it was just seen").write;
            if is_wanted && matches!(waiter, Waiter::Session(..) | Waiter::Dropped(..)) {
                self.waiting_bytes -= write.drop_command(&mut self.dropped);
                self.append(write, batch);
            } else {
                self.refuse(write, RequestError::Overloaded, settled);
            }
        }
    }

    fn would_be_late(&self, origin: Origin, queued: &QueuedWrite, now_ms: u64) -> bool {
        let others = self.queue.ready_len().saturating_sub(1);
        now_ms + self.window.latency_ms(origin, others, queued.half_time_ms) > queued.write.deadline_ms
    }

    fn append(&mut self, write: NewWrite, batch: &mut Batch) {
        self.waiting_bytes -= write.entry_bytes();
        batch.uncommitted_bytes += write.entry_bytes();
        batch.last = batch.last.next();
        batch.data.push(write.data);

        match (write.waiter, write.origin) {
            (Waiter::Dropped(..), _) => self.window.note_dropped(batch.last),
            (_, Some(origin)) => self.window.admit(batch.last, origin),
            (_, None) => {}
        }

        // A session's write never times out once it is proposed. The session numbers its writes, and its client needs
        // the real outcome for every number, even after the deadline.
        let deadline_ms = if write.waiter.stream().is_some() { NO_DEADLINE_MS } else { write.deadline_ms };
        self.wait_at(write.waiter, (batch.last, batch.term), deadline_ms);
    }

    fn refuse(&mut self, write: NewWrite, error: RequestError, settled: &mut Vec<SettledWrite>) {
        self.waiting_bytes -= write.entry_bytes();
        settled.push(SettledWrite::failed(write.waiter, error));
    }

    /// Registers who waits for the entry at a position.
    pub(super) fn wait_at(&mut self, waiter: Waiter, at: (Index, Term), deadline_ms: u64) {
        let replaced = self.proposed.insert(at, ProposedWrite { waiter, deadline_ms });
        assert!(replaced.is_none(), "a position in the log has one write");
    }

    /// Drops each session command that is not yet in the log and whose deadline is `by_ms` or earlier. A
    /// [`Command::DroppedWrite`] takes its place, and only uses up its number.
    pub(super) fn drop_late(&mut self, by_ms: u64) {
        let waiting = self.queue.iter_mut().map(|queued| &mut queued.write).chain(&mut self.new);
        for write in waiting.filter(|write| write.deadline_ms <= by_ms) {
            self.waiting_bytes -= write.drop_command(&mut self.dropped);
        }
    }

    pub(super) fn has_dropped(&self) -> bool {
        !self.dropped.is_empty()
    }

    pub(super) fn take_dropped(&mut self) -> Vec<DroppedWrite> {
        std::mem::take(&mut self.dropped)
    }

    /// Refuses each write that is not yet in the log and for which `is_useless` returns true.
    pub(super) fn shed(&mut self, is_useless: impl Fn(&NewWrite) -> bool, settled: &mut Vec<SettledWrite>) {
        for queued in self.queue.extract(|queued| is_useless(&queued.write)) {
            self.refuse(queued.write, RequestError::Overloaded, settled);
        }
        // Writes can also wait in `new`, for example during a leadership transfer, so refuse them there too. If only
        // `queue` were checked, a session's write 5 could be refused while its write 6 stays in `new`, and later
        // reaches the log without its predecessor.
        for write in self.new.extract_if(.., |write| is_useless(write)).collect::<Vec<_>>() {
            self.refuse(write, RequestError::Overloaded, settled);
        }
    }

    /// Refuses the writes that are not yet in the log, because this peer does not lead. Proposed writes continue to
    /// wait: another leader might commit them.
    pub(super) fn redirect(&mut self, leader: Option<&PeerId>, settled: &mut Vec<SettledWrite>) {
        let queued = self.queue.extract(|_| true).into_iter().map(|queued| queued.write);
        for write in queued.chain(std::mem::take(&mut self.new)) {
            self.refuse(write, RequestError::NotLeader { leader: leader.cloned() }, settled);
        }
        assert_eq!(self.waiting_bytes, 0, "the bytes of waiting writes add up");
    }

    /// Settles the writes that were waiting for the entry at `position`, which has been applied. If another leader's
    /// entry has taken a write's place, the write was not applied and never will be.
    pub(super) fn applied(&mut self, position: LogPosition, outcome: Outcome, settled: &mut Vec<SettledWrite>) {
        let mut outcome = Some(outcome);
        // `proposed` is sorted by index, and the machine reports applied entries in log order. So the writes that wait
        // at `position.index` are at the front. A write with a lower index can still be there only if the machine never
        // reported that index, so its outcome is unknown.
        while let Some(first) = self.proposed.first_entry().filter(|first| first.key().0 <= position.index) {
            let ((index, term), ProposedWrite { waiter, .. }) = first.remove_entry();
            let result = match outcome.take_if(|_| (index, term) == (position.index, position.term)) {
                Some(outcome) => Ok((index, outcome)),
                None if index == position.index => Err(RequestError::NotApplied),
                None => Err(RequestError::Unknown),
            };
            settled.push(SettledWrite { waiter, result });
        }
    }

    /// If the write at `position` came from a client without a session, removes the write and returns its ticket.
    pub(super) fn take_client(&mut self, position: LogPosition) -> Option<Ticket> {
        let key = (position.index, position.term);
        let Waiter::Client(ticket) = self.proposed.get(&key)?.waiter else { return None };
        self.proposed.remove(&key);
        Some(ticket)
    }

    /// The log position of a write, if it has been proposed and is still pending.
    pub(super) fn position_of(&self, waiter: Waiter) -> Option<LogPosition> {
        // Search from the end, because callers ask about recent writes.
        let found = self.proposed.iter().rev().find(|(_, proposed)| proposed.waiter == waiter);
        found.map(|((index, term), _)| LogPosition::new(*term, *index))
    }

    /// Settles the writes up to `index`, because a snapshot has replaced their entries. It is unknown whether these
    /// writes were applied.
    pub(super) fn skipped(&mut self, index: Index, settled: &mut Vec<SettledWrite>) {
        let beyond = self.proposed.split_off(&(index.next(), Term::ZERO));
        let skipped = std::mem::replace(&mut self.proposed, beyond);
        let unknown = |waiting: ProposedWrite| SettledWrite::failed(waiting.waiter, RequestError::Unknown);
        settled.extend(skipped.into_values().map(unknown));
    }

    /// Fails each proposed write whose deadline has passed. The error says that the write's outcome is unknown.
    pub(super) fn expire(&mut self, monotonic_ms: u64, settled: &mut Vec<SettledWrite>) {
        for (_, waiting) in self.proposed.extract_if(.., |_, waiting| waiting.deadline_ms <= monotonic_ms) {
            settled.push(SettledWrite::failed(waiting.waiter, RequestError::Unknown));
        }
    }
}

impl NewWrite {
    /// Whether the write must wait because its connection or session (`origin`) has crashed the component. Only a
    /// client's commands are held back for that reason, never a `Command::DroppedWrite` or the closing of a session.
    fn is_held(&self, origin: Origin, window: &Window) -> bool {
        matches!(self.waiter, Waiter::Client(_) | Waiter::Session(..)) && window.holds(origin)
    }

    fn entry_bytes(&self) -> usize {
        Entry::OVERHEAD_BYTES + self.data.len()
    }

    /// Replaces a session's command with a [`Command::DroppedWrite`], and records the write in `dropped`. Returns by
    /// how many bytes the write has shrunk. A write that is not a session's command stays unchanged.
    fn drop_command(&mut self, dropped: &mut Vec<DroppedWrite>) -> usize {
        let Waiter::Session(stream, seq) = self.waiter else { return 0 };
        let command = Command::decode(&self.data).map(Command::without_claims);
        let Ok(Command::SessionWrite { session, acked_up_to, .. }) = command else {
            unreachable!("this replica has encoded the write of a session")
        };

        let former_bytes = self.data.len();
        self.data = Command::DroppedWrite { session, seq, acked_up_to }.encode();
        self.waiter = Waiter::Dropped(stream, seq);
        self.deadline_ms = NO_DEADLINE_MS;
        dropped.push(DroppedWrite { stream, seq });
        former_bytes - self.data.len()
    }
}
