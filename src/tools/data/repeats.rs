//! Finds a repeated key among more keys than should be kept in memory.
//!
//! Their hashes are partitioned into temporary files, which are then searched one at a time.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::File;
use std::io::{self, BufWriter, Read as _, Seek as _, Write as _};

/// With this many, the search takes less than one byte of memory for each key.
const PARTITIONS: u128 = 64;

/// A record is a hash, and then a line in big-endian, so that the lines of a key sort in their order.
const HASH_BYTES: usize = size_of::<u128>();
const RECORD_BYTES: usize = HASH_BYTES + size_of::<u64>();

#[derive(Default)]
pub(super) struct SpilledKeys {
    partitions: BTreeMap<u128, BufWriter<File>>,
    /// After the first failure, no more keys are taken.
    failure: Option<io::Error>,
}

/// A line that has the key of an earlier one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Repeat {
    pub(super) line: u64,
    pub(super) earlier: u64,
}

impl SpilledKeys {
    pub(super) fn add(&mut self, hash: u128, line: u64) {
        if self.failure.is_none() {
            self.failure = self.write(hash, line).err();
        }
    }

    pub(super) async fn first_repeat(self) -> io::Result<Option<Repeat>> {
        if let Some(error) = self.failure {
            return Err(error);
        }
        let mut repeats = Vec::new();
        for partition in self.partitions.into_values() {
            repeats.extend(first_repeat_in(partition.into_inner()?)?);
            // Keeps the connection alive.
            tokio::task::yield_now().await;
        }
        Ok(repeats.into_iter().min())
    }

    fn write(&mut self, hash: u128, line: u64) -> io::Result<()> {
        let partition = match self.partitions.entry(hash % PARTITIONS) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(BufWriter::new(tempfile::tempfile()?)),
        };
        partition.write_all(&hash.to_be_bytes())?;
        partition.write_all(&line.to_be_bytes())
    }
}

fn first_repeat_in(mut partition: File) -> io::Result<Option<Repeat>> {
    let mut bytes = Vec::new();
    partition.rewind()?;
    partition.read_to_end(&mut bytes)?;
    let (records, _) = bytes.as_chunks_mut::<RECORD_BYTES>();
    records.sort_unstable();

    let line = |record: &[u8]| u64::from_be_bytes(*record.last_chunk().expect("a record ends with a line"));
    let pairs = records.windows(2).filter(|pair| pair[0][..HASH_BYTES] == pair[1][..HASH_BYTES]);
    Ok(pairs.map(|pair| Repeat { line: line(&pair[1]), earlier: line(&pair[0]) }).min())
}
