//! The copies of snapshots that a node keeps. Such a snapshot is a backup without the component, which the user must supply.

use std::path::Path;

use bytes::Bytes;

use crate::cli::common::output::Failure;
use crate::machine::{Genesis, HostPart};
use crate::raft::{Entry, LogRead};
use crate::store::{BackupHeader, BackupLog, BackupSource, ReplayNotes, SnapshotHeader, SnapshotReader, StoreError};
use crate::types::{Digest, Incarnation};

/// A snapshot file outside of a peer's directory.
pub(super) struct ArchivedSnapshot {
    pub(super) snapshot: SnapshotReader,
    /// The header of the equivalent backup.
    pub(super) header: BackupHeader,
}

impl ArchivedSnapshot {
    /// Opens a file if it is a snapshot. Pipes are never treated as snapshots, because peeking would consume their
    /// bytes.
    pub(super) fn open(path: &Path) -> Result<Option<Self>, Failure> {
        if !path.is_file() {
            return Ok(None);
        }
        let Some(snapshot) = SnapshotReader::open_copy(path).map_err(unusable)? else { return Ok(None) };
        let SnapshotHeader { cluster, meta, backend, chain, host } = snapshot.header();
        let host = HostPart::decode(host)
            .map_err(|error| Failure::failed(format!("{} cannot be used: {error}", path.display())))?;
        let header = BackupHeader {
            peer: None,
            made_ms: meta.time_ms,
            members: meta.configuration.voters.values().cloned().collect(),
            genesis: Genesis { cluster: *cluster, component: *backend, config: host.config, settings: host.settings },
            component: *backend,
            position: meta.position,
            chain: Some(*chain),
            sessions: None,
            notes: ReplayNotes::default(),
            size_hint_bytes: 0,
        };
        Ok(Some(Self { snapshot, header }))
    }

    /// Combines the snapshot and its component into a backup, and passes its chunks to `sink`.
    pub(super) fn write(
        self,
        component: Bytes,
        sink: &mut dyn FnMut(Bytes) -> Result<(), String>,
    ) -> Result<(), Failure> {
        let Self { snapshot, header } = self;
        let log = OnlyComponent(component);
        // The log is empty for every peer.
        let source = BackupSource { header, incarnation: Incarnation(0), snapshot: Some(snapshot), log: &log };
        source.write(sink).map_err(|error| Failure::failed(error.to_string()))
    }
}

/// An empty log, and the component of the snapshot.
struct OnlyComponent(Bytes);

impl BackupLog for OnlyComponent {
    fn entries(&self, _: Incarnation, _: &LogRead) -> Result<Vec<Entry>, StoreError> {
        Ok(Vec::new())
    }

    fn component(&self, _: Digest) -> Result<Bytes, StoreError> {
        Ok(self.0.clone())
    }
}

/// Reports that a copied file is damaged, without the repair advice that applies only to a node's own files.
pub(super) fn unusable(error: StoreError) -> Failure {
    match error {
        StoreError::Corrupt { path, reason } => {
            Failure::failed(format!("{} cannot be used: it is damaged: {reason}", path.display()))
        }
        error => error.into(),
    }
}
