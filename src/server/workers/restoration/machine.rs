//! A machine that is restored from a backup, and then replays a log outside of any cluster.
//!
//! A service's state is streamed into a database, since it can be larger than memory.

use std::sync::Arc;

use bytes::Bytes;

use crate::machine::{Factory, Fault, Genesis, HostPart, Kind, Machine, SnapshotHead, StartError};
use crate::raft::{Configuration, SnapshotMeta};
use crate::server::workers::service::checkpoints::MAX_CHANGES_BYTES;
use crate::server::workers::service_state;
use crate::settings::Budgets;
use crate::store::{BackupError, BackupPart, BackupReader, Checkpoint, SnapshotHeader, Snapshots, StoreError};
use crate::types::{ClusterId, Digest, Incarnation};

/// Where the database of a service goes.
pub(crate) struct Storage {
    pub(crate) snapshots: Snapshots,
    pub(crate) peer: Incarnation,
}

/// A machine, with its database if it has one.
pub(crate) struct RestoredMachine {
    pub(crate) machine: Machine,
    checkpoint: Option<Arc<Checkpoint>>,
    storage: Storage,
}

impl RestoredMachine {
    /// Restores the snapshot of a backup whose header was read, or starts a new machine if it has none. `load` compiles
    /// its component, or the `successor` that takes over a backend's snapshot instead. Also returns the first part that
    /// was not consumed.
    pub(crate) fn open<S, E>(
        backup: &mut BackupReader<S>,
        genesis: &Genesis,
        storage: Storage,
        successor: Option<Bytes>,
        mut load: impl FnMut(Bytes, Budgets) -> Result<Factory, E>,
    ) -> Result<(Self, Option<BackupPart>), E>
    where
        S: FnMut() -> Result<Option<Bytes>, String>,
        E: From<BackupError> + From<StartError>,
    {
        let Some(BackupPart::Component(component)) = backup.next()? else {
            return Err(BackupError::Damaged("it has no component".to_owned()).into());
        };
        let digest = Digest::of(&component);
        let snapshot = match backup.next()? {
            Some(BackupPart::Snapshot(snapshot)) => *snapshot,
            next => {
                let factory = load(component, genesis.settings.budgets)?;
                let machine = Machine::start(Genesis { component: digest, ..genesis.clone() }, &factory)?;
                return Ok((Self { machine, checkpoint: None, storage }, next));
            }
        };
        let head = head_of(snapshot, genesis, digest)?;
        let successor = successor.filter(|_| head.host.kind() == Kind::Backend);
        let factory = load(successor.clone().unwrap_or(component), head.host.settings.budgets)?;
        let mut after_state = None;
        let mut chunks = || {
            if after_state.is_none() {
                match backup.next() {
                    Ok(Some(BackupPart::State(chunk))) => return Ok(Some(chunk)),
                    other => after_state = Some(other),
                }
            }
            after_state.iter().find_map(|next| next.as_ref().err()).map_or(Ok(None), |error| Err(error.to_string()))
        };
        let restored = if head.host.kind() == Kind::Service {
            let imported = service_state::import(&storage.snapshots, storage.peer, &head, &mut chunks);
            let imported = imported.map_err(StartError::from);
            imported.and_then(|state| Ok((service_state::machine_at(&state, head, &factory)?, Some(state))))
        } else if let Some(successor) = successor {
            Machine::take_over(head, Digest::of(&successor), &factory, &mut chunks).map(|machine| (machine, None))
        } else {
            Machine::restore(head, &factory, &mut chunks).map(|machine| (machine, None))
        };
        // A damaged backup is the better explanation for a state that cannot be restored.
        let after_state = after_state.transpose()?;
        let (machine, checkpoint) = restored?;
        let next = after_state.map_or_else(|| backup.next(), Ok)?;
        Ok((Self { machine, checkpoint, storage }, next))
    }

    /// Whether a service's changes take so much memory that they must be [committed](Self::commit).
    pub(crate) fn has_many_changes(&self) -> bool {
        self.machine.service().is_some_and(|service| service.state().written_bytes() > MAX_CHANGES_BYTES)
    }

    /// Returns Raft's metadata for a snapshot of the current state.
    pub(crate) fn meta(&self, configuration: Configuration) -> SnapshotMeta {
        SnapshotMeta { position: self.machine.applied(), time_ms: self.machine.time_ms(), configuration }
    }

    /// Commits a service's state as a checkpoint of this cluster, creating the database if necessary.
    pub(crate) fn commit(&mut self, cluster: ClusterId, configuration: Configuration) -> Result<(), StoreError> {
        let before = match self.checkpoint.take() {
            Some(checkpoint) => Some(checkpoint),
            None => service_state::create(&self.storage.snapshots, self.storage.peer, &mut self.machine)?,
        };
        let before = before.ok_or_else(|| StoreError::State("the machine runs no service".to_owned()))?;
        let meta = self.meta(configuration);
        self.checkpoint = Some(service_state::commit(&before, &mut self.machine, cluster, meta)?);
        Ok(())
    }
}

/// What to do about a snapshot that was not restored, if its backend is to blame.
pub(crate) fn advice_for(error: &StartError) -> Option<&'static str> {
    matches!(error, StartError::Refused(_) | StartError::Fault(Fault::Guest { .. }))
        .then_some("to restore it, give --backend a corrected build that reads this state")
}

/// Decodes the head of a snapshot, and checks that it belongs to this cluster and this component.
pub(super) fn head_of(
    snapshot: SnapshotHeader,
    genesis: &Genesis,
    component: Digest,
) -> Result<SnapshotHead, BackupError> {
    let SnapshotHeader { cluster, meta, backend, chain, host } = snapshot;
    let host = HostPart::decode(&host).map_err(|error| BackupError::Damaged(error.to_string()))?;
    let head = SnapshotHead { meta, cluster, backend, chain, host };
    if backend != component || !head.belongs_to(genesis) {
        return Err(BackupError::Damaged("its parts belong to different clusters".to_owned()));
    }
    Ok(head)
}
