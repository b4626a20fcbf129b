//! The calls of the bundled key-value store.

use crate::client::front::api::undecodable;
use crate::client::front::{Cluster, ClusterSession, Error, ErrorKind, KvApi, Result, Updates};
use crate::client::typed::kv_codec;
use crate::client::{CompareAndSet, KvEntry, KvError, KvExpected, KvPage};
use crate::types::Index;

/// The calls of the key-value store. Its writes run exactly once, like [`write`](Self::write).
impl Cluster<KvApi> {
    /// Stores a value, and returns the log index of the write.
    pub async fn put(&self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Result<Index> {
        let command = kv_codec::encode_put(key.into(), value.into());
        kv_codec::decode_put(&self.untyped.write(command).await?).map_err(wrong_api_after_write)
    }

    /// Reads an entry.
    pub async fn get(&self, key: impl Into<Vec<u8>>) -> Result<Option<KvEntry>> {
        let query = kv_codec::encode_get(key.into());
        kv_codec::decode_get(&self.untyped.read(query).await?).map_err(wrong_api)
    }

    /// Removes an entry, and returns whether it existed.
    pub async fn delete(&self, key: impl Into<Vec<u8>>) -> Result<bool> {
        let command = kv_codec::encode_delete(key.into());
        kv_codec::decode_delete(&self.untyped.write(command).await?).map_err(wrong_api_after_write)
    }

    /// Stores the value `new`, or removes the entry if `new` is `None`, provided that the entry is as expected.
    pub async fn compare_and_set(
        &self,
        key: impl Into<Vec<u8>>,
        expected: KvExpected,
        new: Option<Vec<u8>>,
    ) -> Result<CompareAndSet> {
        let command = kv_codec::encode_compare_and_set(key.into(), expected, new);
        kv_codec::decode_compare_and_set(&self.untyped.write(command).await?).map_err(wrong_api_after_write)
    }

    /// Reads entries whose keys begin with `prefix`, ordered by key: up to `limit`, and up to about 1,000 entries or
    /// 1 MiB. For the next page, pass the last key as `after`.
    pub async fn page(&self, prefix: impl Into<Vec<u8>>, after: Option<&[u8]>, limit: usize) -> Result<KvPage> {
        let query = kv_codec::encode_page(&prefix.into(), after, limit);
        kv_codec::decode_page(&self.untyped.read(query).await?).map_err(wrong_api)
    }

    /// Follows an entry, even if it does not exist yet.
    pub fn follow_key(&self, key: impl Into<Vec<u8>>) -> Updates<Option<KvEntry>> {
        let query = kv_codec::encode_get(key.into());
        self.untyped.follow(Ok(query)).decoded(|reply| kv_codec::decode_get(reply).map_err(wrong_api))
    }

    /// Follows the first [page](Self::page) of the entries whose keys begin with `prefix`.
    pub fn follow_prefix(&self, prefix: impl Into<Vec<u8>>, limit: usize) -> Updates<KvPage> {
        let query = kv_codec::encode_page(&prefix.into(), None, limit);
        self.untyped.follow(Ok(query)).decoded(|reply| kv_codec::decode_page(reply).map_err(wrong_api))
    }
}

/// The calls of the key-value store.
impl ClusterSession<KvApi> {
    /// Stores a value that is removed when the session ends, unless another put has taken over its key.
    pub async fn put_ephemeral(&self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Result<Index> {
        let command = kv_codec::encode_put(key.into(), value.into());
        kv_codec::decode_put(&self.untyped.write_ephemeral(command).await?).map_err(wrong_api_after_write)
    }
}

/// Converts the error of a reply that is not one of kv.
fn wrong_api(error: KvError) -> Error {
    if let KvError::Malformed(reason) = error {
        return undecodable(reason.to_string());
    }
    Error::new(ErrorKind::WrongApi, "the reply does not fit the request; does the cluster run another backend than kv?")
}

fn wrong_api_after_write(error: KvError) -> Error {
    wrong_api(error).after_write()
}
