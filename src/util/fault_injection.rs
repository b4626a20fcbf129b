//! Fault injection: deliberate bugs, one at a time, which prove that the chaos harness can find bugs.
//!
//! The bugs exist only with the feature `planted`, which no other feature enables; without it `is_injected` is always
//! false, and the compiler removes the code that depends on it. With it, `zraft serve` starts only if the environment
//! names a bug. Simulations inject none, so the lower layers stay deterministic.
//!
//! Each bug is one line where a programmer could make that mistake. The switch is global, since a setting would have to
//! pass through the public types of four layers.

#[cfg(feature = "planted")]
use std::sync::OnceLock;

/// A deliberate bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// Most log commits are reported as durable before they are synced.
    AckBeforeFsync,
    /// A leader answers reads without confirming that it still leads.
    ReadWithoutReadIndex,
    /// A snapshot lacks the open sessions.
    SessionsNotInSnapshot,
    /// A trigger that is rearmed on a new leader misses the changes since it was first armed.
    TriggerLostAtLeaderChange,
}

impl Bug {
    /// All bugs with their names.
    pub const ALL: [(&str, Self); 4] = [
        ("ack-before-fsync", Self::AckBeforeFsync),
        ("read-without-read-index", Self::ReadWithoutReadIndex),
        ("sessions-not-in-snapshot", Self::SessionsNotInSnapshot),
        ("trigger-lost-at-leader-change", Self::TriggerLostAtLeaderChange),
    ];

    /// The bug with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().find(|(known, _)| *known == name).map(|(_, bug)| *bug)
    }
}

#[cfg(feature = "planted")]
static INJECTED: OnceLock<Bug> = OnceLock::new();

/// Injects a bug into this process, permanently. Later calls have no effect.
#[cfg(feature = "planted")]
pub fn inject(bug: Bug) {
    INJECTED.get_or_init(|| bug);
}

#[cfg(feature = "planted")]
#[doc(hidden)]
pub use self::inject as plant;

/// Whether this process has the bug.
#[cfg(feature = "planted")]
pub(crate) fn is_injected(bug: Bug) -> bool {
    INJECTED.get() == Some(&bug)
}

/// Whether this process has the bug: never without the feature.
#[cfg(not(feature = "planted"))]
pub(crate) const fn is_injected(_bug: Bug) -> bool {
    false
}
