//! Pages of rows or index entries, and the cursors between them.
//!
//! A cursor is a letter for the direction, followed in hexadecimal by the last key of a page and a checksum. The key
//! lacks the prefix that the whole range shares. The checksum covers that prefix too, so a cursor for another table,
//! index or prefix is an error. It is no signature: a forged cursor only moves the start within the range.

use std::fmt;

use crate::described::hex;
use crate::keyspace::scan::{Entry, Scan};
use crate::store::Order;

/// Maximum number of items in a [`Page`]. A higher limit is reduced to this.
pub const MAX_PAGE_ITEMS: u32 = 1000;

/// A page ends once its rows take this many bytes as stored, so that it fits into the result of a call.
const FULL_PAGE_BYTES: usize = 1 << 20;

/// A part of a sequence of rows or index entries.
///
/// Every iterator of a [`Table`](crate::Table) or an [`Index`](crate::Index) has the methods `page` and `page_rev`:
///
/// ```
/// use zraft_service::{Page, Table};
///
/// const MESSAGES: Table<u64, String> = Table::new("messages");
///
/// fn newest(cursor: Option<String>, limit: u32) -> Result<(Vec<String>, Option<String>), String> {
///     let Page { items, next } = MESSAGES.iter().page_rev(cursor, limit)?.rows();
///     Ok((items, next))
/// }
/// # let mut cluster = zraft_service::testing::Cluster::new();
/// # cluster.run(|| (1..4).for_each(|id| MESSAGES.put(id, &id.to_string())));
/// # let (first, cursor) = cluster.query(|| newest(None, 2)).unwrap();
/// # assert_eq!(first, ["3", "2"]);
/// # assert_eq!(cluster.query(|| newest(cursor, 2)), Ok((vec!["1".to_owned()], None)));
/// ```
///
/// Pass `None` as the cursor for the first page. A page has at most `limit` items, where the limit is brought into the
/// range from 1 to [`MAX_PAGE_ITEMS`]. It ends earlier once its rows take 1 MiB.
///
/// A cursor is a position in the order of keys. It stays valid when its row is deleted, and every page costs the same.
/// No cursor leads outside the range of the iterator. A client can decode the key in a cursor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page<T> {
    /// The items, in order.
    pub items: Vec<T>,
    /// The cursor for the next page, or `None` if this page is the last.
    pub next: Option<String>,
}

impl<T> Page<T> {
    /// Converts each item.
    pub fn map<U>(self, convert: impl FnMut(T) -> U) -> Page<U> {
        Page { items: self.items.into_iter().map(convert).collect(), next: self.next }
    }
}

impl<K, V> Page<(K, V)> {
    /// Drops the keys.
    #[must_use]
    pub fn rows(self) -> Page<V> {
        self.map(|(_, row)| row)
    }
}

/// The error for a cursor that is damaged, or belongs to other rows or to the other direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidCursor;

impl fmt::Display for InvalidCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the cursor is not from this list: pass the one that came with the previous page, or none")
    }
}

impl std::error::Error for InvalidCursor {}

impl From<InvalidCursor> for String {
    fn from(error: InvalidCursor) -> Self {
        error.to_string()
    }
}

/// Reads a page. `item` returns the item for an entry and its stored size, or `None` to skip the entry.
pub(crate) fn read<T>(
    scan: Scan,
    order: Order,
    cursor: Option<String>,
    limit: u32,
    item: impl Fn(&Entry) -> Option<(T, usize)>,
) -> Result<Page<T>, InvalidCursor> {
    let limit = limit.clamp(1, MAX_PAGE_ITEMS);
    // One more entry shows whether this is the last page.
    let mut scan = scan.expecting(limit + 1);
    if let Some(cursor) = cursor {
        let key = key_of(&cursor, &scan, order).ok_or(InvalidCursor)?;
        scan.skip_through(key, order);
    }
    let (mut items, mut bytes, mut last) = (Vec::new(), 0, Vec::new());
    while let Some(entry) = if order == Order::Ascending { scan.next() } else { scan.next_back() } {
        if items.len() == limit as usize || bytes >= FULL_PAGE_BYTES {
            return Ok(Page { items, next: Some(cursor_at(&last, scan.prefix(), order)) });
        }
        if let Some((item, size)) = item(&entry) {
            items.push(item);
            bytes += size;
        }
        last = entry.0;
    }
    Ok(Page { items, next: None })
}

fn cursor_at(key: &[u8], prefix: &[u8], order: Order) -> String {
    format!("{}{}{}", letter(order), hex::encode(&key[prefix.len()..]), hex::encode(&checksum(key)))
}

fn key_of(cursor: &str, scan: &Scan, order: Order) -> Option<Vec<u8>> {
    let digits = cursor.strip_prefix(letter(order)).filter(|digits| digits.len() <= 2 * (scan.max_key_bytes() + 4))?;
    let bytes = hex::decode(digits)?;
    let (rest, sum) = bytes.split_last_chunk()?;
    Some([scan.prefix(), rest].concat()).filter(|key| key.len() <= scan.max_key_bytes() && checksum(key) == *sum)
}

/// The letter also keeps the command line from reading a cursor as a number.
fn letter(order: Order) -> char {
    if order == Order::Ascending { 'n' } else { 'p' }
}

/// FNV-1a with 32 bits.
fn checksum(key: &[u8]) -> [u8; 4] {
    key.iter().fold(0x811c_9dc5_u32, |sum, byte| (sum ^ u32::from(*byte)).wrapping_mul(0x0100_0193)).to_be_bytes()
}

/// Adds `page` and `page_rev` to an iterator that has a method `read_page`.
macro_rules! page_methods {
    ($item:ty) => {
        /// Returns the [`Page`](crate::Page) after a cursor, or the first page, in ascending order.
        ///
        /// # Errors
        /// Fails if the cursor is not from an earlier page of these items in this order.
        pub fn page(self, cursor: Option<String>, limit: u32) -> Result<$crate::Page<$item>, $crate::InvalidCursor> {
            self.read_page($crate::store::Order::Ascending, cursor, limit)
        }

        /// Like [`page`](Self::page), in descending order.
        ///
        /// # Errors
        /// Fails if the cursor is not from an earlier page of these items in this order.
        pub fn page_rev(
            self,
            cursor: Option<String>,
            limit: u32,
        ) -> Result<$crate::Page<$item>, $crate::InvalidCursor> {
            self.read_page($crate::store::Order::Descending, cursor, limit)
        }
    };
}
pub(crate) use page_methods;

#[cfg(test)]
mod tests;
