//! A peer's part in the archive of its cluster: as leader it runs an archiver, and any peer tracks the lag.

use std::sync::Arc;

use crate::node::archiving::{ArchiverHandle, Archiving};
use crate::node::messages::plan::ArchiveProgress;
use crate::node::peer::HostedPeer;
use crate::protocol::ArchiveStatus;
use crate::types::{Incarnation, Index, Term};

/// A lag beyond this is reported even if no upload has failed.
const WARNING_LAG_MS: u64 = 60_000;

#[derive(Default)]
pub(in crate::node) struct PeerArchive {
    /// Boxed, because most peers have none.
    archiver: Option<Box<RunningArchiver>>,
    /// Since when the cluster has had entries that cannot be restored from the archive. Followers track that too, so
    /// that a new leader does not reset the lag.
    behind_since_ms: Option<u64>,
}

struct RunningArchiver {
    handle: ArchiverHandle,
    status: ArchiveStatus,
}

impl HostedPeer {
    /// Starts, stops or wakes the archiver. A cluster stays active for several ticks after its last entry.
    pub(in crate::node) fn tick_archive(&mut self, incarnation: Incarnation, archiving: &Arc<Archiving>, now_ms: u64) {
        let (archive, replica) = (&mut self.archive, &mut self.replica);
        if replica.settings().extended.archive_target.is_none() {
            *archive = PeerArchive::default();
            return;
        }
        replica.set_disk_room(archiving.disk_room_bytes());
        let duty = replica.archive_duty().map(|target| (target, replica.raft().term()));
        if archive.archiver.as_ref().map(|archiver| archiver.handle.duty) != duty {
            archive.archiver = duty.map(|duty @ (target, _)| {
                let location = archiving.location(target, self.record.genesis.cluster);
                let status = ArchiveStatus { target: target.to_string(), location, ..ArchiveStatus::default() };
                Box::new(RunningArchiver { handle: archiving.start(incarnation, &self.record, duty), status })
            });
        }
        if replica.machine().0 > replica.archived() {
            archive.behind_since_ms.get_or_insert(now_ms);
            archive.archiver.iter().for_each(|archiver| archiver.handle.wake());
        }
    }

    /// Whether the archiver of this term is still the peer's.
    pub(in crate::node) fn is_archiving_in(&self, term: Term) -> bool {
        let duty = self.replica.archive_duty().map(|target| (target, self.replica.raft().term()));
        self.archive.archiver.as_ref().is_some_and(|it| it.handle.duty.1 == term && Some(it.handle.duty) == duty)
    }

    /// Records a report of the archiver.
    pub(in crate::node) fn archive_progressed(&mut self, progress: Result<ArchiveProgress, String>) {
        let Some(RunningArchiver { status, .. }) = self.archive.archiver.as_deref_mut() else { return };
        let ArchiveProgress { latest, base, complete_ms, failure } = match progress {
            Ok(progress) => progress,
            Err(error) => return status.error = Some(error),
        };
        status.error = failure;
        (status.index, status.time_ms) = (latest.last.index, latest.time_ms);
        (status.seal, status.base) = (Some(latest.seal.to_string()), base);
        self.replica.set_archived(latest.last.index);
        if let Some(complete_ms) = complete_ms.filter(|_| base.is_some()) {
            self.archive.behind_since_ms = (self.replica.machine().0 > latest.last.index).then_some(complete_ms);
        }
    }

    /// Records that another peer has uploaded a segment.
    pub(in crate::node) fn archived_elsewhere(&mut self, index: Index) {
        self.replica.set_archived(index);
        self.archive.behind_since_ms = None;
    }

    /// The state of the archive, if this peer writes it.
    pub(in crate::node) fn archive_status(&self, now_ms: u64) -> Option<ArchiveStatus> {
        let lag_ms = self.archive.behind_since_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms));
        Some(ArchiveStatus { lag_ms, ..self.archive.archiver.as_ref()?.status.clone() })
    }

    pub(in crate::node) fn archive_warning(&self, now_ms: u64) -> Option<String> {
        let ArchiveStatus { lag_ms, error, base, .. } = self.archive_status(now_ms)?;
        let slow = if base.is_some() { "the target is slow" } else { "it has no base yet" };
        let reason = error.or_else(|| (lag_ms > WARNING_LAG_MS).then(|| slow.to_owned()))?;
        Some(format!("the archive of {} is {} s behind: {reason}", self.record.peer, lag_ms / 1000))
    }
}
