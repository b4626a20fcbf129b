//! The replicated state of what a cluster exchanges with the outside. `outside` changes it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::component::Moment;
use crate::machine::events::EventLog;
use crate::machine::instance::Instance;
use crate::protocol::Cursor;
use crate::types::Index;

/// A stream that is pushed to an endpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Push {
    /// Its stream.
    pub stream: String,
    /// Its endpoint.
    pub endpoint: String,
    /// What follows the endpoint's URL.
    pub path: String,
    /// Makes the IDs of its messages differ from those of all other pushes.
    pub salt: u64,
    /// The entry that has added or last moved it.
    pub set_at: Index,
    /// All events up to here were delivered.
    pub cursor: Cursor,
}

/// The events, the pushes, and the timeline that they belong to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Outside {
    /// Changes with each restore and forced recovery.
    pub(super) timeline: u64,
    pub(super) is_paused: bool,
    pub(super) pushes: BTreeMap<String, Push>,
    pub(super) events: EventLog,
}

impl Outside {
    /// Whether a snapshot can leave it out.
    pub(super) fn is_unused(&self) -> bool {
        self.timeline == 0 && !self.is_paused && self.pushes.is_empty() && self.events.is_empty()
    }

    /// Adjusts the streams when one component replaces another.
    pub(super) fn upgrade(&mut self, at: Moment, old: &Instance, new: &Instance) {
        let mut streams = old.streams();
        if new.kind() != old.kind() {
            // The two kinds keep their segments in different places.
            (self.events, streams) = (EventLog::default(), &[]);
        }
        self.events.upgrade(Index(at.index), streams, new.streams());
    }
}
