//! Writes the output of components to the node's own log, at a limited rate.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use tracing::Level;

use crate::protocol::{LogLevel, LogRecord};
use crate::types::ClusterId;
use crate::util::text::is_any_control;

/// Maximum number of lines that a cluster logs in a second, for each [`Origin`]. Any client can make a service panic,
/// and must not be able to fill the disk or slow down other clusters that way.
const MAX_LINES_PER_SECOND: u32 = 1_000;

/// A line counts once more for each time that it has this many bytes in the log.
const COUNTED_LINE_BYTES: usize = 256;

/// The most that a control character takes in the log, where it is escaped.
const ESCAPED_BYTES: usize = 8;

/// Where a line comes from. Each origin has its own limit, so that neither panics nor queries can displace what
/// commands log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Origin {
    Printed,
    Query,
    Command,
}

/// Logs a record, unless its cluster has logged too many. A failure is a warning, since the node itself works.
pub(super) fn log(cluster: ClusterId, origin: Origin, record: &LogRecord) {
    let LogRecord { level, function, caller, index, failure, text, .. } = record;
    let failed = if failure.is_some() { "the call failed: " } else { "" };
    // The level of an event must be a constant.
    macro_rules! log_at {
        ($level:expr) => {
            if tracing::enabled!(target: "zraft::backend", $level) && is_within_rate(cluster, origin, text) {
                // As a string, which the log quotes, so that a name cannot pass for further fields or lines.
                let caller = caller.as_ref().map(ToString::to_string);
                tracing::event!(
                    target: "zraft::backend", $level, %cluster, index = index.0, function, caller, "{failed}{text}"
                );
            }
        };
    }
    match if failure.is_some() { LogLevel::Warn } else { *level } {
        LogLevel::Debug => log_at!(Level::DEBUG),
        LogLevel::Info => log_at!(Level::INFO),
        LogLevel::Warn => log_at!(Level::WARN),
        LogLevel::Error => log_at!(Level::ERROR),
    }
}

fn is_within_rate(cluster: ClusterId, origin: Origin, line: &str) -> bool {
    static COUNTS: Mutex<LineCounts> = Mutex::new(LineCounts { since: None, counts: BTreeMap::new() });
    let weight = weight(line);
    let before = COUNTS.lock().unwrap_or_else(PoisonError::into_inner).add((cluster, origin), weight, Instant::now());
    let is_within = before.saturating_add(weight) <= MAX_LINES_PER_SECOND;
    if !is_within && before <= MAX_LINES_PER_SECOND {
        tracing::warn!(%cluster, "dropping the component's lines beyond {MAX_LINES_PER_SECOND} a second");
    }
    is_within
}

/// How many lines a line counts as.
fn weight(line: &str) -> u32 {
    let bytes: usize =
        line.chars().map(|char| if is_any_control(char) { ESCAPED_BYTES } else { char.len_utf8() }).sum();
    u32::try_from(1 + bytes / COUNTED_LINE_BYTES).unwrap_or(u32::MAX)
}

/// The lines of each cluster in the current second.
#[derive(Default)]
struct LineCounts {
    since: Option<Instant>,
    counts: BTreeMap<(ClusterId, Origin), u32>,
}

impl LineCounts {
    /// Counts lines, and returns the count before them.
    fn add(&mut self, source: (ClusterId, Origin), lines: u32, now: Instant) -> u32 {
        if self.since.is_none_or(|since| now.saturating_duration_since(since) >= Duration::from_secs(1)) {
            *self = Self { since: Some(now), counts: BTreeMap::new() };
        }
        let count = self.counts.entry(source).or_default();
        std::mem::replace(count, count.saturating_add(lines))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_counted_for_each_cluster_origin_and_second() {
        let (mut counts, start) = (LineCounts::default(), Instant::now());
        let mut add =
            |cluster, origin, ms| counts.add((ClusterId(cluster), origin), 3, start + Duration::from_millis(ms));
        assert_eq!([add(1, Origin::Query, 0), add(1, Origin::Query, 999)], [0, 3]);
        assert_eq!([add(2, Origin::Query, 999), add(1, Origin::Command, 999), add(1, Origin::Query, 1_000)], [0; 3]);
    }

    #[test]
    fn long_lines_and_escapes_count_more() {
        assert_eq!(["x".repeat(255), "x".repeat(1_024), "\u{1b}".repeat(1_024)].map(|line| weight(&line)), [1, 5, 33]);
    }
}
