//! The keys and rows of a table as they are stored. A row begins with its version.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Table;
use crate::keyspace::limits::{MAX_KEY_BYTES, MAX_VALUE_BYTES, check_key};
use crate::keyspace::prefix_of;
use crate::{Key, ToKey, described};

/// A row written by an earlier version of the service.
#[derive(Debug)]
pub struct OldRow<'a> {
    table: &'static str,
    version: u8,
    bytes: &'a [u8],
}

impl OldRow<'_> {
    /// Returns the version that the row was written with. Versions start at 1.
    #[must_use]
    pub fn version(&self) -> u8 {
        self.version
    }

    /// Decodes the row as the type that it was written with.
    ///
    /// # Panics
    /// Panics if the row cannot be decoded as a `T`.
    #[must_use]
    pub fn read<T: DeserializeOwned>(&self) -> T {
        let Self { table, version, bytes } = self;
        described::read(bytes).unwrap_or_else(|error| {
            let wanted = std::any::type_name::<T>();
            panic!("a row of the table '{table}', version {version}, cannot be read as {wanted}: {error}")
        })
    }
}

impl<K: Key, V: Serialize + DeserializeOwned> Table<K, V> {
    pub(super) fn start(&self) -> Vec<u8> {
        prefix_of(self.name)
    }

    /// Returns the store key of a row: the table's prefix, followed by the encoded key.
    pub(super) fn encode_key(&self, key: &impl ToKey<K>) -> Vec<u8> {
        let mut store_key = self.start();
        key.write(&mut store_key);
        store_key
    }

    /// Returns the store key of a row to write.
    pub(super) fn store_key(&self, key: &impl ToKey<K>) -> Vec<u8> {
        let store_key = self.encode_key(key);
        check_key("table", self.name, &store_key);
        store_key
    }

    /// Returns the store key of a row to look up, unless no row can have it. Callers choose such keys.
    pub(super) fn possible_key(&self, key: &impl ToKey<K>) -> Option<Vec<u8>> {
        Some(self.encode_key(key)).filter(|store_key| store_key.len() <= MAX_KEY_BYTES)
    }

    pub(crate) fn key_at(&self, store_key: &[u8]) -> K {
        let mut rest = &store_key[self.name.len() + 1..];
        let key = K::read(&mut rest).filter(|_| rest.is_empty());
        key.unwrap_or_else(|| {
            panic!("a key of the table '{}' is no {}: {store_key:?}", self.name, std::any::type_name::<K>())
        })
    }

    pub(super) fn encode(&self, row: &V) -> Vec<u8> {
        let written = described::write(row, &[self.version]);
        let name = self.name;
        let bytes = written.unwrap_or_else(|error| panic!("a row of the table '{name}' cannot be written: {error}"));
        assert!(
            bytes.len() <= MAX_VALUE_BYTES,
            "a row of the table '{name}' takes {} bytes as stored, and the limit is {MAX_VALUE_BYTES}: split it",
            bytes.len()
        );
        bytes
    }

    pub(crate) fn decode(&self, bytes: &[u8]) -> V {
        let (version, bytes) = bytes.split_first().unwrap_or((&0, bytes));
        let row = OldRow { table: self.name, version: *version, bytes };
        match self.convert {
            _ if *version == self.version => row.read(),
            Some(convert) if (1..self.version).contains(version) => convert(row),
            _ => panic!(
                "a row of the table '{}' has version {version}, and this service knows {} and older ones that it converts",
                self.name, self.version
            ),
        }
    }
}
