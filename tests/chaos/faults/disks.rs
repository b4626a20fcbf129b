//! Disk faults: full, slow and failing disks.

use std::process::ExitStatus;
use std::time::Duration;

use rand::RngExt as _;
use tokio::time::Instant;

use super::tracer::Tracer;
use super::{AppliedFault, FaultContext, FaultResult};
use crate::admin::until_some;

/// By default, a node rejects writes when it has less free space than this.
const MIN_FREE_BYTES: u64 = 64 << 20;
/// Maximum free space to leave in the pool of a thinly provisioned disk.
const MAX_THIN_BYTES: u64 = 64 << 10;
/// The log message of a node with a full disk. The harness checks the log because a node that starts with a full disk
/// might not respond until space is freed.
const FULL_DISK_LOG_LINE: &str = "until there is room";
/// How long to wait for a node to detect a fault.
const NOTICE: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_millis(100);

impl FaultContext<'_> {
    /// Fills the disk, either completely or enough that the node rejects writes.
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

    /// Starts a node with a full disk. The node must wait for space and then resume on its own.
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

    /// Frees a full disk after a while and waits until the node has noticed. Returns whether the node reported the full
    /// disk after offset `logged` in its log.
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

    /// Exhausts the pool while the file system still reports free space, so that written data is lost on sync. Then
    /// restores the pool and restarts the node if it stopped. Finally simulates a reboot, which loses any data that was
    /// only in the page cache.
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

    /// Delays disk syncs.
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

    /// Fails a sync of the log. Earlier writes might not have reached the disk, so the node must stop immediately.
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

    /// Checks that a node exited correctly after a failed sync, and logged the reason after offset `logged`.
    fn check_stop(&self, node: usize, status: ExitStatus, logged: usize) -> Result<(), String> {
        let log = self.world.nodes.log(node)?;
        // The node logs the second message if the sync failed for lack of space.
        let messages = ["check the disk, then restart the node", "make room there, then try again"];
        let has_message = |log: &str| messages.iter().any(|message| log.contains(message));
        if status.code() == Some(1) && log.get(logged..).is_some_and(has_message) {
            return Ok(());
        }
        Err(format!(
            "node {node} ended with {status} after a sync failed, and did not log '{}'",
            messages.join("' or '")
        ))
    }
}
