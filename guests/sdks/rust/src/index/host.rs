//! Reads an index that the host maintains as if its entries were keys of the store.

#[cfg(target_arch = "wasm32")]
use crate::bindings::zraft::service::indexes::{key_of, scan as scan_index, table_of};
use crate::keyspace::prefix_of;
use crate::keyspace::watch::Lookups;
use crate::store::{Order, Page, Range};
#[cfg(not(target_arch = "wasm32"))]
use crate::testing::host::{key_of, scan_index, table_of};

pub(super) const LOOKUPS: Lookups = Lookups { table_of, key_of };

/// Reads a page like `store::scan`. The keys in `range` and in the result start with the name of the index and a zero,
/// so both kinds of index have the same ranges and cursors.
pub(crate) fn scan(name: &str, range: &Range, order: Order, limit: u32) -> Page {
    let prefix = prefix_of(name);
    let bare = |key: &[u8]| key.strip_prefix(prefix.as_slice()).map(<[u8]>::to_vec);
    // A bound without the prefix lies after the last entry.
    let Some(start) = bare(&range.start) else { return Page { entries: Vec::new(), rest: None } };
    let page = scan_index(name, &Range { start, end: range.end.as_deref().and_then(bare) }, order, limit);
    let named = |key: Vec<u8>| {
        let mut named = Vec::with_capacity(prefix.len() + key.len());
        named.extend_from_slice(&prefix);
        named.extend_from_slice(&key);
        named
    };
    Page {
        entries: page.entries.into_iter().map(|(key, row)| (named(key), row)).collect(),
        rest: page.rest.map(|rest| Range { start: named(rest.start), end: rest.end.map(named) }),
    }
}
