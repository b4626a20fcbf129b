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

/// Maximum number of lines that a cluster logs in a second. Any client can make a service panic, and must not be able
/// to fill the disk or slow down other clusters that way.
const MAX_LINES_PER_SECOND: u32 = 1_000;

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
pub(super) fn log(cluster: ClusterId, index: u64, level: LogLevel, line: &str) {
    // The level of an event must be a constant.
    macro_rules! log_at {
        ($level:expr) => {
            if tracing::enabled!(target: "zraft::backend", $level) && is_within_rate(cluster) {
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

fn is_within_rate(cluster: ClusterId) -> bool {
    static COUNTS: Mutex<LineCounts> = Mutex::new(LineCounts { since: None, by_cluster: BTreeMap::new() });
    let count = COUNTS.lock().unwrap_or_else(PoisonError::into_inner).add(cluster, Instant::now());
    if count == MAX_LINES_PER_SECOND + 1 {
        tracing::warn!(%cluster, "dropping the component's lines beyond {MAX_LINES_PER_SECOND} a second");
    }
    count <= MAX_LINES_PER_SECOND
}

/// The lines of each cluster in the current second.
#[derive(Default)]
struct LineCounts {
    since: Option<Instant>,
    by_cluster: BTreeMap<ClusterId, u32>,
}

impl LineCounts {
    /// Counts a line, and returns the cluster's count.
    fn add(&mut self, cluster: ClusterId, now: Instant) -> u32 {
        if self.since.is_none_or(|since| now.saturating_duration_since(since) >= Duration::from_secs(1)) {
            *self = Self { since: Some(now), by_cluster: BTreeMap::new() };
        }
        let count = self.by_cluster.entry(cluster).or_default();
        *count = count.saturating_add(1);
        *count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_counted_for_each_cluster_and_second() {
        let (mut counts, start) = (LineCounts::default(), Instant::now());
        let mut add = |cluster, ms| counts.add(ClusterId(cluster), start + Duration::from_millis(ms));
        assert_eq!([add(1, 0), add(1, 999), add(2, 999), add(1, 1_000), add(2, 1_999)], [1, 2, 1, 1, 1]);
    }
}
