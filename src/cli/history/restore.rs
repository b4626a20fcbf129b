//! `zraft create --at`. The moment is replayed here, so the nodes restore an ordinary backup of it.

use std::path::PathBuf;

use super::moment::{Moment, state_at_end};
use super::source::{ReadingFlags, SourceArguments};
use super::workspace;
use crate::cli::common::output::{Failure, complain};
use crate::machine::issued_at_most;
use crate::sys::clock::wall_clock_ms;
use crate::tools::history::Point;
use crate::types::Index;

/// The state of a new cluster.
pub(in crate::cli) struct Restored {
    pub(in crate::cli) moment: Moment,
    /// Its own entries are above this index.
    pub(in crate::cli) continues_after: Index,
}

/// Saves a moment as a temporary backup for a new cluster, and passes its path to `create`.
pub(in crate::cli) fn with_moment<T: Send + 'static>(
    source: PathBuf,
    at: Point,
    reading: ReadingFlags,
    create: impl FnOnce(PathBuf) -> Result<T, Failure> + Send + 'static,
) -> Result<(T, Restored), Failure> {
    let directory = workspace::private_directory()?;
    let (file, restored) = workspace::run(directory.path(), move |workspace| {
        let (source, span) = SourceArguments { source, snapshots: None, reading }.open_moment(workspace, at)?;
        let mut replay = state_at_end(workspace, &span)?;
        let moment = Moment::of(&replay);
        complain(format_args!("restoring {moment}"));

        let now_ms = wall_clock_ms();
        let known = source.known_entries()?.into_iter();
        let unused = known.map(|(index, time_ms)| Index(issued_at_most(index.0, time_ms, now_ms)));
        let continues_after = unused.fold(moment.index, Index::max);
        replay.machine_mut().detach(continues_after);

        let file = workspace.directory.join("moment.backup");
        replay.save(&file, now_ms)?;
        Ok((file, Restored { moment, continues_after }))
    })?;
    let interrupted = Failure::unfinished("interrupted: `zraft list` shows whether the cluster was created");
    Ok((workspace::until_signal(move || create(file), interrupted)?, restored))
}
