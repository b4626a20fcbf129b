//! Moments in the history of a cluster.

use std::fmt;

use chrono::{DateTime, SecondsFormat};

use crate::types::Index;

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
