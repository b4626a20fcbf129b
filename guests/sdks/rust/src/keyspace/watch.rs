//! Shows open scans the writes of their call, so that what they yield does not depend on where their pages end.
//!
//! A scan yields the entries that have existed ever since it began, with their current values. The host knows nothing
//! of that, so all writes go through this module, and each scan notes the changes that lie ahead of it. The limit on
//! what a call may write bounds those notes.

mod open_scan;
pub(crate) mod raw;

use std::cell::{Cell, RefCell};

use super::host::{self, Lifetime, Order, Range};
use super::scan::Entry;
use super::{prefix_of, range_of};
use open_scan::OpenScan;

thread_local! {
    static SCANS: RefCell<Vec<OpenScan>> = const { RefCell::new(Vec::new()) };
    /// Set while a scan is open. This is a function pointer so that a service without scans does not contain its code.
    static OBSERVER: Cell<Option<Observer>> = const { Cell::new(None) };
    /// Whether an open scan has noted a change. Until then, scans of the store skip all bookkeeping.
    static HAS_CHANGES: Cell<bool> = const { Cell::new(false) };
    /// The row that was read last during a scan, unless a write has followed. Most writes replace that row, so scans
    /// need not ask the host for the old value.
    static LAST_READ: Cell<Option<Read>> = const { Cell::new(None) };
}

/// A store key, and its value if it has one.
type Read = (Vec<u8>, Option<Vec<u8>>);

type Observer = fn(&Write<'_>, &dyn Fn() -> bool) -> bool;

/// What the scans of indexes on fields need to know of the table whose row is written.
pub(crate) trait WrittenTable {
    fn has_index(&self, name: &str) -> bool;

    /// Returns a stored row as the table would write it now.
    fn rewritten(&self, row: &[u8]) -> Vec<u8>;
}

/// The table of a row, or `None` for an entry of a computed index and for a raw write.
pub(crate) type Owner<'a> = Option<&'a dyn WrittenTable>;

/// Reads a row, and returns what `decode` makes of it.
#[inline]
pub(crate) fn get<T>(store_key: impl AsRef<[u8]> + Into<Vec<u8>>, decode: impl FnOnce(&[u8]) -> T) -> Option<T> {
    let value = host::get(store_key.as_ref());
    let decoded = value.as_deref().map(decode);
    if OBSERVER.get().is_some() {
        LAST_READ.set(Some((store_key.into(), value)));
    }
    decoded
}

#[inline]
pub(crate) fn put(owner: Owner<'_>, store_key: &[u8], value: &[u8]) {
    write(&Write { owner, store_key, kind: Kind::Put(value) }, || {
        host::put(store_key, value);
        true
    });
}

#[must_use]
pub(crate) fn put_for(owner: Owner<'_>, store_key: &[u8], value: &[u8], lifetime: Lifetime) -> bool {
    write(&Write { owner, store_key, kind: Kind::Put(value) }, || host::put_for(store_key, value, lifetime))
}

pub(crate) fn delete(owner: Owner<'_>, store_key: &[u8]) {
    write(&Write { owner, store_key, kind: Kind::Delete }, || {
        host::delete(store_key);
        true
    });
}

/// Deletes all keys of a table or a computed index.
pub(crate) fn clear(owner: Owner<'_>, name: &str) {
    write(&Write { owner, store_key: &prefix_of(name), kind: Kind::Clear }, || {
        host::delete_range(&range_of(name));
        true
    });
}

struct Write<'a> {
    owner: Owner<'a>,
    store_key: &'a [u8],
    kind: Kind<'a>,
}

impl Write<'_> {
    /// Returns the value that this write is about to replace.
    fn old_value(&self) -> Option<Vec<u8>> {
        match LAST_READ.take() {
            Some((store_key, value)) if store_key == self.store_key => value,
            _ => host::get(self.store_key),
        }
    }
}

enum Kind<'a> {
    Put(&'a [u8]),
    Delete,
    /// Deletes all keys that start with the store key.
    Clear,
}

/// `perform` does the write, and returns whether it has succeeded.
#[inline]
fn write(write: &Write<'_>, perform: impl Fn() -> bool) -> bool {
    match OBSERVER.get() {
        Some(observe) => observe(write, &perform),
        None => perform(),
    }
}

fn observe(write: &Write<'_>, perform: &dyn Fn() -> bool) -> bool {
    let is_written = SCANS.with_borrow_mut(|scans| inform(scans, write, perform));
    LAST_READ.set(None);
    is_written
}

/// A change depends on the old value, but counts only if the write succeeds. Recursion keeps it without an allocation.
fn inform(scans: &mut [OpenScan], write: &Write<'_>, perform: &dyn Fn() -> bool) -> bool {
    let Some((scan, others)) = scans.split_first_mut() else { return perform() };
    let change = scan.change(write);
    let is_written = inform(others, write, perform);
    if let Some(change) = change.filter(|_| is_written) {
        HAS_CHANGES.set(true);
        scan.note(change);
    }
    is_written
}

/// What a scan has to know of its index on fields to tell which entry a write changes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HostIndex {
    pub(crate) name: &'static str,
    pub(crate) fields: &'static [&'static str],
    pub(crate) has_same_key: HasSameKey,
    pub(crate) lookups: &'static Lookups,
    /// Returns the key of the row in an entry that lacks the name of the index.
    pub(crate) row_key: fn(&[u8]) -> &[u8],
}

/// Returns whether the stored and the new value of a row agree in the given fields. The last argument returns the stored
/// value as the table would write it now.
pub(crate) type HasSameKey = fn(&[&str], &[u8], &[u8], &dyn Fn() -> Vec<u8>) -> bool;

/// What a scan asks the host about its index when the service writes raw keys. Both functions take the index's name.
#[derive(Debug)]
pub(crate) struct Lookups {
    pub(crate) table_of: fn(&str) -> String,
    /// Returns the key in the index of the row with a store key.
    pub(crate) key_of: fn(&str, &[u8]) -> Option<Vec<u8>>,
}

/// What a scan watches.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Target {
    /// Its range of the store.
    Store,
    Index(HostIndex),
}

/// Keeps a scan informed of writes until it is dropped.
#[derive(Debug)]
pub(super) struct Watch {
    id: usize,
    is_index: bool,
}

impl Watch {
    pub(super) fn new(target: Target, range: Range) -> Self {
        // Otherwise the optimizer calls `observe` directly, and so keeps it in every service.
        OBSERVER.set(Some(std::hint::black_box(observe as Observer)));
        SCANS.with_borrow_mut(|scans| {
            let id = scans.last().map_or(0, |last| last.id + 1);
            scans.push(OpenScan::new(id, target, range));
            Self { id, is_index: matches!(target, Target::Index(_)) }
        })
    }

    /// Takes the part of the range that the scan has yet to fetch.
    pub(super) fn set_rest(&self, rest: Option<Range>) {
        self.with_scan(|scan| scan.rest = rest);
    }

    /// Gives the next entry that the scan has fetched its current value. Returns false if the scan must skip it.
    #[inline]
    pub(super) fn review(&self, entry: &mut Entry, order: Order) -> bool {
        let is_idle = !self.is_index && !HAS_CHANGES.get();
        is_idle || self.with_scan(|scan| scan.review(entry, order))
    }

    fn with_scan<T>(&self, action: impl FnOnce(&mut OpenScan) -> T) -> T {
        SCANS.with_borrow_mut(|scans| {
            action(scans.iter_mut().rfind(|scan| scan.id == self.id).expect("a scan is listed until it is dropped"))
        })
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        SCANS.with_borrow_mut(|scans| {
            scans.retain(|scan| scan.id != self.id);
            if scans.is_empty() {
                OBSERVER.set(None);
                HAS_CHANGES.set(false);
                LAST_READ.set(None);
            }
        });
    }
}

#[cfg(test)]
mod tests;
