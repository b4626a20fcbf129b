//! Throw-away snapshots, which only serve to make one copy of a machine.

use std::io::{Read as _, Seek as _, Write as _};

use tempfile::SpooledTempFile;

use crate::machine::{Machine, SnapshotError, StartError};
use crate::raft::{Configuration, SnapshotMeta};
use crate::server::workers::rebuild::{RebuildError, RebuildSource, snapshot_header};
use crate::store::SnapshotHeader;

/// A larger snapshot moves to a file without a name, so that a machine and its copy need not fit into memory together.
const MAX_BYTES_IN_MEMORY: usize = 4 << 20;

pub(super) struct ThrowawaySnapshot {
    header: SnapshotHeader,
    chunk_sizes: Vec<usize>,
    chunks: SpooledTempFile,
}

impl ThrowawaySnapshot {
    /// After an error, the machine might be dead.
    pub(super) fn of(machine: &mut Machine, source: &RebuildSource) -> Result<Self, SnapshotError> {
        let meta = SnapshotMeta {
            position: machine.applied(),
            time_ms: machine.time_ms(),
            configuration: Configuration::default(),
        };
        let header = snapshot_header(machine, &meta);

        // Other clusters share the disk.
        let snapshots = source.store.snapshots();
        let mut room_bytes = (snapshots.free_bytes().unwrap_or(0) / 2).max(MAX_BYTES_IN_MEMORY as u64);

        let mut chunk_sizes = Vec::new();
        let mut chunks = SpooledTempFile::new_in(MAX_BYTES_IN_MEMORY, snapshots.root());
        machine.write_snapshot(&mut |chunk| {
            room_bytes = room_bytes.checked_sub(chunk.len() as u64).ok_or("the disk has too little room")?;
            chunk_sizes.push(chunk.len());
            chunks.write_all(&chunk).map_err(|error| error.to_string())
        })?;
        Ok(Self { header, chunk_sizes, chunks })
    }

    pub(super) fn restore(mut self, source: &RebuildSource) -> Result<Machine, RebuildError> {
        self.chunks.rewind().map_err(|error| StartError::Source(error.to_string()))?;

        let mut sizes = self.chunk_sizes.into_iter();
        source.restore(self.header, &mut || {
            let Some(size) = sizes.next() else { return Ok(None) };
            let mut chunk = vec![0; size];
            self.chunks.read_exact(&mut chunk).map_err(|error| error.to_string())?;
            Ok(Some(chunk.into()))
        })
    }
}
