//! Faults of disks: full, slow, failing.

use std::process::ExitStatus;
use std::time::Duration;

use rand::Rng as _;
use tokio::time::Instant;

use super::tracer::Tracer;
use super::{AppliedFault, FaultContext, FaultResult};
use crate::admin::until_some;

/// By default a node refuses writes with less free space than this.
const MIN_FREE_BYTES: u64 = 64 << 20;
/// The most space that the pool below a disk has left before it runs out.
const MAX_THIN_BYTES: u64 = 64 << 10;
/// A node with a full disk logs this. A node that started with a full disk may not answer before there is space.
const FULL_DISK_LOG_LINE: &str = "until there is room";
/// How long a node may take to notice a fault.
const NOTICE: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_millis(100);

impl FaultContext<'_> {
    /// The disk is full, or so full that the node refuses writes.
    pub(super) async fn full_disk(mut self) -> FaultResult {
        let world = self.world;
        let Some(claim) = world.claim_leader_or_any(&mut self.random).await else { return Ok(None) };
        let left_bytes = if self.random.random_bool(0.5) { 0 } else { MIN_FREE_BYTES / 2 };
        let logged = world.nodes.log(claim.node)?.len();
        world.nodes.disk(claim.node).fill(left_bytes)?;
        let is_noticed = self.until_room_is_back(claim.node, logged).await?;
        let proof = format!("node {} reported a full disk, with {left_bytes} bytes left", claim.node);
        AppliedFault::on(claim.node, if is_noticed { proof } else { String::new() })
    }

    /// A node is started with a full disk. It must wait for space, and then go on by itself.
    pub(super) async fn full_at_start(mut self) -> FaultResult {
        let world = self.world;
        let Some(claim) = world.claim_leader_or_any(&mut self.random).await else { return Ok(None) };
        world.nodes.kill(claim.node)?;
        let logged = world.nodes.log(claim.node)?.len();
        world.nodes.disk(claim.node).fill(0)?;
        world.nodes.start(claim.node)?;
        let is_noticed = self.until_room_is_back(claim.node, logged).await?;
        let proof = format!("node {} was started with a full disk, reported that, and went on", claim.node);
        AppliedFault::on(claim.node, if is_noticed { proof } else { String::new() })
    }

    /// Frees the space of a full disk after a while, and waits until its node has noticed. Returns whether the node had
    /// reported the full disk after the first `logged` bytes of its log.
    async fn until_room_is_back(&self, node: usize, logged: usize) -> Result<bool, String> {
        let (world, begin) = (self.world, Instant::now());
        let mut is_noticed = false;
        while !is_noticed && begin.elapsed() < NOTICE {
            tokio::time::sleep(POLL).await;
            is_noticed = world.nodes.log(node)?.get(logged..).is_some_and(|log| log.contains(FULL_DISK_LOG_LINE));
        }
        tokio::time::sleep_until(begin + self.duration).await;
        world.nodes.disk(node).empty()?;
        let what = format!("node {node} is not full any more");
        let has_room = async || world.admin.status(node).await.filter(|status| !status.is_disk_full).map(drop);
        until_some(&what, has_room).await?;
        Ok(is_noticed)
    }

    /// The pool below the disk runs out of space while the file system reports free space, so written data is lost when
    /// it is synced. The pool gets space, and the node is restarted if it stopped. Later its machine restarts, which
    /// loses what only the page cache had.
    pub(super) async fn thin_disk(mut self) -> FaultResult {
        let world = self.world;
        let Some(claim) = world.claim_leader_or_any(&mut self.random).await else { return Ok(None) };
        let (node, disk) = (claim.node, world.nodes.disk(claim.node));
        let logged = world.nodes.log(node)?.len();
        world.nodes.may_end(node);
        disk.limit_capacity(self.random.random_range(0..=MAX_THIN_BYTES))?;
        let ended = world.nodes.wait_for_end(node, NOTICE).await?;
        let has_run_out = disk.has_run_out()?;
        disk.restore_capacity()?;
        let how = if let Some(status) = ended {
            self.check_stop(node, status, logged)?;
            if !disk.takes_writes() || !disk.is_readable() {
                disk.mount_again().await?;
            }
            world.nodes.start(node)?;
            world.admin.until_answers(node).await?;
            tokio::time::sleep(self.duration).await;
            world.nodes.kill(node)?;
            "it stopped, and went on with more space"
        } else {
            world.nodes.end(node)?;
            "it went on"
        };
        disk.mount_again().await?;
        world.nodes.start(node)?;
        world.admin.until_answers(node).await?;
        let proof = format!("the pool below the disk of node {node} was full: {how}, then its machine restarted");
        AppliedFault::on(node, if has_run_out { proof } else { String::new() })
    }

    /// Syncs take longer.
    pub(super) async fn slow_disk(mut self) -> FaultResult {
        let world = self.world;
        let Some(claim) = world.claim_leader_or_any(&mut self.random).await else { return Ok(None) };
        let node = claim.node;
        let delay_ms = self.random.random_range(20..600);
        let injection = format!("delay_enter={}", delay_ms * 1000);
        let tracer = Tracer::attach(&world.scratch, &world.nodes.process(node)?, "fsync,fdatasync", &injection).await?;
        tokio::time::sleep(self.duration).await;
        let delayed = tracer.count("(DELAYED)");
        drop(tracer);
        let proof = format!("{delayed} syncs of node {node} took {delay_ms} ms longer");
        AppliedFault::on(node, if delayed > 0 { proof } else { String::new() })
    }

    /// A sync of the log fails. What was written before may or may not be on the disk, so the node must stop at once.
    pub(super) async fn fsync_error(mut self) -> FaultResult {
        let world = self.world;
        let Some(claim) = world.claim_leader_or_any(&mut self.random).await else { return Ok(None) };
        let node = claim.node;
        let logged = world.nodes.log(node)?.len();
        let when = self.random.random_range(1..4);
        let injection = format!("error=EIO:when={when}");
        let tracer = Tracer::attach(&world.scratch, &world.nodes.process(node)?, "fdatasync", &injection).await?;
        world.nodes.may_end(node);
        let ended = world.nodes.wait_for_end(node, NOTICE).await?;
        let injected = tracer.count("(INJECTED)");
        drop(tracer);
        let Some(status) = ended else {
            world.nodes.must_stay(node);
            return if injected > 0 { Err(format!("node {node} went on after a sync failed")) } else { Ok(None) };
        };
        self.check_stop(node, status, logged)?;
        tokio::time::sleep(self.duration.mul_f64(0.3)).await;
        world.nodes.start(node)?;
        world.admin.until_answers(node).await?;
        AppliedFault::on(node, format!("node {node} stopped after a failed sync of its log, and runs again"))
    }

    /// Checks that a node stopped as it must after a failed sync. It must log that after the first `logged` bytes.
    fn check_stop(&self, node: usize, status: ExitStatus, logged: usize) -> Result<(), String> {
        let log = self.world.nodes.log(node)?;
        // The node logs the second one if the sync failed for lack of space.
        let cures = ["check the disk, then restart the node", "make room there, then try again"];
        let has_cure = |log: &str| cures.iter().any(|cure| log.contains(cure));
        if status.code() == Some(1) && log.get(logged..).is_some_and(has_cure) {
            return Ok(());
        }
        Err(format!("node {node} ended with {status} after a sync failed, and did not log '{}'", cures.join("' or '")))
    }
}
