//! Sessions, and a map whose entries end with theirs.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A client's session. As a parameter of a method, it makes that call ephemeral.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Session(pub(crate) u64);

impl Session {
    /// Returns the session with an ID from [`Apply::session`](crate::Apply::session).
    #[must_use]
    pub fn from_id(id: u64) -> Self {
        Self(id)
    }

    /// Returns the session's ID: the index of the log entry that opened it.
    #[must_use]
    pub fn id(self) -> u64 {
        self.0
    }
}

/// An ordered map, each of whose entries belongs to a session.
///
/// If it is a field of a state that derives `Backend`, the entries of a session are removed when that ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ephemeral<K, V> {
    entries: BTreeMap<K, Owned<V>>,
    /// The keys of each session that has any. Snapshots omit it.
    keys: BTreeMap<Session, BTreeSet<K>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Owned<V> {
    session: Session,
    value: V,
}

impl<K: Ord + Clone, V> Ephemeral<K, V> {
    /// Adds an entry, and returns the value that it replaces. The key then belongs to `session`, whoever had it before.
    pub fn insert(&mut self, session: Session, key: K, value: V) -> Option<V> {
        let replaced = self.remove(&key);
        self.keys.entry(session).or_default().insert(key.clone());
        self.entries.insert(key, Owned { session, value });
        replaced
    }

    /// Removes an entry, and returns its value. That runs no hook.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let Owned { session, value } = self.entries.remove(key)?;
        let keys = self.keys.get_mut(&session).expect("each entry is listed with its session");
        keys.remove(key);
        if keys.is_empty() {
            self.keys.remove(&session);
        }
        Some(value)
    }

    /// Removes and returns the entries of a session, in the order of their keys. It visits no others.
    pub fn remove_session(&mut self, session: Session) -> Vec<(K, V)> {
        let keys = self.keys.remove(&session).unwrap_or_default();
        let mut remove = |key| self.entries.remove_entry(&key).expect("each listed key has an entry");
        keys.into_iter().map(&mut remove).map(|(key, owned)| (key, owned.value)).collect()
    }

    /// Returns the value of a key.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.entries.get(key).map(|owned| &owned.value)
    }

    /// Returns the value of a key, to change it.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        self.entries.get_mut(key).map(|owned| &mut owned.value)
    }

    /// Returns the session to which a key belongs.
    pub fn owner<Q: Ord + ?Sized>(&self, key: &Q) -> Option<Session>
    where
        K: Borrow<Q>,
    {
        self.entries.get(key).map(|owned| owned.session)
    }

    /// Returns whether the key has an entry.
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.entries.contains_key(key)
    }
}

impl<K, V> Ephemeral<K, V> {
    /// Returns the entries, in the order of their keys.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> + ExactSizeIterator {
        self.entries.iter().map(|(key, owned)| (key, &owned.value))
    }

    /// Returns the keys, in order.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &K> + ExactSizeIterator {
        self.entries.keys()
    }

    /// Returns the values, in the order of their keys.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> + ExactSizeIterator {
        self.entries.values().map(|owned| &owned.value)
    }

    /// Returns the number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns whether there is no entry.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

impl<K, V> Default for Ephemeral<K, V> {
    fn default() -> Self {
        Self { entries: BTreeMap::new(), keys: BTreeMap::new() }
    }
}

impl<K: Serialize, V: Serialize> Serialize for Ephemeral<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.entries.serialize(serializer)
    }
}

impl<'de, K: Ord + Clone + Deserialize<'de>, V: Deserialize<'de>> Deserialize<'de> for Ephemeral<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let entries = BTreeMap::<K, Owned<V>>::deserialize(deserializer)?;
        let mut keys = BTreeMap::<_, BTreeSet<_>>::new();
        for (key, owned) in &entries {
            keys.entry(owned.session).or_default().insert(key.clone());
        }
        Ok(Self { entries, keys })
    }
}
