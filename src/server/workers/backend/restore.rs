//! Restores a backend's machine from a snapshot file.

use crate::machine::{Chunks, Machine};
use crate::raft::SnapshotMeta;
use crate::server::workers::backend::read_ahead::{self, read_ahead};
use crate::server::workers::rebuild::{RebuildError, RebuildSource};
use crate::store::SnapshotHeader;

impl RebuildSource {
    /// Restores the machine of a snapshot, with the component that wrote it.
    pub(in crate::server::workers) fn open_snapshot(&self, meta: &SnapshotMeta) -> Result<Machine, RebuildError> {
        let open = || self.store.snapshots().open(self.incarnation, meta.position);
        let mut reader = open()?;
        let header = reader.full_header()?;
        if !self.is_background && reader.left_bytes() > read_ahead::MIN_BYTES {
            if let Ok(mut chunks) = read_ahead(move || reader.next().map_err(|error| error.to_string())) {
                return self.restore(header, &mut chunks);
            }
            // No thread could be spawned, so read on this one.
            reader = open()?;
        }
        self.restore(header, &mut || {
            self.yield_if_background();
            reader.next().map_err(|error| error.to_string())
        })
    }

    /// Restores a machine from the header and the chunks of a snapshot.
    pub(super) fn restore(&self, header: SnapshotHeader, chunks: Chunks<'_>) -> Result<Machine, RebuildError> {
        let (head, factory) = self.head(header)?;
        Ok(Machine::restore(head, &factory, chunks)?)
    }
}
