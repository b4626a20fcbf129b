//! The effects that the core returns. The driver carries them out and reports back by method calls.

use bytes::Bytes;

use crate::raft::{Configuration, Entry, Envelope, HardState, ReadId, SnapshotMeta};
use crate::types::{Incarnation, Index, LogPosition, RoleName, Term};

/// All effects since the last call of [`Raft::ready`](crate::raft::Raft::ready).
///
/// The driver must keep this order:
/// 1. `write` is passed to the store before any later `Ready`'s. Writes become durable in that order, and each is then
///    reported by [`Raft::persisted`](crate::raft::Raft::persisted). Nothing else has to wait for it: messages that
///    promise durable state are held back in the core and come out of a later `Ready`.
/// 2. `messages` can be sent immediately, in order. Losing, duplicating or reordering them is safe.
/// 3. `install` is carried out before `apply`.
/// 4. `apply` is applied in order, after the `apply` of earlier `Ready`s, and reported by
///    [`Raft::applied`](crate::raft::Raft::applied).
/// 5. The rest may be done in any order, also concurrently.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ready {
    /// The change to make durable.
    pub write: Option<Write>,
    /// Messages to other peers.
    pub messages: Vec<Envelope>,
    /// The snapshot that the machine must restore before it applies anything more.
    pub install: Option<Box<SnapshotMeta>>,
    /// Committed and locally durable entries, without gaps, following those of the last `apply`.
    pub apply: Vec<Entry>,
    /// Reads whose index is known. Each may be served once the machine has applied that index.
    pub reads: Vec<ReadReady>,
    /// Reads that will not be answered: the leader or the term changed, or the request or its answer was lost. It is
    /// safe to retry them.
    pub reads_lost: Vec<ReadId>,
    /// Reads of entries that are no longer in memory. Each is answered by
    /// [`Raft::log_read`](crate::raft::Raft::log_read).
    pub log_reads: Vec<LogRead>,
    /// Messages for followers that need compacted entries. The driver sends each along with this peer's latest
    /// snapshot, and reports the end of the transfer with [`Raft::snapshot_sent`](crate::raft::Raft::snapshot_sent).
    pub snapshots: Vec<Envelope>,
    /// The new role, term and leader, if one of them has changed.
    pub status: Option<SoftState>,
}

impl Ready {
    /// Whether there are no effects.
    pub(super) fn is_empty(&self) -> bool {
        let Self { write, messages, install, apply, reads, reads_lost, log_reads, snapshots, status } = self;
        let has_state = write.is_some() || install.is_some() || status.is_some();
        let has_reads = !reads.is_empty() || !reads_lost.is_empty() || !log_reads.is_empty();
        !has_state && !has_reads && messages.is_empty() && apply.is_empty() && snapshots.is_empty()
    }
}

/// Identifies a [`Write`]. Tokens are consecutive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteToken(pub u64);

/// An atomic change of a peer's durable state. Its parts take effect in the order of the fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// Identifies this write when it is reported durable.
    pub token: WriteToken,
    /// The new hard state.
    pub hard_state: Option<HardState>,
    /// The peer's new snapshot, whose file is already durable.
    pub snapshot: Option<Box<SnapshotMeta>>,
    /// Entries up to here are removed. The log continues after this position even if it is now empty.
    pub discard_through: Option<LogPosition>,
    /// Entries from here on are removed.
    pub truncate_from: Option<Index>,
    /// Entries to append, without gaps.
    pub entries: Vec<Entry>,
}

impl Write {
    /// An empty write.
    #[must_use]
    pub fn new(token: WriteToken) -> Self {
        Self {
            token,
            hard_state: None,
            snapshot: None,
            discard_through: None,
            truncate_from: None,
            entries: Vec::new(),
        }
    }

    /// Returns the first write of a new cluster, which is identical on all its peers: the configuration as a committed
    /// entry at index 1 of term 1. Its token precedes those that [`Raft`](crate::raft::Raft) issues.
    #[must_use]
    pub fn bootstrap(configuration: Configuration, time_ms: u64) -> Self {
        let position = LogPosition::new(Term(1), Index(1));
        Self {
            hard_state: Some(HardState { term: position.term, vote: None, commit: position.index }),
            entries: vec![Entry {
                term: position.term,
                index: position.index,
                time_ms,
                payload: crate::raft::Payload::Membership(configuration.into()),
            }],
            ..Self::new(WriteToken(0))
        }
    }

    /// The first write of a peer that begins with a snapshot, whose file is already durable. Its log is empty, and
    /// continues after the snapshot.
    #[must_use]
    pub fn from_snapshot(meta: SnapshotMeta) -> Self {
        let position = meta.position;
        Self {
            hard_state: Some(HardState { term: position.term, vote: None, commit: position.index }),
            snapshot: Some(meta.into()),
            discard_through: Some(position),
            ..Self::new(WriteToken(0))
        }
    }

    /// Adds a committed command after the configuration.
    #[must_use]
    pub fn and_command(mut self, data: Bytes) -> Self {
        if let (Some(last), Some(hard_state)) = (self.entries.last(), &mut self.hard_state) {
            let index = last.index.next();
            let entry = Entry { index, payload: crate::raft::Payload::Data(data), ..*last };
            hard_state.commit = index;
            self.entries.push(entry);
        }
        self
    }
}

/// A read that may be served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadReady {
    /// The ID that [`Raft::read_index`](crate::raft::Raft::read_index) returned.
    pub id: ReadId,
    /// The machine must have applied this index.
    pub index: Index,
}

/// A request for entries from the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogRead {
    /// What the entries are for.
    pub purpose: LogReadPurpose,
    /// The first entry wanted. It is durable.
    pub from: Index,
    /// The last entry wanted.
    pub to: Index,
    /// The store may stop once the entries exceed this many bytes by [`Entry::size_bytes`]; it returns at least one.
    pub max_bytes: usize,
}

/// The purpose of a [`LogRead`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogReadPurpose {
    /// The entries will be applied to the machine.
    Apply,
    /// The entries will be sent to this follower.
    Replicate(Incarnation),
}

/// The volatile state that is reported to observers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SoftState {
    /// The role.
    pub role: RoleName,
    /// The term.
    pub term: Term,
    /// The leader of the term, if known.
    pub leader: Option<Incarnation>,
}
