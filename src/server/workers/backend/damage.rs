//! Replaces a backend's snapshot that is damaged or missing on this node.
//!
//! A running machine still has the state, and writes another snapshot. Without it or an image, the state is lost, and
//! the leader sends it again, as for a service.

use crate::machine::Runner;
use crate::server::workers::backend::host::BackendHost;
use crate::server::workers::backend::snapshot::exact::write_from_main;
use crate::server::workers::common::Common;
use crate::server::workers::job::MachineEvent;

impl BackendHost {
    /// Verifies the snapshot from which machines are built, and has it replaced if it is damaged. Returns the damage.
    pub(in crate::server::workers) fn check_damage(&mut self, common: &mut Common) -> Option<String> {
        // A machine that is being built reads the file anyway.
        let runner = common.runner.as_ref()?;
        let meta = common.source.snapshot.clone()?;
        let damage = common.source.store.snapshots().file_damage(common.source.incarnation, meta.position)?;

        if !has_state(runner) {
            self.lose_state(common, damage.clone());
            return Some(damage);
        }
        tracing::warn!(peer = %common.source.incarnation, "{damage}; the running backend writes another snapshot");
        let is_at_snapshot = runner.applied() == meta.position.index;

        // The state must survive a crash until the next snapshot is durable.
        common.set_snapshot_damaged(true);
        self.images.current(common, 0);
        if !is_at_snapshot {
            common.events.push(MachineEvent::LiveSnapshotWanted);
            return Some(damage);
        }

        // A replica takes no second snapshot of an entry, and an idle cluster might never get another entry.
        if let Some(runner) = common.runner.as_mut().filter(|runner| runner.is_unloaded()) {
            runner.revert_to_image();
        }
        let written = if common.is_exact() {
            write_from_main(common, &meta).map(drop)
        } else {
            self.write_in_place(common, &meta).map(drop)
        };
        match written {
            Ok(()) => common.set_snapshot_damaged(false),
            Err(_) if !common.runner.as_ref().is_some_and(has_state) => self.lose_state(common, damage.clone()),
            Err(error) => {
                tracing::error!(peer = %common.source.incarnation, %error, "cannot replace the snapshot");
                common.events.push(MachineEvent::LiveSnapshotWanted);
            }
        }
        Some(damage)
    }

    pub(in crate::server::workers) fn lose_state(&mut self, common: &mut Common, loss: String) {
        self.state_replaced(common);
        common.lose_state(loss);
    }
}

fn has_state(runner: &Runner) -> bool {
    runner.machine().is_some() || runner.image().is_some()
}
