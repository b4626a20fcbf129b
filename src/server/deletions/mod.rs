//! Remembers the deletions that have missed a node, and passes them on, so that such a node learns of them when it returns.
//!
//! Two nodes exchange their lists when one of them starts, connects or deletes a cluster, and when a poll of their fleet
//! shows that the lists differ. `node::event_loop::leftovers` acts on them. A complete deletion needs no record.

mod list;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

pub(crate) use list::DeletionList;

use crate::client::Client;
use crate::protocol::deletion::Deletion;
use crate::protocol::extension::{ExtensionReply, ExtensionRequest};
use crate::protocol::location::Location;
use crate::types::{Digest, Incarnation, NodeAddr};
use crate::util::task;

/// How long another node may take to connect and answer.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a node waits for its file. A cluster can be deleted even if a disk is full or hangs.
const SAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The pause between two notifications of one node, whose version might not understand them.
const NOTIFY_PAUSE: Duration = Duration::from_secs(1);

/// Keeps a request below the size of a frame.
const MAX_RECORDS_PER_REQUEST: usize = 256;

/// Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Deletions(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    /// Counts the changes of the state.
    version: watch::Sender<u64>,
    saved_version: watch::Sender<u64>,
}

#[derive(Default)]
struct State {
    list: Arc<DeletionList>,
    leftovers: BTreeMap<Incarnation, Deletion>,
    notifying: BTreeSet<NodeAddr>,
}

/// The content of the file.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedDeletions {
    pub(crate) list: Vec<Deletion>,
    /// The record that covers each local leftover. It stays when the list forgets it.
    pub(crate) leftovers: BTreeMap<Incarnation, Deletion>,
}

/// What this node knows.
impl Deletions {
    pub(crate) fn new(saved: SavedDeletions) -> Self {
        let list = Arc::new(DeletionList::default().merged(saved.list).unwrap_or_default());
        let state = State { list, leftovers: saved.leftovers, notifying: BTreeSet::new() };
        Self(Arc::new(Shared { state: Mutex::new(state), ..Shared::default() }))
    }

    pub(crate) fn list(&self) -> Arc<DeletionList> {
        Arc::clone(&self.state().list)
    }

    /// Reports each change, with its version.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.0.version.subscribe()
    }

    pub(crate) fn to_saved(&self) -> SavedDeletions {
        let state = self.state();
        SavedDeletions { list: state.list.all().to_vec(), leftovers: state.leftovers.clone() }
    }

    pub(crate) fn mark_saved(&self, version: u64) {
        self.0.saved_version.send_replace(version);
    }

    /// Decides and records whether a local peer is a leftover. `view` is the latest of its cluster that it knows.
    pub(crate) fn judge(&self, peer: Incarnation, view: &Location) -> bool {
        let mut state = self.state();
        let known = state.leftovers.get(&peer).into_iter();
        let covering = known.chain(state.list.of(view.cluster)).find(|record| record.covers(view)).cloned();
        let before = match &covering {
            Some(record) => state.leftovers.insert(peer, record.clone()),
            None => state.leftovers.remove(&peer),
        };
        if before != covering {
            self.count_change();
        }
        covering.is_some()
    }

    /// Refutes the records that have missed a local peer, if that has a leader and none of them covers it. Otherwise its
    /// cluster would lose its name whenever its nodes are silent.
    pub(crate) fn refute(&self, own: &Location) {
        let list = self.list();
        if own.is_current() && !list.of(own.cluster).any(|record| record.covers(own)) {
            let survived = list.of(own.cluster).filter(|record| record.missed.contains(own.peer.node()));
            self.merge(survived.map(Deletion::refutation).collect());
        }
    }

    fn merge(&self, records: Vec<Deletion>) {
        let mut state = self.state();
        if let Some(merged) = state.list.merged(records) {
            state.list = Arc::new(merged);
            self.count_change();
        }
    }

    async fn merge_durably(&self, records: Vec<Deletion>) {
        if records.is_empty() {
            return;
        }
        self.merge(records);
        self.wait_until_saved().await;
    }

    /// Returns false if the file does not get all records in time.
    pub(crate) async fn wait_until_saved(&self) -> bool {
        let version = *self.0.version.borrow();
        let mut saved = self.0.saved_version.subscribe();
        timeout(SAVE_TIMEOUT, saved.wait_for(|saved| *saved >= version)).await.is_ok()
    }

    fn count_change(&self) {
        self.0.version.send_modify(|version| *version += 1);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The exchange with other nodes.
impl Deletions {
    /// Records a deletion here, and on those of the nodes that answer.
    pub(crate) async fn announce(&self, client: &Client, record: Deletion, nodes: &BTreeSet<NodeAddr>) {
        self.merge_durably(vec![record.clone()]).await;
        join_all(nodes.iter().map(|node| self.send(client, node, vec![record.clone()]))).await;
    }

    /// Learns what another node knows, and tells it the rest. A failure is left to the next exchange.
    pub(crate) async fn exchange(&self, client: &Client, node: &NodeAddr) {
        let Some(theirs) = self.send(client, node, Vec::new()).await else { return };
        let list = self.list();
        let lacking = Vec::from_iter(list.all().iter().filter(|record| theirs.binary_search(record).is_err()).cloned());
        for records in lacking.chunks(MAX_RECORDS_PER_REQUEST) {
            if self.send(client, node, records.to_vec()).await.is_none() {
                return;
            }
        }
    }

    /// Begins an exchange in the background, unless this node has just done that.
    pub(crate) fn notify(&self, client: Client, node: NodeAddr) {
        if !self.state().notifying.insert(node.clone()) {
            return;
        }
        let this = self.clone();
        task::spawn(async move {
            this.exchange(&client, &node).await;
            sleep(NOTIFY_PAUSE).await;
            this.state().notifying.remove(&node);
        });
    }

    pub(crate) async fn answer(&self, new: Vec<Deletion>, digest: Digest) -> ExtensionReply {
        self.merge_durably(new).await;
        let list = self.list();
        ExtensionReply::Deletions((list.digest() != digest).then(|| list.all().to_vec()))
    }

    /// Returns the other node's list, if it has answered and that still differs.
    async fn send(&self, client: &Client, node: &NodeAddr, new: Vec<Deletion>) -> Option<Vec<Deletion>> {
        let request = ExtensionRequest::Deletions { new, digest: self.list().digest() };
        let reply = timeout(EXCHANGE_TIMEOUT, client.call_reconnecting(node, request, EXCHANGE_TIMEOUT)).await;
        let Ok(Ok(Some(ExtensionReply::Deletions(Some(theirs))))) = reply else { return None };
        self.merge(theirs.clone());
        Some(theirs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::location::Presence;
    use crate::protocol::location::testing::{UNCONFIRMED, location};
    use crate::types::ClusterId;

    const PEER: Incarnation = Incarnation(2);

    fn deleted_through(through: Option<Incarnation>) -> Deletions {
        let record = Deletion { cluster: ClusterId(1), through, missed: [].into(), at_ms: 0 };
        Deletions::new(SavedDeletions { list: vec![record], ..SavedDeletions::default() })
    }

    fn view(members: [u64; 3]) -> Location {
        Location { incarnations: Some(members.map(Incarnation).into()), ..location(1, 'b', UNCONFIRMED, "abc") }
    }

    #[test]
    fn a_deletion_covers_only_the_peers_that_count_the_deleted_one_as_a_member() {
        let deletions = deleted_through(Some(Incarnation(1)));
        assert!(deletions.judge(PEER, &view([1, 2, 3])));
        assert!(deletions.judge(PEER, &view([1, 2, 4])), "the deleted peer had missed a change");
        assert!(!deletions.judge(PEER, &view([2, 3, 4])), "it had been removed");
        assert!(deletions.to_saved().leftovers.is_empty());
        assert!(!deleted_through(None).judge(PEER, &view([1, 2, 3])));
    }

    #[test]
    fn a_leftover_stays_one_after_the_list_has_forgotten_it() {
        let deletions = deleted_through(Some(Incarnation(1)));
        deletions.judge(PEER, &view([1, 2, 3]));
        let restarted = Deletions::new(SavedDeletions { list: Vec::new(), ..deletions.to_saved() });
        assert!(restarted.judge(PEER, &view([1, 2, 3])));
    }

    #[tokio::test(start_paused = true)]
    async fn a_record_counts_as_saved_only_once_the_file_has_it() {
        let deletions = Deletions::default();
        deletions.merge(vec![Deletion { cluster: ClusterId(1), through: None, missed: [].into(), at_ms: 0 }]);
        assert!(!deletions.wait_until_saved().await);
        deletions.mark_saved(1);
        assert!(deletions.wait_until_saved().await);
    }

    #[test]
    fn a_cluster_that_survives_a_deletion_keeps_its_name_until_the_next_one() {
        let serving = |members| Location { presence: Presence::Current(PEER), ..view(members) };
        let node = view([1, 2, 3]).peer.node().clone();
        let missed = [node.clone()].into();
        let record = Deletion { cluster: ClusterId(1), through: Some(Incarnation(1)), missed, at_ms: 0 };
        let deletions = Deletions::default();
        deletions.merge(vec![record.clone()]);
        deletions.refute(&serving([1, 2, 3]));
        deletions.refute(&view([2, 3, 4]));
        assert!(deletions.list().has_missed(ClusterId(1), &node));

        deletions.refute(&serving([2, 3, 4]));
        let other = Deletions::new(deletions.to_saved());
        assert!(!other.list().has_missed(ClusterId(1), &node));
        assert!(other.judge(Incarnation(5), &view([1, 2, 5])), "the stale side stays deleted");
        other.merge(vec![Deletion { through: Some(Incarnation(3)), ..record }]);
        assert!(other.list().has_missed(ClusterId(1), &node));
    }
}
