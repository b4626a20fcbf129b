//! A database file whose new space is filled with zeros just before its first use.
//!
//! redb extends its file without writing to it, and a file system allocates blocks only when they are written. A sync
//! must then also write where the new blocks are, which takes more than a third of a commit's time while the log grows.
//! So the first write to a new piece of the file fills the whole piece, and many commits share that cost. A log that
//! has stopped growing reuses its space and never needs this.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use redb::{BackendError, StorageBackend};

use super::forward::forward_locks;

/// The size of a piece. Smaller pieces save less time; larger ones delay single commits.
const PIECE_BYTES: u64 = 256 << 10;

/// A file whose new pieces are filled before they are written.
#[derive(Debug)]
pub struct Preallocated<S> {
    storage: S,
    /// The numbers of the pieces that were never written: the whole pieces by which the file has grown since it was
    /// opened, four for each MiB.
    unwritten: Mutex<BTreeSet<u64>>,
}

impl<S: StorageBackend> Preallocated<S> {
    /// Wraps a file. Its existing content counts as written.
    #[must_use]
    pub fn new(storage: S) -> Self {
        Self { storage, unwritten: Mutex::default() }
    }

    /// Fills the new pieces that a write touches, except those that it covers completely.
    fn fill(&self, offset: u64, length: u64) {
        let end = offset + length;
        // Locked while a piece is filled, so the zeros cannot overwrite a concurrent write to the same piece.
        let mut unwritten = self.lock();
        for piece in offset / PIECE_BYTES..end.div_ceil(PIECE_BYTES) {
            let start = piece * PIECE_BYTES;
            let is_covered = offset <= start && start + PIECE_BYTES <= end;
            if unwritten.remove(&piece) && !is_covered {
                // Filling only saves time, so its errors are ignored. The write itself reports what is wrong with the
                // file.
                let _ = self.storage.write(start, &vec![0; PIECE_BYTES as usize]);
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        // A panic cannot leave the set half changed.
        self.unwritten.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<S: StorageBackend> StorageBackend for Preallocated<S> {
    fn len(&self) -> Result<u64, BackendError> {
        self.storage.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.storage.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let mut unwritten = self.lock();
        let before = self.storage.len()?;
        self.storage.set_len(len)?;
        let whole = len / PIECE_BYTES;
        unwritten.split_off(&whole);
        unwritten.extend(before.div_ceil(PIECE_BYTES)..whole);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.storage.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.fill(offset, data.len() as u64);
        self.storage.write(offset, data)
    }

    fn close(&self) -> Result<(), BackendError> {
        self.storage.close()
    }

    forward_locks!(storage);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use redb::backends::InMemoryBackend;

    use super::*;

    /// A file that records its writes.
    #[derive(Debug, Default)]
    struct RecordedFile {
        file: InMemoryBackend,
        writes: Mutex<Vec<(u64, usize)>>,
    }

    impl StorageBackend for RecordedFile {
        fn len(&self) -> Result<u64, BackendError> {
            self.file.len()
        }

        fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
            self.file.read(offset, out)
        }

        fn set_len(&self, len: u64) -> Result<(), BackendError> {
            self.file.set_len(len)
        }

        fn sync_data(&self) -> Result<(), BackendError> {
            self.file.sync_data()
        }

        fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
            self.writes.lock().unwrap().push((offset, data.len()));
            self.file.write(offset, data)
        }
    }

    const PIECE: usize = PIECE_BYTES as usize;

    #[test]
    fn a_new_piece_is_filled_once_before_its_first_write() {
        let recorded = RecordedFile::default();
        recorded.set_len(PIECE_BYTES / 2).unwrap();
        let file = Preallocated::new(recorded);
        file.set_len(6 * PIECE_BYTES).unwrap();

        let page = [7; 4096];
        // The first piece existed in part, so it is not filled.
        file.write(0, &page).unwrap();
        file.write(3 * PIECE_BYTES - 4096, &[7; 8192]).unwrap();
        file.write(2 * PIECE_BYTES, &page).unwrap();
        // A piece that is written completely is not filled.
        file.write(4 * PIECE_BYTES, &vec![7; PIECE]).unwrap();
        // A piece that was cut off and added again is new.
        file.set_len(5 * PIECE_BYTES).unwrap();
        file.set_len(6 * PIECE_BYTES).unwrap();
        file.write(5 * PIECE_BYTES, &page).unwrap();

        let expected = [
            (0, 4096),
            (2 * PIECE_BYTES, PIECE),
            (3 * PIECE_BYTES, PIECE),
            (3 * PIECE_BYTES - 4096, 8192),
            (2 * PIECE_BYTES, 4096),
            (4 * PIECE_BYTES, PIECE),
            (5 * PIECE_BYTES, PIECE),
            (5 * PIECE_BYTES, 4096),
        ];
        assert_eq!(*file.storage.writes.lock().unwrap(), expected);
    }

    #[derive(Clone, Debug)]
    enum Step {
        Write(u64, usize),
        SetLen(u64),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            4 => (0..5 * PIECE_BYTES, 1..2 * PIECE).prop_map(|(offset, length)| Step::Write(offset, length)),
            1 => (0..6 * PIECE_BYTES).prop_map(Step::SetLen),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn written_data_is_never_filled(before in 0..2 * PIECE_BYTES, steps in prop::collection::vec(step(), 1..20)) {
            let storage = InMemoryBackend::new();
            storage.set_len(before).unwrap();
            let mut expected = vec![1; before as usize];
            storage.write(0, &expected).unwrap();
            let file = Preallocated::new(storage);

            for (step, number) in steps.into_iter().zip(2..) {
                match step {
                    Step::Write(offset, length) => {
                        let place = expected.get_mut(offset as usize..offset as usize + length);
                        if let Some(place) = place {
                            place.fill(number);
                            file.write(offset, place).unwrap();
                        }
                    }
                    Step::SetLen(len) => {
                        expected.resize(len as usize, 0);
                        file.set_len(len).unwrap();
                    }
                }

                let mut content = vec![9; expected.len()];
                file.read(0, &mut content).unwrap();
                prop_assert!(content == expected);
            }
        }
    }
}
