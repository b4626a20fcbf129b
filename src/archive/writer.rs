//! Appends to an archive.

use std::time::Instant;

use bytes::Bytes;

use super::error::unless_lost;
use super::head::Head;
use super::names::{BaseName, ComponentName, Name as _, Place, SegmentName};
use super::objects::EVERYWHERE;
use super::retention::oldest_retained_ms;
use super::segment::{SealedBase, Segment, SegmentHeader};
use super::{Archive, ArchiveError};
use crate::feature_level::FeatureLevel;
use crate::machine::{Command, Ruling};
use crate::raft::{Entry, Payload};
use crate::store::ReplayNotes;
use crate::types::{ClusterId, Digest, HashChain, Index, LogPosition};

/// A new base is due after this much log, in bytes, which takes a minute or two to replay. For a larger state, the log
/// must be as large as the last base, so that bases take at most half of the archive.
const BASE_LOG_BYTES: u64 = 256 << 20;

/// A new base is also due once the last one is this old, or half as old as the retention, so that objects can expire.
const MAX_BASE_AGE_MS: u64 = 86_400_000;

/// Maximum size of a command that raises the feature level, in bytes. Longer commands need not be decoded.
const MAX_RAISE_BYTES: usize = 4;

/// The entries for a segment.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    /// The entries that follow the last archived one. There can be none.
    pub entries: Vec<Entry>,
    /// The rulings on them.
    pub rulings: Vec<(Index, Ruling)>,
    /// The hash chain at the last of them, if it is known.
    pub chain: Option<HashChain>,
    /// The engine that has applied them.
    pub engine: Option<String>,
}

/// Appends segments to the archive of a cluster. After an error, it must be opened again.
pub struct Writer {
    archive: Archive,
    cluster: ClusterId,
    peer: String,
    /// The latest segment.
    latest: Option<SegmentName>,
    /// Its header, with the changes that the next one will record. `None` if there is no segment, or it is damaged.
    header: Option<SegmentHeader>,
    /// Whether there are such changes.
    has_news: bool,
    head: Head,
}

impl Writer {
    /// Finds the end of an archive. `peer` is the name of the peer that writes.
    ///
    /// # Errors
    /// [`ArchiveError`] if the target fails, or a later release has written the archive.
    pub fn open(archive: Archive, cluster: ClusterId, peer: String) -> Result<Self, ArchiveError> {
        let head = unless_lost(archive.head())?;
        let latest = archive.latest_from(head)?;
        let segment = latest.map(|name| unless_lost(archive.segment(&name))).transpose()?.flatten();
        let header = segment.map(|segment| segment.header);
        Ok(Self { head: Head::found(&archive, head), archive, cluster, peer, latest, header, has_news: false })
    }

    /// The latest segment.
    #[must_use]
    pub fn latest(&self) -> Option<SegmentName> {
        self.latest
    }

    /// The header of the latest segment. Without one, the archive can only be continued by [`begin`](Self::begin).
    #[must_use]
    pub fn header(&self) -> Option<&SegmentHeader> {
        self.header.as_ref()
    }

    /// Whether the archive still has this writer's latest segment. It does not if the target was emptied or rolled back.
    ///
    /// # Errors
    /// [`ArchiveError`] if the target fails.
    pub fn has_latest(&self) -> Result<bool, ArchiveError> {
        self.latest.map_or(Ok(true), |latest| self.archive.target.has(&latest.path()))
    }

    /// When to call [`write_head`](Self::write_head), unless the head is up to date. It is urgent if a client waits.
    #[must_use]
    pub fn head_due(&self, is_urgent: bool) -> Option<Instant> {
        (self.head.name != self.latest).then(|| self.head.next_write(is_urgent))
    }

    /// Makes the head name the latest segment. The archive continues even if that [fails](Self::head_failure).
    pub fn write_head(&mut self) {
        if let Some(latest) = self.latest {
            self.head.write(&self.archive, latest);
        }
    }

    /// Why the last write of the head has failed, if it has.
    #[must_use]
    pub fn head_failure(&self) -> Option<&ArchiveError> {
        self.head.failure.as_ref()
    }

    /// Continues at an entry that does not follow the archived ones. It takes a base to restore the entries from there.
    /// If `is_fork`, the archive has entries that the cluster lacks, so a new timeline begins.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub fn begin(&mut self, last: LogPosition, time_ms: u64, is_fork: bool) -> Result<(), ArchiveError> {
        let timeline = self.latest.map_or(1, |latest| latest.last.timeline + u64::from(is_fork));
        if timeline >= EVERYWHERE.end.timeline {
            let (object, reason) =
                (self.archive.location().to_string(), "it has too many timelines: move it away".into());
            return Err(ArchiveError::Target { action: "continue", object, reason });
        }
        let awaited_snapshot = self.awaited_snapshot().filter(|at| *at <= last.index);
        self.header = Some(SegmentHeader {
            cluster: self.cluster,
            peer: self.peer.clone(),
            timeline,
            previous: None,
            last,
            time_ms,
            chain: None,
            notes: ReplayNotes { awaited_snapshot, ..ReplayNotes::default() },
            base: None,
            log_bytes: 0,
            expired_before: self.header.as_ref().map(|header| header.expired_before).unwrap_or_default(),
        });
        self.has_news = true;
        self.record()
    }

    /// Uploads what [`seal`](Self::seal) and [`expire`](Self::expire) have changed, if anything. It goes into a segment
    /// without entries, so that readers can find the seals of bases by name.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub fn record(&mut self) -> Result<(), ArchiveError> {
        let Some(expired_before) = self.header.as_ref().filter(|_| self.has_news).map(|it| it.expired_before) else {
            return Ok(());
        };
        // A full target has room for the segment only once the expired objects are gone.
        self.append(Batch::default(), &|_| Err(String::new()))
            .inspect_err(|_| drop(self.archive.delete_before(expired_before)))
    }

    /// Uploads a segment, and before it the components of its upgrades, which `component` reads.
    ///
    /// # Errors
    /// [`ArchiveError`].
    ///
    /// # Panics
    /// If there is no [header](Self::header), or the entries do not follow it.
    pub fn append(
        &mut self,
        Batch { entries, rulings, chain, engine }: Batch,
        component: &dyn Fn(Digest) -> Result<Bytes, String>,
    ) -> Result<(), ArchiveError> {
        let before = self.header.clone().expect("the archive has begun");
        assert!(entries.first().is_none_or(|first| first.index == before.last.index.next()), "entries have no gaps");
        let (last, time_ms) = entries.last().map_or((before.last, before.time_ms), |it| (it.position(), it.time_ms));
        let log_bytes = before.log_bytes.saturating_add(entries.iter().map(|entry| entry.size_bytes() as u64).sum());
        let (peer, previous) = (self.peer.clone(), self.latest);
        let raise = entries.iter().find(|entry| reaches_any_engine(entry)).map(|entry| entry.index);
        let notes =
            ReplayNotes { engine, awaited_snapshot: raise.or(self.awaited_snapshot()), ..ReplayNotes::of(rulings) };
        let header = SegmentHeader { peer, previous, last, time_ms, chain, notes, log_bytes, ..before };
        let (segment, target) = (Segment { header, entries }, &self.archive.target);
        for (place, digest) in segment.upgrades() {
            let name = ComponentName { place, digest };
            let path = name.path();
            let unreadable = |reason| ArchiveError::Target { action: "write", object: target.url(&path), reason };
            if let Err(error) = target.put(&path, component(digest).map_err(unreadable)?) {
                // A locked bucket refuses to overwrite what an earlier attempt has uploaded.
                self.archive.component(&name).map_err(|_| error)?;
            }
        }
        let (name, bytes) = segment.encode();
        target.put(&name.path(), bytes)?;
        (self.latest, self.header, self.has_news) = (Some(name), Some(segment.header), false);
        if self.head.next_write(false) <= Instant::now() {
            self.write_head();
        }
        Ok(())
    }

    /// Whether the archive needs a new base.
    #[must_use]
    pub fn needs_base(&self, retention_ms: u64) -> bool {
        let Some(SegmentHeader { base: Some(base), log_bytes, time_ms, .. }) = &self.header else { return true };
        let is_old = time_ms.saturating_sub(base.name.time_ms) >= MAX_BASE_AGE_MS.min(retention_ms / 2);
        is_old || *log_bytes >= BASE_LOG_BYTES.max(base.size_bytes)
    }

    /// The entry that has reached [`FeatureLevel::ANY_ENGINE`], until the snapshot of a base covers it. Earlier calls
    /// replay only on the engine that has run them, so later moments must not depend on them.
    #[must_use]
    pub fn awaited_snapshot(&self) -> Option<Index> {
        self.header.as_ref()?.notes.awaited_snapshot
    }

    /// Prepares to seal a base, whose snapshot covers at least the entry `snapshot`. Returns false if the segments of
    /// its timeline do not reach it yet.
    pub fn seal(&mut self, base: SealedBase, snapshot: Index) -> bool {
        let Some(header) = self
            .header
            .as_mut()
            .filter(|header| header.timeline == base.name.place.timeline && header.last.index >= base.name.place.index)
        else {
            return false;
        };
        (header.base, header.log_bytes, self.has_news) = (Some(base), 0, true);
        header.notes.awaited_snapshot.take_if(|at| *at <= snapshot);
        true
    }

    /// Forgets the latest base, because the entries from here on can no longer be restored from it.
    pub fn forget_base(&mut self) {
        if let Some(header) = &mut self.header {
            header.base = None;
        }
    }

    /// Prepares to record which objects have expired at `now_ms`, given the archive's `bases`.
    ///
    /// # Errors
    /// [`ArchiveError`] if the target cannot be listed.
    pub fn expire(&mut self, bases: &[BaseName], now_ms: u64, retention_ms: u64) -> Result<(), ArchiveError> {
        if let Some(boundary) = self.boundary(bases, now_ms, retention_ms)?
            && let Some(header) = &mut self.header
        {
            self.has_news |= std::mem::replace(&mut header.expired_before, boundary) != boundary;
        }
        Ok(())
    }

    /// Whether [`expire`](Self::expire) would give up a base that has not expired yet.
    ///
    /// # Errors
    /// [`ArchiveError`] if the target cannot be listed.
    pub fn would_expire(&self, bases: &[BaseName], now_ms: u64, retention_ms: u64) -> Result<bool, ArchiveError> {
        let (Some(header), Some(boundary)) = (&self.header, self.boundary(bases, now_ms, retention_ms)?) else {
            return Ok(false);
        };
        Ok(bases.iter().any(|base| (header.expired_before..boundary).contains(&base.place)))
    }

    /// The place before which no object is needed. `None` without a sealed base.
    fn boundary(&self, bases: &[BaseName], now_ms: u64, retention_ms: u64) -> Result<Option<Place>, ArchiveError> {
        let Some(header @ SegmentHeader { base: Some(sealed), .. }) = &self.header else { return Ok(None) };
        let bases = &bases[..bases.partition_point(|base| *base <= sealed.name)];
        let archived_ms = bases.iter().map(|base| base.time_ms).chain([header.time_ms]);
        let oldest_ms = oldest_retained_ms(archived_ms, now_ms, retention_ms);
        self.archive.expiry(bases, oldest_ms, header.expired_before).map(Some)
    }
}

fn reaches_any_engine(entry: &Entry) -> bool {
    let Payload::Data(data) = &entry.payload else { return false };
    data.len() <= MAX_RAISE_BYTES
        && matches!(Command::decode(data), Ok(Command::RaiseLevel { level }) if level >= FeatureLevel::ANY_ENGINE)
}
