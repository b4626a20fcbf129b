//! A peer's part in the archive of its cluster: as leader it runs an archiver, and any peer tracks the lag.

use std::sync::Arc;

use crate::protocol::ArchiveStatus;
use crate::replica::Now;
use crate::server::node::archiving::{ArchiverHandle, Archiving};
use crate::server::node::messages::plan::ArchiveProgress;
use crate::server::node::peer::HostedPeer;
use crate::types::{Incarnation, Index, Term};

/// A lag that exceeds the interval by this much is reported even if no upload has failed.
const WARNING_LAG_MS: u64 = 60_000;

/// A log whose time is this far ahead of the clock is reported.
const WARNING_LEAD_MS: u64 = 60_000;

/// How soon after the access list a client of version 0.2.0 reads the status, when it waits for an archive.
const POLLING_WINDOW_MS: u64 = 2_000;

#[derive(Default)]
pub(in crate::server::node) struct PeerArchive {
    /// Boxed, because most peers have none.
    archiver: Option<Box<RunningArchiver>>,
    /// Since when the cluster has had entries that cannot be restored from the archive. Followers track that too, so
    /// that a new leader does not reset the lag.
    behind_since_ms: Option<u64>,
}

struct RunningArchiver {
    handle: ArchiverHandle,
    status: ArchiveStatus,
    /// When a client has last read the access list.
    access_read_ms: Option<u64>,
}

impl HostedPeer {
    /// Starts, stops or wakes the archiver. A cluster stays active for several ticks after its last entry.
    pub(in crate::server::node) fn tick_archive(
        &mut self,
        incarnation: Incarnation,
        archiving: &Arc<Archiving>,
        now_ms: u64,
    ) {
        if self.is_leftover() {
            return;
        }
        let (archive, replica) = (&mut self.archive, &mut self.replica);
        if replica.settings().extended.archive_target.is_none() {
            *archive = PeerArchive::default();
            return;
        }
        let duty = replica.archive_duty().map(|target| (target, replica.raft().term()));
        if archive.archiver.as_ref().map(|archiver| archiver.handle.duty) != duty {
            archive.archiver = duty.map(|duty @ (target, _)| {
                let location = archiving.location(target, self.record.genesis.cluster);
                let status = ArchiveStatus { target: target.to_string(), location, ..ArchiveStatus::default() };
                let handle = archiving.context(incarnation, &self.record, duty).start();
                Box::new(RunningArchiver { handle, status, access_read_ms: None })
            });
        }
        if replica.archive_needs() > replica.archived() {
            archive.behind_since_ms.get_or_insert(now_ms);
            archive.archiver.iter().for_each(|archiver| archiver.handle.wake());
        }
    }

    pub(in crate::server::node) fn archiver(&mut self) -> Option<&mut ArchiverHandle> {
        Some(&mut self.archive.archiver.as_mut()?.handle)
    }

    /// Whether this peer writes an archive that lacks some of its writes.
    pub(in crate::server::node) fn is_archive_behind(&self) -> bool {
        self.archive.archiver.is_some() && self.replica.archive_needs() > self.replica.archived()
    }

    pub(in crate::server::node) fn is_archive_flushing(&mut self) -> bool {
        self.archiver().is_some_and(ArchiverHandle::is_flushing)
    }

    /// See [`status_was_read`](Self::status_was_read).
    pub(in crate::server::node) fn access_was_read(&mut self, now_ms: u64) {
        if let Some(archiver) = &mut self.archive.archiver {
            archiver.access_read_ms = Some(now_ms);
        }
    }

    /// The commands of version 0.2.0 cannot ask for an upload. They read the access list and then the status, and poll
    /// until the archive has the last applied entry, even if that only advances the clock.
    pub(in crate::server::node) fn status_was_read(&mut self, now_ms: u64) {
        if let Some(archiver) = &mut self.archive.archiver
            && archiver.access_read_ms.is_some_and(|read_ms| now_ms < read_ms + POLLING_WINDOW_MS)
            && self.replica.machine().0 > self.replica.archived()
        {
            archiver.handle.flush();
        }
    }

    /// Whether the archiver of this term is still the peer's.
    pub(in crate::server::node) fn is_archiving_in(&self, term: Term) -> bool {
        let duty = self.replica.archive_duty().map(|target| (target, self.replica.raft().term()));
        self.archive.archiver.as_ref().is_some_and(|it| it.handle.duty.1 == term && Some(it.handle.duty) == duty)
    }

    /// Records a report of the archiver.
    pub(in crate::server::node) fn archive_progressed(&mut self, progress: Result<ArchiveProgress, String>) {
        let Some(RunningArchiver { status, .. }) = self.archive.archiver.as_deref_mut() else { return };
        let ArchiveProgress { latest, base, complete_ms, failure, warnings } = match progress {
            Ok(progress) => progress,
            Err(error) => return status.error = Some(error),
        };
        status.error = failure;
        status.warnings = warnings;
        (status.index, status.time_ms) = (latest.last.index, latest.time_ms);
        (status.seal, status.base) = (Some(latest.seal.to_string()), base);
        self.replica.set_archived(latest.last.index);
        if let Some(complete_ms) = complete_ms.filter(|_| base.is_some()) {
            self.archive.behind_since_ms = (self.replica.archive_needs() > latest.last.index).then_some(complete_ms);
        }
    }

    /// Records that another peer has uploaded a segment.
    pub(in crate::server::node) fn archived_elsewhere(&mut self, index: Index) {
        self.replica.set_archived(index);
        self.archive.behind_since_ms = None;
    }

    /// The state of the archive, if this peer writes it.
    pub(in crate::server::node) fn archive_status(&self, now_ms: u64) -> Option<ArchiveStatus> {
        let lag_ms = self.archive.behind_since_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms));
        Some(ArchiveStatus { lag_ms, ..self.archive.archiver.as_ref()?.status.clone() })
    }

    pub(in crate::server::node) fn archive_warnings(&self, now: Now) -> Vec<String> {
        let Some(status) = self.archive_status(now.monotonic_ms) else {
            return Vec::from_iter(self.undecided_warning());
        };
        let ArchiveStatus { lag_ms, error, base, warnings, .. } = status;
        let peer = &self.record.peer;

        let is_late = lag_ms > self.replica.settings().extended.archive_interval_ms + WARNING_LAG_MS;
        let slow = if base.is_some() { "the target is slow" } else { "it has no base yet" };
        let reason = error.or_else(|| is_late.then(|| slow.to_owned()));
        let lag = reason.map(|reason| format!("the archive of {peer} is {} s behind: {reason}", lag_ms / 1000));

        let lead_ms = self.replica.applied_time_ms().saturating_sub(now.wall_ms);
        let lead = (lead_ms > WARNING_LEAD_MS).then(|| {
            format!(
                "the archive of {peer} ends {} s in the future, because a clock is or was wrong: choose its moments by \
                 index or as `latest`, not by time",
                lead_ms / 1000
            )
        });

        let others = warnings.into_iter().map(|warning| format!("the archive of {peer}: {warning}"));
        lag.into_iter().chain(lead).chain(others).collect()
    }

    fn undecided_warning(&self) -> Option<String> {
        let peer = &self.record.peer;
        (self.replica.raft().is_leader() && self.replica.settings().extended.archive_undecided).then(|| {
            format!(
                "{peer} has had no archive since it was restored: run `zraft archive on {peer}`, or `zraft archive off \
                 {peer}` if it needs none"
            )
        })
    }
}
