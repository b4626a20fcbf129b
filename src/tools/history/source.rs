//! Where a past comes from, and which part of it a command needs.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use bytes::Bytes;

use super::{HistoryError, Point};
use crate::archive::{Archive, BaseName, Catalog, ComponentName, Place, Segment, Window};
use crate::machine::Budget;
use crate::raft::Payload;
use crate::server::workers::restoration::piece::Piece;
use crate::store::{BackupError, BackupHeader, BackupPart, BackupReader};
use crate::types::{ClusterId, Index};

const READ_BYTES: u64 = 256 << 10;

/// The history of a cluster.
#[derive(Clone)]
pub(crate) enum Source {
    Archive(Archive, Rc<Catalog>),
    /// The path of a backup. Its moments are those from its snapshot on.
    Backup(PathBuf),
}

/// Consecutive entries of a source, with the states from which they can be replayed.
#[derive(Clone)]
pub(crate) struct Span {
    source: Source,
    /// `None` for a backup.
    window: Option<Window>,
    /// The last entry.
    pub(crate) last: Index,
    /// The moment at which the command ends, which can be before that entry.
    pub(crate) to: Point,
    /// Whether a replay fails if it does not reach a recorded hash chain.
    pub(crate) checks_chain: bool,
    /// A corrected build, which takes over the snapshot that a replay begins with.
    pub(super) successor: Option<Bytes>,
    /// Reports a problem that a replay can work around.
    pub(super) warn: fn(&str),
}

/// A backup that is being read.
pub(super) struct OpenBackup {
    pub(super) name: String,
    pub(super) header: BackupHeader,
    pub(super) reader: BackupReader<Chunks>,
}

type Chunks = Box<dyn FnMut() -> Result<Option<Bytes>, String>>;

/// Entries, each piece with the components that its upgrades introduce.
pub(super) type Pieces = Box<dyn Iterator<Item = Result<(Vec<Bytes>, Piece), HistoryError>>>;

impl Source {
    /// Lists only as much of an archive as the state at a moment needs.
    pub(crate) fn for_moment(archive: Archive, at: Point, timeline: Option<u64>) -> Result<Self, HistoryError> {
        let mut catalog = Catalog::read_from(&archive, &|base| at.covers(base.place.index, base.time_ms))?;
        // The error describes all that the archive has.
        if catalog.is_partial && window_of(&catalog, at, timeline).is_err() {
            catalog = Catalog::read(&archive)?;
        }
        Ok(Self::Archive(archive, Rc::new(catalog)))
    }

    /// Selects the entries that lead to a moment. If several timelines have it, the latest is used.
    pub(crate) fn span(&self, to: Point, timeline: Option<u64>, warn: fn(&str)) -> Result<Span, HistoryError> {
        let (window, last) = match self {
            Self::Archive(_, catalog) => window_of(catalog, to, timeline).map(|it| (Some(it.clone()), it.last))?,
            Self::Backup(path) => (None, OpenBackup::of_file(path)?.header.position.index),
        };
        if matches!(to, Point::Index(index) if index > last) {
            return Err(HistoryError::NotCovered(format!("there is no {to}: the source ends at entry {last}")));
        }
        let span = Span { source: self.clone(), window, last, to, checks_chain: true, successor: None, warn };
        if let Some(window) = &span.window
            && to.is_after(last, window.last_time_ms)
            && span.cut_off().is_some()
        {
            let timeline = window.first().place.timeline;
            warn(&format!(
                "timeline {timeline} ends before {to}, with entry {last} of {}; a forced recovery followed, so its last \
                 writes may not have been archived",
                Point::Time(window.last_time_ms)
            ));
        }
        Ok(span)
    }

    /// Entries of the cluster with their times, or with earlier times. The highest of each timeline is among them.
    pub(crate) fn known_entries(&self) -> Result<Vec<(Index, u64)>, HistoryError> {
        Ok(match self {
            Self::Archive(_, catalog) => {
                let ends = catalog.segments.chunk_by(|(one, _), (other, _)| one.last.timeline == other.last.timeline);
                let ends = ends.filter_map(<[_]>::last).map(|(name, _)| (name.last.index, name.time_ms));
                let last_base = catalog.bases.last().map(|(name, _)| (name.place.index, name.time_ms));
                let head = catalog.head.iter().map(|name| (name.last.index, name.time_ms));
                ends.chain(last_base).chain(head).collect()
            }
            Self::Backup(path) => {
                let BackupHeader { position, made_ms, .. } = OpenBackup::of_file(path)?.header;
                vec![(position.index, made_ms)]
            }
        })
    }

    /// The time of the last readable entry of a backup that continues after `index`. Its header does not tell.
    pub(crate) fn last_time_of_backup(&self, index: Index) -> Result<Option<u64>, HistoryError> {
        let Self::Backup(path) = self else { return Ok(None) };
        let backup = OpenBackup::of_file(path)?;
        if backup.header.position.index <= index {
            return Ok(None);
        }
        let pieces = backup.into_pieces(None).map_while(Result::ok);
        Ok(pieces.filter_map(|(_, piece)| piece.entries.back().map(|entry| entry.time_ms)).last())
    }
}

fn window_of(catalog: &Catalog, to: Point, timeline: Option<u64>) -> Result<Window, HistoryError> {
    let windows = catalog.windows();
    let has = |window: &&Window| {
        let first = window.first();
        // Nothing has happened between the last entry and a later time, unless the timeline continues after a gap, or
        // another has begun by then.
        let end = Place { index: window.last, ..first.place };
        let continues = |(place, time_ms): (Place, u64)| {
            place > end && (place.timeline == end.timeline || timeline.is_none() && to.covers(place.index, time_ms))
        };
        let segments = catalog.segments.iter().map(|(name, _)| name).chain(&catalog.head);
        let bases = catalog.bases.iter().map(|(name, _)| (name.place, name.time_ms));
        let mut known = segments.map(|name| (name.last, name.time_ms)).chain(bases);
        let is_past_end =
            to.is_after(window.last, window.last_time_ms) && (matches!(to, Point::Index(_)) || known.any(continues));
        to.covers(first.place.index, first.time_ms) && !is_past_end
    };
    let is_selected = |window: &&Window| timeline.is_none_or(|timeline| window.first().place.timeline == timeline);
    if let Some(window) = windows.iter().rev().filter(is_selected).find(has) {
        return Ok(window.clone());
    }
    /// An archive can have very many gaps.
    const MAX_SHOWN: usize = 8;
    let describe = |window: &Window| {
        let (first, Window { last, last_time_ms, .. }) = (window.first(), window);
        let (Place { timeline, index }, from, to) =
            (first.place, Point::Time(first.time_ms), Point::Time(*last_time_ms));
        format!("\n  entries {index} to {last} of timeline {timeline}, from {from} to {to}")
    };
    let shown: String = windows[windows.len().saturating_sub(MAX_SHOWN)..].iter().map(describe).collect();
    let of_timeline = timeline.map(|timeline| format!(" in timeline {timeline}")).unwrap_or_default();
    Err(HistoryError::NotCovered(match windows.len() {
        0 => "the archive has no base yet, so nothing can be restored from it".to_owned(),
        1..=MAX_SHOWN => format!("the archive does not have {to}{of_timeline}. It has:{shown}"),
        _ => {
            format!("the archive does not have {to}{of_timeline}; `zraft archive list` shows all. It ends with:{shown}")
        }
    }))
}

impl Span {
    /// The span with the bases that its listing has left out, instead of its own. `None` if there are none.
    pub(super) fn widened(&self) -> Result<Option<Self>, HistoryError> {
        let (Source::Archive(archive, catalog), Some(window)) = (&self.source, &self.window) else { return Ok(None) };
        if !catalog.is_partial {
            return Ok(None);
        }
        let catalog = Rc::new(Catalog::read(archive)?);
        let is_wider = |wider: &Window| wider.bases[1..].contains(&window.first()) && wider.last >= self.last;
        Ok(catalog.windows().into_iter().find(is_wider).map(|mut wider| {
            wider.bases.retain(|base| *base < window.first());
            Self {
                source: Source::Archive(archive.clone(), catalog),
                last: wider.last,
                window: Some(wider),
                ..self.clone()
            }
        }))
    }

    /// The end of the archive, if the span does not reach it.
    pub(crate) fn cut_off(&self) -> Option<Place> {
        let (Source::Archive(_, catalog), Some(window)) = (&self.source, &self.window) else { return None };
        Some(catalog.end()?).filter(|end| *end > Place { index: window.last, ..window.first().place })
    }

    /// Whether the archive has earlier windows.
    pub(crate) fn follows_gap(&self) -> bool {
        let (Source::Archive(_, catalog), Some(window)) = (&self.source, &self.window) else { return false };
        catalog.bases.first().is_some_and(|(first, _)| *first != window.first())
    }

    /// The entry of the last base that a moment covers, or else of the first base. Zero for a backup.
    pub(super) fn base_before(&self, point: Point) -> Index {
        self.bases(point).last().map_or(Index::ZERO, |base| base.place.index)
    }

    /// The bases that a moment covers, or else the first one. None for a backup.
    fn bases(&self, point: Point) -> &[BaseName] {
        let Some(Window { bases, .. }) = &self.window else { return &[] };
        let is_covered = |base: &BaseName| [point, self.to].iter().all(|it| it.covers(base.place.index, base.time_ms));
        &bases[..bases.partition_point(is_covered).max(1)]
    }

    /// Opens the backups from which a moment can be reached, the best first. A base without a seal is the last resort.
    pub(super) fn backups(&self, point: Point) -> Box<dyn Iterator<Item = Result<OpenBackup, HistoryError>> + '_> {
        let (archive, catalog) = match &self.source {
            Source::Archive(archive, catalog) => (archive, catalog),
            Source::Backup(path) => return Box::new(std::iter::once_with(|| OpenBackup::of_file(path))),
        };
        let open = move |(position, base): (usize, &BaseName)| {
            let (sealed, name) = (catalog.seal_of(archive, base)?, archive.base_url(base));
            match sealed {
                None if position > 0 => return Ok(None),
                None => (self.warn)(&format!("no segment seals {name}, and there is no earlier base")),
                Some(_) => {}
            }
            let mut download = archive.base(base, sealed)?;
            let chunks = move || download.next().transpose().map_err(|error| error.to_string());
            let backup = OpenBackup::new(name, Box::new(chunks))?;
            base.check(&backup.header, None).map_err(|error| HistoryError::from(error).in_backup(&backup.name))?;
            Ok(Some(backup))
        };
        Box::new(self.bases(point).iter().enumerate().rev().filter_map(move |base| open(base).transpose()))
    }

    /// The entries that propose an upgrade, oldest first. Some can be later than [`to`](Self::to).
    pub(super) fn upgrades(&self) -> Result<Vec<Index>, HistoryError> {
        if let (Source::Archive(archive, _), Some(window)) = (&self.source, &self.window) {
            let first = window.first().place;
            let is_inside = |place: &Place| first < *place && *place <= Place { index: self.last, ..first };
            return Ok(archive.upgrades()?.into_iter().filter(is_inside).map(|place| place.index).collect());
        }
        let backup = self.backups(Point::Latest).next().transpose()?;
        let mut found = Vec::new();
        for piece in backup.into_iter().flat_map(|backup| backup.into_pieces(None)) {
            let upgrades = piece?.1.entries.into_iter().filter(|entry| matches!(entry.payload, Payload::Upgrade(_)));
            found.extend(upgrades.map(|entry| entry.index));
        }
        Ok(found)
    }

    /// Whether the entries in a base come before the span. Those of a backup are the span.
    pub(super) fn begins_at_base(&self) -> bool {
        self.window.is_some()
    }

    /// The entries after one of the span. The first piece can begin earlier.
    pub(super) fn after(&self, cluster: ClusterId, index: Index) -> Result<Pieces, HistoryError> {
        let (Source::Archive(archive, catalog), Some(window)) = (&self.source, &self.window) else {
            let backup = self.backups(Point::Latest).next().filter(|_| index < self.last).transpose()?;
            return Ok(Box::new(backup.into_iter().flat_map(|backup| backup.into_pieces(None))));
        };
        let names = catalog.segments_after(Place { index, ..window.first().place });
        let (segments, archive) = (archive.segments(names), archive.clone());
        Ok(Box::new(segments.map(move |(name, segment)| {
            let segment = segment?;
            archive.check_cluster(&name, &segment, cluster)?;
            let upgrades = segment.upgrades().filter(|(place, _)| place.index > index);
            let components = upgrades.map(|(place, digest)| archive.component(&ComponentName { place, digest }));
            let components = components.collect::<Result<Vec<_>, _>>()?;
            let Segment { header, entries } = segment;
            Ok((components, Piece::of_segment(entries, header.notes, header.chain)))
        })))
    }
}

impl OpenBackup {
    pub(super) fn of_file(path: &Path) -> Result<Self, HistoryError> {
        let name = path.display().to_string();
        let unreadable =
            |error: std::io::Error| HistoryError::from(BackupError::Source(error.to_string())).in_backup(&name);
        let file = File::open(path).map_err(unreadable)?;
        let chunks = move || {
            let mut chunk = Vec::new();
            (&file).take(READ_BYTES).read_to_end(&mut chunk).map_err(|error| error.to_string())?;
            Ok((!chunk.is_empty()).then(|| chunk.into()))
        };
        Self::new(name, Box::new(chunks))
    }

    fn new(name: String, chunks: Chunks) -> Result<Self, HistoryError> {
        let mut reader = BackupReader::new(chunks);
        let header = reader.header().map_err(|error| HistoryError::from(error).in_backup(&name))?;
        Ok(Self { name, header, reader })
    }

    /// The rest of the backup's log, beginning with a part that was already read.
    pub(super) fn into_pieces(self, mut next: Option<BackupPart>) -> Pieces {
        let Self { name, header, mut reader } = self;
        let mut ready = Vec::<Piece>::new().into_iter();
        let mut next_piece = move || {
            let mut components = Vec::new();
            while ready.as_slice().is_empty()
                && let Some(part) = next.take().map_or_else(|| reader.next(), |part| Ok(Some(part)))?
            {
                match part {
                    BackupPart::Component(component) => components.push(component),
                    BackupPart::Entries(entries) => {
                        ready = Piece::of_backup(&header, entries, Budget::Relaxed).into_iter();
                    }
                    BackupPart::Header(_) | BackupPart::Snapshot(_) | BackupPart::State(_) | BackupPart::End => {}
                }
            }
            Ok::<_, BackupError>(ready.next().map(|piece| (components, piece)))
        };
        Box::new(std::iter::from_fn(move || {
            next_piece().map_err(|it| HistoryError::from(it).in_backup(&name)).transpose()
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::SegmentName;
    use crate::types::Digest;

    #[test]
    fn a_time_after_a_timeline_is_its_last_entry_but_a_time_in_a_gap_is_none() {
        let place = |timeline, index| Place { timeline, index: Index(index) };
        let base = |place, time_ms| (BaseName { place, time_ms, made_ms: time_ms }, 0);
        let segment = |after, last, time_ms| {
            (SegmentName { last, sequence: 0, after: Index(after), time_ms, seal: Digest::of(b"") }, 0)
        };
        let catalog = Catalog {
            bases: vec![base(place(1, 1), 10), base(place(1, 8), 30), base(place(2, 12), 60)],
            segments: vec![segment(1, place(1, 5), 20), segment(8, place(1, 9), 40), segment(9, place(2, 11), 50)],
            ..Catalog::default()
        };
        let last = |time_ms, timeline| window_of(&catalog, Point::Time(time_ms), timeline).ok().map(|it| it.last.0);
        assert_eq!([25, 45, 55, 65].map(|time_ms| last(time_ms, Some(1))), [None, Some(9), Some(9), Some(9)]);
        assert_eq!([25, 45, 55, 65].map(|time_ms| last(time_ms, None)), [None, Some(9), None, Some(12)]);
    }
}
