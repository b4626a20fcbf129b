//! Faults that affect a node's files as a whole: rollback to an older copy, a cloned node, and a deleted cache.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use zraft::protocol::PeerStatus;
use zraft_test_support::chaos::copies::FilesCopy;
use zraft_test_support::chaos::rules::Effect;

use super::{AppliedFault, FaultContext, FaultResult};
use crate::admin::until_some;

/// The last log index of each peer on a node, by cluster.
type LastEntries = BTreeMap<String, u64>;

impl FaultContext<'_> {
    /// Restores a node's files from an older copy, so that it lacks entries that it has acknowledged. The cluster must
    /// detect this and bring the node up to date.
    pub(super) async fn old_copy(mut self) -> FaultResult {
        let world = self.world;
        let Some(claim) = world.claim_member(&mut self.random).await? else { return Ok(None) };
        let node = claim.node;
        let copy = self.copy_files(node).await?;
        let copied = self.last_entries(node).await?;
        tokio::time::sleep(self.duration).await;
        let acknowledged = self.last_entries(node).await?;
        world.nodes.kill(node)?;
        copy.put_back(&world.nodes.data(node))?;
        // If the node was the leader, the others are only sure to elect a leader with all entries while it cannot vote.
        for cluster in acknowledged.keys() {
            world.admin.until_leader(cluster).await?;
        }
        world.nodes.start(node)?;
        world.admin.until_answers(node).await?;
        self.until_applied(node, &acknowledged).await?;
        let lacks = |(cluster, last): (&String, &u64)| last.saturating_sub(copied.get(cluster).copied().unwrap_or(0));
        let lacking: u64 = acknowledged.iter().map(lacks).sum();
        let proof = format!("node {node} was restored from a copy that lacked {lacking} entries, and has caught up");
        AppliedFault::on(node, if lacking > 0 { proof } else { String::new() })
    }

    /// Runs a clone alongside a node, as when a virtual machine is cloned. The clone has the same name and certificate
    /// but a different address.
    pub(super) async fn cloned_node(mut self) -> FaultResult {
        let world = self.world;
        let Some(claim) = world.claim_member(&mut self.random).await? else { return Ok(None) };
        let node = claim.node;
        let copy = self.copy_files(node).await?;
        let clone = world.network.rules().clone_of_node();
        let paths = (0..world.nodes.count()).filter(|other| *other != node).map(|other| (clone, other)).collect();
        let watched = self.begin(Effect::Watch, paths);
        let process = world.nodes.start_clone(node, copy, &world.network)?;
        tokio::time::sleep(self.duration).await;
        let (packets, log) = (watched.affected(), process.log()?);
        drop(process);
        if let Some(line) = log.lines().find(|line| line.contains(" panicked")) {
            return Err(format!("the clone of node {node}: {line}"));
        }
        let acknowledged = self.last_entries(node).await?;
        self.until_applied(node, &acknowledged).await?;
        let proof = format!("a clone of node {node} sent {packets} packets to the others");
        AppliedFault::on(node, if packets > 0 { proof } else { String::new() })
    }

    /// Deletes the cache of compiled components while a node is down. The node must recompile them.
    pub(super) async fn no_cache(mut self) -> FaultResult {
        let world = self.world;
        let Some(claim) = world.claim_member(&mut self.random).await? else { return Ok(None) };
        let node = claim.node;
        let acknowledged = self.last_entries(node).await?;
        world.nodes.kill(node)?;
        let cache = world.nodes.data(node).join("compiled");
        let removed = count_files(&cache)?;
        fs::remove_dir_all(&cache).map_err(|error| format!("{}: {error}", cache.display()))?;
        world.nodes.start(node)?;
        world.admin.until_answers(node).await?;
        self.until_applied(node, &acknowledged).await?;
        let compiled = count_files(&cache)?;
        let proof = format!("{removed} compiled components of node {node} were removed, and {compiled} compiled again");
        AppliedFault::on(node, if removed > 0 && compiled > 0 { proof } else { String::new() })
    }

    /// Stops a node, copies its files, and starts it again.
    async fn copy_files(&self, node: usize) -> Result<FilesCopy, String> {
        self.world.nodes.kill(node)?;
        let copy = self.world.nodes.copy_files(node)?;
        self.world.nodes.start(node)?;
        self.world.admin.until_answers(node).await?;
        Ok(copy)
    }

    pub(super) async fn last_entries(&self, node: usize) -> Result<LastEntries, String> {
        let what = format!("node {node} answers");
        let status = until_some(&what, async || self.world.admin.status(node).await).await?;
        Ok(status.peers.iter().map(|peer| (peer.peer.name().to_owned(), peer.last.0)).collect())
    }

    /// Waits until the node's peers have applied `entries`. Peers that have left their clusters are exempt.
    pub(super) async fn until_applied(&self, node: usize, entries: &LastEntries) -> Result<(), String> {
        for (cluster, last) in entries {
            let has_applied =
                |peer: &PeerStatus| peer.applied.0 >= *last && peer.quarantine.is_none() && peer.stopped.is_none();
            self.world.admin.until_peer(cluster, node, &format!("has applied entry {last}"), has_applied).await?;
        }
        Ok(())
    }
}

fn count_files(dir: &Path) -> Result<usize, String> {
    fs::read_dir(dir).map(Iterator::count).map_err(|error| format!("{}: {error}", dir.display()))
}
