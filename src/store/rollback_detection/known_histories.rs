//! The histories of other nodes' stores, as this node remembers them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::history::{History, Opening, SeenOpening};
use crate::types::NodeAddr;

/// Maximum number of nodes whose histories are remembered.
pub(super) const MAX_NODES: usize = 1024;
/// Maximum number of stores remembered per node. A node can switch to another directory and later switch back.
pub(super) const MAX_STORES: usize = 4;
/// Maximum number of refused openings remembered per store.
pub(super) const MAX_REFUSED: usize = 16;

/// The result of comparing a history with the remembered histories of the same node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HistoryCheck {
    /// The history is known.
    Known,
    /// It continues the known history.
    Later,
    /// No history of the node was seen before.
    New,
    /// It belongs to a store that was not seen before, while other stores of the node were.
    Replaced,
    /// A later opening of the store is known. If the sender still runs, two processes use the store.
    Superseded,
    /// It lacks this opening: the files were restored from an older copy, or are a copy in use beside the original.
    Outdated(SeenOpening),
    /// It contains an opening that was refused.
    Refused,
}

/// What this node remembers about one store of another node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SeenStore {
    history: History,
    /// Refused openings. A history that contains one is refused too.
    pub(super) refused: Vec<Opening>,
}

/// The histories of other nodes' stores, the latest at the end.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KnownHistories {
    pub(super) nodes: BTreeMap<NodeAddr, Vec<SeenStore>>,
}

impl KnownHistories {
    pub(super) fn judge(&self, node: &NodeAddr, history: &History) -> HistoryCheck {
        let Some(stores) = self.nodes.get(node) else { return HistoryCheck::New };
        let latest = stores.last().and_then(|latest| latest.history.newest());
        let Some(known) = stores.iter().find(|known| known.history.store == history.store) else {
            // A directory that was in use before histories existed is older than any known history.
            return latest.filter(|_| history.is_adopted).map_or(HistoryCheck::Replaced, HistoryCheck::Outdated);
        };

        let (Some(seen), Some(newest)) = (known.history.newest(), history.newest()) else { return HistoryCheck::New };
        if known.refused.iter().any(|refused| history.last.contains(refused)) {
            HistoryCheck::Refused
        } else if seen == newest {
            HistoryCheck::Known
        } else if history.covers(seen) {
            HistoryCheck::Later
        } else if known.history.covers(newest) {
            HistoryCheck::Superseded
        } else {
            HistoryCheck::Outdated(known.history.first_missing_in(history).unwrap_or(seen))
        }
    }

    pub(super) fn remember(&mut self, node: &NodeAddr, history: &History) {
        if !self.nodes.contains_key(node) && self.nodes.len() >= MAX_NODES {
            self.nodes.pop_first();
        }
        let stores = self.nodes.entry(node.clone()).or_default();
        let known = stores.iter().position(|known| known.history.store == history.store);
        let refused = known.map(|known| stores.remove(known).refused).unwrap_or_default();
        if stores.len() >= MAX_STORES {
            stores.remove(0);
        }
        stores.push(SeenStore { history: history.clone(), refused });
    }

    /// Refuses the newest opening of a store that is remembered.
    pub(super) fn refuse(&mut self, node: &NodeAddr, history: &History) {
        let mut stores = self.nodes.get_mut(node).into_iter().flatten();
        let Some(known) = stores.find(|known| known.history.store == history.store) else { return };
        known.refused.extend(history.last.last());
        let surplus = known.refused.len().saturating_sub(MAX_REFUSED);
        known.refused.drain(..surplus);
    }
}
