//! Copies the log of a stopped peer to a new peer ID, which replaces the old one.

use bytes::Bytes;

use crate::raft::{LogRead, LogReadPurpose, PersistentState, Write};
use crate::store::StoreError;
use crate::store::log::format::{BatchBuilder, Header};
use crate::store::log::view::View;
use crate::types::{Incarnation, Index};

/// Size of the entries in one batch, in bytes. Purges move whole batches, so this is small.
const BATCH_BYTES: usize = 256 << 10;

/// A copy to be written.
pub(super) struct CopiedLog {
    pub(super) former: Incarnation,
    pub(super) new: Incarnation,
    pub(super) record: Bytes,
    /// The state of the former peer.
    pub(super) restored: PersistentState,
    /// The write that follows the copied entries.
    pub(super) last: Write,
}

impl CopiedLog {
    /// Writes the batches that remove the former peer and create the new one, from number `next_seq` on.
    pub(super) fn write(
        &self,
        view: &View,
        next_seq: &mut u64,
        mut insert: impl FnMut(u64, &[u8]) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let mut insert = |batch: BatchBuilder| {
            insert(*next_seq, &batch.finish())?;
            *next_seq += 1;
            Ok::<_, StoreError>(BatchBuilder::new(*next_seq))
        };

        let PersistentState { hard_state, snapshot, base, last, .. } = &self.restored;
        // The number of a builder only goes into the locations that it returns, which are not used here.
        let mut batch = BatchBuilder::new(0);
        batch.record(self.former, &Header::Remove, 0);
        batch.record(self.new, &Header::Create { record: self.record.clone() }, 0);
        let beginning = Write {
            hard_state: Some(*hard_state),
            snapshot: snapshot.clone().map(Box::new),
            discard_through: Some(*base).filter(|base| base.index > Index::ZERO),
            ..Write::new(self.last.token)
        };
        self.add(&mut batch, beginning);

        let mut from = base.index.next();
        while from <= *last {
            let read = LogRead { purpose: LogReadPurpose::Apply, from, to: *last, max_bytes: BATCH_BYTES };
            let entries = view.read(self.former, &read)?;
            from = Index(from.0 + entries.len() as u64);
            self.add(&mut batch, Write { entries, ..Write::new(self.last.token) });
            batch = insert(batch)?;
        }

        assert!(self.last.entries.first().is_none_or(|entry| entry.index == from), "the last write continues the copy");
        self.add(&mut batch, self.last.clone());
        insert(batch).map(drop)
    }

    fn add(&self, batch: &mut BatchBuilder, write: Write) {
        let Write { token: _, hard_state, snapshot, discard_through, truncate_from, entries } = write;
        let header = Header::Write { hard_state, snapshot, discard_through, truncate_from };
        batch.record(self.new, &header, entries.len());
        for entry in &entries {
            batch.entry(entry);
        }
    }
}
