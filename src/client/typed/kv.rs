//! Typed calls of the bundled key-value backend, over a light session.

use super::kv_codec;
use crate::client::{KvEntry, KvExpected, LightSession, SessionError, SessionFailure};
use crate::codec::DecodeError;
use crate::types::Index;

/// The bundled key-value store, over a light session.
pub struct Kv {
    session: LightSession,
}

/// Why a call on a key-value store failed.
#[derive(Debug, thiserror::Error)]
pub enum KvError {
    /// The call failed, or the backend refused it.
    #[error(transparent)]
    Session(#[from] SessionError),
    /// The call in a session failed, or the backend refused it.
    #[error(transparent)]
    InSession(#[from] SessionFailure),
    /// The answer cannot be decoded: the cluster probably runs another backend.
    #[error("the answer cannot be decoded; does the cluster run another backend than kv? ({0})")]
    Malformed(#[from] DecodeError),
    /// The answer does not belong to the request: the cluster probably runs another version of the backend.
    #[error("the answer does not belong to the request; does the cluster run another version of kv?")]
    Mismatched,
}

/// The outcome of a compare-and-set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CompareAndSet {
    /// The entry was as expected and was changed. The log index of the change grows with every write, so it serves as a
    /// fencing token.
    Done(Index),
    /// The entry was not as expected and was not changed. Holds the current entry, if there is one.
    Conflict(Option<KvEntry>),
}

/// A part of a list of entries: the answer to one query, so it is consistent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct KvPage {
    /// The entries, ordered by key.
    pub entries: Vec<KvEntry>,
    /// Whether more entries follow. Ask for those after the last key.
    pub more: bool,
}

impl Kv {
    /// Wraps a light session with a cluster that runs the key-value backend.
    #[must_use]
    pub fn new(session: LightSession) -> Self {
        Self { session }
    }

    /// Returns the light session.
    #[must_use]
    pub fn session(&self) -> &LightSession {
        &self.session
    }

    /// Stores a value. Returns the log index of the write.
    ///
    /// # Errors
    /// [`KvError`]. After [`SessionError::Unknown`] the value may have been stored.
    pub async fn put(&self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Result<Index, KvError> {
        let command = kv_codec::encode_put(key.into(), value.into());
        kv_codec::decode_put(&self.session.write(command).await?)
    }

    /// Removes an entry. Returns whether it existed.
    ///
    /// # Errors
    /// [`KvError`]. After [`SessionError::Unknown`] the entry may have been removed.
    pub async fn delete(&self, key: impl Into<Vec<u8>>) -> Result<bool, KvError> {
        let command = kv_codec::encode_delete(key.into());
        kv_codec::decode_delete(&self.session.write(command).await?)
    }

    /// Stores the value `new`, or removes the entry if `new` is `None`, provided that the entry is as expected.
    ///
    /// # Errors
    /// [`KvError`]. After [`SessionError::Unknown`] the entry may have been changed.
    pub async fn compare_and_set(
        &self,
        key: impl Into<Vec<u8>>,
        expected: KvExpected,
        new: Option<Vec<u8>>,
    ) -> Result<CompareAndSet, KvError> {
        let command = kv_codec::encode_compare_and_set(key.into(), expected, new);
        kv_codec::decode_compare_and_set(&self.session.write(command).await?)
    }

    /// Reads an entry.
    ///
    /// # Errors
    /// [`KvError`].
    pub async fn get(&self, key: impl Into<Vec<u8>>) -> Result<Option<KvEntry>, KvError> {
        let query = kv_codec::encode_get(key.into());
        kv_codec::decode_get(&self.session.query(query).await?)
    }

    /// Reads up to `limit` entries whose keys begin with `prefix`, ordered by key. More than about 1,000 entries or 1
    /// MiB take several queries, so that the result is not one consistent snapshot. [`page`](Self::page) reports
    /// whether there are more entries than `limit`.
    ///
    /// # Errors
    /// [`KvError`].
    pub async fn list(&self, prefix: impl Into<Vec<u8>>, limit: usize) -> Result<Vec<KvEntry>, KvError> {
        let prefix = prefix.into();
        let mut all: Vec<KvEntry> = Vec::new();
        while all.len() < limit {
            let after = all.last().map(|entry| &entry.key[..]);
            let KvPage { entries, more } = self.page(&prefix, after, limit - all.len()).await?;
            let is_empty = entries.is_empty();
            all.extend(entries);
            if !more || is_empty {
                break;
            }
        }
        Ok(all)
    }

    /// Reads entries whose keys begin with `prefix`, ordered by key: up to `limit`, and up to about 1,000 entries or 1
    /// MiB. With `after`, those that follow this key.
    ///
    /// ```no_run
    /// # async fn example(kv: zraft::client::Kv) -> Result<(), zraft::client::KvError> {
    /// let mut page = kv.page("users/", None, usize::MAX).await?;
    /// while let Some(last) = page.entries.last() {
    ///     println!("{} users, up to {:?}", page.entries.len(), last.key);
    ///     if !page.more {
    ///         break;
    ///     }
    ///     page = kv.page("users/", Some(&last.key), usize::MAX).await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`KvError`].
    pub async fn page(&self, prefix: impl AsRef<[u8]>, after: Option<&[u8]>, limit: usize) -> Result<KvPage, KvError> {
        let query = kv_codec::encode_page(prefix.as_ref(), after, limit);
        kv_codec::decode_page(&self.session.query(query).await?)
    }
}
