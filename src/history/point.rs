//! Moments in the history of a cluster.

use std::fmt;

use chrono::{DateTime, SecondsFormat};

use crate::types::Index;

/// No cluster appends more entries than this in a millisecond. At this rate, indexes stay exact in JSON until 2097.
const MAX_ENTRIES_PER_MS: u64 = 4_000;

/// The start of 2026. All restores count from then, so a later one begins above what an earlier one has issued.
const EPOCH_MS: u64 = 1_767_225_600_000;

/// How far this computer's clock may be behind the cluster's, plus the time that a restore may take.
const MARGIN_MS: u64 = 3_600_000;

/// A moment: the state after the last entry that it covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Point {
    Index(Index),
    /// Milliseconds since the Unix epoch.
    Time(u64),
    Latest,
}

impl Point {
    /// Whether the entry with this index and time is part of the moment.
    pub(crate) fn covers(self, index: Index, time_ms: u64) -> bool {
        match self {
            Self::Index(last) => index <= last,
            Self::Time(last_ms) => time_ms <= last_ms,
            Self::Latest => true,
        }
    }

    /// Whether the moment lies after the entry with this index and time.
    pub(crate) fn is_after(self, index: Index, time_ms: u64) -> bool {
        self != Self::Latest && self.before().covers(index, time_ms)
    }

    /// The moment just before this one.
    pub(crate) fn before(self) -> Self {
        match self {
            Self::Index(index) => Self::Index(index.prev()),
            Self::Time(time_ms) => Self::Time(time_ms.saturating_sub(1)),
            Self::Latest => Self::Latest,
        }
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Index(index) => write!(f, "entry {index}"),
            Self::Time(time_ms) => match time_ms.try_into().ok().and_then(DateTime::from_timestamp_millis) {
                Some(time) => f.write_str(&time.to_rfc3339_opts(SecondsFormat::Millis, true)),
                None => write!(f, "{time_ms} ms after 1970"),
            },
            Self::Latest => f.write_str("the latest entry"),
        }
    }
}

/// Returns a round index that a cluster cannot have reached by `now_ms`, given any of its entries. What it has issued
/// since that entry is unknown: the archive can lag, and the cluster can be unreachable or destroyed.
pub(crate) fn first_unused_index(index: Index, time_ms: u64, now_ms: u64) -> Index {
    const ROUND: u64 = 1_000_000;
    let since = |then_ms| now_ms.saturating_sub(then_ms).saturating_add(MARGIN_MS).saturating_mul(MAX_ENTRIES_PER_MS);
    Index(index.0.saturating_add(since(time_ms)).max(since(EPOCH_MS)).min(u64::MAX / 4).next_multiple_of(ROUND))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_begins_above_the_original_and_above_earlier_restores() {
        const YEAR_MS: u64 = 365 * 86_400_000;
        let at = |index, time_ms, now_ms| first_unused_index(Index(index), EPOCH_MS + time_ms, EPOCH_MS + now_ms).0;
        let first = at(1_234, YEAR_MS, YEAR_MS);
        assert_eq!(at(9_999, YEAR_MS + 60_000, YEAR_MS + 60_000), first + 60_000 * MAX_ENTRIES_PER_MS);
        assert!(at(first + 1, YEAR_MS, 0) > first + MARGIN_MS * MAX_ENTRIES_PER_MS, "a restore of it, by a slow clock");
        assert!(at(1, 0, 71 * YEAR_MS) < 1 << 53);
    }
}
