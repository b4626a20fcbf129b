//! Serves the steps of an erasure. The client coordinates them, so a node remembers no job.

use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::AdminWrite;
use crate::feature_level::FeatureLevel;
use crate::machine::{Command, Machine};
use crate::protocol::erasure::{ErasurePoint, TrimProgress};
use crate::protocol::fleet::qualify;
use crate::protocol::{MAX_REQUEST_TIMEOUT_MS, Reply, RequestError};
use crate::raft::{LogRead, LogReadPurpose};
use crate::server::node::messages::event::{AdminChange, CoordinatorEvent, ErasureEvent};
use crate::server::node::messages::plan::TrimPlan;
use crate::server::node::rpc::Listener;
use crate::server::node::rpc::limits::invalid;
use crate::store::{Store, StoreError};
use crate::types::{ClusterId, Incarnation, Index};
use crate::util::task;

/// Maximum number of entries that an erasure appends. Each deletes a batch of expired events.
const MAX_ERASURE_ENTRIES: usize = 1_024;

/// A leader's machine after such an entry.
struct Inspected {
    point: ErasurePoint,
    /// The log's time at the first inspection. What expires later does not prolong the erasure.
    began_ms: u64,
}

impl Listener {
    /// Appends empty entries, without which an idle cluster would keep what has expired. Such an entry has no data, so
    /// it can also be the last archived entry, which every log keeps.
    pub(in crate::server::node::rpc) async fn begin_erasure(
        &self,
        peer: String,
        client: Option<String>,
        timeout_ms: u64,
    ) -> Result<Reply, RequestError> {
        // The other half of the time is left for the last entry.
        let timeout_ms = timeout_ms.min(MAX_REQUEST_TIMEOUT_MS) / 2;
        let deadline = Instant::now() + Duration::from_millis(timeout_ms);
        let mut began_ms = None;
        let mut entries = 0;
        loop {
            // Unlike `AdvanceTime`, this does not call a backend before its deadline.
            let command = Command::ChangeSettings { by: client.clone(), changes: Vec::new() };
            let kind = AdminChange::Settings(FeatureLevel::SETTINGS);
            let write = AdminWrite { peer: peer.clone(), client: client.clone(), command, kind, timeout_ms };
            self.write_as_admin(write).await?.map_err(|reason| invalid(format!("nothing was erased: {reason}")))?;

            let inspected = self.inspect_retained(peer.clone(), began_ms).await?;
            began_ms = Some(inspected.began_ms);
            entries += 1;
            if !inspected.point.retained.has_garbage || entries == MAX_ERASURE_ENTRIES || Instant::now() >= deadline {
                let json = serde_json::to_vec(&inspected.point).expect("all keys are strings");
                return Ok(Reply::Answered { reply: Ok(json.into()) });
            }
        }
    }

    async fn inspect_retained(&self, peer: String, began_ms: Option<u64>) -> Result<Inspected, RequestError> {
        let event = |reply: oneshot::Sender<Inspected>| {
            let inspection = Box::new(move |machine: &Machine| {
                let began_ms = began_ms.unwrap_or(machine.time_ms());
                let retained = machine.retained(began_ms);
                let point = ErasurePoint { cluster: machine.cluster(), index: machine.applied().index, retained };
                let _ = reply.send(Inspected { point, began_ms });
            });
            CoordinatorEvent::Erasure(Box::new(ErasureEvent::Inspect { peer, inspection }))
        };
        // The machine has stopped since, or was replaced.
        self.events.ask(event).await.map_err(|_| RequestError::Overloaded)
    }

    /// Has a peer trim its log, and returns how far that has come.
    pub(in crate::server::node::rpc) async fn trim_log(
        &self,
        name: &str,
        cluster: ClusterId,
        client: Option<String>,
        index: Index,
    ) -> Result<TrimProgress, RequestError> {
        let peer = qualify(name, cluster);
        let event = |reply| CoordinatorEvent::Erasure(Box::new(ErasureEvent::Trim { peer, client, index, reply }));
        let TrimPlan { incarnation, store, unfinished } = self.events.ask(event).await??;
        if let Some(progress) = unfinished {
            return Ok(progress);
        }

        let checked = task::spawn_blocking(move || check_files(&store, cluster, incarnation, index));
        let checked = checked.await.map_err(|_| RequestError::Stopping)?;
        Ok(checked.unwrap_or_else(|error| TrimProgress::Failed(format!("its files cannot be checked: {error}"))))
    }
}

/// Looks for what precedes `index` in the store, which follows the replica with a delay. Blocks on the disk.
fn check_files(store: &Store, cluster: ClusterId, peer: Incarnation, index: Index) -> Result<TrimProgress, StoreError> {
    let previous = Index(index.0.saturating_sub(1));
    match store.read(peer, &LogRead { purpose: LogReadPurpose::Apply, from: previous, to: previous, max_bytes: 1 }) {
        Err(StoreError::NotInLog { first, .. }) if first >= index => {}
        Ok(_) | Err(StoreError::NotInLog { .. }) => {
            return Ok(TrimProgress::Pending("its disk has yet to record the shorter log".to_owned()));
        }
        Err(error) => return Err(error),
    }

    let snapshots = store.snapshots();
    if let Some(file) = snapshots.files_before(peer, index)?.first() {
        return Ok(TrimProgress::Pending(format!("it still has the snapshot {}", file.display())));
    }
    let copies = snapshots.copies_before(cluster, index)?;
    Ok(TrimProgress::Done { snapshot_copies: copies.iter().map(|path| path.display().to_string()).collect() })
}
