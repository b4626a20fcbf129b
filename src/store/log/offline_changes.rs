//! Changes that an operator made to a stopped node and that the node must remember permanently. They are stored in a
//! row of the database's `meta` table.
//!
//! ```text
//! offline_changes    version (1 byte), changes (bincode)
//! ```
//!
//! Earlier releases ignore the row.

use std::collections::BTreeMap;
use std::path::Path;

use redb::{Database, ReadableDatabase, ReadableTable};
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::raft::LogOutline;
use crate::store::StoreError;
use crate::store::disk::redb_file::META;
use crate::types::{ClusterId, Incarnation, NodeAddr, Term};

pub(in crate::store) const META_OFFLINE_CHANGES: &str = "offline_changes";

const VERSION: u8 = 1;

/// All offline changes to a node's files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::store) struct OfflineChanges {
    /// The new addresses of peers whose nodes were readdressed. The logs and the peers' records keep the old ones.
    pub(in crate::store) moved: BTreeMap<Incarnation, NodeAddr>,
    /// Peers of this node that were recovered as single-member clusters.
    pub(in crate::store) recovered: BTreeMap<Incarnation, RecoveredPeer>,
}

/// Describes a cluster's recovery to its former members. The recovered peer has a new ID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveredPeer {
    /// The cluster.
    pub cluster: ClusterId,
    /// The term in which the recovered cluster begins.
    pub term: Term,
    /// The log with which the recovered cluster begins.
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

    /// If this test fails, the format has changed: bump [`VERSION`].
    #[test]
    fn the_format_of_offline_changes_is_stable() {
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
