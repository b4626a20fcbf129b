//! The names of snapshot files, `snapshot_dir/<incarnation>/<index>-<term>.snap`.

use std::path::{Path, PathBuf};

use crate::store::peer_dir;
use crate::types::{Incarnation, Index, LogPosition, Term};

const SUFFIX: &str = ".snap";

/// The path of a peer's own snapshot.
pub(in crate::store) fn path_in(root: &Path, incarnation: Incarnation, position: LogPosition) -> PathBuf {
    peer_dir::path_in(root, incarnation).join(file_name(position))
}

pub(in crate::store) fn file_name(position: LogPosition) -> String {
    format!("{}-{}{SUFFIX}", position.index, position.term)
}

/// The position of a snapshot file; `None` if the name is not that of a snapshot.
pub(in crate::store) fn position_of(name: &str) -> Option<LogPosition> {
    let (index, term) = name.strip_suffix(SUFFIX)?.split_once('-')?;
    let position = LogPosition::new(Term(term.parse().ok()?), Index(index.parse().ok()?));
    (file_name(position) == name).then_some(position)
}
