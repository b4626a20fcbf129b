//! The part of what a node has learned about clusters elsewhere that survives a restart. `node::hints` saves it.

use serde::{Deserialize, Serialize};

use crate::server::discovery::departures::Departures;

/// The content of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hints {
    /// Set until a node that started without peers has all that it should have. Without this, a second restart would
    /// make a node with only some of them look complete.
    pub(crate) may_lack_peers: bool,
    pub(crate) departures: Departures,
}
