//! Passes what components print to the log, and also their failures to an observer. Both are global to the process, and
//! have no effect on any call.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use tracing::Level;
use wasmtime::component::{ComponentType, Lift};

use crate::machine::Moment;
use crate::types::ClusterId;

type Observer = Box<dyn Fn(&OutputLine<'_>) + Send + Sync>;

static OBSERVER: OnceLock<Observer> = OnceLock::new();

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

/// `context.log-level`. Only the engine constructs most of the variants, from the guest's discriminants.
#[allow(dead_code)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, ComponentType, Lift)]
#[component(enum)]
#[repr(u8)]
pub(crate) enum LogLevel {
    #[component(name = "debug")]
    Debug,
    #[component(name = "info")]
    Info,
    #[component(name = "warn")]
    Warn,
    #[component(name = "error")]
    Error,
}

impl LogLevel {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Debug => "debug",
            Self::Info => "info",
            Self::Warn => "warn",
            Self::Error => "error",
        }
    }
}

/// A line that a component has printed, or the reason why one of its calls failed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OutputLine<'a> {
    pub(crate) cluster: ClusterId,
    pub(crate) instance: InstanceId,
    /// The kind of call, such as `apply` or `query`.
    pub(crate) call: &'static str,
    /// Distinguishes several calls of a service at the same entry, such as those of two timers.
    pub(crate) call_key: &'a [u8],
    /// The first and the last entry of the call. They differ if a backend applies a batch of commands.
    pub(crate) first: Moment,
    pub(crate) last: Moment,
    /// `None` unless the line comes from the contract's function `log`.
    pub(crate) level: Option<LogLevel>,
    pub(crate) is_failure: bool,
    /// Untrusted text, which can contain control characters.
    pub(crate) text: &'a str,
}

/// Identifies an instance of a component within this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct InstanceId(NonZeroU64);

impl InstanceId {
    pub(crate) fn unique() -> Self {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        Self(NonZeroU64::MIN.saturating_add(COUNT.fetch_add(1, Ordering::Relaxed)))
    }
}

/// Sets the observer, unless the process already has one. It runs on the threads that call components, so it must not
/// block.
pub(crate) fn observe_output(observer: impl Fn(&OutputLine<'_>) + Send + Sync + 'static) {
    OBSERVER.get_or_init(|| Box::new(observer));
}

pub(super) fn observer() -> Option<&'static Observer> {
    OBSERVER.get()
}

/// Logs a line of the call at this index, unless its cluster has logged too many.
pub(super) fn log(cluster: ClusterId, origin: Origin, index: u64, level: LogLevel, line: &str) {
    // The level of an event must be a constant.
    macro_rules! log_at {
        ($level:expr) => {
            if tracing::enabled!(target: "zraft::backend", $level) && is_within_rate(cluster, origin, line) {
                tracing::event!(target: "zraft::backend", $level, %cluster, index, "{line}");
            }
        };
    }
    match level {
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
    let bytes: usize = line.chars().map(|char| if char.is_control() { ESCAPED_BYTES } else { char.len_utf8() }).sum();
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
