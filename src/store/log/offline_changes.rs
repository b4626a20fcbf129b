//! What an operator has changed in the files of a stopped node and the node has to know for good: a row of the
//! database's table `meta`.
//!
//! ```text
//! offline_changes    version (1 byte), changes (bincode)
//! ```
//!
//! Earlier releases ignore the row.

use std::collections::BTreeMap;
use std::path::Path;

use redb::{Database, ReadableDatabase};
use serde::{Deserialize, Serialize};

use super::database::META;
use crate::codec;
use crate::raft::LogOutline;
use crate::store::StoreError;
use crate::types::{ClusterId, Incarnation, NodeAddr, Term};

pub(in crate::store) const META_OFFLINE_CHANGES: &str = "offline_changes";

const VERSION: u8 = 1;

/// All such changes of a node's files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::store) struct OfflineChanges {
    /// Peers whose node was given another address, and that address. The logs and the peers' records keep the old one.
    pub(in crate::store) moved: BTreeMap<Incarnation, NodeAddr>,
    /// Former peers of this node that have become clusters of one.
    pub(in crate::store) recovered: BTreeMap<Incarnation, RecoveredPeer>,
}

/// What the former members of a cluster are told of its recovery. The recovered peer has another ID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveredPeer {
    /// The cluster.
    pub cluster: ClusterId,
    /// The term in which the recovered cluster begins.
    pub term: Term,
    /// The log with which it begins.
    pub log: LogOutline,
}

impl OfflineChanges {
    pub(in crate::store) fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![VERSION];
        codec::encode_into(self, &mut bytes);
        bytes
    }

    fn decode(bytes: &[u8], path: &Path) -> Result<Self, StoreError> {
        match bytes.split_first() {
            Some((&VERSION, changes)) => {
                codec::decode(changes).map_err(|error| StoreError::corrupt(path, format!("its changes: {error}")))
            }
            Some((&found, _)) => Err(StoreError::UnknownVersion {
                path: path.to_owned(),
                found: found.into(),
                supported: VERSION.into(),
            }),
            None => Err(StoreError::corrupt(path, "its changes are empty")),
        }
    }
}

/// Reads the changes from the database at `path`.
pub(in crate::store) fn read(database: &Database, path: &Path) -> Result<OfflineChanges, StoreError> {
    let transaction = database.begin_read().map_err(StoreError::database(path))?;
    let meta = transaction.open_table(META).map_err(StoreError::database(path))?;
    let row = meta.get(META_OFFLINE_CHANGES).map_err(StoreError::database(path))?;
    row.map_or_else(|| Ok(OfflineChanges::default()), |row| OfflineChanges::decode(row.value(), path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{Configuration, MemStorage, Write};

    /// If this test fails, the format has changed: raise [`VERSION`].
    #[test]
    fn changes_are_written_as_it_was_agreed_on() {
        let mut disk = MemStorage::default();
        let voters = Configuration::of([(Incarnation(1), "kv@h:1".parse().unwrap())].into());
        disk.write(&Write::bootstrap(voters, 0)).unwrap();
        let recovered = RecoveredPeer { cluster: ClusterId(7), term: Term(9), log: LogOutline::of(disk.state()) };
        let changes = OfflineChanges {
            moved: [(Incarnation(1), "h:2".parse().unwrap())].into(),
            recovered: [(Incarnation(3), recovered)].into(),
        };
        let bytes = changes.encode();
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, "01010103683a320103070901010200000101");
        let path = Path::new("log.redb");
        assert_eq!(OfflineChanges::decode(&bytes, path).unwrap(), changes);
        assert!(matches!(OfflineChanges::decode(&[9], path), Err(StoreError::UnknownVersion { .. })));
        assert!(matches!(OfflineChanges::decode(&[], path), Err(StoreError::Corrupt { .. })));
        assert!(matches!(OfflineChanges::decode(&bytes[..9], path), Err(StoreError::Corrupt { .. })));
    }
}
