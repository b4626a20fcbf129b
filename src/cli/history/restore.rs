//! Prepares the state for `zraft create --at` and `zraft restore`. The moment is replayed here, so the nodes restore an
//! ordinary backup of it. A corrected build takes over the state here too.

use std::path::PathBuf;

use bytes::Bytes;

use super::moment::{Moment, check_end, progress};
use super::source::{ReadingFlags, SourceArguments};
use super::workspace;
use crate::cli::common::output::{Failure, complain};
use crate::cli::common::progress::Progress;
use crate::client::Client;
use crate::feature_level::FeatureLevel;
use crate::machine::issued_at_most;
use crate::server::workers::restoration::machine::advice_for;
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
    create: impl FnOnce(PathBuf) -> Result<T, Failure> + Send + 'static,
) -> Result<(T, Restored), Failure> {
    let directory = workspace::private_directory()?;
    let (file, restored) = workspace::run(directory.path(), move |workspace| {
        let replayed = Replayed::open(workspace, source, at, reading, corrected.as_ref())?;
        complain(format_args!("restoring {}", Moment::of(&replayed.replay)));
        replayed.save(workspace, supported)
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
    ) -> Result<(PathBuf, Restored), Failure> {
        let moment = Moment::of(&self.replay);
        let now_ms = wall_clock_ms();
        let known = self.source.known_entries()?.into_iter();
        let unused = known.map(|(index, time_ms)| Index(issued_at_most(index.0, time_ms, now_ms)));
        let continues_after = unused.fold(moment.index, Index::max);
        let reattach = self.replay.machine().reattachment();
        self.replay.machine_mut().detach(continues_after, supported);

        let file = workspace.directory.join("moment.backup");
        self.replay.save(&file, now_ms)?;

        reattach(self.replay.machine_mut());
        let mut progress = Progress::begin();
        let mut show = |index| progress.show(|| format!("checking the entries after the moment, at entry {index}"));
        let later_requests = self.replay.later_requests(&mut show)?;
        Ok((file, Restored { moment, continues_after, later_requests }))
    }
}
