//! What a node learns from other nodes about clusters of which it has no working peer.
//!
//! - `census`: a node that starts without peers asks which clusters count on its address.
//! - `missing`: those clusters, until their new peers have caught up.
//! - `departures`: where the clusters of removed peers are, so that their clients can be redirected.
//! - `hints`: the part of this that survives a restart.
//!
//! `event_loop::surveys` asks the other nodes, and only while there is something to find out.

pub(super) mod census;
pub(super) mod departures;
pub(super) mod hints;
pub(super) mod missing;

use std::collections::{BTreeMap, BTreeSet};

use tokio::sync::watch;

use crate::config::options::NodeOptions;
use crate::node::discovery::census::Census;
use crate::node::discovery::departures::Departures;
use crate::node::discovery::hints::Hints;
use crate::node::discovery::missing::MissingPeers;
use crate::types::{NodeAddr, PeerId};

/// The event loop's state of all this.
pub(super) struct Discovery {
    /// The configured nodes, without this one.
    pub(super) seeds: BTreeSet<NodeAddr>,
    /// `None` once it is complete.
    pub(super) census: Option<Census>,
    pub(super) missing: MissingPeers,
    pub(super) departures: Departures,
    /// The names of new peers, until the other nodes were asked for them.
    pub(super) unchecked_names: BTreeSet<String>,
    /// For each name of a local peer that another cluster uses too, a peer of that cluster.
    pub(super) namesakes: BTreeMap<String, PeerId>,
    /// When the last survey ended, in milliseconds; zero before the first, and `None` while one is running.
    pub(super) surveyed_ms: Option<u64>,
    saved: watch::Sender<Hints>,
}

impl Discovery {
    pub(super) fn new(node: &NodeAddr, options: &NodeOptions, saved: watch::Sender<Hints>) -> Self {
        let seeds: BTreeSet<_> = options.seed_nodes.iter().filter(|seed| *seed != node).cloned().collect();
        if let Some(warning) = options.warning(node) {
            tracing::warn!("{warning}");
        }

        let hints = saved.borrow().clone();
        Self {
            census: hints.may_lack_peers.then(|| Census::new(seeds.clone(), options.ready_grace)),
            seeds,
            missing: MissingPeers::new(node.clone()),
            departures: hints.departures,
            unchecked_names: BTreeSet::new(),
            namesakes: BTreeMap::new(),
            surveyed_ms: Some(0),
            saved,
        }
    }

    /// Whether there is reason to expect lost peers whose names are not known yet.
    pub(super) fn may_lack_names(&self) -> bool {
        self.census.is_some() && !self.seeds.is_empty() || self.missing.unnamed().next().is_some()
    }

    /// Has the hints written to disk if they have changed.
    pub(super) fn save(&self) {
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
