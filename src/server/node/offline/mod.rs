//! Repairs the files of a stopped node after a disaster, for `zraft store`. It extends [`OfflineStore`] with the peers'
//! records, which only the node can decode.

pub(super) mod backup;
pub(super) mod inspect;
mod readdress;
pub(super) mod records;
mod recover;
mod replay;
mod timeline;

use std::path::Path;

pub use readdress::{Readdressed, WrongAddresses};
pub use recover::{LostPeers, Recovery};
pub use timeline::RecoveryError;

use crate::server::node::messages::wire::PeerRecord;
use crate::server::node::offline::inspect::read_record;
use crate::server::node::offline::records::RecordedChains;
use crate::store::{HintFile, OfflineStore, StoreError, StoredPeer};
use crate::types::NodeAddr;

/// The files of a stopped node, locked so that it cannot start.
pub struct StoppedNode {
    store: OfflineStore,
    hints: HintFile,
    chains: RecordedChains,
    peers: Vec<(StoredPeer, PeerRecord)>,
}

impl StoppedNode {
    /// Opens the files, and reads and checks the whole log.
    ///
    /// # Errors
    /// [`StoreError`] if the files are in use, missing or damaged.
    pub fn open(log_dir: &Path, snapshot_dir: &Path) -> Result<Self, StoreError> {
        let store = OfflineStore::open(log_dir, snapshot_dir)?;
        let with_record = |peer: &StoredPeer| Ok((peer.clone(), read_record(log_dir, peer)?));
        let peers = store.peers().iter().map(with_record).collect::<Result<_, StoreError>>()?;
        Ok(Self { store, hints: HintFile::in_dir(log_dir), chains: RecordedChains::read(log_dir), peers })
    }

    /// The node's address.
    #[must_use]
    pub fn node(&self) -> &NodeAddr {
        self.store.node()
    }
}
