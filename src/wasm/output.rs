//! Passes what components print, and their failures, to an observer. Like the log, the observer is global to the
//! process and has no effect on any call.

use std::num::NonZeroU64;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::machine::Moment;
use crate::types::ClusterId;

type Observer = Box<dyn Fn(&OutputLine<'_>) + Send + Sync>;

static OBSERVER: OnceLock<Observer> = OnceLock::new();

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
