//! An outage of the archive target. The clusters must keep running, and their archives must resume on their own.

use rand::RngExt as _;
use zraft::protocol::ArchiveStatus;

use super::{AppliedFault, FaultContext, FaultResult};
use crate::admin::until_some;
use crate::archive::target::Outage;

/// The log message of a leader whose upload has failed.
const FAILURE_LOG_LINE: &str = "archiving has failed";
/// Maximum free space to leave in a full target.
const MAX_LEFT_BYTES: u64 = 32 << 10;

impl FaultContext<'_> {
    pub(super) async fn archive_outage(mut self) -> FaultResult {
        let world = self.world;
        let (outage, what) = match self.random.random_range(0..3) {
            0 => (Outage::Missing, "missing"),
            1 => (Outage::File, "a file"),
            _ => (Outage::Full { left_bytes: self.random.random_range(0..=MAX_LEFT_BYTES) }, "full"),
        };
        let before = self.failed_uploads()?;
        let active = world.nodes.archive_target().interrupt(outage)?;
        tokio::time::sleep(self.duration).await;
        drop(active);
        let after = self.failed_uploads()?;
        for cluster in &world.clusters {
            let has_resumed = |status: &ArchiveStatus| status.error.is_none() && status.base.is_some();
            let resumed = async || world.admin.archive(&cluster.name).await.filter(has_resumed);
            until_some(&format!("the archive of {} resumes", cluster.name), resumed).await?;
        }
        let nodes: Vec<_> = world.nodes.all().filter(|node| after[*node] > before[*node]).collect();
        let (failures, seconds) = (after.iter().sum::<usize>() - before.iter().sum::<usize>(), self.duration.as_secs());
        let proof = format!("the target was {what} for {seconds} s: {failures} leaders failed to upload, all resumed");
        AppliedFault::of(nodes, if failures > 0 { proof } else { String::new() })
    }

    /// Returns how often each node has reported that its uploads began to fail.
    fn failed_uploads(&self) -> Result<Vec<usize>, String> {
        let nodes = &self.world.nodes;
        nodes.all().map(|node| Ok(nodes.log(node)?.matches(FAILURE_LOG_LINE).count())).collect()
    }
}
