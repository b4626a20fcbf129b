//! Shows open scans the writes of their call, so that what they yield does not depend on where their pages end.
//!
//! A scan yields the entries that have existed ever since it began, with their current values. The host knows nothing
//! of that, so tables write through this module, and each scan notes the changes that lie ahead of it. The limit on
//! what a call may write bounds those notes.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, DefaultHasher};

use super::scan::Entry;
use super::{prefix_of, range_of};
use crate::store::{self, Lifetime, Order, Range};

thread_local! {
    static SCANS: RefCell<Vec<OpenScan>> = const { RefCell::new(Vec::new()) };
    /// Set while a scan is open. This is a function pointer so that a service without scans does not contain its code.
    static OBSERVER: Cell<Option<Observer>> = const { Cell::new(None) };
    /// Whether an open scan has noted a change. Until then, scans skip all bookkeeping.
    static HAS_CHANGES: Cell<bool> = const { Cell::new(false) };
}

type Observer = fn(&Write<'_>, &dyn Fn() -> bool) -> bool;

/// What the scans of indexes on fields need to know of the table whose row is written.
pub(crate) trait WrittenTable {
    fn has_index(&self, name: &str) -> bool;

    /// Returns a stored row as the table would write it now.
    fn rewritten(&self, row: &[u8]) -> Vec<u8>;
}

/// The table of a row, or `None` for an entry of a computed index.
pub(crate) type Owner<'a> = Option<&'a dyn WrittenTable>;

pub(crate) fn put(owner: Owner<'_>, store_key: &[u8], value: &[u8]) {
    write(&Write { owner, store_key, kind: Kind::Put(value) }, || {
        store::put(store_key, value);
        true
    });
}

#[must_use]
pub(crate) fn put_for(owner: Owner<'_>, store_key: &[u8], value: &[u8], lifetime: Lifetime) -> bool {
    write(&Write { owner, store_key, kind: Kind::Put(value) }, || store::put_for(store_key, value, lifetime))
}

pub(crate) fn delete(owner: Owner<'_>, store_key: &[u8]) {
    write(&Write { owner, store_key, kind: Kind::Delete }, || {
        store::delete(store_key);
        true
    });
}

/// Deletes all keys of a table or a computed index.
pub(crate) fn clear(owner: Owner<'_>, name: &str) {
    write(&Write { owner, store_key: &prefix_of(name), kind: Kind::Clear }, || {
        store::delete_range(&range_of(name));
        true
    });
}

struct Write<'a> {
    owner: Owner<'a>,
    store_key: &'a [u8],
    kind: Kind<'a>,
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
    SCANS.with_borrow_mut(|scans| inform(scans, write, perform))
}

/// A change depends on the old value, but counts only if the write succeeds. Recursion keeps it without an allocation.
fn inform(scans: &mut [OpenScan], write: &Write<'_>, perform: &dyn Fn() -> bool) -> bool {
    let Some((scan, others)) = scans.split_first_mut() else { return perform() };
    let change = scan.change(write);
    let is_written = inform(others, write, perform);
    if let Some(change) = change.filter(|_| is_written) {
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
    /// Returns the key of the row in an entry that lacks the name of the index.
    pub(crate) row_key: fn(&[u8]) -> &[u8],
}

/// Returns whether two stored rows agree in the given fields.
pub(crate) type HasSameKey = fn(&[&str], &[u8], &[u8]) -> bool;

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
}

impl Watch {
    pub(super) fn new(target: Target, range: Range) -> Self {
        let source = match target {
            Target::Store => Source::Store { ahead: range },
            Target::Index(index) => Source::Index { index, current: None },
        };
        // Otherwise the optimizer calls `observe` directly, and so keeps it in every service.
        OBSERVER.set(Some(std::hint::black_box(observe as Observer)));
        SCANS.with_borrow_mut(|scans| {
            let id = scans.last().map_or(0, |last| last.id + 1);
            scans.push(OpenScan { id, source, written: HashMap::default(), is_cleared: false });
            Self { id }
        })
    }

    /// Takes the next entry that the scan has fetched. Returns it with its current value, or `None` to skip it.
    #[inline]
    pub(super) fn review(&self, entry: Entry, order: Order) -> Option<Entry> {
        if !HAS_CHANGES.get() {
            return Some(entry);
        }
        SCANS.with_borrow_mut(|scans| scans.iter_mut().rfind(|scan| scan.id == self.id)?.review(entry, order))
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        SCANS.with_borrow_mut(|scans| {
            scans.retain(|scan| scan.id != self.id);
            if scans.is_empty() {
                OBSERVER.set(None);
                HAS_CHANGES.set(false);
            }
        });
    }
}

struct OpenScan {
    id: usize,
    source: Source,
    /// For each entry that was written, the store key of its current value, or `None` if the scan skips it.
    /// Hashing takes less fuel than the comparisons in a B-tree.
    written: HashMap<Vec<u8>, Option<Vec<u8>>, BuildHasherDefault<DefaultHasher>>,
    is_cleared: bool,
}

/// What a scan reads. Its position only saves work, and may lag.
enum Source {
    /// A table or a computed index, whose entries are identified by their store keys.
    Store { ahead: Range },
    /// An index on fields, whose entries are identified by the keys of their rows. `current` was yielded last.
    Index { index: HostIndex, current: Option<Vec<u8>> },
}

enum Change<'a> {
    /// The entry stays in its place, and gets a new value.
    Replaced {
        id: &'a [u8],
        store_key: &'a [u8],
    },
    /// The entry is inserted, moved or deleted.
    Skipped {
        id: &'a [u8],
    },
    Cleared,
}

impl OpenScan {
    /// Returns what a write, which has not happened yet, means for this scan.
    fn change<'a>(&self, Write { owner, store_key, kind }: &Write<'a>) -> Option<Change<'a>> {
        let (id, stays) = match &self.source {
            Source::Store { ahead } => {
                if matches!(kind, Kind::Clear) {
                    return ahead.start.starts_with(store_key).then_some(Change::Cleared);
                }
                if *store_key < ahead.start.as_slice() || ahead.end.as_deref().is_some_and(|end| end <= *store_key) {
                    return None;
                }
                (*store_key, matches!(kind, Kind::Put(_)) && store::get(store_key).is_some())
            }
            Source::Index { index, current } => {
                let table = owner.filter(|table| table.has_index(index.name))?;
                let key = store_key.splitn(2, |byte| *byte == 0).nth(1)?;
                let stays = match kind {
                    // Most loops write the row that they have just got, and need not compare its fields.
                    Kind::Put(_) if current.as_deref() == Some(key) => false,
                    // The old row may lack a field that has a default by now.
                    Kind::Put(row) => store::get(store_key)
                        .is_some_and(|old| (index.has_same_key)(index.fields, &table.rewritten(&old), row)),
                    Kind::Delete => false,
                    Kind::Clear => return Some(Change::Cleared),
                };
                (key, stays)
            }
        };
        Some(if stays { Change::Replaced { id, store_key } } else { Change::Skipped { id } })
    }

    fn note(&mut self, change: Change<'_>) {
        HAS_CHANGES.set(true);
        match change {
            Change::Replaced { id, store_key } => {
                self.written.entry(id.to_vec()).or_insert_with(|| Some(store_key.to_vec()));
            }
            Change::Skipped { id } => *self.written.entry(id.to_vec()).or_default() = None,
            Change::Cleared => self.is_cleared = true,
        }
    }

    fn review(&mut self, (key, value): Entry, order: Order) -> Option<Entry> {
        if self.is_cleared {
            return None;
        }
        let id = match &mut self.source {
            Source::Store { ahead } => {
                match order {
                    Order::Ascending => {
                        ahead.start.clone_from(&key);
                        ahead.start.push(0);
                    }
                    Order::Descending => ahead.end.get_or_insert_default().clone_from(&key),
                }
                key.as_slice()
            }
            Source::Index { index, current } => {
                let row_key = (index.row_key)(&key[index.name.len() + 1..]);
                row_key.clone_into(current.get_or_insert_default());
                row_key
            }
        };
        match self.written.get(id) {
            Some(store_key) => Some((key, store::get(store_key.as_ref()?)?)),
            None => Some((key, value)),
        }
    }
}

#[cfg(test)]
mod tests;
