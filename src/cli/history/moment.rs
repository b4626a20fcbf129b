//! Reaches a moment, and says which entry that is.

use std::fmt;

use serde_json::{Value, json};

use super::times::parse_moment;
use crate::cli::common::output::{Failure, complain};
use crate::cli::common::progress::Progress;
use crate::cli::common::units::utc;
use crate::tools::history::{Point, Replay, Span, Workspace, last_upgrade};
use crate::types::{HashChain, Index};

/// The last entry that a state has.
#[derive(Clone, Copy, Debug)]
pub(in crate::cli) struct Moment {
    pub(super) index: Index,
    pub(super) time_ms: u64,
    chain: HashChain,
}

impl Moment {
    pub(super) fn of(replay: &Replay) -> Self {
        Self { index: replay.index(), time_ms: replay.machine().time_ms(), chain: replay.machine().chain() }
    }

    pub(in crate::cli) fn to_json(self) -> Value {
        json!({ "index": self.index.0, "time": utc(self.time_ms), "chain": self.chain.to_string() })
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "entry {} of {}, with the hash chain {}", self.index, utc(self.time_ms), self.chain)
    }
}

/// Where a range begins.
#[derive(Clone, Copy, Debug)]
pub(super) enum Start {
    At(Point),
    LastUpgrade,
}

impl Start {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        if text.eq_ignore_ascii_case("last-upgrade") { Ok(Self::LastUpgrade) } else { parse_moment(text).map(Self::At) }
    }

    /// The moment, if it does not depend on the source.
    pub(super) fn point(self) -> Option<Point> {
        match self {
            Self::At(point) => Some(point),
            Self::LastUpgrade => None,
        }
    }

    /// Finds the moment in a span. `None` is the earliest.
    pub(super) fn resolve(self, workspace: &Workspace, span: &Span) -> Result<Option<Point>, Failure> {
        if let Self::At(point) = self {
            note_unix_time(point, Some(span));
            return Ok(Some(point));
        }
        let found = last_upgrade(&workspace.engine, span, &mut progress(span))?;
        match found {
            Some(index) => complain(format_args!("note: the last upgrade was entry {index}")),
            None => complain("note: the range has no upgrade, so it begins at the earliest entry"),
        }
        Ok(found.map(Point::Index))
    }
}

/// Says how to write a Unix time, if an index looks like one, and is far from those of the span.
pub(super) fn note_unix_time(point: Point, span: Option<&Span>) {
    let Point::Index(Index(number)) = point else { return };
    let seconds = match number.checked_ilog10() {
        digits if span.is_some_and(|span| span.last.0.checked_ilog10() == digits) => return,
        Some(9) => number.to_string(),
        Some(12) => format!("{}.{:03}", number / 1_000, number % 1_000),
        _ => return,
    };
    complain(format_args!("note: {number} is taken as an entry's index; write a Unix time as @{seconds}"));
}

/// Returns a function that shows how far a replay has come.
pub(super) fn progress(span: &Span) -> impl FnMut(Index) + use<> {
    let (mut progress, last) = (Progress::begin(), span.last);
    move |index| progress.show(|| format!("replaying entry {index} of {last}"))
}

/// Restores the state at the end of a span.
pub(super) fn state_at_end(workspace: &Workspace, span: &Span) -> Result<Replay, Failure> {
    let replay = Replay::open(&workspace.engine, span, span.to, &mut progress(span))?;
    check_end(&replay, span)?;
    Ok(replay)
}

/// Verifies the state of a replay, which ends it. A result from that state may be used only afterwards.
pub(super) fn verify(replay: Replay, span: &Span) -> Result<(), Failure> {
    replay.check(&mut progress(span))?;
    Ok(())
}

/// Like [`verify`], for a result that is too large to be withheld. The state is restored again if necessary.
pub(super) fn verified(workspace: &Workspace, replay: Replay, span: &Span) -> Result<Replay, Failure> {
    let (at, mut progress) = (Point::Index(replay.index()), progress(span));
    match replay.check(&mut progress)? {
        Some(replay) => Ok(replay),
        None => Ok(Replay::open(&workspace.engine, span, at, &mut progress)?),
    }
}

/// Checks that a replay has the state at the end of a span, and not a later one.
pub(super) fn check_end(replay: &Replay, span: &Span) -> Result<(), Failure> {
    let Moment { index, time_ms, .. } = Moment::of(replay);
    if index == Index::ZERO || !span.to.covers(index, time_ms) {
        let first =
            if index == Index::ZERO { "a later one".to_owned() } else { format!("entry {index} of {}", utc(time_ms)) };
        return Err(Failure::absent(format!("the source does not have {}: it begins with {first}", span.to)));
    }
    if index == span.last
        && span.cut_off().is_none()
        && matches!(span.to, Point::Time(_))
        && span.to.is_after(index, time_ms)
    {
        complain(format_args!("note: the source ends before {}, so this is its last entry", span.to));
    }
    Ok(())
}

/// Restores the state at a moment, or the first of the span if the moment is earlier or not given.
pub(super) fn state_at_start(workspace: &Workspace, span: &Span, from: Option<Point>) -> Result<Replay, Failure> {
    let before = from.unwrap_or(Point::Index(Index::ZERO));
    let replay = Replay::open(&workspace.engine, span, before, &mut progress(span))?;
    let Moment { index, time_ms, .. } = Moment::of(&replay);
    if !before.covers(index, time_ms) && (from.is_some() || span.follows_gap()) {
        let reason = if span.follows_gap() { "a gap or a recovery before that" } else { "nothing earlier" };
        complain(format_args!("note: beginning after entry {index} of {}: the source has {reason}", utc(time_ms)));
    }
    Ok(replay)
}
