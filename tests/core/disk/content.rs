//! The content of a simulated file: its cached version, its durable version, and the unsynced changes between them.

use std::collections::BTreeSet;

use rand::RngExt;
use rand_chacha::ChaCha8Rng;

/// The size of a sector, which the disk writes atomically.
const SECTOR_BYTES: usize = 512;
/// The size of a page, which is the unit of writeback from the page cache.
const PAGE_BYTES: usize = 4096;

#[derive(Clone, Debug, Default)]
pub struct Content {
    current: Vec<u8>,
    durable: Vec<u8>,
    /// The changes that turn the durable content into the current content.
    unsynced: Vec<Change>,
    /// The pages that a failed sync has marked clean. Their content might not be on the disk.
    failed: BTreeSet<usize>,
}

#[derive(Clone, Debug)]
enum Change {
    Resize(usize),
    Write { offset: usize, data: Vec<u8> },
}

impl Content {
    pub fn durable(bytes: &[u8]) -> Self {
        Self { current: bytes.to_vec(), durable: bytes.to_vec(), ..Self::default() }
    }

    pub fn bytes(&self) -> &[u8] {
        &self.current
    }

    pub fn resize(&mut self, size: usize) {
        set_len(&mut self.current, size);
        self.unsynced.push(Change::Resize(size));
    }

    pub fn write(&mut self, offset: usize, data: &[u8]) {
        put(&mut self.current, offset, data);
        let (mut start, mut end) = (offset, offset + data.len());
        for page in offset / PAGE_BYTES..end.div_ceil(PAGE_BYTES) {
            // The page becomes dirty again, so all of it will be written back.
            if self.failed.remove(&page) {
                start = start.min(page * PAGE_BYTES);
                end = end.max((page + 1) * PAGE_BYTES).min(self.current.len());
            }
        }
        self.unsynced.push(Change::Write { offset: start, data: self.current[start..end].to_vec() });
    }

    pub fn sync(&mut self) {
        for change in self.unsynced.drain(..) {
            match change {
                Change::Resize(size) => set_len(&mut self.durable, size),
                Change::Write { offset, data } => put(&mut self.durable, offset, &data),
            }
        }
    }

    /// Fails a sync the way ext4, XFS and btrfs do: only a fraction of the sectors reach the disk, but all pages are
    /// marked clean. Size changes are journaled and therefore durable.
    pub fn fail_sync(&mut self, share: f64, rng: &mut ChaCha8Rng) {
        for change in self.unsynced.drain(..) {
            match change {
                Change::Resize(size) => set_len(&mut self.durable, size),
                Change::Write { offset, data } => {
                    self.failed.extend(offset / PAGE_BYTES..(offset + data.len()).div_ceil(PAGE_BYTES));
                    for (start, sector) in sectors(offset, &data) {
                        if rng.random_bool(share) {
                            put(&mut self.durable, start, sector);
                        }
                    }
                }
            }
        }
    }

    /// Writes back the dirty pages and drops the file's page cache.
    pub fn drop_cache(&mut self) {
        self.sync();
        if !self.failed.is_empty() {
            self.forget_cache();
        }
    }

    pub fn on_disk(&self) -> &[u8] {
        &self.durable
    }

    fn forget_cache(&mut self) {
        self.current.clone_from(&self.durable);
        self.failed.clear();
    }

    /// Cuts the power, keeping each unsynced sector write or size change with probability `share`. A sector that was
    /// written several times can end up with any of those versions.
    pub fn cut(&mut self, share: f64, rng: &mut ChaCha8Rng) {
        for change in self.unsynced.drain(..) {
            match change {
                Change::Resize(size) if rng.random_bool(share) => set_len(&mut self.durable, size),
                Change::Resize(_) => {}
                Change::Write { offset, data } => {
                    for (start, sector) in sectors(offset, &data) {
                        if rng.random_bool(share) {
                            put(&mut self.durable, start, sector);
                        }
                    }
                }
            }
        }
        self.forget_cache();
    }
}

/// Like `Vec::resize`, which writes byte by byte in an unoptimized build.
fn set_len(content: &mut Vec<u8>, size: usize) {
    content.truncate(size);
    content.extend_from_slice(&vec![0; size - content.len()]);
}

fn put(content: &mut Vec<u8>, offset: usize, data: &[u8]) {
    if content.len() < offset + data.len() {
        set_len(content, offset + data.len());
    }
    content[offset..offset + data.len()].copy_from_slice(data);
}

/// Splits a write at sector boundaries. Returns each part with its offset.
fn sectors(mut offset: usize, mut data: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    std::iter::from_fn(move || {
        let left_in_sector = SECTOR_BYTES - offset % SECTOR_BYTES;
        let (sector, rest) = data.split_at(left_in_sector.min(data.len()));
        let start = offset;
        offset += sector.len();
        data = rest;
        (!sector.is_empty()).then_some((start, sector))
    })
}
