//! The parts of redb's file format (version 3) that are needed to verify a page.
//!
//! A file is a Merkle tree. The header holds the XXH3 checksums of two *catalogs*, the trees that list the user's
//! tables and redb's own. A catalog holds the checksum of each table's root, and a branch page holds those of its
//! children. redb keeps all of them up to date, but compares them only when it repairs a file. The layout is described
//! in redb's `docs/design.md`.

use twox_hash::XxHash3_128;

/// The size of the smallest page, in bytes. The others are larger by powers of two.
pub(crate) const PAGE_BYTES: u64 = 4096;

/// The size of the header, at the start of the first page.
pub(crate) const HEADER_BYTES: usize = 320;

/// The first bytes of a file. A byte of flags follows.
pub(crate) const MAGIC: [u8; 9] = *b"redb\x1a\x0a\xa9\x0d\x0a";

/// Number of pages in a region of the file. A page number uses equally many bits for the region and for the page within
/// it.
const REGION_PAGES: u64 = 1 << 20;

/// The offset of the page size in the header. The pages of a region's header and of its data follow.
const GEOMETRY_AT: usize = 12;
/// The offset of the first of two commit slots. The lowest flag bit selects the current one.
const SLOTS_AT: usize = 64;
const SLOT_BYTES: usize = 128;

const CHECKSUM_BYTES: usize = 16;
const PAGE_NUMBER_BYTES: usize = 8;
const OFFSET_BYTES: usize = 4;

const LEAF: u8 = 1;
const BRANCH: u8 = 2;
/// The kind of table that has one value for each key. The store uses no other.
const PLAIN_TABLE: u8 = 3;

/// How the pages of a tree are laid out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TreeLayout {
    /// The size of each key, if it is fixed. Pages then store no key offsets.
    key_bytes: Option<u32>,
    value_bytes: Option<u32>,
    /// Whether the values describe tables.
    is_catalog: bool,
}

/// A page's location, and its checksum and layout according to its parent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PageRef {
    pub(crate) offset: u64,
    pub(crate) size_bytes: u64,
    pub(crate) checksum: u128,
    pub(crate) layout: TreeLayout,
}

/// A leaf or a branch. Its methods return `None` if an offset is out of bounds.
pub(crate) struct Page<'a> {
    /// The bytes that are in use, which the checksum covers.
    bytes: &'a [u8],
    layout: TreeLayout,
    is_leaf: bool,
    key_count: usize,
}

/// Checks the fields of a header that never change and that no checksum covers.
pub(crate) fn check_geometry(header: &[u8]) -> Result<(), String> {
    if !header.starts_with(&MAGIC) {
        return Err("it does not begin like a database".to_owned());
    }
    let found = [0, 1, 2].map(|field| u32_at(header, GEOMETRY_AT + 4 * field).map(u64::from));
    if found != [PAGE_BYTES, 0, REGION_PAGES].map(Some) {
        return Err("its header has a wrong size of pages or regions".to_owned());
    }
    Ok(())
}

/// Verifies a header, and returns the roots of the catalogs as of the current commit.
pub(crate) fn catalogs(header: &[u8; HEADER_BYTES]) -> Result<Vec<PageRef>, String> {
    check_geometry(header)?;
    let slot = &header[SLOTS_AT + SLOT_BYTES * usize::from(header[MAGIC.len()] & 1)..][..SLOT_BYTES];
    let (fields, checksum) = slot.split_at(SLOT_BYTES - CHECKSUM_BYTES);
    if XxHash3_128::oneshot(fields).to_le_bytes() != checksum {
        return Err("the checksum of its header does not match".to_owned());
    }
    let layout = TreeLayout { key_bytes: None, value_bytes: None, is_catalog: true };
    // Each catalog has a flag that it exists, and its root.
    let present = [(1, 8), (2, 40)].into_iter().filter(|(flag_at, _)| fields[*flag_at] != 0);
    Ok(present.filter_map(|(_, at)| PageRef::read(fields, at, at + PAGE_NUMBER_BYTES, layout)).collect())
}

/// The error message for a page with a wrong checksum.
pub(crate) fn mismatch(offset: u64) -> String {
    format!("the checksum of the page at byte {offset} does not match")
}

impl PageRef {
    fn read(bytes: &[u8], number_at: usize, checksum_at: usize, layout: TreeLayout) -> Option<Self> {
        let number = u64::from_le_bytes(array_at(bytes, number_at)?);
        let order = number >> 59;
        let region = (number / REGION_PAGES) % REGION_PAGES;
        let index = number & ((REGION_PAGES - 1) >> order);
        Some(Self {
            // The header occupies the first page of the file.
            offset: (1 + region * REGION_PAGES + (index << order)) * PAGE_BYTES,
            size_bytes: PAGE_BYTES << order,
            checksum: u128::from_le_bytes(array_at(bytes, checksum_at)?),
            layout,
        })
    }
}

impl<'a> Page<'a> {
    pub(crate) fn parse(bytes: &'a [u8], layout: TreeLayout) -> Option<Self> {
        let [kind @ (LEAF | BRANCH), _, low, high] = array_at(bytes, 0)? else { return None };
        let page = Self { bytes, layout, is_leaf: kind == LEAF, key_count: u16::from_le_bytes([low, high]).into() };
        let last = page.key_count.checked_sub(1)?;
        let end = if page.is_leaf { page.value_end(last)? } else { page.key_end(last)? };
        Some(Self { bytes: bytes.get(..end)?, ..page })
    }

    pub(crate) fn checksum(&self) -> u128 {
        XxHash3_128::oneshot(self.bytes)
    }

    /// The pages that this one refers to: the children of a branch, or the roots of the tables in a catalog's leaf.
    pub(crate) fn children(&self) -> Option<Vec<PageRef>> {
        if !self.is_leaf {
            let numbers_at = 8 + CHECKSUM_BYTES * (self.key_count + 1);
            let child = |index| {
                let number_at = numbers_at + PAGE_NUMBER_BYTES * index;
                let checksum_at = 8 + CHECKSUM_BYTES * index;
                PageRef::read(self.bytes, number_at, checksum_at, self.layout)
            };
            return (0..=self.key_count).map(child).collect();
        }
        Some(self.tables()?.into_iter().map(|(_, root)| root).collect())
    }

    /// The names and roots of the tables that this page lists, without the empty ones.
    pub(crate) fn tables(&self) -> Option<Vec<(&'a [u8], PageRef)>> {
        let mut tables = Vec::new();
        let count = if self.is_leaf && self.layout.is_catalog { self.key_count } else { 0 };
        for index in 0..count {
            // The kind (1 byte) and the number of rows (8) are followed by the root (32), the key size (4) and the
            // value size (4). Each of the last three is preceded by a presence flag.
            let definition = self.value(index).filter(|definition| definition.first() == Some(&PLAIN_TABLE))?;
            let size = |at: usize| u32_at(definition, at + 1).map(|bytes| (definition[at] != 0).then_some(bytes));
            let layout = TreeLayout { key_bytes: size(42)?, value_bytes: size(47)?, is_catalog: false };
            if definition[9] != 0 {
                tables.push((self.key(index)?, PageRef::read(definition, 10, 10 + PAGE_NUMBER_BYTES, layout)?));
            }
        }
        Some(tables)
    }

    /// The keys. In a branch, no key in the child with the same index is greater, and all keys in the next child are.
    pub(crate) fn keys(&self) -> Option<Vec<&'a [u8]>> {
        (0..self.key_count).map(|index| self.key(index)).collect()
    }

    fn key(&self, index: usize) -> Option<&'a [u8]> {
        let start = index.checked_sub(1).map_or(Some(self.keys_at()), |before| self.key_end(before))?;
        self.bytes.get(start..self.key_end(index)?)
    }

    /// A value of a leaf.
    pub(crate) fn value(&self, index: usize) -> Option<&'a [u8]> {
        let start = index.checked_sub(1).map_or(self.key_end(self.key_count - 1), |before| self.value_end(before))?;
        self.bytes.get(start..self.value_end(index)?)
    }

    /// Where the end offsets of the keys start. In a leaf, they are followed by the end offsets of the values, the
    /// keys, and the values.
    fn key_ends_at(&self) -> usize {
        if self.is_leaf { 4 } else { 8 + (CHECKSUM_BYTES + PAGE_NUMBER_BYTES) * (self.key_count + 1) }
    }

    fn value_ends_at(&self) -> usize {
        self.key_ends_at() + if self.layout.key_bytes.is_none() { OFFSET_BYTES * self.key_count } else { 0 }
    }

    fn keys_at(&self) -> usize {
        let has_value_ends = self.is_leaf && self.layout.value_bytes.is_none();
        self.value_ends_at() + if has_value_ends { OFFSET_BYTES * self.key_count } else { 0 }
    }

    fn key_end(&self, index: usize) -> Option<usize> {
        match self.layout.key_bytes {
            _ if index >= self.key_count => None,
            Some(bytes) => Some(self.keys_at() + bytes as usize * (index + 1)),
            None => u32_at(self.bytes, self.key_ends_at() + OFFSET_BYTES * index).map(|end| end as usize),
        }
    }

    fn value_end(&self, index: usize) -> Option<usize> {
        match self.layout.value_bytes {
            Some(bytes) => Some(self.key_end(self.key_count - 1)? + bytes as usize * (index + 1)),
            None => u32_at(self.bytes, self.value_ends_at() + OFFSET_BYTES * index).map(|end| end as usize),
        }
    }
}

fn array_at<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    array_at(bytes, at).map(u32::from_le_bytes)
}
