//! Handles a service whose state is missing or damaged on this node.
//!
//! Once the log is compacted, the node cannot rebuild the state by itself. The peer's jobs wait until the leader has
//! sent a snapshot. A restore or a command can find the damage. If another thread finds it, the host gets
//! [`MachineJob::CheckDamage`](crate::server::workers::job::MachineJob::CheckDamage).

use crate::server::workers::common::Common;
use crate::server::workers::service::host::ServiceHost;

impl ServiceHost {
    /// Drops the machine if any thread has found damage in its open database. Runs before every job.
    pub(in crate::server::workers) fn notice_damage(&mut self, common: &mut Common) {
        let Some(loss) = common.source.checkpoint.as_ref().and_then(|checkpoint| checkpoint.damage()) else { return };
        let loss = loss.to_owned();
        if common.source.snapshot.is_none() {
            self.checkpoints.close_database(common);
        }
        if common.source.checkpoint.is_some() {
            return self.lose_state(common, loss);
        }
        // The log is complete, so the next job rebuilds the machine from it, with a new database.
        tracing::warn!(peer = %common.source.incarnation, "{loss}; the state is rebuilt from the log");
        common.unload();
    }

    /// Checks for damage in the closed database of an unloaded machine.
    pub(in crate::server::workers) fn check_damage(&mut self, common: &mut Common) {
        let source = &common.source;
        let is_closed = common.runner.is_some() && source.snapshot.is_some() && source.checkpoint.is_none();
        if is_closed && let Some(loss) = source.store.snapshots().damage(source.incarnation) {
            self.lose_state(common, loss);
        }
    }

    pub(in crate::server::workers) fn lose_state(&mut self, common: &mut Common, loss: String) {
        self.live_queries.state_replaced();
        common.lose_state(loss);
    }
}
