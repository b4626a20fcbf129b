//! Throw-away snapshots, which only serve to make one copy of a machine.

use crate::machine::{Machine, SnapshotError, StartError};
use crate::raft::{Configuration, SnapshotMeta};
use crate::server::workers::rebuild::{RebuildError, RebuildSource, snapshot_header};
use crate::store::SnapshotHeader;
use crate::trial::{Scratch, Spool};

pub(super) struct ThrowawaySnapshot {
    header: SnapshotHeader,
    spool: Spool,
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

        let mut spool = Spool::new(&Scratch::beside(&source.store.snapshots(), 0));
        machine.write_state(Machine::MAX_CHUNK_BYTES, &mut |chunk| spool.push(&chunk))?;
        Ok(Self { header, spool })
    }

    pub(super) fn restore(mut self, source: &RebuildSource) -> Result<Machine, RebuildError> {
        let mut chunks = self.spool.chunks().map_err(|error| StartError::Source(error.to_string()))?;
        source.restore(self.header, &mut chunks)
    }
}
