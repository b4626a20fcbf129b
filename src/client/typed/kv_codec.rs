//! Encodes the requests of the bundled key-value backend and decodes its replies, for all of its handles.

use bytes::Bytes;

use crate::client::kv_api::prefix_end;
use crate::client::{CompareAndSet, KvCommand, KvEntry, KvError, KvExpected, KvPage, KvQuery, KvReply, Written};
use crate::codec;
use crate::types::Index;

pub(crate) fn encode_put(key: Vec<u8>, value: Vec<u8>) -> Bytes {
    codec::encode(&KvCommand::Put { key, value }).into()
}

pub(crate) fn decode_put(written: &Written) -> Result<Index, KvError> {
    match codec::decode(&written.reply)? {
        KvReply::Written { index } => Ok(Index(index)),
        _ => Err(KvError::Mismatched),
    }
}

pub(crate) fn encode_delete(key: Vec<u8>) -> Bytes {
    codec::encode(&KvCommand::Delete { key }).into()
}

/// Returns whether the entry existed.
pub(crate) fn decode_delete(written: &Written) -> Result<bool, KvError> {
    match codec::decode(&written.reply)? {
        KvReply::Deleted { existed } => Ok(existed),
        _ => Err(KvError::Mismatched),
    }
}

pub(crate) fn encode_compare_and_set(key: Vec<u8>, expected: KvExpected, new: Option<Vec<u8>>) -> Bytes {
    codec::encode(&KvCommand::CompareAndSet { key, expected, new }).into()
}

pub(crate) fn decode_compare_and_set(written: &Written) -> Result<CompareAndSet, KvError> {
    match codec::decode(&written.reply)? {
        KvReply::Written { .. } | KvReply::Deleted { .. } => Ok(CompareAndSet::Done(written.index)),
        KvReply::Conflict { current } => Ok(CompareAndSet::Conflict(current)),
        _ => Err(KvError::Mismatched),
    }
}

pub(crate) fn encode_get(key: Vec<u8>) -> Bytes {
    codec::encode(&KvQuery::Get { key }).into()
}

pub(crate) fn decode_get(reply: &[u8]) -> Result<Option<KvEntry>, KvError> {
    match codec::decode(reply)? {
        KvReply::Entry(entry) => Ok(entry),
        _ => Err(KvError::Mismatched),
    }
}

/// The query for up to `limit` entries whose keys begin with `prefix` and come after `after`.
pub(crate) fn encode_page(prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Bytes {
    let start = match after {
        // The smallest key after that one.
        Some(after) if after >= prefix => [after, &[0]].concat(),
        _ => prefix.to_vec(),
    };
    let limit = limit.try_into().unwrap_or(u32::MAX);
    codec::encode(&KvQuery::Range { start, end: prefix_end(prefix), limit }).into()
}

pub(crate) fn decode_page(reply: &[u8]) -> Result<KvPage, KvError> {
    match codec::decode(reply)? {
        KvReply::Entries { entries, more } => Ok(KvPage { entries, more }),
        _ => Err(KvError::Mismatched),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_page_begins_after_the_last_key_and_stays_within_the_prefix() {
        let range = |after: Option<&[u8]>| match codec::decode::<KvQuery>(&encode_page(b"a/", after, 7)).unwrap() {
            KvQuery::Range { start, end, limit: 7 } => (start, end.unwrap()),
            query => panic!("{query:?}"),
        };
        let end = b"a0".to_vec();
        assert_eq!(range(None), (b"a/".to_vec(), end.clone()));
        assert_eq!(range(Some(b"a/b")), (b"a/b\0".to_vec(), end.clone()));
        assert_eq!(range(Some(b"A")), (b"a/".to_vec(), end), "a key before the prefix");
        let unlimited = codec::decode::<KvQuery>(&encode_page(b"", None, usize::MAX)).unwrap();
        assert_eq!(unlimited, KvQuery::Range { start: vec![], end: None, limit: u32::MAX });
    }
}
