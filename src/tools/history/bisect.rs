//! Finds an entry after which a test fails, by a binary search.
//!
//! A machine only runs forward. After a good probe the search continues with the same machine, and after a bad one it
//! returns to a good state that it has saved. The distances halve, so it applies about twice as many entries as the span
//! has.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{Engine, HistoryError, Point, Replay, Span};
use crate::types::Index;

/// The result of [`bisect`].
pub(crate) enum Bisection {
    /// The first state already fails the test.
    FailsAtStart(Index),
    /// The last state still passes it.
    PassesAtEnd(Index),
    /// The replay's state passes the test, and that after its next entry does not.
    Found(Box<Replay>),
}

/// Searches the entries after the state of `replay`. `is_good` must leave the state as it is.
pub(crate) fn bisect<E: From<HistoryError>>(
    engine: &Arc<Engine>,
    span: &Span,
    mut replay: Replay,
    is_good: &mut dyn FnMut(&mut Replay) -> Result<bool, E>,
    progress: &mut dyn FnMut(Index),
) -> Result<Bisection, E> {
    let directory = engine.directory()?;
    let (file, mut saved) = (directory.path().join("good.backup"), None);
    let mut good = replay.index();
    if !is_good(&mut replay)? {
        replay.check(progress)?;
        return Ok(Bisection::FailsAtStart(good));
    }
    replay.advance(Point::Latest, progress)?;
    let mut bad = replay.index();
    if is_good(&mut replay)? {
        replay.check(progress)?;
        return Ok(Bisection::PassesAtEnd(bad));
    }
    // What it would cost to replay from the last base or saved state to the good entry, and to save a state.
    let (mut unsaved_time, mut saving_time) = (Duration::ZERO, Duration::ZERO);
    loop {
        let middle = Index(good.0 + (bad.0 - good.0) / 2);
        let point = Point::Index(middle);
        let base = span.base_before(point);
        if replay.index() > middle || replay.index() < base {
            // Two states might not fit in memory.
            drop(replay);
            replay = match saved.filter(|saved| *saved >= base) {
                Some(_) => Replay::open_saved(engine, span, &file)?,
                None => Replay::open(engine, span, Point::Index(base), progress)?,
            };
            unsaved_time = Duration::ZERO;
        }
        let began = Instant::now();
        replay.advance(point, progress)?;
        unsaved_time += began.elapsed();
        if middle == good {
            return Ok(Bisection::Found(Box::new(replay)));
        }
        if !is_good(&mut replay)? {
            bad = middle;
            continue;
        }
        good = middle;
        if unsaved_time > saving_time {
            let began = Instant::now();
            replay.save(&file, replay.machine().time_ms())?;
            (saved, unsaved_time, saving_time) = (Some(good), Duration::ZERO, began.elapsed());
        }
    }
}
