//! Serves the steps of an erasure. The client coordinates them, so a node remembers no job.

use tokio::time::Instant;

use super::hand_over::{HandOverOrder, deadline_after};
use super::to_json;
use crate::machine::Machine;
use crate::protocol::erasure::{ErasurePoint, TrimProgress};
use crate::protocol::fleet::qualify;
use crate::protocol::hand_over::Steps;
use crate::protocol::{HandOver, MAX_REQUEST_TIMEOUT_MS, Reply, RequestError};
use crate::raft::{LogRead, LogReadPurpose};
use crate::server::node::messages::event::{CoordinatorEvent, ErasureEvent};
use crate::server::node::messages::plan::TrimPlan;
use crate::server::node::rpc::Listener;
use crate::server::node::rpc::limits::invalid;
use crate::store::{Store, StoreError};
use crate::types::{ClusterId, Incarnation, Index};
use crate::util::task;

/// Maximum number of entries that an erasure appends. Each deletes a batch of expired events.
const MAX_ERASURE_ENTRIES: usize = 1_024;

impl Listener {
    /// Deletes what has expired. Then hands an exact backend over, since its snapshots have its freed memory.
    pub(in crate::server::node::rpc) async fn begin_erasure(
        &self,
        peer: String,
        client: Option<String>,
        timeout_ms: u64,
    ) -> Result<Reply, RequestError> {
        // The client must get its answer in time.
        let deadline = deadline_after(timeout_ms / 10 * 9);
        let mut point = self.delete_expired(&peer, client.clone(), timeout_ms.min(MAX_REQUEST_TIMEOUT_MS) / 2).await?;

        let order = HandOverOrder { peer, client, is_needed: Machine::is_exact, steps: Steps::TrialAndEntry, deadline };
        point.hand_over = match self.hand_over(order).await {
            // The client turns to the next leader.
            Err(error @ (RequestError::NotLeader { .. } | RequestError::NoLeader)) => return Err(error),
            // The logs can be trimmed all the same.
            Err(error) => HandOver::Kept { reason: error.to_string() },
            Ok(hand_over) => hand_over,
        };
        match point.hand_over {
            HandOver::Needless | HandOver::Possible { .. } => {}
            HandOver::Done { index } => point.index = index,
            // Clients before version 0.6.0 know no other way in which a state can keep deleted data.
            HandOver::Kept { .. } => point.retained.has_garbage = true,
        }
        Ok(Reply::Answered { reply: Ok(to_json(&point)) })
    }

    /// Appends empty entries, without which an idle cluster would keep what has expired. Such an entry has no data, so
    /// it can also be the last archived entry, which every log keeps.
    async fn delete_expired(
        &self,
        peer: &str,
        client: Option<String>,
        timeout_ms: u64,
    ) -> Result<ErasurePoint, RequestError> {
        let deadline = deadline_after(timeout_ms);
        // What expires after the first entry does not prolong the erasure.
        let mut began_ms = None;
        let mut entries = 0;
        loop {
            let appended = self.append_empty_entry(peer, client.clone(), timeout_ms).await?;
            appended.map_err(|reason| invalid(format!("nothing was erased: {reason}")))?;
            entries += 1;

            let look = move |machine: &Machine| {
                let began_ms = began_ms.unwrap_or(machine.time_ms());
                let retained = machine.retained(began_ms);
                let index = machine.applied().index;
                (ErasurePoint { cluster: machine.cluster(), index, retained, hand_over: HandOver::Needless }, began_ms)
            };
            let (point, inspected_ms) = self.inspect(peer.to_owned(), look).await?;
            began_ms = Some(inspected_ms);
            if !point.retained.has_garbage || entries == MAX_ERASURE_ENTRIES || Instant::now() >= deadline {
                return Ok(point);
            }
        }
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
