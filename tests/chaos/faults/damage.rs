//! Data faults: a node loses all its data, or one bit on its disk is flipped. A damaged snapshot must heal.
//! Otherwise, new peers replace the node's peers.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use zraft::protocol::PeerStatus;

use super::{AppliedFault, FaultContext, FaultResult};
use crate::admin::until_some;

/// How long to wait for a node with a damaged file to refuse to start.
const NOTICE: Duration = Duration::from_secs(20);
/// Maximum number of bits to try before `zraft store check` must find damage.
const MAX_FLIPS: usize = 40;
/// The fraction of bit flips that target the log. The rest target snapshots.
const LOG_SHARE: f64 = 0.6;

impl FaultContext<'_> {
    pub(super) async fn wipe(mut self) -> FaultResult {
        let Some(claim) = self.world.claim_member(&mut self.random).await? else { return Ok(None) };
        self.world.nodes.kill(claim.node)?;
        let peers = self.replace(claim.node).await?;
        AppliedFault::on(claim.node, format!("node {} lost all its data; {peers}", claim.node))
    }

    pub(super) async fn bit_flip(mut self) -> FaultResult {
        let world = self.world;
        let Some(claim) = world.claim_member(&mut self.random).await? else { return Ok(None) };
        let node = claim.node;
        world.nodes.kill(node)?;
        world.was_damaged(node);
        let flipped = self.flip(node)?;
        world.nodes.may_end(node);
        world.nodes.start(node)?;
        world.nodes.may_end(node);
        let Some(flipped) = flipped else {
            world.admin.until_answers(node).await?;
            return Ok(None);
        };
        let answers = async {
            while world.admin.status(node).await.is_none() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        let ended = tokio::select! {
            ended = world.nodes.wait_for_end(node, NOTICE) => ended?,
            () = answers => None,
        };
        if flipped.contains(".snap ") {
            if let Some(status) = ended {
                return Err(format!("node {node} ended with {status} after {flipped}"));
            }
            world.nodes.must_stay(node);
            let acknowledged = self.last_entries(node).await?;
            self.until_applied(node, &acknowledged).await?;
            return AppliedFault::on(node, format!("{flipped}: the node started, and all its peers caught up"));
        }
        if let Some(status) = ended {
            let log = world.nodes.log(node)?;
            let last = log.lines().last().unwrap_or_default().to_owned();
            if status.code() != Some(1) {
                return Err(format!("node {node} ended with {status} after {flipped}: {last}"));
            }
            let peers = self.replace(node).await?;
            return AppliedFault::on(node, format!("{flipped}: the node refused to start; {peers}"));
        }
        let stopped = self.replace_stopped(node).await?;
        world.nodes.must_stay(node);
        AppliedFault::on(node, format!("{flipped}: the node started, and {stopped} of its peers stopped"))
    }

    /// Flips a bit in a stopped node's files that `zraft store check` detects. Returns a description of the bit.
    fn flip(&mut self, node: usize) -> Result<Option<String>, String> {
        let data = self.world.nodes.data(node);
        let snapshots = snapshots_below(&data.join("snapshots"))?;
        let log = vec![data.join("log.redb")];
        for _ in 0..MAX_FLIPS {
            let is_log = snapshots.is_empty() || self.random.random_bool(LOG_SHARE);
            let files = if is_log { &log } else { &snapshots };
            let Some(path) = files.choose(&mut self.random) else { continue };
            let size = fs::metadata(path).map_err(|error| format!("{}: {error}", path.display()))?.len();
            if size == 0 {
                continue;
            }
            let (place, bit) = (self.random.random_range(0..size), self.random.random_range(0..8));
            flip_bit(path, place, bit)?;
            if let Some(damage) = self.world.nodes.damage(node) {
                let name = path.strip_prefix(&data).unwrap_or(path).display();
                return Ok(Some(format!("bit {bit} of byte {place} in {name} of node {node} flipped ({damage})")));
            }
            // This byte is unused, or is overwritten before it is read. Flip the bit back.
            flip_bit(path, place, bit)?;
        }
        Ok(None)
    }

    /// Restarts a stopped node without its data and replaces its peers with new ones.
    async fn replace(&mut self, node: usize) -> Result<String, String> {
        let world = self.world;
        let data = world.nodes.data(node);
        fs::remove_dir_all(&data).map_err(|error| format!("{}: {error}", data.display()))?;
        // Sometimes restart the empty node before its former peers have been removed from their clusters.
        let is_early = self.random.random_bool(0.5);
        if is_early {
            world.nodes.start(node)?;
        }
        let mut replaced = Vec::new();
        for cluster in &world.clusters {
            let members = world.admin.members(&cluster.name).await?;
            if members.contains(&node) {
                let others: Vec<_> = members.iter().copied().filter(|member| *member != node).collect();
                world.admin.set_members(&cluster.name, &others).await?;
                replaced.push((&cluster.name, members));
            }
        }
        if !is_early {
            world.nodes.start(node)?;
        }
        world.admin.until_answers(node).await?;
        for (cluster, members) in &replaced {
            world.admin.set_members(cluster, members).await?;
        }
        Ok(format!("{} of its peers replaced by new ones", replaced.len()))
    }

    /// Replaces the node's peers that stopped because of damaged data. Returns how many were replaced.
    async fn replace_stopped(&self, node: usize) -> Result<usize, String> {
        let world = self.world;
        let mut count = 0;
        for cluster in &world.clusters {
            let members = world.admin.members(&cluster.name).await?;
            if !members.contains(&node) {
                continue;
            }
            let what = format!("the peer of {} on node {node} runs or stops", cluster.name);
            let peer =
                until_some(&what, async || world.admin.peer(&cluster.name, node).await.filter(is_decided)).await?;
            if peer.stopped.is_some() {
                let others: Vec<_> = members.iter().copied().filter(|member| *member != node).collect();
                world.admin.set_members(&cluster.name, &others).await?;
                world.admin.set_members(&cluster.name, &members).await?;
                count += 1;
            }
        }
        Ok(count)
    }
}

/// Returns whether a restarted peer is known to be either running or stopped.
fn is_decided(peer: &PeerStatus) -> bool {
    peer.stopped.is_some() || peer.applied.0 > 0 && peer.quarantine.is_none()
}

pub(super) fn flip_bit(path: &Path, place: u64, bit: u32) -> Result<(), String> {
    let flip = || {
        let file = fs::File::options().read(true).write(true).open(path)?;
        let mut byte = [0];
        file.read_exact_at(&mut byte, place)?;
        file.write_all_at(&[byte[0] ^ 1 << bit], place)?;
        file.sync_all()
    };
    flip().map_err(|error: std::io::Error| format!("{}: {error}", path.display()))
}

fn snapshots_below(dir: &Path) -> Result<Vec<PathBuf>, String> {
    let mut files = Vec::new();
    let describe = |error| format!("{}: {error}", dir.display());
    for entry in fs::read_dir(dir).map_err(describe)? {
        let path = entry.map_err(describe)?.path();
        if path.is_dir() {
            files.extend(snapshots_below(&path)?);
        } else if path.extension().is_some_and(|extension| extension == "snap") {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}
