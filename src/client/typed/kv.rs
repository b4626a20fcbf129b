//! Typed calls of the bundled key-value backend, over a light session.

use crate::client::kv_api::{KvExpected, prefix_end};
use crate::client::{KvCommand, KvEntry, KvQuery, KvReply, LightSession, SessionError, SessionFailure};
use crate::codec::{self, DecodeError};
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
    /// The call on a [`KvSession`](crate::client::KvSession) failed, or the backend refused it.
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

impl KvPage {
    /// The query for up to `limit` entries whose keys begin with `prefix` and come after `after`.
    pub(in crate::client) fn query(prefix: &[u8], after: Option<&[u8]>, limit: usize) -> KvQuery {
        let start = match after {
            // The smallest key after that one.
            Some(after) if after >= prefix => [after, &[0]].concat(),
            _ => prefix.to_vec(),
        };
        KvQuery::Range { start, end: prefix_end(prefix), limit: limit.try_into().unwrap_or(u32::MAX) }
    }

    pub(in crate::client) fn decode(reply: &[u8]) -> Result<Self, KvError> {
        match codec::decode(reply)? {
            KvReply::Entries { entries, more } => Ok(Self { entries, more }),
            _ => Err(KvError::Mismatched),
        }
    }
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
        match self.command(&KvCommand::Put { key: key.into(), value: value.into() }).await? {
            KvReply::Written { index } => Ok(Index(index)),
            _ => Err(KvError::Mismatched),
        }
    }

    /// Removes an entry. Returns whether it existed.
    ///
    /// # Errors
    /// [`KvError`]. After [`SessionError::Unknown`] the entry may have been removed.
    pub async fn delete(&self, key: impl Into<Vec<u8>>) -> Result<bool, KvError> {
        match self.command(&KvCommand::Delete { key: key.into() }).await? {
            KvReply::Deleted { existed } => Ok(existed),
            _ => Err(KvError::Mismatched),
        }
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
        let command = codec::encode(&KvCommand::CompareAndSet { key: key.into(), expected, new });
        let written = self.session.write(command).await?;
        match codec::decode(&written.reply)? {
            KvReply::Written { .. } | KvReply::Deleted { .. } => Ok(CompareAndSet::Done(written.index)),
            KvReply::Conflict { current } => Ok(CompareAndSet::Conflict(current)),
            _ => Err(KvError::Mismatched),
        }
    }

    /// Reads an entry.
    ///
    /// # Errors
    /// [`KvError`].
    pub async fn get(&self, key: impl Into<Vec<u8>>) -> Result<Option<KvEntry>, KvError> {
        match self.query(&KvQuery::Get { key: key.into() }).await? {
            KvReply::Entry(entry) => Ok(entry),
            _ => Err(KvError::Mismatched),
        }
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
        let query = KvPage::query(prefix.as_ref(), after, limit);
        KvPage::decode(&self.session.query(codec::encode(&query)).await?)
    }

    async fn command(&self, command: &KvCommand) -> Result<KvReply, KvError> {
        Ok(codec::decode(&self.session.write(codec::encode(command)).await?.reply)?)
    }

    async fn query(&self, query: &KvQuery) -> Result<KvReply, KvError> {
        Ok(codec::decode(&self.session.query(codec::encode(query)).await?)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_page_begins_after_the_last_key_and_stays_within_the_prefix() {
        let range = |after: Option<&[u8]>| match KvPage::query(b"a/", after, 7) {
            KvQuery::Range { start, end, limit: 7 } => (start, end.unwrap()),
            query => panic!("{query:?}"),
        };
        let end = b"a0".to_vec();
        assert_eq!(range(None), (b"a/".to_vec(), end.clone()));
        assert_eq!(range(Some(b"a/b")), (b"a/b\0".to_vec(), end.clone()));
        assert_eq!(range(Some(b"A")), (b"a/".to_vec(), end), "a key before the prefix");
        let unlimited = KvPage::query(b"", None, usize::MAX);
        assert_eq!(unlimited, KvQuery::Range { start: vec![], end: None, limit: u32::MAX });
    }
}
