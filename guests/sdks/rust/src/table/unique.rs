//! Writes a row unless a unique index forbids it.

use std::any::TypeId;
use std::cell::{LazyCell, RefCell};
use std::fmt;
use std::ops::Bound;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Table;
use crate::description::schema::{IndexKind, IndexSchema};
use crate::index::{fields, host};

use crate::keyspace::prefix_of;
use crate::keyspace::scan::Scan;
use crate::types::type_of;
use crate::{Key, ToKey, Type};

/// The error of [`Table::try_put`]: another row has the same key in a unique index.
///
/// Its message does not name the other row, which the caller may not be allowed to see.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Duplicate<K> {
    /// The name of the index.
    pub index: &'static str,
    /// The key of the other row in the table.
    pub key: K,
}

impl<K> fmt::Display for Duplicate<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "another row has the same key in the unique index '{}'", self.index)
    }
}

impl<K: fmt::Debug> std::error::Error for Duplicate<K> {}

impl<K> From<Duplicate<K>> for String {
    fn from(error: Duplicate<K>) -> Self {
        error.to_string()
    }
}

impl<K: Key, V: Serialize + DeserializeOwned> Table<K, V> {
    /// Writes a row like [`put`](Self::put), but returns an error where a unique index would abort the call.
    /// [`Index::unique`](crate::Index::unique) has an example.
    ///
    /// # Errors
    /// Fails, and writes nothing, if another row has the same key in a unique index. It names the first such index.
    pub fn try_put(&self, key: impl ToKey<K>, row: &V) -> Result<(), Duplicate<K>> {
        if let Some(duplicate) = self.duplicate_of(&self.store_key(&key)[self.name.len() + 1..], row) {
            return Err(duplicate);
        }
        self.put(key, row);
        Ok(())
    }

    fn duplicate_of(&self, key: &[u8], row: &V) -> Option<Duplicate<K>> {
        let row = LazyCell::new(|| fields::decode(&self.encode(row)));
        self.indexes.iter().find_map(|index| {
            let IndexSchema { name, key: ty, kind } = index.schema();
            let IndexKind::Host { fields, is_unique: true } = kind else { return None };
            let columns = fields::columns(name, fields, &ty);
            let index_key = fields::index_key(name, &columns, (&K::key_type(), key), (row_type::<V>, &row));
            if fields::is_exempt(&columns, &index_key) {
                return None;
            }

            // The host leaves out expired rows. One of the others can be the row itself.
            let prefix = [prefix_of(name), index_key].concat();
            let key_start = prefix.len();
            let scan = Scan::within(prefix, Bound::Unbounded, Bound::Unbounded).of_index(name, host::scan);
            let (entry, _) = scan.expecting(2).find(|(entry, _)| entry[key_start..] != *key)?;
            Some(Duplicate { index: name, key: self.key_at(&[&self.start(), &entry[key_start..]].concat()) })
        })
    }
}

/// Derives the type of a row at most once in a call, because that takes the fuel of dozens of writes.
fn row_type<V: Serialize + DeserializeOwned + 'static>() -> &'static Type {
    thread_local! {
        static DERIVED: RefCell<Vec<(TypeId, &'static Type)>> = const { RefCell::new(Vec::new()) };
    }
    DERIVED.with_borrow_mut(|derived| {
        if let Some((_, ty)) = derived.iter().find(|(id, _)| *id == TypeId::of::<V>()) {
            return *ty;
        }
        let ty = Box::leak(Box::new(type_of::<V>()));
        derived.push((TypeId::of::<V>(), ty));
        ty
    })
}
