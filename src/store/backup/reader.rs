//! Reads a backup and checks it while reading.

use bytes::{Bytes, BytesMut};

use super::{BackupError, BackupHeader, BackupPart, MAGIC, MAX_PART_BYTES, PREFIX_BYTES, START_BYTES, VERSION};
use crate::codec;
use crate::store::disk::checksum::{extend_checksum, number};
use crate::types::LogPosition;

/// The largest accepted term and index, as in Raft's messages: no cluster gets there, and arithmetic below it cannot
/// overflow.
const MAX_COUNTER: u64 = u64::MAX / 2;

/// Reads a backup from a source of bytes, in pieces of any size.
pub struct BackupReader<S> {
    source: S,
    /// Bytes that were read and are not decoded yet.
    buffer: BytesMut,
    /// None before the beginning of the file was checked.
    checksum: Option<u32>,
    order: Order,
}

/// Checks that all parts are there, in their order.
#[derive(Default)]
struct Order {
    /// Where the header says that the log ends.
    end: LogPosition,
    /// The rank of the last part, or zero before the first.
    last: u8,
    /// The last entry that the parts so far cover.
    covered: LogPosition,
}

impl<S: FnMut() -> Result<Option<Bytes>, String>> BackupReader<S> {
    /// Reads from `source`, which returns the next bytes, or `None` at the end.
    pub fn new(source: S) -> Self {
        Self { source, buffer: BytesMut::new(), checksum: None, order: Order::default() }
    }

    /// Returns the next part, or `None` once the whole file has been read and verified.
    ///
    /// # Errors
    /// [`BackupError`]. After an error, drop the reader and discard the parts that it returned.
    #[expect(clippy::should_implement_trait, reason = "an iterator would continue after an error")]
    pub fn next(&mut self) -> Result<Option<BackupPart>, BackupError> {
        let checksum = match self.checksum {
            Some(checksum) => checksum,
            None => self.begin()?,
        };
        if self.order.is_over() {
            return if self.fill(1)? { Err(damaged("something follows its end")) } else { Ok(None) };
        }

        let prefix = self.take(PREFIX_BYTES)?;
        let length = number(&prefix[..4]);
        let expected = number(&prefix[4..]);
        if length as usize > MAX_PART_BYTES {
            return Err(damaged("a part is too long"));
        }

        let content = self.take(length as usize)?;
        let checksum = extend_checksum(checksum, &[&prefix[..4], &content]);
        if checksum != expected {
            return Err(damaged("a checksum does not match"));
        }
        self.checksum = Some(checksum);

        let part = codec::decode_shared(&content).map_err(|error| BackupError::Damaged(error.to_string()))?;
        self.order.check(&part)?;
        Ok(Some(part))
    }

    /// Reads the header, which is the first part.
    ///
    /// # Errors
    /// [`BackupError`].
    pub fn header(&mut self) -> Result<BackupHeader, BackupError> {
        match self.next()? {
            Some(BackupPart::Header(header)) => Ok(*header),
            _ => Err(damaged("it does not begin with a header")),
        }
    }

    fn begin(&mut self) -> Result<u32, BackupError> {
        // The magic bytes are checked first, so that a short file of another kind is not taken for a truncated backup.
        let is_long_enough = self.fill(START_BYTES)?;
        let magic = &self.buffer[..self.buffer.len().min(MAGIC.len())];
        if !MAGIC.starts_with(magic) {
            return Err(BackupError::NotABackup);
        }
        if !is_long_enough {
            return Err(BackupError::CutShort);
        }

        let start = self.buffer.split_to(START_BYTES);
        let found = number(&start[MAGIC.len()..]);
        if !(1..=VERSION).contains(&found) {
            return Err(BackupError::UnknownVersion { found });
        }
        let checksum = extend_checksum(0, &[&start]);
        self.checksum = Some(checksum);
        Ok(checksum)
    }

    fn take(&mut self, size_bytes: usize) -> Result<Bytes, BackupError> {
        if !self.fill(size_bytes)? {
            return Err(BackupError::CutShort);
        }
        Ok(self.buffer.split_to(size_bytes).freeze())
    }

    /// Reads until the buffer has this many bytes; false if the source ends before. Memory is allocated only for bytes
    /// that have arrived, never for announced ones.
    fn fill(&mut self, size_bytes: usize) -> Result<bool, BackupError> {
        while self.buffer.len() < size_bytes {
            match (self.source)().map_err(BackupError::Source)? {
                Some(bytes) => self.buffer.extend_from_slice(&bytes),
                None => return Ok(false),
            }
        }
        Ok(true)
    }
}

impl Order {
    const HEADER: u8 = 1;
    const FIRST_COMPONENT: u8 = 2;
    const SNAPSHOT: u8 = 3;
    const STATE: u8 = 4;
    const LOG: u8 = 5;
    const END: u8 = 6;

    fn is_over(&self) -> bool {
        self.last == Self::END
    }

    fn check(&mut self, part: &BackupPart) -> Result<(), BackupError> {
        let last = self.last;
        let (place, fits) = match part {
            BackupPart::Header(_) => (Self::HEADER, last == 0),
            BackupPart::Component(_) if last == Self::HEADER => (Self::FIRST_COMPONENT, true),
            BackupPart::Snapshot(_) => (Self::SNAPSHOT, last == Self::FIRST_COMPONENT),
            BackupPart::State(_) => (Self::STATE, last == Self::SNAPSHOT || last == Self::STATE),
            BackupPart::Component(_) | BackupPart::Entries(_) => (Self::LOG, last >= Self::FIRST_COMPONENT),
            BackupPart::End => (Self::END, last >= Self::FIRST_COMPONENT),
        };
        if !fits {
            return Err(damaged("its parts are in the wrong order"));
        }
        self.last = place;
        self.check_log(part)
    }

    /// Checks that the snapshot and the entries after it reach the end position without a gap.
    fn check_log(&mut self, part: &BackupPart) -> Result<(), BackupError> {
        match part {
            BackupPart::Header(header) => {
                let LogPosition { term, index } = header.position;
                if index.0 == 0 || index.0 > MAX_COUNTER || term.0 > MAX_COUNTER {
                    return Err(damaged("it ends at an entry that no cluster has"));
                }
                if header.notes.recorded.is_some_and(|(at, _)| at > index) {
                    return Err(damaged("its recorded hash chain is later than its end"));
                }
                self.end = header.position;
            }
            BackupPart::Snapshot(snapshot) if snapshot.meta.position.index > self.end.index => {
                return Err(damaged("its snapshot is later than its end"));
            }
            BackupPart::Snapshot(snapshot) => self.covered = snapshot.meta.position,
            BackupPart::Entries(entries) => {
                for entry in entries {
                    if self.covered.index >= self.end.index || entry.index != self.covered.index.next() {
                        return Err(damaged("its entries do not follow one another"));
                    }
                    self.covered = entry.position();
                }
            }
            BackupPart::End if self.covered != self.end => return Err(damaged("its last entries are missing")),
            BackupPart::Component(_) | BackupPart::State(_) | BackupPart::End => {}
        }
        Ok(())
    }
}

fn damaged(reason: &str) -> BackupError {
    BackupError::Damaged(reason.to_owned())
}
