//! Keys that the host deletes automatically.
//!
//! A key has at most one lifetime. It is stored under the key and indexed by session or time, so that lookups are fast
//! in both directions.

use bytes::Bytes;

use crate::component::Key;
use crate::service::call::overlay::Overlay;
use crate::service::call::reads;
use crate::service::limits::{MAX_EXPIRED_KEYS, MAX_SESSION_KEYS};
use crate::service::state::layout::{self, DATA, LIFETIME, SESSION};
use crate::service::{KeyRange, Lifetime, Order, StoreError};

impl Overlay {
    /// Sets a key of the component, with an optional lifetime.
    pub(in crate::service) fn put_data(
        &mut self,
        key: &[u8],
        value: Bytes,
        lifetime: Option<Lifetime>,
        now_ms: u64,
    ) -> Result<(), StoreError> {
        self.update_indexes(key, Some((&value, now_ms)))?;
        self.set_lifetime(key, lifetime)?;
        self.set(layout::named(DATA, key), Some(value))
    }

    /// Deletes a key of the component.
    pub(in crate::service) fn delete_data(&mut self, key: &[u8]) -> Result<(), StoreError> {
        self.update_indexes(key, None)?;
        self.set_lifetime(key, None)?;
        self.set(layout::named(DATA, key), None)
    }

    /// Deletes the keys that an ascending scan has just found, each with the size of its value, and stops once more
    /// than `max_entries` entries have changed. It looks up neither the values nor the lifetimes one by one.
    pub(in crate::service) fn delete_visited(
        &mut self,
        keys: &[(Key, usize)],
        max_entries: u64,
    ) -> Result<(), StoreError> {
        let (Some((first, _)), Some((last, _))) = (keys.first(), keys.last()) else { return Ok(()) };
        let mut with_lifetime = Vec::new();
        if self.may_have_lifetimes {
            let range = layout::inside(LIFETIME, &KeyRange { start: first.clone(), end: Some(reads::after(last)) });
            let entries = self.entries(&range, Order::Ascending);
            with_lifetime = entries.map(|entry| Ok(entry?.0.slice(1..))).collect::<Result<_, StoreError>>()?;
        }

        let before = self.work.entries;
        for (key, value_bytes) in keys {
            self.update_indexes(key, None)?;
            if with_lifetime.binary_search(key).is_ok() {
                self.set_lifetime(key, None)?;
            }
            self.delete_existing(layout::named(DATA, key), *value_bytes)?;
            if self.work.entries - before > max_entries {
                break;
            }
        }
        Ok(())
    }

    /// Whether the session is open, so that keys can be bound to it.
    pub(in crate::service) fn is_open(&self, session: u64) -> Result<bool, StoreError> {
        self.get(&layout::numbered(SESSION, session)).map(|count| count.is_some())
    }

    /// Allows keys to be bound to this session. An upgrade opens existing sessions again.
    pub(in crate::service) fn open_session(&mut self, session: u64) -> Result<(), StoreError> {
        if self.is_open(session)? {
            return Ok(());
        }
        self.set(layout::numbered(SESSION, session), Some(layout::encode_count(0)))
    }

    /// Deletes all keys of a session, and returns them.
    pub(in crate::service) fn end_session(&mut self, session: u64) -> Result<Vec<Key>, StoreError> {
        self.set(layout::numbered(SESSION, session), None)?;
        let range = layout::all(layout::numbered(layout::SESSION_KEY, session));
        let keys = self.entries(&range, Order::Ascending).map(|entry| Ok(layout::number_and_name(&entry?.0)?.1));
        let keys = keys.collect::<Result<Vec<_>, _>>()?;
        keys.iter().try_for_each(|key| self.delete_data(key))?;
        Ok(keys)
    }

    /// Deletes the next batch of expired keys, and stops once their size reaches `max_bytes`.
    pub(in crate::service) fn delete_expired(&mut self, now_ms: u64, max_bytes: u64) -> Result<(), StoreError> {
        let expired = self.entries(&layout::up_to_time(layout::EXPIRY, now_ms), Order::Ascending);
        let expired = expired.take(MAX_EXPIRED_KEYS).collect::<Result<Vec<_>, _>>()?;
        let before_bytes = self.counters.bytes;
        for (reference, _) in expired {
            self.delete_data(&layout::number_and_name(&reference)?.1)?;
            if before_bytes.saturating_sub(self.counters.bytes) >= max_bytes {
                break;
            }
        }
        Ok(())
    }

    /// The lifetime of a key of the component.
    pub(in crate::service) fn lifetime(&self, key: &[u8]) -> Result<Option<Lifetime>, StoreError> {
        self.read_lifetime(key, |place| self.get(place))
    }

    /// The lifetime that a key had before the overlay's changes.
    pub(in crate::service) fn original_lifetime(&self, key: &[u8]) -> Result<Option<Lifetime>, StoreError> {
        self.read_lifetime(key, |place| self.state().get(place))
    }

    fn read_lifetime(
        &self,
        key: &[u8],
        get: impl FnOnce(&[u8]) -> Result<Option<Bytes>, StoreError>,
    ) -> Result<Option<Lifetime>, StoreError> {
        if !self.may_have_lifetimes {
            return Ok(None);
        }
        get(&layout::named(LIFETIME, key))?.map(|value| layout::decode_lifetime(&value)).transpose()
    }

    fn set_lifetime(&mut self, key: &[u8], lifetime: Option<Lifetime>) -> Result<(), StoreError> {
        let before = self.lifetime(key)?;
        self.may_have_lifetimes |= lifetime.is_some();
        if before == lifetime {
            return Ok(());
        }
        if let Some(before) = before {
            self.set(layout::reference(key, before), None)?;
            self.count_key(before, |count| count.saturating_sub(1))?;
        }
        if let Some(lifetime) = lifetime {
            self.count_key(lifetime, |count| count + 1)?;
            self.set(layout::reference(key, lifetime), Some(Bytes::new()))?;
        }
        self.set(layout::named(LIFETIME, key), lifetime.map(layout::encode_lifetime))
    }

    /// Adjusts the number of keys bound to a session. Does nothing unless the lifetime is that of an open session.
    fn count_key(&mut self, lifetime: Lifetime, change: impl FnOnce(u64) -> u64) -> Result<(), StoreError> {
        let Lifetime::Session(session) = lifetime else { return Ok(()) };
        let place = layout::numbered(SESSION, session);
        let Some(count) = self.get(&place)? else { return Ok(()) };
        let count = change(layout::decode_count(&count)?);
        if count > MAX_SESSION_KEYS {
            let reason = format!("more than {MAX_SESSION_KEYS} keys would end with session {session}");
            return Err(StoreError::Refused(reason));
        }
        self.set(place, Some(layout::encode_count(count)))
    }
}
