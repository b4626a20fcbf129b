//! Pending writes: client commands, and the entries that open, use and end sessions. Each waits first to be proposed,
//! then to be applied.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::machine::Outcome;
use crate::protocol::RequestError;
use crate::raft::{Entry, ProposeError, Raft};
use crate::replica::{Replica, SessionStreamId, Ticket};
use crate::types::{Index, LogPosition, PeerId, SessionId, Term};

/// Identifies who is waiting for a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Waiter {
    /// A client without a session.
    Client(Ticket),
    /// The client on a stream, whose new session is being opened.
    Opening(SessionStreamId),
    /// The client on a stream, for its command with this number.
    Session(SessionStreamId, u64),
    /// The client on a stream, whose session is being closed.
    Closing(SessionStreamId),
    /// This replica, which expires a session.
    Expiring(SessionId),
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
/// - A write is in `new` until it is proposed, and in `proposed` until the entry at its index is applied.
/// - Several writes can wait at one index. A peer whose entries were replaced can lead again and propose at the same
///   index, while other peers might still hold and commit the former entries.
/// - The writes in `new` fit in one append: together they are not larger than the limit of uncommitted entries, unless
///   there is only one.
/// - Each write is answered exactly once, with its outcome or with an error that says whether it might have been
///   applied.
pub(super) struct Writes {
    new: Vec<QueuedWrite>,
    /// The size of `new` as log entries.
    new_bytes: usize,
    max_new_bytes: usize,
    proposed: BTreeMap<(Index, Term), ProposedWrite>,
}

struct QueuedWrite {
    waiter: Waiter,
    data: Bytes,
    deadline_ms: u64,
}

struct ProposedWrite {
    waiter: Waiter,
    deadline_ms: u64,
}

impl Writes {
    pub(super) fn new(max_new_bytes: usize) -> Self {
        Self { new: Vec::new(), new_bytes: 0, max_new_bytes, proposed: BTreeMap::new() }
    }

    /// Whether no write is pending.
    pub(super) fn is_empty(&self) -> bool {
        self.new.is_empty() && self.proposed.is_empty()
    }

    /// Whether another write can be queued.
    pub(super) fn has_room_for(&self, data: &Bytes) -> bool {
        let fits = self.new.is_empty() || self.new_bytes + entry_bytes(data) <= self.max_new_bytes;
        fits && self.new.len() + self.proposed.len() < Replica::MAX_WAITING
    }

    pub(super) fn add(&mut self, waiter: Waiter, data: Bytes, deadline_ms: u64) {
        self.new_bytes += entry_bytes(&data);
        self.new.push(QueuedWrite { waiter, data, deadline_ms });
    }

    /// Proposes all new writes in one append. If that exceeds the limit of uncommitted entries, proposes as many as
    /// fit.
    pub(super) fn propose(&mut self, raft: &mut Raft, wall_ms: u64, settled: &mut Vec<SettledWrite>) {
        if self.new.is_empty() || !raft.is_leader() {
            return;
        }
        // A leader that is about to leave would never learn the outcome. Its clients retry at its successor.
        if !raft.configuration().voters.contains_key(&raft.id()) {
            return;
        }

        let new = std::mem::take(&mut self.new);
        debug_assert_eq!(
            self.new_bytes,
            new.iter().map(|write| entry_bytes(&write.data)).sum::<usize>(),
            "the bytes of new writes add up"
        );
        self.new_bytes = 0;
        match raft.propose(new.iter().map(|write| write.data.clone()).collect(), wall_ms) {
            Ok(indexes) => self.wait_for(new, *indexes.start(), raft.term()),
            Err(_) => {
                for write in new {
                    match raft.propose(vec![write.data.clone()], wall_ms) {
                        Ok(indexes) => self.wait_for(vec![write], *indexes.start(), raft.term()),
                        Err(ProposeError::TooMuchUncommitted) => {
                            settled.push(SettledWrite::failed(write.waiter, RequestError::Overloaded));
                        }
                        // If this peer no longer leads, `refuse_new` answers the write, because it knows the leader's
                        // address.
                        Err(ProposeError::NotLeader { .. } | ProposeError::Transferring { .. }) => {
                            self.add(write.waiter, write.data, write.deadline_ms);
                        }
                    }
                }
            }
        }
    }

    fn wait_for(&mut self, writes: Vec<QueuedWrite>, first: Index, term: Term) {
        for (write, index) in writes.into_iter().zip(first.0..) {
            self.wait_at(write.waiter, (Index(index), term), write.deadline_ms);
        }
    }

    /// Registers a client that is waiting for the entry at a position.
    pub(super) fn wait_at(&mut self, waiter: Waiter, at: (Index, Term), deadline_ms: u64) {
        let replaced = self.proposed.insert(at, ProposedWrite { waiter, deadline_ms });
        assert!(replaced.is_none(), "a position in the log has one write");
    }

    /// Whether any write waits to be proposed.
    pub(super) fn has_new(&self) -> bool {
        !self.new.is_empty()
    }

    /// Refuses the new writes, because this peer does not lead. Proposed writes continue to wait: another leader might
    /// commit them.
    pub(super) fn refuse_new(&mut self, leader: Option<&PeerId>, settled: &mut Vec<SettledWrite>) {
        self.new_bytes = 0;
        let refused = |write: QueuedWrite| {
            SettledWrite::failed(write.waiter, RequestError::NotLeader { leader: leader.cloned() })
        };
        settled.extend(self.new.drain(..).map(refused));
    }

    /// Settles the writes that were waiting for the entry applied at `position`. If another leader's entry has taken a
    /// write's place, the write was not applied and never will be.
    pub(super) fn applied(&mut self, position: LogPosition, outcome: Outcome, settled: &mut Vec<SettledWrite>) {
        let mut outcome = Some(outcome);
        // Entries are reported in order, so the first writes are those that wait for this entry, except writes whose
        // entry was never reported.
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

    /// Removes the write at `position` and returns its ticket, if it came from a client without a session.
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

    /// Settles the writes up to `index`, whose entries were replaced by a snapshot. It is unknown whether they were
    /// applied.
    pub(super) fn skipped(&mut self, index: Index, settled: &mut Vec<SettledWrite>) {
        let beyond = self.proposed.split_off(&(index.next(), Term::ZERO));
        let skipped = std::mem::replace(&mut self.proposed, beyond);
        let unknown = |waiting: ProposedWrite| SettledWrite::failed(waiting.waiter, RequestError::Unknown);
        settled.extend(skipped.into_values().map(unknown));
    }

    /// Answers the writes whose deadline has passed.
    pub(super) fn expire(&mut self, monotonic_ms: u64, settled: &mut Vec<SettledWrite>) {
        for write in self.new.extract_if(.., |write| write.deadline_ms <= monotonic_ms) {
            self.new_bytes -= entry_bytes(&write.data);
            settled.push(SettledWrite::failed(write.waiter, RequestError::Overloaded));
        }
        for (_, waiting) in self.proposed.extract_if(.., |_, waiting| waiting.deadline_ms <= monotonic_ms) {
            settled.push(SettledWrite::failed(waiting.waiter, RequestError::Unknown));
        }
    }
}

fn entry_bytes(data: &Bytes) -> usize {
    Entry::OVERHEAD_BYTES + data.len()
}
