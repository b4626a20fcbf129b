//! The work that a cluster has yet to do, and that an upgrade could lose.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::protocol::UpgradePlan;

/// The warning about an upgrade from a backend with timers to one without.
#[cfg(feature = "server")]
pub(crate) const TIMERS_LOST: &str = "the old backend has timers and the new one has none, so scheduled work no longer \
     runs: if that is a mistake, export the interface `timers`, in Rust with `export!(Name, timers)`";

/// Stands in a plan instead of what a leader could not report.
#[cfg(feature = "client")]
pub(crate) const LEADER_TOO_OLD: &str =
    "warning: the leader's node is too old to tell whether this loses undelivered events or timers";

/// What a leader reports before an upgrade.
#[cfg(feature = "client")]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PendingWork {
    pub(crate) level: crate::feature_level::FeatureLevel,
    /// Whether the cluster runs a backend that has timers.
    pub(crate) has_timers: bool,
    pub(crate) backlogs: Vec<Backlog>,
}

/// The events after the stored cursor of a push.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Backlog {
    pub(crate) push: String,
    pub(crate) stream: String,
    pub(crate) events: u64,
    /// Whether it has more events than were counted.
    pub(crate) has_more: bool,
}

impl UpgradePlan {
    /// Records that the upgrade removes the stream of a backlog, which `drop` must allow. The hash chain covers the
    /// refusal, so rewording it needs a feature level.
    pub(crate) fn lose_backlog(&mut self, backlog: &Backlog, drop: &[String]) {
        let stream = &backlog.stream;
        let what = format!("removing the stream {stream} deletes {backlog}");
        if drop.contains(stream) {
            self.changes.push(format!("{what}: --drop {stream} allows the loss"));
        } else {
            self.refusals.push(format!(
                "{what}: declare the stream until the push has caught up, or accept the loss with --drop {stream}"
            ));
        }
    }
}

impl fmt::Display for Backlog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { push, events, .. } = self;
        let bound = if self.has_more { "more than " } else { "" };
        let noun = if *events == 1 { "event" } else { "events" };
        write!(f, "{bound}{events} {noun} that the push {push} has yet to deliver")
    }
}
