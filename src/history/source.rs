//! Where a past comes from, and which part of it a command needs.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use bytes::Bytes;

use super::{HistoryError, Point};
use crate::archive::{Archive, BaseName, Catalog, ComponentName, Place, Segment, Window};
use crate::machine::{Budget, Rulings};
use crate::raft::Entry;
use crate::store::{BackupError, BackupHeader, BackupPart, BackupReader};
use crate::types::{ClusterId, HashChain, Index};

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

/// Entries, with all that it takes to apply and check them.
pub(super) struct Piece {
    pub(super) components: Vec<Bytes>,
    pub(super) entries: Vec<Entry>,
    pub(super) rulings: Rulings,
    /// The hash chain at the last entry.
    pub(super) chain: Option<HashChain>,
}

pub(super) type Pieces = Box<dyn Iterator<Item = Result<Piece, HistoryError>>>;

impl Source {
    /// Selects the entries that lead to a moment. If several timelines have it, the latest is used.
    pub(crate) fn span(&self, to: Point, timeline: Option<u64>, warn: fn(&str)) -> Result<Span, HistoryError> {
        let (window, last) = match self {
            Self::Archive(_, catalog) => window_of(catalog, to, timeline).map(|it| (Some(it.clone()), it.last))?,
            Self::Backup(path) => (None, OpenBackup::of_file(path)?.header.position.index),
        };
        if matches!(to, Point::Index(index) if index > last) {
            return Err(HistoryError::NotCovered(format!("there is no {to}: the source ends at entry {last}")));
        }
        Ok(Span { source: self.clone(), window, last, to, checks_chain: true, warn })
    }

    /// Entries of the cluster with their times, or with earlier times. The highest of each timeline is among them.
    pub(crate) fn known_entries(&self) -> Result<Vec<(Index, u64)>, HistoryError> {
        Ok(match self {
            Self::Archive(_, catalog) => {
                let ends = catalog.segments.chunk_by(|(one, _), (other, _)| one.last.timeline == other.last.timeline);
                let ends = ends.filter_map(<[_]>::last).map(|(name, _)| (name.last.index, name.time_ms));
                let last_base = catalog.bases.last().map(|(name, _)| (name.place.index, name.time_ms));
                ends.chain(last_base).collect()
            }
            Self::Backup(path) => {
                let BackupHeader { position, made_ms, .. } = OpenBackup::of_file(path)?.header;
                vec![(position.index, made_ms)]
            }
        })
    }
}

fn window_of(catalog: &Catalog, to: Point, timeline: Option<u64>) -> Result<Window, HistoryError> {
    let windows = catalog.windows();
    let has = |window: &&Window| {
        let first = window.first();
        // Nothing has happened between the last entry and a later time, unless the archive continues after a gap.
        let end = Place { index: window.last, ..first.place };
        let continues = catalog.end().is_some_and(|last| last > end);
        let is_past_end = to.is_after(window.last, window.last_time_ms) && (continues || matches!(to, Point::Index(_)));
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
            let components = components.collect::<Result<_, _>>()?;
            let Segment { header, entries } = segment;
            let rulings = Rulings { budget: Budget::Unlimited, rulings: header.rulings };
            Ok(Piece { components, entries, rulings, chain: header.chain })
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
        // Entries that the cluster has applied need no limit. A stopped node can also have one that never ends.
        let budget = if header.chain.is_some() { Budget::Unlimited } else { Budget::Relaxed };
        let mut next_piece = move || {
            let mut components = Vec::new();
            while let Some(part) = next.take().map_or_else(|| reader.next(), |part| Ok(Some(part)))? {
                match part {
                    BackupPart::Component(component) => components.push(component),
                    BackupPart::Entries(entries) => {
                        let is_last = entries.last().is_some_and(|last| last.index == header.position.index);
                        let chain = header.chain.filter(|_| is_last);
                        let rulings = Rulings { budget, rulings: header.rulings.clone() };
                        return Ok(Some(Piece { components, entries, rulings, chain }));
                    }
                    BackupPart::Header(_) | BackupPart::Snapshot(_) | BackupPart::State(_) | BackupPart::End => {}
                }
            }
            Ok::<_, BackupError>(None)
        };
        Box::new(std::iter::from_fn(move || {
            next_piece().map_err(|it| HistoryError::from(it).in_backup(&name)).transpose()
        }))
    }
}
