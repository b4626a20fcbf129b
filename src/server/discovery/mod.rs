//! What a node learns from other nodes about clusters of which it has no working peer.
//!
//! - `census`: a node that starts without peers asks which clusters count on its address.
//! - `missing`: those clusters, until their new peers have caught up.
//! - `departures`: where the clusters of removed peers are, so that their clients can be redirected.
//! - `hints`: the part of this that survives a restart.
//!
//! `node::event_loop::surveys` asks the other nodes, and only while there is something to find out.

pub(crate) mod census;
pub(crate) mod departures;
pub(crate) mod hints;
pub(crate) mod missing;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::sync::watch;

use crate::server::discovery::census::Census;
use crate::server::discovery::departures::Departures;
use crate::server::discovery::hints::Hints;
use crate::server::discovery::missing::MissingPeers;
use crate::types::{NodeAddr, PeerId};

/// The event loop's state of all this.
pub(crate) struct Discovery {
    /// `None` once it is complete.
    pub(crate) census: Option<Census>,
    pub(crate) missing: MissingPeers,
    pub(crate) departures: Departures,
    /// The names of new peers, until the other nodes were asked for them.
    pub(crate) unchecked_names: BTreeSet<String>,
    /// For each name of a local peer that another cluster uses too, a peer of that cluster.
    pub(crate) namesakes: BTreeMap<String, PeerId>,
    /// When the last survey ended, in milliseconds; zero before the first, and `None` while one is running.
    pub(crate) surveyed_ms: Option<u64>,
    saved: watch::Sender<Hints>,
}

impl Discovery {
    pub(crate) fn new(
        node: &NodeAddr,
        seeds: BTreeSet<NodeAddr>,
        grace: Duration,
        saved: watch::Sender<Hints>,
    ) -> Self {
        let hints = saved.borrow().clone();
        Self {
            census: hints.may_lack_peers.then(|| Census::new(seeds, grace)),
            missing: MissingPeers::new(node.clone()),
            departures: hints.departures,
            unchecked_names: BTreeSet::new(),
            namesakes: BTreeMap::new(),
            surveyed_ms: Some(0),
            saved,
        }
    }

    /// Whether there is reason to expect lost peers whose names are not known yet.
    pub(crate) fn may_lack_names(&self) -> bool {
        self.census.as_ref().is_some_and(|census| !census.seeds.is_empty()) || self.missing.unnamed().next().is_some()
    }

    /// Has the hints written to disk if they have changed.
    pub(crate) fn save(&self) {
        let may_lack_peers = self.census.is_some() || !self.missing.is_empty();
        self.saved.send_if_modified(|saved| {
            let has_changed = saved.may_lack_peers != may_lack_peers || saved.departures != self.departures;
            if has_changed {
                *saved = Hints { may_lack_peers, departures: self.departures.clone() };
            }
            has_changed
        });
    }
}
