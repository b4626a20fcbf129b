//! The calls of the bundled key-value store.

use super::api::{decode, encode};
use super::{Cluster, ClusterSession, Error, ErrorKind, KvApi, Result, Updates};
use crate::client::{CompareAndSet, KvCommand, KvEntry, KvExpected, KvPage, KvQuery, KvReply};
use crate::types::Index;

/// The calls of the key-value store. Its writes run exactly once, like [`write`](Self::write).
impl Cluster<KvApi> {
    /// Stores a value, and returns the log index of the write.
    pub async fn put(&self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Result<Index> {
        into_index(self.write(&KvCommand::Put { key: key.into(), value: value.into() }).await?)
    }

    /// Reads an entry.
    pub async fn get(&self, key: impl Into<Vec<u8>>) -> Result<Option<KvEntry>> {
        into_entry(self.read(&KvQuery::Get { key: key.into() }).await?)
    }

    /// Removes an entry, and returns whether it existed.
    pub async fn delete(&self, key: impl Into<Vec<u8>>) -> Result<bool> {
        match self.write(&KvCommand::Delete { key: key.into() }).await? {
            KvReply::Deleted { existed } => Ok(existed),
            _ => Err(mismatched().after_write()),
        }
    }

    /// Stores the value `new`, or removes the entry if `new` is `None`, provided that the entry is as expected.
    pub async fn compare_and_set(
        &self,
        key: impl Into<Vec<u8>>,
        expected: KvExpected,
        new: Option<Vec<u8>>,
    ) -> Result<CompareAndSet> {
        let written = self.write_indexed(&KvCommand::CompareAndSet { key: key.into(), expected, new }).await?;
        match written.value {
            KvReply::Written { .. } | KvReply::Deleted { .. } => Ok(CompareAndSet::Done(written.index)),
            KvReply::Conflict { current } => Ok(CompareAndSet::Conflict(current)),
            _ => Err(mismatched().after_write()),
        }
    }

    /// Reads entries whose keys begin with `prefix`, ordered by key: up to `limit`, and up to about 1,000 entries or
    /// 1 MiB. For the next page, pass the last key as `after`.
    pub async fn page(&self, prefix: impl Into<Vec<u8>>, after: Option<&[u8]>, limit: usize) -> Result<KvPage> {
        into_page(self.read(&KvPage::query(&prefix.into(), after, limit)).await?)
    }

    /// Follows an entry, even if it does not exist yet.
    pub fn follow_key(&self, key: impl Into<Vec<u8>>) -> Updates<Option<KvEntry>> {
        self.untyped
            .follow(encode::<KvApi>(&KvQuery::Get { key: key.into() }))
            .decoded(|reply| into_entry(decode::<KvApi>(reply)?))
    }

    /// Follows the first [page](Self::page) of the entries whose keys begin with `prefix`.
    pub fn follow_prefix(&self, prefix: impl Into<Vec<u8>>, limit: usize) -> Updates<KvPage> {
        self.untyped
            .follow(encode::<KvApi>(&KvPage::query(&prefix.into(), None, limit)))
            .decoded(|reply| into_page(decode::<KvApi>(reply)?))
    }
}

/// The calls of the key-value store.
impl ClusterSession<KvApi> {
    /// Stores a value that is removed when the session ends, unless another put has taken over its key.
    pub async fn put_ephemeral(&self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Result<Index> {
        into_index(self.write_ephemeral(&KvCommand::Put { key: key.into(), value: value.into() }).await?)
    }
}

fn into_index(reply: KvReply) -> Result<Index> {
    match reply {
        KvReply::Written { index } => Ok(Index(index)),
        _ => Err(mismatched().after_write()),
    }
}

fn into_entry(reply: KvReply) -> Result<Option<KvEntry>> {
    match reply {
        KvReply::Entry(entry) => Ok(entry),
        _ => Err(mismatched()),
    }
}

fn into_page(reply: KvReply) -> Result<KvPage> {
    match reply {
        KvReply::Entries { entries, more } => Ok(KvPage { entries, more }),
        _ => Err(mismatched()),
    }
}

fn mismatched() -> Error {
    Error::new(ErrorKind::WrongApi, "the reply does not fit the request; does the cluster run another backend than kv?")
}
