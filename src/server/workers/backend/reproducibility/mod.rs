//! Finds and contains backends that their snapshots do not reproduce, for example because of a `HashMap`.
//!
//! [Audits](audit) try throw-away snapshots [early](schedule), and before the first real one replaces the log. A backend
//! that fails has a [`Defect`], and its peer keeps the log, which still leads to the right state.
//!
//! If the log is already gone, only the main machine is right. It then answers the queries and writes the snapshots
//! itself. After a restart, the replay is compared with a hash chain that the node has recorded.
//!
//! An upgrade reads the state from the main machine, so the snapshot that follows it ends the defect.

pub(in crate::server::workers) mod audit;
pub(crate) mod defect;
mod schedule;

use crate::machine::{Applied, Outcome};
use crate::server::workers::backend::reproducibility::audit::{Audit, AuditResult, AuditTask, Finding};
use crate::server::workers::backend::reproducibility::defect::{ChainRecord, Defect};
use crate::server::workers::backend::reproducibility::schedule::Schedule;
use crate::server::workers::common::Common;
use crate::server::workers::job::MachineEvent;
use crate::types::{Digest, HashChain, Index, LogPosition};

/// Watches one peer's backend.
#[derive(Default)]
pub(in crate::server::workers) struct Reproducibility {
    defect: Option<Defect>,
    /// The hash chain from before the restart, until the replay has reached it.
    recorded_chain: Option<(LogPosition, HashChain)>,
    has_received_snapshot: bool,
    rebuild_count: u64,
    component: Digest,
    upgraded_at: Index,
    schedule: Schedule,
}

impl Reproducibility {
    pub(in crate::server::workers) fn new(record: ChainRecord) -> Self {
        Self { defect: record.defect, recorded_chain: record.chain, ..Self::default() }
    }

    pub(in crate::server::workers) fn is_live_only(&self) -> bool {
        self.defect.is_some_and(|defect| defect.is_live_only)
    }

    pub(super) fn has_defect(&self) -> bool {
        self.defect.is_some()
    }

    /// The next machine starts from the leader's snapshot.
    pub(in crate::server::workers) fn snapshot_received(&mut self) {
        self.recorded_chain = None;
        self.has_received_snapshot = true;
    }

    /// The main machine was started or restored, or has just become a backend.
    pub(in crate::server::workers) fn started(&mut self, common: &mut Common) {
        let Some(machine) = common.machine() else { return };
        let at = machine.applied().index;
        self.component = machine.component();
        self.schedule.instance_began(at);

        let Some(defect) = self.defect else { return };
        if defect.snapshot_at < at && defect.component != self.component {
            self.set_defect(common, None);
        } else if self.has_received_snapshot {
            self.set_defect(common, Some(Defect { is_live_only: false, may_have_lost_results: true, ..defect }));
        }
    }

    /// Notices that the main machine was rebuilt from the files, as after a crash.
    pub(super) fn note_rebuilds(&mut self, common: &mut Common) {
        let Some(runner) = &common.runner else { return };
        if std::mem::replace(&mut self.rebuild_count, runner.rebuild_count()) < self.rebuild_count {
            self.set_defect(common, self.defect.map(Defect::after_restart));
        }
    }

    pub(super) fn applied(&mut self, common: &mut Common, applied: &[Applied]) {
        for Applied { position, outcome, chain, .. } in applied {
            if let Outcome::Upgraded { component, .. } = outcome {
                self.component = *component;
                self.upgraded_at = position.index;
                self.schedule.instance_began(position.index);
                self.want_snapshot_after_upgrade(common);
            }

            if let Some((_, recorded)) = self.recorded_chain.take_if(|(at, _)| at == position)
                && recorded != *chain
            {
                let defect = self.defect_at(common.source.snapshot_index().max(self.upgraded_at));
                self.set_defect(common, Some(Defect { may_have_lost_results: true, ..defect }));
            }
        }
    }

    pub(super) fn snapshot_taken(&mut self, common: &mut Common, at: Index) {
        let Some(defect) = self.defect else { return };
        let is_cured = self.is_upgraded_between(defect.snapshot_at, at);
        self.set_defect(common, (!is_cured).then_some(Defect { is_live_only: true, ..defect }));
        self.want_snapshot_after_upgrade(common);
    }

    pub(in crate::server::workers) fn found(&mut self, common: &mut Common, finding: Finding) {
        let (Finding::LossySnapshot(at) | Finding::WrongReplay(at)) = finding;
        if self.is_upgraded_between(at, common.source.snapshot_index()) {
            return;
        }

        let mut defect = self.defect_at(at);
        if let Finding::WrongReplay(_) = finding {
            defect.is_live_only = true;
            // Even a lossy snapshot of the right state is better than a replay to a wrong one.
            common.events.push(MachineEvent::LiveSnapshotWanted);
        }
        self.set_defect(common, Some(defect));
        self.want_snapshot_after_upgrade(common);
    }

    pub(super) fn start_audit_if_due(&mut self, common: &mut Common) {
        let Some(runner) = &common.runner else { return };
        let Some(max_cpu_time) = self.schedule.begin(runner.applied()) else { return };

        let copies_at = self.schedule.copies_at(common.source.snapshot_index(), runner.applied());
        let audit = Audit { target: runner.target().clone(), copies_at };
        let source = common.source.in_background();
        common.tasks.audit =
            Some(Box::new(AuditTask { audit, source, max_cpu_time, restore_count: common.restore_count }));
    }

    pub(in crate::server::workers) fn audited(&mut self, common: &mut Common, result: &AuditResult) {
        self.schedule.end(result.cpu_time);
        if let Some(finding) = result.finding
            && result.restore_count == common.restore_count
        {
            self.found(common, finding);
        }
    }

    /// The entries for throw-away snapshots on the way to a real one. Only an instance's first snapshot has any.
    pub(super) fn copies_before_snapshot(&self, latest: Index, next: Index) -> Vec<Index> {
        self.schedule.copies_before_snapshot(latest, next)
    }

    /// The known defect, or else a new one.
    fn defect_at(&self, snapshot_at: Index) -> Defect {
        let new = Defect { component: self.component, snapshot_at, is_live_only: false, may_have_lost_results: false };
        self.defect.unwrap_or(new)
    }

    fn is_upgraded_between(&self, earlier: Index, later: Index) -> bool {
        earlier < self.upgraded_at && self.upgraded_at <= later
    }

    fn want_snapshot_after_upgrade(&self, common: &mut Common) {
        if self.defect.is_some_and(|defect| defect.snapshot_at < self.upgraded_at) {
            common.events.push(MachineEvent::LiveSnapshotWanted);
        }
    }

    pub(in crate::server::workers) fn set_defect(&mut self, common: &mut Common, defect: Option<Defect>) {
        if std::mem::replace(&mut self.defect, defect) != defect {
            common.events.push(MachineEvent::Defect(defect));
        }
    }
}
