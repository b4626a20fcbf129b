//! The hash chains that a stopped node has recorded for its peers.

use std::path::Path;

use crate::server::node::hints::PeerRecords;
use crate::server::node::safety::replay::ServiceRecord;
use crate::server::workers::backend::serde_snapshots::defect::ChainRecord;
use crate::store::{HintFile, StoreError, StoredPeer};
use crate::types::{HashChain, Incarnation, Index};

/// The contents of both files of records.
pub(crate) struct RecordedChains {
    hints: HintFile,
    services: PeerRecords<ServiceRecord>,
    backends: PeerRecords<ChainRecord>,
}

/// An entry that a peer has applied, and the hash chain that a replay must have there.
pub(crate) struct RecordedChain {
    pub(crate) at: Index,
    pub(super) chain: HashChain,
    /// The record of a backend does not name it.
    pub(super) engine: Option<String>,
}

impl RecordedChains {
    /// Reads the records. As for a node that starts, an unreadable file has none.
    pub(crate) fn read(log_dir: &Path) -> Self {
        let hints = HintFile::in_dir(log_dir);
        let services = hints.of_service_chains().read().ok().flatten().unwrap_or_default();
        let backends = hints.of_chains().read().ok().flatten().unwrap_or_default();
        Self { hints, services, backends }
    }

    /// The record by which the replay of a peer's log can be checked. A lossy backend has none, since its files are
    /// known to lead to another state.
    pub(crate) fn of(&self, peer: &StoredPeer) -> Option<RecordedChain> {
        let (position, chain, engine) = match self.services.get(&peer.incarnation) {
            Some(record) => (record.position, record.chain, Some(record.engine.to_string())),
            None => {
                let (position, chain) = self.backends.get(&peer.incarnation).filter(|it| it.defect.is_none())?.chain?;
                (position, chain, None)
            }
        };

        // A copy of a running node's directory can have a record that is newer than its log.
        let is_of_log = peer.restored.term_at(position.index) == Some(position.term);
        (is_of_log && position.index > snapshot_index(peer)).then_some(RecordedChain {
            at: position.index,
            chain,
            engine,
        })
    }

    /// The last entry of a peer that its snapshot or its record covers.
    pub(super) fn verified(&self, peer: &StoredPeer) -> Index {
        self.of(peer).map_or(snapshot_index(peer), |recorded| recorded.at)
    }

    pub(super) fn has(&self, peer: Incarnation) -> bool {
        self.services.contains_key(&peer) || self.backends.get(&peer).is_some_and(|record| record.chain.is_some())
    }

    /// Forgets a peer's hash chain, but not a defect of its backend.
    pub(super) fn remove(&mut self, peer: Incarnation) {
        self.services.remove(&peer);
        if let Some(record) = self.backends.get_mut(&peer) {
            record.chain = None;
        }
    }

    /// Gives a peer the record of the one whose log it continues.
    pub(super) fn copy(&mut self, former: Incarnation, new: Incarnation) {
        if let Some(record) = self.services.get(&former).cloned() {
            self.services.insert(new, record);
        }
        if let Some(record) = self.backends.get(&former).copied().filter(|record| record.defect.is_none()) {
            self.backends.insert(new, record);
        }
    }

    pub(super) fn write(&self) -> Result<(), StoreError> {
        self.hints.of_service_chains().write(&self.services)?;
        self.hints.of_chains().write(&self.backends)
    }
}

fn snapshot_index(peer: &StoredPeer) -> Index {
    peer.restored.snapshot.as_ref().map_or(Index::ZERO, |meta| meta.position.index)
}
