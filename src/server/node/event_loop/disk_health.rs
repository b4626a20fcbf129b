//! Tells the replicas what is wrong with the node's disks. They draw the consequences (`replica::health`).

use crate::replica::{DiskTrouble, DiskTroubles};
use crate::server::node::event_loop::state::EventLoop;
use crate::server::telemetry::recent::Severity;

impl EventLoop {
    pub(super) fn disk_latency_changed(&mut self, troubles: DiskTroubles) {
        self.slow_disks = troubles;
        let warnings = self.parts.disk_watch.warnings(troubles);
        if warnings.is_empty() {
            tracing::info!("the disks answer promptly again");
        }
        for warning in warnings {
            tracing::warn!("{warning}");
            self.parts.recent.add(Severity::Warning, None, warning);
        }
        self.report_disk_troubles();
    }

    pub(super) fn report_disk_troubles(&mut self) {
        let troubles = self.disk_troubles();
        for (incarnation, peer) in self.peers.running() {
            peer.replica.set_disk_troubles(troubles);
            self.touched.insert(*incarnation);
        }
    }

    pub(super) fn disk_troubles(&self) -> DiskTroubles {
        let full = self.full_disks.contains(&self.parts.node).then_some(DiskTrouble::Full);
        DiskTroubles { log: self.slow_disks.log.or(full), ..self.slow_disks }
    }

    /// Describes a disk that does not answer. A slow one still serves, so it fails no probe.
    pub(super) fn hung_disk(&self) -> Option<String> {
        let disks = [("log_dir", self.slow_disks.log), ("snapshot_dir", self.slow_disks.state)];
        let (setting, _) = disks.into_iter().find(|(_, trouble)| *trouble == Some(DiskTrouble::Hung))?;
        Some(format!("the disk of this node's {setting} does not answer"))
    }
}
