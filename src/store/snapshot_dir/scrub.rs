//! Reads all states and snapshots of a node in small steps, to find damage before they are needed.

use super::reader::SnapshotReader;
use super::snapshots::Snapshots;
use crate::store::disk::files;
use crate::store::snapshot::names::position_of;
use crate::store::state::scrub::StateScrub;
use crate::store::{StoreError, peer_dir};
use crate::types::Incarnation;

/// One pass over the states of all services on a node, and then over the snapshot files of its backends.
#[derive(Debug)]
pub struct Scrub {
    snapshots: Snapshots,
    states: StateScrub,
    /// The remaining backends. The last one is being read.
    backends: Vec<Incarnation>,
    reader: Option<SnapshotReader>,
}

impl Scrub {
    /// Begins a pass.
    ///
    /// # Errors
    /// [`StoreError::Io`] if the peers cannot be listed.
    pub fn begin(snapshots: Snapshots) -> Result<Self, StoreError> {
        let states = StateScrub::begin(&snapshots.states)?;
        let mut backends = peer_dir::list(snapshots.disk.as_ref(), &snapshots.root)?;
        backends.retain(|peer| !snapshots.states.is_service(*peer).unwrap_or_default());
        Ok(Self { snapshots, states, backends, reader: None })
    }

    /// Checks the next part. Returns the number of bytes read, or `None` at the end of the pass. Damage is reported as
    /// described in [`Snapshots::on_damage`].
    pub fn step(&mut self) -> Option<u64> {
        if let Some(read_bytes) = self.states.step() {
            return Some(read_bytes);
        }

        let peer = *self.backends.last()?;
        match self.read_block(peer) {
            Ok(Some(read_bytes)) => return Some(read_bytes),
            Ok(None) => {}
            Err(_) => self.snapshots.suspect(peer),
        }
        self.reader = None;
        self.backends.pop();
        Some(0)
    }

    /// Verifies the next block of a peer's latest snapshot, and returns its size. `None` if nothing is left.
    fn read_block(&mut self, peer: Incarnation) -> Result<Option<u64>, StoreError> {
        let reader = match &mut self.reader {
            Some(reader) => reader,
            none => none.insert(open_latest(&self.snapshots, peer)?),
        };
        // An open file would keep its space after a newer one has replaced it.
        if self.snapshots.file_bytes(peer, reader.header().meta.position)?.is_none() {
            return Ok(None);
        }
        Ok(reader.next()?.map(|block| block.len() as u64))
    }
}

fn open_latest(snapshots: &Snapshots, peer: Incarnation) -> Result<SnapshotReader, StoreError> {
    let dir = snapshots.dir(peer);
    let names = files::names(snapshots.disk.as_ref(), &dir)?;
    let latest = names.iter().filter_map(|name| position_of(name)).max_by_key(|position| position.index);
    let latest = latest.ok_or(StoreError::SnapshotMissing { path: dir })?;
    snapshots.open_file(peer, latest)
}
