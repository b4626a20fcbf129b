//! Typed calls of the bundled key-value backend, over a session.

use crate::client::{
    CompareAndSet, Follow, KvCommand, KvEntry, KvError, KvExpected, KvPage, KvQuery, KvReply, Session, Written,
};
use crate::codec;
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
        decode_index(&self.session.write(put_command(key, value)).await?)
    }

    /// Like [`KvSession::put`], but the entry is removed when the session ends.
    ///
    /// # Errors
    /// [`KvError`].
    pub async fn put_ephemeral(&self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Result<Index, KvError> {
        decode_index(&self.session.write_ephemeral(put_command(key, value)).await?)
    }

    /// Removes an entry. Returns whether it existed.
    ///
    /// # Errors
    /// [`KvError`].
    pub async fn delete(&self, key: impl Into<Vec<u8>>) -> Result<bool, KvError> {
        let written = self.session.write(codec::encode(&KvCommand::Delete { key: key.into() })).await?;
        match codec::decode(&written.reply)? {
            KvReply::Deleted { existed } => Ok(existed),
            _ => Err(KvError::Mismatched),
        }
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
        let command = codec::encode(&KvCommand::CompareAndSet { key: key.into(), expected, new });
        decode_outcome(&self.session.write(command).await?)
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
        let command = codec::encode(&KvCommand::CompareAndSet { key: key.into(), expected, new });
        decode_outcome(&self.session.write_ephemeral(command).await?)
    }

    /// Reads an entry.
    ///
    /// # Errors
    /// [`KvError`].
    pub async fn get(&self, key: impl Into<Vec<u8>>) -> Result<Option<KvEntry>, KvError> {
        decode_entry(&self.session.query(get_query(key)).await?)
    }

    /// Follows an entry, even if it does not exist yet: see [`Session::follow`].
    #[must_use]
    pub fn follow(&self, key: impl Into<Vec<u8>>) -> Follow<Option<KvEntry>, KvError> {
        self.session.follow_as(get_query(key).into(), |reply| decode_entry(&reply))
    }

    /// Follows the first `limit` entries whose keys begin with `prefix`.
    #[must_use]
    pub fn follow_prefix(&self, prefix: impl AsRef<[u8]>, limit: usize) -> Follow<KvPage, KvError> {
        let query = codec::encode(&KvPage::query(prefix.as_ref(), None, limit));
        self.session.follow_as(query.into(), |reply| KvPage::decode(&reply))
    }

    /// Reads an entry and arms a trigger on its key, even if the key does not exist yet.
    ///
    /// # Errors
    /// [`KvError`].
    pub async fn watch(&self, key: impl Into<Vec<u8>>) -> Result<KvWatched, KvError> {
        let watched = self.session.query_watch(get_query(key)).await?;
        Ok(KvWatched { entry: decode_entry(&watched.reply)?, index: watched.index, trigger: watched.trigger })
    }

    /// Reads entries whose keys begin with `prefix`, like [`Kv::page`](crate::client::Kv::page).
    ///
    /// # Errors
    /// [`KvError`].
    pub async fn page(&self, prefix: impl AsRef<[u8]>, after: Option<&[u8]>, limit: usize) -> Result<KvPage, KvError> {
        let query = KvPage::query(prefix.as_ref(), after, limit);
        KvPage::decode(&self.session.query(codec::encode(&query)).await?)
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
        let query = KvPage::query(prefix.as_ref(), None, limit);
        let watched = self.session.query_watch(codec::encode(&query)).await?;
        Ok(KvWatchedPrefix { page: KvPage::decode(&watched.reply)?, index: watched.index, trigger: watched.trigger })
    }
}

fn put_command(key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Vec<u8> {
    codec::encode(&KvCommand::Put { key: key.into(), value: value.into() })
}

fn get_query(key: impl Into<Vec<u8>>) -> Vec<u8> {
    codec::encode(&KvQuery::Get { key: key.into() })
}

fn decode_index(written: &Written) -> Result<Index, KvError> {
    match codec::decode(&written.reply)? {
        KvReply::Written { index } => Ok(Index(index)),
        _ => Err(KvError::Mismatched),
    }
}

fn decode_outcome(written: &Written) -> Result<CompareAndSet, KvError> {
    match codec::decode(&written.reply)? {
        KvReply::Written { .. } | KvReply::Deleted { .. } => Ok(CompareAndSet::Done(written.index)),
        KvReply::Conflict { current } => Ok(CompareAndSet::Conflict(current)),
        _ => Err(KvError::Mismatched),
    }
}

fn decode_entry(reply: &[u8]) -> Result<Option<KvEntry>, KvError> {
    match codec::decode(reply)? {
        KvReply::Entry(entry) => Ok(entry),
        _ => Err(KvError::Mismatched),
    }
}
