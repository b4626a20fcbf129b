//! The events of this node's own threads and tasks: the store, the machines, timers and signals.

use crate::raft::{Entry, LogRead};
use crate::replica::DiskTroubles;
use crate::server::workers::job::MachineEvent;
use crate::store::{Completion, StoreError};
use crate::types::Incarnation;

pub(crate) enum LocalEvent {
    /// Writes are durable.
    Durable(Vec<Completion>),
    /// The snapshots of a removed peer are gone, or will be once their disk answers.
    FilesRemoved(Incarnation),
    /// The disk has failed.
    StoreFailed(StoreError),
    /// The disk has become full, or has free space again.
    DiskFull(bool),
    /// A disk has become slow, hangs, or has recovered.
    DiskLatency(DiskTroubles),
    /// Why the certificates on disk were rejected, or `None` once they are usable again.
    CertificateWarning(Option<String>),
    /// One warning for each node whose revocation lists differ from this one's.
    ListWarnings(Vec<String>),
    /// Entries were read from the store.
    LogRead { incarnation: Incarnation, read: LogRead, entries: Result<Vec<Entry>, StoreError> },
    /// An event from a peer's machine.
    Machine { incarnation: Incarnation, event: Box<MachineEvent> },
    /// A snapshot transfer has succeeded or failed.
    SnapshotSent { from: Incarnation, to: Incarnation, ok: bool },
    /// Makes leaders send their deferred followers the entries that only a quorum has received so far.
    SendDeferred,
    /// Shuts the node down gracefully, or immediately if it is already shutting down.
    Stop,
    /// Stops the node immediately.
    StopNow,
}
