//! The writes of [`store`](crate::store). No table describes them, so the host says which rows they move in an index.

use super::{Kind, LAST_READ, OBSERVER, SCANS, Write, observe};
use crate::keyspace::host::{self, Lifetime, Order, Range};

/// Sets the value of a key and makes the key permanent, with two exceptions:
///
/// - In an ephemeral call, a key that did not exist before the call gets the lifetime of the caller's session, and a key
///   that belonged to a session before the call keeps that lifetime.
/// - In a migration, the key keeps its lifetime.
#[inline]
pub fn put(key: &[u8], value: &[u8]) {
    write(key, Some(value), || {
        host::put(key, value);
        true
    });
}

/// Sets the value of a key with a lifetime. Returns false, and writes nothing, if that session has ended or that time has
/// passed.
#[inline]
#[must_use]
pub fn put_for(key: &[u8], value: &[u8], lifetime: Lifetime) -> bool {
    write(key, Some(value), || host::put_for(key, value, lifetime))
}

/// Deletes a key, if it exists.
#[inline]
pub fn delete(key: &[u8]) {
    write(key, None, || {
        host::delete(key);
        true
    });
}

/// Deletes all keys of a range.
pub fn delete_range(range: &Range) {
    if OBSERVER.get().is_some() {
        let watched: Vec<_> =
            SCANS.with_borrow(|scans| scans.iter().filter_map(|scan| overlap(scan.watched(), range)).collect());
        watched.into_iter().for_each(delete_each);
        LAST_READ.set(None);
    }
    host::delete_range(range);
}

fn overlap(a: &Range, b: &Range) -> Option<Range> {
    let (start, end) = (std::cmp::max(&a.start, &b.start), a.end.iter().chain(&b.end).min());
    end.is_none_or(|end| start < end).then(|| Range { start: start.clone(), end: end.cloned() })
}

fn delete_each(range: Range) {
    let mut rest = Some(range);
    while let Some(unread) = rest {
        let page = host::scan(&unread, Order::Ascending, u32::MAX);
        page.entries.iter().for_each(|(key, _)| delete(key));
        rest = page.rest;
    }
}

#[inline]
fn write(store_key: &[u8], value: Option<&[u8]>, perform: impl Fn() -> bool) -> bool {
    if OBSERVER.get().is_none() { perform() } else { write_during_scans(store_key, value, &perform) }
}

fn write_during_scans(store_key: &[u8], value: Option<&[u8]>, perform: &dyn Fn() -> bool) -> bool {
    let old_keys: Vec<_> = SCANS.with_borrow(|scans| scans.iter().map(|scan| scan.index_key_of(store_key)).collect());
    if !observe(&Write { owner: None, store_key, kind: value.map_or(Kind::Delete, Kind::Put) }, perform) {
        return false;
    }

    SCANS.with_borrow_mut(|scans| {
        for (scan, old_key) in scans.iter_mut().zip(old_keys) {
            scan.note_raw_write(store_key, value, old_key.as_deref());
        }
    });
    true
}
