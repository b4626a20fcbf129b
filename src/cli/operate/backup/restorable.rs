//! Runs those checks of a restore that do not require running the component.

use bytes::Bytes;

use crate::machine::{HostPart, SnapshotHead};
use crate::raft::{Entry, Payload};
use crate::service::{self, read_entries};
use crate::store::{BackupHeader, SnapshotHeader};
use crate::types::Digest;

/// Checks that a snapshot belongs to the backup's cluster and to `component`, and that a service's state is intact.
/// Consumes all `chunks` of the state.
pub(super) fn check_snapshot(
    header: &BackupHeader,
    component: Option<Digest>,
    snapshot: &SnapshotHeader,
    chunks: &mut dyn FnMut() -> Result<Option<Bytes>, String>,
) -> Result<(), String> {
    let SnapshotHeader { cluster, meta, backend, chain, host } = snapshot.clone();
    let host = HostPart::decode(&host).map_err(|error| format!("the header of its snapshot is invalid: {error}"))?;
    let head = SnapshotHead { meta, cluster, backend, chain, host };
    if !head.belongs_to(&header.genesis) || component != Some(backend) {
        return Err("its parts are of different clusters".to_owned());
    }
    if head.host.backend_version == service::VERSION {
        return read_entries(chunks, &mut |_, _| Ok(())).map_err(|error| error.to_string());
    }
    // Only the component can read the state of a backend.
    while chunks()?.is_some() {}
    Ok(())
}

/// Checks that the backup has already supplied the component of each upgrade among these entries.
pub(super) fn check_entries(
    header: &BackupHeader,
    components: &[(Digest, u64)],
    entries: &[Entry],
) -> Result<(), String> {
    for entry in entries.iter().filter(|entry| !header.notes.skips(entry.index)) {
        if let Payload::Upgrade(upgrade) = &entry.payload
            && components.iter().all(|(digest, _)| *digest != upgrade.to)
        {
            return Err(format!("it lacks component {}", upgrade.to));
        }
    }
    Ok(())
}
