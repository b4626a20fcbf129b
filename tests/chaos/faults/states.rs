//! Faults in a service's state file: a flipped bit or a full disk. The node must recover on its own.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use serde_json::json;
use tokio::time::Instant;
use zraft::protocol::PeerStatus;
use zraft_test_support::chaos::copies::FilesCopy;

use super::damage::flip_bit;
use super::page_format::{self, Page, PageRef};
use super::{AppliedFault, FaultContext, FaultResult};
use crate::admin::until_some;
use crate::disk::Disk;
use crate::nodes::Nodes;
use crate::work::{MAX_LOG_COUNT, courier, expiry};

const SERVICES: [&str; 3] = ["seats", expiry::CLUSTER, courier::CLUSTER];
/// How long to wait for a node to detect damage. The scrub pauses for 30 seconds between passes.
const NOTICE_DAMAGE: Duration = Duration::from_secs(150);
/// Maximum time to keep a disk full while waiting for a checkpoint to fail.
const NOTICE_FULL: Duration = Duration::from_secs(20);
const POLL: Duration = Duration::from_millis(250);
/// The number of concurrent calls used to trigger a checkpoint.
const CALLS: usize = 50;

impl FaultContext<'_> {
    /// Flips a bit in a page that is in use, while the node is running or stopped. If a commit frees the page before it
    /// is read, flips another bit.
    pub(super) async fn state_flip(mut self) -> FaultResult {
        let (world, cluster) = (self.world, *SERVICES.choose(&mut self.random).expect("there is a service"));
        let Some(claim) = world.claim_leader_or_any(&mut self.random).await else { return Ok(None) };
        let node = claim.node;
        // A peer without a checkpoint has no pages yet.
        let Some(before) = world.admin.peer(cluster, node).await.filter(|peer| peer.snapshot.0 > 0) else {
            return Ok(None);
        };
        let (path, logged) = (state_file(&world.nodes, node, &before), world.nodes.log(node)?.len());
        let is_stopped = self.random.random_bool(0.5);
        if is_stopped {
            world.nodes.kill(node)?;
        }
        let flipped = used_pages(&path).map(|pages| self.flip_in(&path, &pages)).transpose()?;
        if is_stopped {
            world.nodes.start(node)?;
        }
        let Some(mut place) = flipped else {
            world.admin.until_answers(node).await?;
            return Ok(None);
        };
        world.was_damaged(node);
        let (begin, report) = (Instant::now(), format!("{} is damaged", path.display()));
        let mut count = 1;
        loop {
            // Read the pages before the log, because a state that has been replaced is also intact.
            let intact = used_pages(&path);
            if has_logged(&world.nodes, node, logged, &report)? {
                break;
            }
            if begin.elapsed() > NOTICE_DAMAGE {
                return Err(format!("node {node} has not noticed a flipped bit in byte {place} of {}", path.display()));
            }
            if let Some(pages) = intact {
                (place, count) = (self.flip_in(&path, &pages)?, count + 1);
            }
            tokio::time::sleep(POLL).await;
        }
        let took = begin.elapsed().as_secs_f32();
        let is_repaired = async || {
            let peer = world.admin.peer(cluster, node).await?;
            let runs = peer.applied >= before.applied && peer.quarantine.is_none() && peer.stopped.is_none();
            (runs && peer.incarnation == before.incarnation && used_pages(&path).is_some()).then_some(())
        };
        until_some(&format!("the peer of {cluster} on node {node} has an intact state again"), is_repaired).await?;
        let how = if is_stopped { "stopped" } else { "running" };
        let proof = format!("{how} node {node} noticed flip {count} in the state of {cluster} after {took:.1} s");
        AppliedFault::on(node, format!("{proof}, and replaced the state"))
    }

    /// Flips a bit that is covered by the checksum of one of `pages`. Returns the offset of its byte.
    fn flip_in(&mut self, path: &Path, pages: &[(PageRef, Vec<u8>)]) -> Result<u64, String> {
        let (at, bytes) = pages.choose(&mut self.random).expect("a checkpoint has pages");
        // The used length of a page is its shortest prefix that can be parsed.
        let lengths: Vec<_> = (0..bytes.len()).collect();
        let used = lengths.partition_point(|length| Page::parse(&bytes[..*length], at.layout).is_none());
        let place = at.offset + self.random.random_range(0..used as u64);
        flip_bit(path, place, self.random.random_range(0..8)).map(|()| place)
    }

    /// Fills the disk of `snapshot_dir` but not that of the log, so that checkpoints fail. They must succeed once space
    /// is freed. The node is restarted only before and after the fault, to move the directory.
    pub(super) async fn full_state_disk(mut self) -> FaultResult {
        let (world, cluster) = (self.world, expiry::CLUSTER);
        let Some(claim) = world.claim_leader_or_any(&mut self.random).await else { return Ok(None) };
        let node = claim.node;
        let Some(before) = world.admin.peer(cluster, node).await else { return Ok(None) };
        let service = world.admin.service(cluster).await?;
        let disk = Disk::mount_new(world.scratch.path(), world.nodes.all().end)?;
        world.nodes.kill(node)?;
        let moved = MovedSnapshots::to(&disk, &world.nodes, node)?;
        world.nodes.start(node)?;
        world.admin.until_answers(node).await?;

        let (begin, logged) = (Instant::now(), world.nodes.log(node)?.len());
        let report = format!("the disk of {} is full", state_file(&world.nodes, node, &before).display());
        disk.fill(0)?;
        let (mut is_noticed, mut written, no_arguments) = (false, 0, json!([]));
        while !is_noticed && begin.elapsed() < NOTICE_FULL {
            if written < MAX_LOG_COUNT {
                let calls = join_all((0..CALLS).map(|_| service.call("first-end", &no_arguments, None))).await;
                written += calls.iter().flatten().count() as u64;
            }
            tokio::time::sleep(POLL).await;
            is_noticed = has_logged(&world.nodes, node, logged, &report)?;
        }
        tokio::time::sleep_until(begin + self.duration).await;
        let stuck = world.admin.peer(cluster, node).await.unwrap_or(before).snapshot;
        disk.empty()?;
        if is_noticed {
            let what = format!("has a checkpoint after entry {stuck}");
            world
                .admin
                .until_peer(cluster, node, &what, |peer| peer.snapshot > stuck && peer.stopped.is_none())
                .await?;
        }

        world.nodes.kill(node)?;
        drop(moved);
        world.nodes.start(node)?;
        world.admin.until_answers(node).await?;
        let proof = format!("a checkpoint of node {node} failed on a full disk, and succeeded when there was space");
        AppliedFault::on(node, if is_noticed { proof } else { String::new() })
    }
}

/// A node's `snapshot_dir` that has been replaced with a symlink to another disk. It is moved back when dropped.
struct MovedSnapshots<'a> {
    nodes: &'a Nodes,
    node: usize,
    files: FilesCopy,
}

impl<'a> MovedSnapshots<'a> {
    /// Moves the directory to `disk`. The node must be stopped.
    fn to(disk: &Disk, nodes: &'a Nodes, node: usize) -> Result<Self, String> {
        let snapshots = snapshot_dir(nodes, node);
        let files = FilesCopy::take(&snapshots, disk.path().join("snapshots"))?;
        let linked = fs::remove_dir_all(&snapshots).and_then(|()| std::os::unix::fs::symlink(files.path(), &snapshots));
        linked.map_err(|error| format!("{}: {error}", snapshots.display()))?;
        Ok(Self { nodes, node, files })
    }
}

impl Drop for MovedSnapshots<'_> {
    fn drop(&mut self) {
        // The node is still running only if the fault was interrupted.
        let _ = self.nodes.end(self.node);
        if let Err(error) = self.files.put_back(&snapshot_dir(self.nodes, self.node)) {
            eprintln!("cannot move the snapshots of node {} back: {error}", self.node);
        }
    }
}

fn snapshot_dir(nodes: &Nodes, node: usize) -> PathBuf {
    nodes.data(node).join("snapshots")
}

fn state_file(nodes: &Nodes, node: usize, peer: &PeerStatus) -> PathBuf {
    snapshot_dir(nodes, node).join(format!("{:016x}/state.redb", peer.incarnation.0))
}

/// Returns whether the node's log contains `report` after offset `logged`.
fn has_logged(nodes: &Nodes, node: usize, logged: usize, report: &str) -> Result<bool, String> {
    Ok(nodes.log(node)?.get(logged..).is_some_and(|log| log.contains(report)))
}

/// Returns the pages of a database's current commit, or `None` if a page is damaged or the file changed during the
/// read.
fn used_pages(path: &Path) -> Option<Vec<(PageRef, Vec<u8>)>> {
    let file = fs::read(path).ok()?;
    let (mut pending, mut pages) = (page_format::catalogs(file.first_chunk()?).ok()?, Vec::new());
    while let Some(at) = pending.pop() {
        let bytes = file.get(at.offset as usize..)?.get(..at.size_bytes as usize)?;
        pending.extend(Page::parse(bytes, at.layout).filter(|page| page.checksum() == at.checksum)?.children()?);
        pages.push((at, bytes.to_vec()));
    }
    Some(pages)
}
