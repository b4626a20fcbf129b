//! Prepares the state for `zraft create --at` and `zraft restore`. The moment is replayed here, so the nodes restore an
//! ordinary backup of it. A corrected build takes over the state here too.

use std::path::PathBuf;

use bytes::Bytes;

use super::moment::{Moment, check_end, progress};
use super::source::{ReadingFlags, SourceArguments};
use super::workspace;
use crate::cli::common::output::{Failure, complain};
use crate::cli::common::progress::Progress;
use crate::cli::common::units::utc;
use crate::cli::operate::backup::reset_time::reset_time;
use crate::client::Client;
use crate::feature_level::FeatureLevel;
use crate::machine::{PLAUSIBLE_MS, issued_at_most, issued_while_ahead};
use crate::server::workers::restoration::machine::advice_for;
use crate::service::MAX_ID;
use crate::sys::clock::wall_clock_ms;
use crate::tools::history::{HistoryError, LaterRequests, Point, Replay, Source, Workspace};
use crate::types::{Index, PeerId};

/// The state of a new cluster.
pub(in crate::cli) struct Restored {
    pub(in crate::cli) moment: Moment,
    /// Its own entries are above this index.
    pub(in crate::cli) continues_after: Index,
    /// `None` if the component makes no requests.
    pub(in crate::cli) later_requests: Option<LaterRequests>,
}

/// The original cluster at a moment.
pub(in crate::cli) struct Replayed {
    source: Source,
    pub(in crate::cli) replay: Replay,
}

/// Saves a moment as a temporary backup for a new cluster, and passes its path to `create`.
pub(in crate::cli) fn with_moment<T: Send + 'static>(
    source: PathBuf,
    at: Point,
    reading: ReadingFlags,
    corrected: Option<Bytes>,
    supported: FeatureLevel,
    resets_time: bool,
    create: impl FnOnce(PathBuf) -> Result<T, Failure> + Send + 'static,
) -> Result<(T, Restored), Failure> {
    let directory = workspace::private_directory()?;
    let (file, restored) = workspace::run(directory.path(), move |workspace| {
        let replayed = Replayed::open(workspace, source, at, reading, corrected.as_ref())?;
        complain(format_args!("restoring {}", Moment::of(&replayed.replay)));
        replayed.save(workspace, supported, resets_time)
    })?;
    let interrupted = Failure::unfinished("interrupted: `zraft list` shows whether the cluster was created");
    Ok((workspace::until_signal(move || create(file), interrupted)?, restored))
}

/// The highest feature level that the nodes of all these peers are known to support.
pub(in crate::cli) async fn supported_level(client: &Client, peers: &[PeerId]) -> FeatureLevel {
    let mut level = FeatureLevel::NEWEST;
    for peer in peers {
        let reported = match client.report(peer.node()).await {
            Ok(report) => report.feature_level,
            Err(error) => {
                complain(format_args!(
                    "warning: the version of {peer} is unknown ({error}), so `zraft status` will not remind you that \
                     the restored cluster has no archive: turn it on with `zraft archive on`"
                ));
                None
            }
        };
        level = level.min(reported.unwrap_or(FeatureLevel::FIRST));
    }
    level
}

impl Replayed {
    pub(in crate::cli) fn open(
        workspace: &Workspace,
        source: PathBuf,
        at: Point,
        reading: ReadingFlags,
        corrected: Option<&Bytes>,
    ) -> Result<Self, Failure> {
        let (source, span) = SourceArguments { source, snapshots: None, reading }.open_moment(workspace, at)?;
        let opened = match corrected {
            Some(build) => Replay::open_corrected(&workspace.engine, &span, build, &mut progress(&span)),
            None => Replay::open(&workspace.engine, &span, span.to, &mut progress(&span)),
        };
        let replay = opened.map_err(|error| match &error {
            HistoryError::Start(cause) if let Some(advice) = advice_for(cause) => {
                Failure::from(error).with_advice(advice)
            }
            _ => error.into(),
        })?;
        check_end(&replay, &span)?;
        Ok(Self { source, replay })
    }

    /// Writes the backup for a new cluster whose nodes support this level, and returns its path. Fails if the next
    /// recorded hash chain contradicts its state.
    pub(in crate::cli) fn save(
        mut self,
        workspace: &Workspace,
        supported: FeatureLevel,
        resets_time: bool,
    ) -> Result<(PathBuf, Restored), Failure> {
        let moment = Moment::of(&self.replay);
        let now_ms = wall_clock_ms();
        if now_ms >= PLAUSIBLE_MS.end || resets_time && now_ms < PLAUSIBLE_MS.start {
            return Err(Failure::failed(format!("this computer's clock shows {}: set it", utc(now_ms))));
        }

        let continues_after = self.last_issued(moment, now_ms)?;
        let reattach = self.replay.machine().reattachment();
        self.replay.machine_mut().detach(continues_after, supported);
        if self.replay.machine().has_used_up_ids().map_err(|fault| Failure::failed(fault.to_string()))? {
            complain(format_args!(
                "warning: calls that take an ID will fail, because IDs must keep rising, and the original's IDs or \
                 indexes may have reached the largest one, {MAX_ID}: only a backup from before that has IDs left"
            ));
        }

        let file = workspace.directory.join("moment.backup");
        self.replay.save(&file, now_ms)?;

        reattach(self.replay.machine_mut());
        let mut progress = Progress::begin();
        let mut show = |index| progress.show(|| format!("checking the entries after the moment, at entry {index}"));
        let later_requests = self.replay.later_requests(&mut show)?;

        let file = if resets_time && moment.time_ms > now_ms { save_at_present(workspace, file)? } else { file };
        Ok((file, Restored { moment, continues_after, later_requests }))
    }

    /// The highest index or ID that the original can have issued by now.
    fn last_issued(&self, moment: Moment, now_ms: u64) -> Result<Index, Failure> {
        // The time may have got ahead only after the moment.
        let last_ms = self.source.last_time_of_backup(moment.index)?.unwrap_or(moment.time_ms);
        let issued = |(index, known_ms): (Index, u64)| {
            // A backup has the clock's time of its creation, and an archive only the times of its entries.
            let ahead = if matches!(self.source, Source::Backup(_)) {
                issued_while_ahead(moment.time_ms, known_ms, now_ms).max(issued_while_ahead(last_ms, known_ms, now_ms))
            } else {
                let time_ms = moment.time_ms.max(known_ms);
                issued_while_ahead(time_ms, time_ms, now_ms)
            };
            Index(issued_at_most(index.0, known_ms, now_ms).max(ahead))
        };
        Ok(self.source.known_entries()?.into_iter().map(issued).fold(moment.index, Index::max))
    }
}

/// Replaces a backup by one whose time is the clock's, and returns its path. This takes a second replay, since the first
/// has to check the unchanged state against the entries that follow it.
fn save_at_present(workspace: &Workspace, file: PathBuf) -> Result<PathBuf, Failure> {
    let mut replay = Replayed::open(workspace, file.clone(), Point::Latest, ReadingFlags::default(), None)?.replay;
    // If this fails, the file is removed with the workspace.
    let _ = std::fs::remove_file(file);

    let now_ms = wall_clock_ms();
    reset_time(replay.machine_mut(), now_ms)?;
    let present = workspace.directory.join("present.backup");
    replay.save(&present, now_ms)?;
    Ok(present)
}
