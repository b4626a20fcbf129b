//! Verifies every page that redb reads from a file, before redb sees it.
//!
//! redb trusts its pages, so a flipped bit can hide rows or make it panic or loop. This wrapper fails such a read
//! instead, and redb then refuses all further reads and writes. A damaged page is therefore never copied under a new
//! checksum.
//!
//! Nothing is added to the file, so there is nothing to migrate and nothing to keep consistent across a crash. The
//! expected checksums are in memory, and come from three sources:
//!
//! * A page that was written since the file was opened must be read back as it was written.
//! * redb reaches an older page only through its parent, which has the page's checksum ([`page_format`]). So reading a
//!   page reveals the checksums of its children, from the header down. This needs files whose commits have two phases:
//!   after a crash their current commit is complete.
//! * The log commits in one phase, and redb must see a torn commit to roll it back. But redb checks all pages of the
//!   log when it opens it, so later reads are compared with those ([`open_checked`]).
//!
//! The checksums take five bytes for each 4 KiB of the file, in the parts of it that were used.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockWriteGuard};

use redb::{BackendError, Database, DatabaseError, StorageBackend};

use super::forward::forward_locks;
use super::page_format::{self, PAGE_BYTES, Page, PageRef, TreeLayout};

/// Number of pages whose checksums are allocated together.
const CHUNK_PAGES: usize = 256;

/// Opens a database whose commits have two phases, or creates it. Reads only what redb needs to start.
pub(in crate::store) fn open(storage: impl StorageBackend, cache_bytes: usize) -> Result<Database, DatabaseError> {
    let storage = VerifiedStorage { storage, checksums: RwLock::default(), is_checked_by_redb: Arc::default() };
    Database::builder().set_cache_size(cache_bytes).create_with_backend(storage)
}

/// Opens any database, or creates it, and checks all of its pages first.
pub(in crate::store) fn open_checked(
    storage: impl StorageBackend,
    cache_bytes: usize,
) -> Result<Database, DatabaseError> {
    let is_opening = Arc::new(AtomicBool::new(true));
    let storage =
        VerifiedStorage { storage, checksums: RwLock::default(), is_checked_by_redb: Arc::clone(&is_opening) };
    let mut builder = Database::builder();
    let database = builder.set_cache_size(cache_bytes).set_check_integrity_on_open(true).create_with_backend(storage);
    is_opening.store(false, Ordering::Release);
    database
}

#[derive(Debug)]
struct VerifiedStorage<B> {
    storage: B,
    checksums: RwLock<Checksums>,
    /// Set while redb compares each page that it reads with the checksum in its parent.
    is_checked_by_redb: Arc<AtomicBool>,
}

/// The expected checksum of a page.
#[derive(Clone, Copy)]
enum Expected {
    /// The CRC-32 of all its bytes.
    Bytes(u32),
    /// The low bits of the checksum in its parent. Its children may not be known yet.
    Child(u32, TreeLayout),
}

/// The expected checksum of each page, by its start offset.
#[derive(Debug, Default)]
struct Checksums {
    chunks: BTreeMap<u64, Box<Chunk>>,
    /// The layouts of the file's trees. There are only a few.
    layouts: Vec<TreeLayout>,
}

#[derive(Debug)]
struct Chunk {
    checksums: [u32; CHUNK_PAGES],
    /// [`UNKNOWN`], [`BYTES`], or [`FIRST_LAYOUT`] plus the index of a child's layout.
    kinds: [u8; CHUNK_PAGES],
}

const UNKNOWN: u8 = 0;
const BYTES: u8 = 1;
const FIRST_LAYOUT: u8 = 2;

impl<B> VerifiedStorage<B> {
    fn verify_header(&self, bytes: &[u8]) -> Result<(), String> {
        // redb first reads the magic number alone.
        let Some(header) = bytes.first_chunk() else { return Ok(()) };
        if self.is_checked_by_redb.load(Ordering::Acquire) {
            return page_format::check_geometry(header);
        }
        self.lock().add_children(&page_format::catalogs(header)?)
    }

    fn verify_page(&self, offset: u64, bytes: &[u8]) -> Result<(), String> {
        let mismatch = || page_format::mismatch(offset);
        let expected = self.checksums.read().unwrap_or_else(PoisonError::into_inner).get(offset);
        match expected {
            Some(Expected::Bytes(checksum)) if checksum == crc32fast::hash(bytes) => {}
            Some(Expected::Bytes(_)) => return Err(mismatch()),
            Some(Expected::Child(checksum, layout)) => {
                let page = Page::parse(bytes, layout).filter(|page| page.checksum() as u32 == checksum);
                let children = page.and_then(|page| page.children()).ok_or_else(mismatch)?;
                if !children.is_empty() {
                    self.lock().add_children(&children)?;
                    // The next read need not look at the children again.
                    self.remember(offset, bytes);
                }
            }
            None if self.is_checked_by_redb.load(Ordering::Acquire) => self.remember(offset, bytes),
            None => return Err(format!("no other page refers to the page at byte {offset}")),
        }
        Ok(())
    }

    fn remember(&self, offset: u64, bytes: &[u8]) {
        let checksum = crc32fast::hash(bytes);
        let mut checksums = self.lock();
        let (chunk, index) = checksums.place(offset);
        chunk.kinds[index] = BYTES;
        chunk.checksums[index] = checksum;
    }

    fn lock(&self) -> RwLockWriteGuard<'_, Checksums> {
        // Each entry is valid by itself.
        self.checksums.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Checksums {
    fn get(&self, offset: u64) -> Option<Expected> {
        let (number, index) = locate(offset);
        let chunk = self.chunks.get(&number)?;
        match chunk.kinds[index] {
            UNKNOWN => None,
            BYTES => Some(Expected::Bytes(chunk.checksums[index])),
            kind => Some(Expected::Child(chunk.checksums[index], self.layouts[usize::from(kind - FIRST_LAYOUT)])),
        }
    }

    /// Records the checksums that a verified page holds for its children, unless they are already known.
    fn add_children(&mut self, children: &[PageRef]) -> Result<(), String> {
        for child in children {
            let layout = self.layouts.iter().position(|known| *known == child.layout).unwrap_or_else(|| {
                self.layouts.push(child.layout);
                self.layouts.len() - 1
            });
            let kind = u8::try_from(layout + usize::from(FIRST_LAYOUT)).map_err(|_| "it has too many tables")?;
            let (chunk, index) = self.place(child.offset);
            if chunk.kinds[index] == UNKNOWN {
                chunk.kinds[index] = kind;
                chunk.checksums[index] = child.checksum as u32;
            }
        }
        Ok(())
    }

    fn place(&mut self, offset: u64) -> (&mut Chunk, usize) {
        let (number, index) = locate(offset);
        let empty = || Box::new(Chunk { checksums: [0; CHUNK_PAGES], kinds: [UNKNOWN; CHUNK_PAGES] });
        (self.chunks.entry(number).or_insert_with(empty), index)
    }
}

/// The number of a page's chunk, and its index there.
fn locate(offset: u64) -> (u64, usize) {
    let page = offset / PAGE_BYTES;
    (page / CHUNK_PAGES as u64, (page % CHUNK_PAGES as u64) as usize)
}

impl<B: StorageBackend> StorageBackend for VerifiedStorage<B> {
    fn len(&self) -> Result<u64, BackendError> {
        self.storage.len()
    }

    /// redb reads and writes the header, or one whole page.
    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.storage.read(offset, out)?;
        let verified = if offset == 0 { self.verify_header(out) } else { self.verify_page(offset, out) };
        verified.map_err(|reason| io::Error::new(io::ErrorKind::InvalidData, reason).into())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.storage.set_len(len)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.storage.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.storage.write(offset, data)?;
        self.remember(offset, data);
        Ok(())
    }

    fn close(&self) -> Result<(), BackendError> {
        self.storage.close()
    }

    forward_locks!(storage);
}
