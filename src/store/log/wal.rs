//! The write-ahead log (WAL): it holds the newest batches until the redb database has them. A batch is a numbered group
//! of writes that become durable together.
//!
//! Even the smallest redb commit writes about seven scattered pages, and each costs time in the kernel and on the disk.
//! So a batch is first appended here, into preallocated blocks, with one write and one sync. The file has two halves.
//! The batches in one half are *flushed*, that is, copied to the database in one transaction, while new batches go to
//! the other half. The flushed half can be reused once that transaction is durable.
//!
//! ```text
//! file     = two halves; each half is a series of blocks, and is filled with batches from its start
//! block    = kind (1 byte), then 4,095 bytes of a batch; a block that is not in use holds zeros or old data
//! kind     = the format version in the first block of a batch, and 0 in its other blocks
//! batch    = header, then the content; each batch begins in a new block
//! header   = number (8 bytes), length of the content (4), checksum (4); all little-endian
//! checksum = CRC-32 of the number, the length (widened to 8 bytes) and the content
//! ```
//!
//! A power cut can tear the batch that is being written, but that batch was never acknowledged. No durable batch is
//! lost, because a batch is overwritten only after it has been flushed. A reused half still holds leftovers of older
//! batches, which a reader recognizes by their lower numbers.
//!
//! A client cannot write data that a reader would mistake for a batch: only a block's `kind` byte marks the start of a
//! batch, and that byte never comes from a batch's content.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use redb::StorageBackend;

use super::space_usage::PurgeLimits;
use crate::store::StoreError;
use crate::store::disk::direct_io::BLOCK_BYTES;
use crate::store::disk::file_system::Disk;
use crate::store::disk::files;
use crate::store::disk::space_wait::{SpaceWait, SpaceWaitStorage};

pub(in crate::store) const FILE_NAME: &str = "log.ahead";

/// A batch larger than this skips the WAL and goes directly to the database, so it is written once instead of twice.
/// At this size, a database commit costs little more than a WAL write.
const MAX_BATCH_BYTES: usize = 256 << 10;

/// The only format version.
const VERSION: u8 = 1;
const CONTINUATION: u8 = 0;
/// The size of a batch's header: its number, length and checksum.
const HEADER_BYTES: usize = 16;

/// The WAL file, open for writing. It has two halves: new batches go to the current half, while those in the other half
/// are copied to the redb database.
///
/// Invariants:
/// - Each write covers whole blocks, from an aligned address, so that it can use direct I/O.
/// - No write extends beyond the current half, because the other half may hold batches that the database lacks.
/// - The batches in a half have consecutive numbers, because a reader stops at the first gap in the numbers.
#[derive(Debug)]
pub(in crate::store) struct Wal {
    file: SpaceWaitStorage,
    path: PathBuf,
    /// The size of a half, in bytes.
    half_bytes: u64,
    /// The offset of the half that is being written, in bytes.
    half: u64,
    /// How much of the current half is written, in bytes.
    written_bytes: u64,
    /// The number of the last batch in the current half. `None` if the half is empty.
    last_seq: Option<u64>,
    /// The buffer in which batches are encoded.
    memory: Vec<u8>,
}

/// The path of the file, beside the database.
pub(in crate::store) fn path_beside(database: &Path) -> PathBuf {
    database.with_file_name(FILE_NAME)
}

impl Wal {
    /// Opens or creates the file in the log directory. All batches in the file must already be in the database.
    ///
    /// `limits` says how many batches and bytes are written between two flushes to the database. Each half is sized to
    /// hold that much, plus the padding in each batch's last block, plus one more batch of the maximum size.
    ///
    /// The file never shrinks, even if the limits are lowered. Recovery relies on that: the database records the file's
    /// size, and a file that is shorter than recorded counts as damaged.
    pub(in crate::store) fn open(
        disk: &dyn Disk,
        log_dir: &Path,
        space_wait: &Arc<SpaceWait>,
        limits: PurgeLimits,
    ) -> Result<Self, StoreError> {
        let path = log_dir.join(FILE_NAME);
        let found_bytes = files::size_bytes(disk, &path)?.unwrap_or_default();
        let half_bytes = half_bytes(limits, found_bytes);
        if found_bytes != 2 * half_bytes {
            reserve(disk, &path, 2 * half_bytes).map_err(StoreError::io(&path, "resize"))?;
        }
        let storage = disk.open_direct_io(&path).map_err(StoreError::io(&path, "open"))?;
        let file = SpaceWaitStorage::new(storage, Arc::clone(space_wait));
        files::sync_dir(disk, log_dir)?;
        Ok(Self { file, path, half_bytes, half: 0, written_bytes: 0, last_seq: None, memory: Vec::new() })
    }

    /// The size of the file in bytes.
    pub(in crate::store) fn size_bytes(&self) -> u64 {
        2 * self.half_bytes
    }

    /// Opens and syncs the file, to continue writing after batch `last`, which must be the newest batch in the file.
    ///
    /// Returns the WAL, and the number of the first batch in the current half. Earlier batches are in the other half,
    /// which is overwritten after the next [`switch_half`](Self::switch_half). So the caller must flush them to the
    /// database before that switch.
    ///
    /// Returns `None` if the file must be resized for `limits`, or if neither half ends with batch `last`. In that
    /// case, flush all batches and then call [`open`](Self::open).
    pub(in crate::store) fn resume(
        disk: &dyn Disk,
        log_dir: &Path,
        space_wait: &Arc<SpaceWait>,
        limits: PurgeLimits,
        last: u64,
    ) -> Result<Option<(Self, u64)>, StoreError> {
        let content = files::read(disk, &log_dir.join(FILE_NAME))?.unwrap_or_default();
        let half_bytes = half_bytes(limits, content.len() as u64);
        if content.len() as u64 != 2 * half_bytes {
            return Ok(None);
        }

        let halves = content.chunks(half_bytes as usize).map(|half| batches_in(half).collect::<Vec<_>>());
        let newest = (0..).zip(halves).find(|(_, batches)| batches.last().is_some_and(|(seq, _)| *seq == last));
        let Some((half, batches)) = newest else { return Ok(None) };

        let written_bytes = batches.iter().map(|(_, batch)| size_bytes(batch.len())).sum();
        let opened = Self::open(disk, log_dir, space_wait, limits)?;
        let wal = Self { half: half * half_bytes, written_bytes, last_seq: Some(last), ..opened };
        wal.file.sync_data().map_err(io::Error::from).map_err(StoreError::io(&wal.path, "sync"))?;
        Ok(Some((wal, batches[0].0)))
    }

    /// Whether a batch is small enough for the WAL and fits in the current half. Any other batch must go directly to
    /// the database.
    pub(in crate::store) fn accepts(&self, batch: &[u8]) -> bool {
        batch.len() <= MAX_BATCH_BYTES && self.written_bytes + size_bytes(batch.len()) <= self.half_bytes
    }

    /// Writes `batch`, whose number is `seq`. If `is_synced`, also syncs the file, so the batch is durable on return.
    pub(in crate::store) fn append(&mut self, seq: u64, batch: &[u8], is_synced: bool) -> Result<(), StoreError> {
        assert!(self.accepts(batch), "a batch fits in the current half");
        assert!(self.last_seq.is_none_or(|last| last + 1 == seq), "the batches in a half are consecutive");

        let offset = self.half + self.written_bytes;
        let blocks = encode(&mut self.memory, seq, batch);
        assert!(offset.is_multiple_of(BLOCK_BYTES as u64), "a batch begins at the start of a block");
        debug_assert!(blocks.as_ptr().addr().is_multiple_of(BLOCK_BYTES), "the buffer is aligned for direct I/O");

        let written = self.file.write(offset, blocks);
        let synced = written.and_then(|()| if is_synced { self.file.sync_data() } else { Ok(()) });
        synced.map_err(StoreError::database(&self.path))?;
        self.written_bytes += blocks.len() as u64;
        self.last_seq = Some(seq);
        Ok(())
    }

    /// Moves the write position to the start of the other half. The batches in that half will be overwritten, so they
    /// must already be durable in the database.
    pub(in crate::store) fn switch_half(&mut self) {
        self.half = self.half_bytes - self.half;
        self.written_bytes = 0;
        self.last_seq = None;
    }
}

/// Reads the batches numbered `next` and higher. `next` is the first batch that the database does not have.
///
/// # Errors
/// A [`StoreError`] if the file is damaged or has an unknown format version. An unreadable newest batch is not an
/// error, since a power cut may have torn it.
pub(in crate::store) fn read(disk: &dyn Disk, path: &Path, next: u64) -> Result<Vec<(u64, Bytes)>, StoreError> {
    let content = files::read(disk, path)?.unwrap_or_default();
    let halves = content.split_at(content.len() / 2);
    // Either half can hold the older batches, so sort them by number. Batch `next` can be in the middle of a half,
    // because the database might already have the first batches of that half.
    let mut found: BTreeMap<u64, Bytes> = batches_in(halves.0).chain(batches_in(halves.1)).collect();
    let batches: Vec<_> = (next..).map_while(|seq| found.remove_entry(&seq)).collect();

    // Batch `missing` is the first that could not be read. If it is the newest batch, a power cut may have torn it,
    // which is no error. But each batch is synced before the next is written. So if a later batch exists, batch
    // `missing` was once durable and is now lost. The later batch's header is proof enough, even if that batch's
    // content is damaged.
    let missing = next + batches.len() as u64;
    for header in content.chunks(BLOCK_BYTES).filter_map(parse_block_header) {
        match header {
            BlockHeader::Batch { seq, .. } if seq > missing => {
                let reason = format!("batch {missing} is damaged, but batch {seq} after it exists");
                return Err(StoreError::corrupt(path, reason));
            }
            BlockHeader::Batch { .. } => {}
            BlockHeader::Unknown(version) => {
                return Err(StoreError::UnknownVersion {
                    path: path.to_owned(),
                    found: version.into(),
                    supported: VERSION.into(),
                });
            }
        }
    }
    Ok(batches)
}

/// The consecutive batches at the beginning of a half.
fn batches_in(mut half: &[u8]) -> impl Iterator<Item = (u64, Bytes)> {
    let first = match parse_block_header(half) {
        Some(BlockHeader::Batch { seq, .. }) => seq,
        _ => 0,
    };
    (first..).map_while(move |seq| {
        let batch = batch_at(half, seq)?;
        half = &half[size_bytes(batch.len()) as usize..];
        Some((seq, batch))
    })
}

/// The header of a batch. Only the batch's first block has one. If this build does not know the block's format version,
/// the header is `Unknown` and holds that version.
enum BlockHeader {
    Batch { seq: u64, length: usize, checksum: u32 },
    Unknown(u8),
}

fn parse_block_header(block: &[u8]) -> Option<BlockHeader> {
    let (&kind, rest) = block.split_first()?;
    match kind {
        CONTINUATION => None,
        VERSION => {
            let (seq, rest) = rest.split_first_chunk()?;
            let (length, rest) = rest.split_first_chunk()?;
            let checksum = rest.first_chunk()?;
            Some(BlockHeader::Batch {
                seq: u64::from_le_bytes(*seq),
                length: u32::from_le_bytes(*length) as usize,
                checksum: u32::from_le_bytes(*checksum),
            })
        }
        version => Some(BlockHeader::Unknown(version)),
    }
}

/// Decodes the batch at the beginning of `content`. Returns `None` unless it is intact and has the number `seq`.
fn batch_at(content: &[u8], seq: u64) -> Option<Bytes> {
    let Some(BlockHeader::Batch { seq: found, length, checksum }) = parse_block_header(content) else { return None };
    if found != seq || length > MAX_BATCH_BYTES {
        return None;
    }

    let blocks = content.get(..size_bytes(length) as usize)?.chunks(BLOCK_BYTES);
    let mut bytes = Vec::with_capacity(blocks.len() * BLOCK_BYTES);
    for (number, block) in blocks.enumerate() {
        let (&kind, rest) = block.split_first()?;
        if number > 0 && kind != CONTINUATION {
            return None;
        }
        bytes.extend_from_slice(rest);
    }

    bytes.truncate(HEADER_BYTES + length);
    let batch = Bytes::from(bytes).split_off(HEADER_BYTES);
    (checksum_of(seq, &batch) == checksum).then_some(batch)
}

/// Sets the size of the file and fills it with zeros, which makes the file system allocate all of its blocks. Writes to
/// the WAL then need no new space, so Raft can still store its votes when the disk is full.
fn reserve(disk: &dyn Disk, path: &Path, size_bytes: u64) -> io::Result<()> {
    let file = disk.open_storage(path)?;
    file.set_len(size_bytes)?;
    let zeros = vec![0; MAX_BATCH_BYTES];
    for offset in (0..size_bytes).step_by(zeros.len()) {
        let length = (size_bytes - offset).min(zeros.len() as u64);
        file.write(offset, &zeros[..length as usize])?;
    }
    Ok(file.sync_data()?)
}

/// The size of a half, in bytes. `found_bytes` is the current size of the file, which must not shrink.
fn half_bytes(limits: PurgeLimits, found_bytes: u64) -> u64 {
    let needed_bytes = limits.every_bytes + (limits.every_batches + 1) * BLOCK_BYTES as u64 + MAX_BATCH_BYTES as u64;
    needed_bytes.max(found_bytes / 2).next_multiple_of(BLOCK_BYTES as u64)
}

/// The space that a batch of this many bytes takes in the file.
fn size_bytes(batch: usize) -> u64 {
    ((HEADER_BYTES + batch).div_ceil(BLOCK_BYTES - 1) * BLOCK_BYTES) as u64
}

/// Encodes a batch in the file's format, using `memory` as the buffer. The returned slice consists of whole blocks, and
/// its address is aligned for direct I/O.
fn encode<'a>(memory: &'a mut Vec<u8>, seq: u64, batch: &[u8]) -> &'a [u8] {
    let length = u32::try_from(batch.len()).expect("only short batches come here");
    let size = size_bytes(batch.len()) as usize;

    memory.clear();
    memory.reserve(BLOCK_BYTES + size);
    // Skip to the first aligned address. The capacity reserved above ensures that the buffer does not move afterwards.
    let start = memory.as_ptr().align_offset(BLOCK_BYTES);
    memory.resize(start, 0);

    memory.push(VERSION);
    memory.extend_from_slice(&seq.to_le_bytes());
    memory.extend_from_slice(&length.to_le_bytes());
    memory.extend_from_slice(&checksum_of(seq, batch).to_le_bytes());

    let (first, rest) = batch.split_at(batch.len().min(BLOCK_BYTES - 1 - HEADER_BYTES));
    memory.extend_from_slice(first);
    for part in rest.chunks(BLOCK_BYTES - 1) {
        memory.push(CONTINUATION);
        memory.extend_from_slice(part);
    }
    assert!(memory.len() <= start + size, "a batch fits in its blocks");

    // Fill the last block with zeros. To write only part of a block, the system would first have to read that block.
    memory.resize(start + size, 0);
    &memory[start..]
}

fn checksum_of(seq: u64, batch: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&seq.to_le_bytes());
    hasher.update(&(batch.len() as u64).to_le_bytes());
    hasher.update(batch);
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;
    use crate::store::disk::file_system::SystemDisk;

    const LIMITS: PurgeLimits = PurgeLimits {
        every_batches: 4,
        every_bytes: 64 << 10,
        max_moved_bytes: 1 << 20,
        max_batches: 1024,
        max_deleted_bytes: 4 << 20,
    };

    fn open(dir: &TempDir) -> Wal {
        Wal::open(&SystemDisk, dir.path(), &Arc::default(), LIMITS).unwrap()
    }

    fn found(dir: &TempDir, next: u64) -> Result<Vec<(u64, Bytes)>, StoreError> {
        read(&SystemDisk, &dir.path().join(FILE_NAME), next)
    }

    /// Bytes that depend on the number of the batch.
    fn batch(seq: u64, size: usize) -> Bytes {
        (0..size).map(|at| (seq as usize * 31 + at) as u8).collect()
    }

    #[test]
    fn batches_that_the_database_lacks_are_found_in_either_half() {
        let dir = TempDir::new().unwrap();
        assert_eq!(found(&dir, 1).unwrap(), []);

        let mut wal = open(&dir);
        let sizes = [0, 1, 4_078, 4_079, 4_080, 8_174, 20_000];
        let batches: Vec<_> = (1..).zip(sizes).map(|(seq, size)| (seq, batch(seq, size))).collect();
        for (seq, batch) in &batches {
            wal.append(*seq, batch, true).unwrap();
            if seq % 3 == 0 {
                wal.switch_half();
            }
        }

        // The seventh batch has overwritten the first three.
        assert_eq!(found(&dir, 4).unwrap(), batches[3..]);
        // Reading can start in the middle of a half, as it does if the database already has batch 4.
        assert_eq!(found(&dir, 5).unwrap(), batches[4..]);
        assert_eq!(found(&dir, 7).unwrap(), batches[6..]);
        assert_eq!(found(&dir, 8).unwrap(), []);
        assert!(matches!(found(&dir, 3), Err(StoreError::Corrupt { .. })));

        // `open` assumes that the database has batches 1 to 7, so it starts writing at the beginning of the file.
        open(&dir).append(8, &batch(8, 10), true).unwrap();
        assert_eq!(found(&dir, 8).unwrap(), [(8, batch(8, 10))]);
    }

    #[test]
    fn a_half_has_space_for_all_batches_until_a_flush() {
        let dir = TempDir::new().unwrap();
        let mut wal = open(&dir);
        assert!(!wal.accepts(&batch(1, MAX_BATCH_BYTES + 1)));
        for seq in 1..=LIMITS.every_batches {
            let batch = batch(seq, LIMITS.every_bytes as usize / 4 + 1);
            assert!(wal.accepts(&batch));
            wal.append(seq, &batch, true).unwrap();
        }
        assert!(wal.accepts(&batch(9, MAX_BATCH_BYTES)));
    }

    #[test]
    #[should_panic(expected = "fits in the current half")]
    fn a_batch_never_reaches_into_the_other_half() {
        let dir = TempDir::new().unwrap();
        let mut wal = open(&dir);
        for seq in 1..=2 {
            wal.append(seq, &batch(seq, MAX_BATCH_BYTES), false).unwrap();
        }
    }

    #[test]
    #[should_panic(expected = "are consecutive")]
    fn a_half_has_no_gap() {
        let dir = TempDir::new().unwrap();
        let mut wal = open(&dir);
        for seq in [1, 3] {
            wal.append(seq, &batch(seq, 10), false).unwrap();
        }
    }

    #[test]
    fn data_in_a_batch_is_never_read_as_another_batch() {
        // A client could try to write the blocks of the next batch as data, at any offset in a block.
        let mut memory = Vec::new();
        let forged = encode(&mut memory, 2, &batch(2, 100));
        for shift in BLOCK_BYTES - 50..BLOCK_BYTES + 10 {
            let mut bytes = vec![0; shift];
            (0..3).for_each(|_| bytes.extend_from_slice(forged));
            let dir = TempDir::new().unwrap();
            let mut wal = open(&dir);
            wal.append(1, &bytes, false).unwrap();
            // Return to the start of the same half, and write a shorter batch. The later blocks of the long batch stay
            // in the file, with the forged data in them.
            wal.switch_half();
            wal.switch_half();
            wal.append(1, &batch(1, 10), false).unwrap();
            assert_eq!(found(&dir, 1).unwrap(), [(1, batch(1, 10))], "{shift}");
        }
    }
}
