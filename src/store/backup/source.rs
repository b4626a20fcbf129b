//! Writes a backup from the files of one peer.

use std::collections::BTreeSet;
use std::path::Path;

use bytes::Bytes;

use super::encoder::BackupEncoder;
use super::{BackupHeader, BackupPart, BackupWriteError};
use crate::raft::{Entry, LogRead, LogReadPurpose, Payload};
use crate::store::{Components, ReadOnlyLog, SnapshotReader, Store, StoreError};
use crate::types::{Digest, Incarnation, Index};

/// Number of log bytes to read at a time.
pub(super) const READ_BYTES: usize = 256 << 10;

/// The log and the components of a node.
pub trait BackupLog {
    /// Reads entries, as [`Store::read`] does.
    ///
    /// # Errors
    /// The same errors as [`Store::read`].
    fn entries(&self, peer: Incarnation, read: &LogRead) -> Result<Vec<Entry>, StoreError>;

    /// Reads a component.
    ///
    /// # Errors
    /// The same errors as [`Components::get`].
    fn component(&self, digest: Digest) -> Result<Bytes, StoreError>;
}

/// The files of a running node.
impl BackupLog for Store {
    fn entries(&self, peer: Incarnation, read: &LogRead) -> Result<Vec<Entry>, StoreError> {
        self.read(peer, read)
    }

    fn component(&self, digest: Digest) -> Result<Bytes, StoreError> {
        self.components().get(digest)
    }
}

/// The files of a stopped node.
impl BackupLog for ReadOnlyLog {
    fn entries(&self, peer: Incarnation, read: &LogRead) -> Result<Vec<Entry>, StoreError> {
        self.read(peer, read)
    }

    fn component(&self, digest: Digest) -> Result<Bytes, StoreError> {
        Components::get_in(self.path().parent().unwrap_or(Path::new(".")), digest)
    }
}

/// One peer's copy of the cluster that is to be backed up.
pub struct BackupSource<'a> {
    /// The backup's header. Its `size_hint_bytes` is set here.
    pub header: BackupHeader,
    /// The peer.
    pub incarnation: Incarnation,
    /// The peer's snapshot. The log must be complete from there on. `None` if the cluster has no snapshot yet.
    pub snapshot: Option<SnapshotReader>,
    /// The source of the entries and components.
    pub log: &'a dyn BackupLog,
}

impl BackupSource<'_> {
    /// Writes the backup to `sink`, in chunks of at most 512 KiB.
    ///
    /// # Errors
    /// After a [`BackupWriteError`], the output is not a valid backup.
    pub fn write(mut self, sink: &mut dyn FnMut(Bytes) -> Result<(), String>) -> Result<(), BackupWriteError> {
        let first_component = match &self.snapshot {
            Some(snapshot) => snapshot.header().backend,
            None => self.header.genesis.component,
        };
        let component = self.log.component(first_component)?;
        let state_bytes = self.snapshot.as_ref().map_or(0, SnapshotReader::left_bytes);
        self.header.size_hint_bytes = component.len() as u64 + state_bytes;

        let mut encoder = BackupEncoder::begin(sink);
        encoder.add(&BackupPart::Header(self.header.clone().into()))?;
        encoder.add(&BackupPart::Component(component))?;

        let mut next = Index(1);
        if let Some(mut snapshot) = self.snapshot.take() {
            next = snapshot.header().meta.position.index.next();
            encoder.add(&BackupPart::Snapshot(snapshot.full_header()?.into()))?;
            while let Some(state) = snapshot.next()? {
                encoder.add(&BackupPart::State(state))?;
            }
        }

        self.write_log(next, BTreeSet::from([first_component]), &mut encoder)?;
        encoder.finish()
    }

    /// Writes the log from `next` on, and before each upgrade the component that it needs, unless that is `written`.
    fn write_log(
        &self,
        mut next: Index,
        mut written: BTreeSet<Digest>,
        encoder: &mut BackupEncoder<'_>,
    ) -> Result<(), BackupWriteError> {
        let end = self.header.position.index;
        while next <= end {
            let read = LogRead { purpose: LogReadPurpose::Apply, from: next, to: end, max_bytes: READ_BYTES };
            let entries = self.log.entries(self.incarnation, &read)?;
            for entry in &entries {
                next = entry.index.next();
                if let Payload::Upgrade(upgrade) = &entry.payload
                    && !self.header.notes.skips(entry.index)
                    && written.insert(upgrade.to)
                {
                    encoder.add(&BackupPart::Component(self.log.component(upgrade.to)?))?;
                }
            }
            encoder.add(&BackupPart::Entries(entries))?;
        }
        Ok(())
    }
}
