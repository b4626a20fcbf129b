//! Finds where the component of a cluster last changed.

use std::sync::Arc;

use super::{Engine, HistoryError, Point, Replay, Span};
use crate::machine::Outcome;
use crate::types::Index;

/// The last upgrade of a span that succeeded. The log also has those that were refused, and only a replay tells them
/// apart.
pub(crate) fn last_upgrade(
    engine: &Arc<Engine>,
    span: &Span,
    progress: &mut dyn FnMut(Index),
) -> Result<Option<Index>, HistoryError> {
    let mut proposed = span.upgrades()?;
    while let Some(&last) = proposed.last() {
        // One replay serves all upgrades after the same base.
        let base = span.base_before(Point::Index(last.prev()));
        let mut replay = Replay::open(engine, span, Point::Index(base), progress)?;
        let mut found = None;
        for index in proposed.split_off(proposed.partition_point(|index| *index <= base && *index < last)) {
            replay.advance(Point::Index(index.prev()), progress)?;
            if replay.peek()?.is_some() && matches!(replay.apply_next()?.outcome, Outcome::Upgraded { .. }) {
                found = Some(replay.index());
            }
        }
        if found.is_some() {
            return Ok(found);
        }
    }
    Ok(None)
}
