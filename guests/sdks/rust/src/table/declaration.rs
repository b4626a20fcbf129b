//! What a table contributes to the description of its service.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Table;
use crate::Key;
use crate::description::schema::{TableSchema, check_public_name};
use crate::description::{AnyTable, Callers, Declaration};
use crate::types::type_of;

impl<K: Key, V: Serialize + DeserializeOwned> Table<K, V> {
    #[doc(hidden)]
    #[must_use]
    pub const fn declaration(&'static self) -> Declaration {
        Declaration::Table(self.name, self)
    }

    #[doc(hidden)]
    #[must_use]
    pub const fn changes_declaration(&self, readers: Callers) -> Declaration {
        check_public_name(self.name);
        Declaration::Changes(self.name, readers)
    }
}

impl<K: Key, V: Serialize + DeserializeOwned> AnyTable for Table<K, V> {
    fn schema(&self) -> TableSchema {
        let indexes = self.indexes.iter().map(|index| index.schema()).collect();
        TableSchema { name: self.name, version: self.version, key: K::key_type(), row: type_of::<V>(), indexes }
    }

    fn convert(&self, row: &[u8]) -> Vec<u8> {
        self.encode(&self.decode(row))
    }

    fn check_key(&self, key: &[u8]) {
        self.key_at(&[&self.start(), key].concat());
    }

    fn index_keys(&self, index: &str, rows: &[(Vec<u8>, Vec<u8>)]) -> Option<Vec<Vec<Vec<u8>>>> {
        let index = self.computed_indexes().find(|own| own.name() == index)?;
        let keys = |(key, row): &(Vec<u8>, Vec<u8>)| {
            let mut keys = index.index_keys(&self.key_at(&[&self.start(), key.as_slice()].concat()), &self.decode(row));
            keys.sort_unstable();
            keys.dedup();
            keys
        };
        Some(rows.iter().map(keys).collect())
    }
}
