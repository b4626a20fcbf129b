//! Typed calls of the bundled key-value backend, over a session.

use super::kv_codec;
use crate::client::{CompareAndSet, Follow, KvEntry, KvError, KvExpected, KvPage, Session};
use crate::protocol::TriggerId;
use crate::types::Index;

/// The bundled key-value store, over a session. Writes run exactly once. Ephemeral entries are removed when the session
/// ends, unless another put has taken over their key.
pub struct KvSession {
    session: Session,
}

/// The answer to [`KvSession::watch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KvWatched {
    /// The entry, if there is one.
    pub entry: Option<KvEntry>,
    /// The log index as of which the entry was read.
    pub index: Index,
    /// The trigger. It fires once, when the key is put or removed.
    pub trigger: TriggerId,
}

/// The answer to [`KvSession::watch_prefix`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KvWatchedPrefix {
    /// The first entries.
    pub page: KvPage,
    /// The log index as of which they were read.
    pub index: Index,
    /// The trigger. It fires once, when a key with the prefix is put or removed, whether it is in the page or not.
    pub trigger: TriggerId,
}

impl KvSession {
    /// Wraps a session with a cluster that runs the key-value backend.
    #[must_use]
    pub fn new(session: Session) -> Self {
        Self { session }
    }

    /// Returns the session.
    #[must_use]
    pub fn session(&self) -> &Session {
        &self.session
    }

    /// Stores a value. Returns the log index of the write.
    ///
    /// # Errors
    /// [`KvError`].
    pub async fn put(&self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Result<Index, KvError> {
        let command = kv_codec::encode_put(key.into(), value.into());
        kv_codec::decode_put(&self.session.write(command).await?)
    }

    /// Like [`KvSession::put`], but the entry is removed when the session ends.
    ///
    /// # Errors
    /// [`KvError`].
    pub async fn put_ephemeral(&self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Result<Index, KvError> {
        let command = kv_codec::encode_put(key.into(), value.into());
        kv_codec::decode_put(&self.session.write_ephemeral(command).await?)
    }

    /// Removes an entry. Returns whether it existed.
    ///
    /// # Errors
    /// [`KvError`].
    pub async fn delete(&self, key: impl Into<Vec<u8>>) -> Result<bool, KvError> {
        let command = kv_codec::encode_delete(key.into());
        kv_codec::decode_delete(&self.session.write(command).await?)
    }

    /// Stores the value `new`, or removes the entry if `new` is `None`, provided that the entry is as expected.
    ///
    /// # Errors
    /// [`KvError`].
    pub async fn compare_and_set(
        &self,
        key: impl Into<Vec<u8>>,
        expected: KvExpected,
        new: Option<Vec<u8>>,
    ) -> Result<CompareAndSet, KvError> {
        let command = kv_codec::encode_compare_and_set(key.into(), expected, new);
        kv_codec::decode_compare_and_set(&self.session.write(command).await?)
    }

    /// Like [`KvSession::compare_and_set`], but the new entry is removed when the session ends.
    ///
    /// # Errors
    /// [`KvError`].
    pub async fn compare_and_set_ephemeral(
        &self,
        key: impl Into<Vec<u8>>,
        expected: KvExpected,
        new: Option<Vec<u8>>,
    ) -> Result<CompareAndSet, KvError> {
        let command = kv_codec::encode_compare_and_set(key.into(), expected, new);
        kv_codec::decode_compare_and_set(&self.session.write_ephemeral(command).await?)
    }

    /// Reads an entry.
    ///
    /// # Errors
    /// [`KvError`].
    pub async fn get(&self, key: impl Into<Vec<u8>>) -> Result<Option<KvEntry>, KvError> {
        let query = kv_codec::encode_get(key.into());
        kv_codec::decode_get(&self.session.query(query).await?)
    }

    /// Follows an entry, even if it does not exist yet: see [`Session::follow`].
    #[must_use]
    pub fn follow(&self, key: impl Into<Vec<u8>>) -> Follow<Option<KvEntry>, KvError> {
        let query = kv_codec::encode_get(key.into());
        self.session.follow_as(query, |reply| kv_codec::decode_get(&reply))
    }

    /// Follows the first `limit` entries whose keys begin with `prefix`.
    #[must_use]
    pub fn follow_prefix(&self, prefix: impl AsRef<[u8]>, limit: usize) -> Follow<KvPage, KvError> {
        let query = kv_codec::encode_page(prefix.as_ref(), None, limit);
        self.session.follow_as(query, |reply| kv_codec::decode_page(&reply))
    }

    /// Reads an entry and arms a trigger on its key, even if the key does not exist yet.
    ///
    /// # Errors
    /// [`KvError`].
    pub async fn watch(&self, key: impl Into<Vec<u8>>) -> Result<KvWatched, KvError> {
        let watched = self.session.query_watch(kv_codec::encode_get(key.into())).await?;
        Ok(KvWatched { entry: kv_codec::decode_get(&watched.reply)?, index: watched.index, trigger: watched.trigger })
    }

    /// Reads entries whose keys begin with `prefix`, like [`Kv::page`](crate::client::Kv::page).
    ///
    /// # Errors
    /// [`KvError`].
    pub async fn page(&self, prefix: impl AsRef<[u8]>, after: Option<&[u8]>, limit: usize) -> Result<KvPage, KvError> {
        let query = kv_codec::encode_page(prefix.as_ref(), after, limit);
        kv_codec::decode_page(&self.session.query(query).await?)
    }

    /// Reads the first entries whose keys begin with `prefix`, up to `limit`, and arms one trigger for all keys with
    /// that prefix. So any number of keys can be watched, though a session has at most
    /// [`MAX_TRIGGERS`](crate::protocol::MAX_TRIGGERS) triggers.
    ///
    /// End the prefix with `/`. The trigger covers everything up to the last `/`, so for `a/b` it also fires when `a/c`
    /// changes.
    ///
    /// # Errors
    /// [`KvError`].
    pub async fn watch_prefix(&self, prefix: impl AsRef<[u8]>, limit: usize) -> Result<KvWatchedPrefix, KvError> {
        let query = kv_codec::encode_page(prefix.as_ref(), None, limit);
        let watched = self.session.query_watch(query).await?;
        let page = kv_codec::decode_page(&watched.reply)?;
        Ok(KvWatchedPrefix { page, index: watched.index, trigger: watched.trigger })
    }
}
