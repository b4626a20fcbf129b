//! Opens the archive, the backup or the stopped node that a command names.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use clap::Args;

use super::moment::note_unix_time;
use super::summary::{Summary, intact_header};
use super::times::MAX_AHEAD_MS;
use crate::archive::{Archive, Catalog, Location, Place};
use crate::cli::common::output::{Failure, complain};
use crate::cli::common::printable::in_line;
use crate::cli::repair::store::backup::StoppedPeer;
use crate::store::LOG_FILE;
use crate::sys::clock::wall_clock_ms;
use crate::tools::history::{Point, Source, Span, Workspace};
use crate::types::{ClusterId, Index, PeerId};

/// How much of a cluster's ID selects it. Less could be meant as a name.
const MIN_ID_CHARS: usize = 6;

// How to read a source.
#[derive(Debug, Default, Args)]
pub(in crate::cli) struct ReadingFlags {
    /// The cluster, if the source has several: the name of its peers. The start of its ID selects an archive too.
    #[arg(long, value_name = "NAME")]
    peer: Option<String>,
    /// The timeline of an archive. A forced recovery begins a new one. [default: the latest that has the moment]
    #[arg(long, value_name = "N")]
    timeline: Option<u64>,
    /// Continue if the replayed state does not have the hash chain that the cluster recorded.
    #[arg(long)]
    ignore_chain: bool,
}

// The past of a cluster.
#[derive(Debug, Args)]
pub(super) struct SourceArguments {
    /// An archive (a directory or s3://BUCKET/PREFIX), a backup, or the log_dir of a stopped node.
    pub(super) source: PathBuf,
    /// The snapshot_dir of a stopped node. [default: `snapshots` in its log_dir]
    #[arg(long, value_name = "DIR")]
    pub(super) snapshots: Option<PathBuf>,
    #[command(flatten)]
    pub(super) reading: ReadingFlags,
}

/// Whether a source is neither a backup nor a node's directory.
pub(in crate::cli) fn is_archive(source: &Path) -> bool {
    source.to_string_lossy().contains("://") || source.is_dir() && !source.join(LOG_FILE).exists()
}

/// Finds the archives at a location. There is at least one.
pub(in crate::cli) fn find_archives(source: &Path) -> Result<Vec<Archive>, Failure> {
    let location = match source.to_str() {
        Some(text) => {
            text.parse().map_err(|reason| Failure::usage(format!("the archive's location is invalid: {reason}")))?
        }
        None => Location::Directory(source.to_owned()),
    };
    if matches!(&location, Location::Directory(path) if !path.is_dir()) {
        return Err(Failure::absent(format!("there is no directory {location}")));
    }
    let found = Archive::find(&location)?;
    if found.is_empty() {
        return Err(Failure::absent(format!(
            "there is no archive in {location}: name the location of a target, or that of a cluster in it, which `zraft \
             archive status` shows"
        )));
    }
    Ok(found)
}

/// Lists an archive, and finds the name of its cluster's peers in one of the last segments that is intact.
pub(in crate::cli) fn summarize(archive: &Archive) -> Result<(Catalog, Option<String>), Failure> {
    let catalog = Catalog::read(archive)?;
    warn_if_in_future(archive, &catalog);
    let name = intact_header(archive, &catalog).map(|header| in_line(header.peer.as_bytes()));
    Ok((catalog, name))
}

fn warn_if_in_future(archive: &Archive, catalog: &Catalog) {
    if let Some(problem) = time_in_future(catalog, wall_clock_ms()) {
        warn(&format!("{} {problem}", archive.location()));
    }
}

/// Time in a log never goes backwards. After a clock was ahead, all later entries have times that are yet to come.
fn time_in_future(catalog: &Catalog, now_ms: u64) -> Option<String> {
    let segments = catalog.segments.iter().map(|(name, _)| name.time_ms);
    let end_ms = segments.chain(catalog.bases.iter().map(|(name, _)| name.time_ms)).max()?;
    (end_ms > now_ms.saturating_add_signed(MAX_AHEAD_MS)).then(|| {
        format!(
            "ends in the future, at {}: a node's clock was ahead, or this computer's is behind. A time can therefore \
             select a state without the writes that were made by then; use an index or `latest`",
            Point::Time(end_ms)
        )
    })
}

impl SourceArguments {
    /// Opens the source, and selects the entries up to a moment.
    pub(super) fn open(&self, workspace: &Workspace, to: Point) -> Result<(Source, Span), Failure> {
        self.with_span(self.open_source(workspace, to)?, to)
    }

    /// Like [`open`](Self::open), for the state at that moment alone. The span can lack earlier entries.
    pub(super) fn open_moment(&self, workspace: &Workspace, at: Point) -> Result<(Source, Span), Failure> {
        if !is_archive(&self.source) {
            return self.open(workspace, at);
        }
        let archive = self.select(find_archives(&self.source)?, at)?;
        self.with_span(Source::for_moment(archive, at, self.reading.timeline)?, at)
    }

    fn with_span(&self, source: Source, to: Point) -> Result<(Source, Span), Failure> {
        if let Source::Archive(archive, catalog) = &source {
            warn_if_in_future(archive, catalog);
        }
        if self.reading.timeline.is_some() && matches!(source, Source::Backup(_)) {
            return Err(Failure::usage("only an archive has timelines"));
        }
        let span = match (to, self.reading.timeline) {
            (Point::Latest, None) => latest_span(&source),
            (to, timeline) => source.span(to, timeline, warn).map_err(Failure::from),
        };
        note_unix_time(to, span.as_ref().ok());
        let mut span = span?;
        span.checks_chain = !self.reading.ignore_chain;
        Ok((source, span))
    }

    fn open_source(&self, workspace: &Workspace, to: Point) -> Result<Source, Failure> {
        let path = &self.source;
        if is_archive(path) {
            let archive = self.select(find_archives(path)?, to)?;
            let catalog = Catalog::read(&archive)?;
            Ok(Source::Archive(archive, Rc::new(catalog)))
        } else if path.is_dir() {
            let (log_dir, peer, snapshots) = (path.clone(), self.reading.peer.clone(), self.snapshots.clone());
            let file = workspace.directory.join("node.backup");
            StoppedPeer { log_dir, peer, snapshots }.save(&file, None, warn_of_uncommitted)?;
            Ok(Source::Backup(file))
        } else if path.is_file() {
            Ok(Source::Backup(path.clone()))
        } else if path.exists() || path == Path::new("-") {
            Err(Failure::usage("a backup is read more than once, so it cannot come from a pipe: save it as a file"))
        } else if path.to_str().is_some_and(|text| text.parse::<PeerId>().is_ok()) {
            let peer = path.display();
            Err(Failure::usage(format!("the source is not a peer: `zraft archive status {peer}` shows its archive")))
        } else {
            Err(Failure::absent(format!("there is no file or directory {}", path.display())))
        }
    }

    fn select(&self, mut archives: Vec<Archive>, at: Point) -> Result<Archive, Failure> {
        if archives.len() == 1 && self.reading.peer.is_none() {
            return Ok(archives.remove(0));
        }
        let mut summaries = archives.iter().map(Summary::read).collect::<Result<Vec<_>, _>>()?;
        let all = Summary::list(&summaries);
        let Some(wanted) = &self.reading.peer else {
            return Err(Failure::usage(format!(
                "specify one of these archives, or give its name or ID to --peer:{all}"
            )));
        };

        for unknown in summaries.iter().filter(|summary| summary.name().is_none()) {
            warn(&format!("{} is damaged, so the name of its cluster is unknown", unknown.archive.location()));
        }
        let has_name = |summary: &Summary| summary.name() == wanted.split('@').next();
        let is_id = |id: ClusterId| wanted.len() >= MIN_ID_CHARS && id.to_string().starts_with(wanted);
        summaries.retain(|summary| has_name(summary) || summary.archive.cluster().is_some_and(is_id));
        let candidates: Vec<&Summary> =
            if summaries.iter().all(has_name) { Summary::choose(&summaries, at) } else { summaries.iter().collect() };

        match &candidates[..] {
            [] => Err(Failure::absent(format!("--peer selects none of these archives:{all}"))),
            [chosen] => {
                chosen.note_choice(&summaries);
                Ok(chosen.archive.clone())
            }
            several => Err(Failure::usage(format!(
                "--peer matches several clusters: specify one of these archives, or give its ID:{}",
                Summary::list(several.iter().copied())
            ))),
        }
    }
}

/// Selects the entries up to the end of a source. An earlier state must not pass for the latest.
pub(super) fn latest_span(source: &Source) -> Result<Span, Failure> {
    let span = source.span(Point::Latest, None, warn)?;
    let Some(Place { timeline, index }) = span.cut_off() else { return Ok(span) };
    Err(Failure::failed(format!(
        "the archive ends at entry {index} of timeline {timeline}, but can only be replayed up to entry {0}: `zraft \
         archive verify` tells whether objects were lost. To use what is left, give {0} as the moment",
        span.last
    )))
}

/// A bisection opens the same base several times.
fn warn(problem: &str) {
    thread_local!(static LAST: RefCell<String> = RefCell::default());
    if LAST.replace(problem.to_owned()) != problem {
        complain(format_args!("warning: {problem}"));
    }
}

fn warn_of_uncommitted(committed: Index, end: Index) {
    if end > committed {
        complain(format_args!(
            "note: when the node stopped, it had not recorded that entries {} to {end} were committed",
            committed.next()
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::BaseName;

    #[test]
    fn an_archive_that_ends_in_the_future_is_noticed() {
        let base = |time_ms| (BaseName { place: Place::default(), time_ms, made_ms: 0 }, 0);
        let catalog = Catalog { bases: vec![base(0), base(86_400_000)], ..Catalog::default() };
        assert!(time_in_future(&catalog, 1_000).unwrap().contains("in the future, at 1970-01-02"));
        assert_eq!(time_in_future(&catalog, 86_399_000), None, "clocks differ a little");
    }
}
