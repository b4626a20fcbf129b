//! Finds and contains backends that their snapshots do not reproduce, for example because of a `HashMap`.
//!
//! [Audits](audit) try throw-away snapshots [soon](schedule) after each new kind of call, and before a real one replaces
//! the log. A backend that fails has a [`Defect`], and its peer keeps the log, which still leads to the right state.
//!
//! If the log is already gone, only the main machine is right. It then answers the queries, and snapshots come from its
//! images. After a restart, the replay is compared with a hash chain that the node has recorded.
//!
//! An upgrade reads the state from the main machine, so the snapshot that follows it ends the defect.

pub(in crate::server::workers) mod audit;
pub(crate) mod defect;
pub(super) mod samples;
mod schedule;
mod throwaway;

use crate::machine::{Applied, Machine, Outcome, ReplayTarget, Runner, Sample, only_raises_fuel};
use crate::server::workers::backend::reproducibility::audit::{
    Audit, AuditFailure, AuditResult, AuditTask, Finding, repeat_samples,
};
use crate::server::workers::backend::reproducibility::defect::{ChainRecord, Defect};
use crate::server::workers::backend::reproducibility::samples::Samples;
use crate::server::workers::backend::reproducibility::schedule::Schedule;
use crate::server::workers::common::Common;
use crate::server::workers::job::MachineEvent;
use crate::server::workers::rebuild::RebuildSource;
use crate::settings::Budgets;
use crate::types::{Digest, HashChain, Index, LogPosition};

/// Watches one peer's backend.
#[derive(Default)]
pub(in crate::server::workers) struct Reproducibility {
    defect: Option<Defect>,
    /// The hash chain from before the restart, until the replay has reached it.
    recorded_chain: Option<(LogPosition, HashChain)>,
    /// Whether the main machine comes from a snapshot that its own build has written.
    is_restored: bool,
    rebuild_count: u64,
    component: Digest,
    budgets: Budgets,
    upgraded_at: Index,
    samples: Samples,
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
    }

    /// The main machine was started or restored, or has just become a backend.
    pub(in crate::server::workers) fn started(&mut self, common: &mut Common) {
        let Some(machine) = common.machine() else { return };
        let at = machine.applied().index;
        self.instance_began(machine.component(), at);
        self.budgets = machine.settings().base.budgets;
        self.is_restored = at > Index::ZERO && at == common.source.snapshot_index();

        let Some(defect) = self.defect else { return };
        if defect.snapshot_at < at && defect.component != self.component {
            self.set_defect(common, None);
        } else if self.is_restored && defect.component == self.component {
            self.set_defect(common, Some(Defect { is_live_only: false, may_have_lost_results: true, ..defect }));
        }
    }

    /// Notices that the main machine was rebuilt from the files, as after a crash.
    pub(super) fn note_rebuilds(&mut self, common: &mut Common) {
        let Some(runner) = &common.runner else { return };
        if std::mem::replace(&mut self.rebuild_count, runner.rebuild_count()) < self.rebuild_count {
            self.set_defect(common, self.defect.map(Defect::after_restart));
            if common.source.snapshot.is_some() && self.upgraded_at <= common.source.snapshot_index() {
                self.note_restore(common);
            }
        }
    }

    /// Returns whether one of the entries has moved the state to a new instance.
    pub(super) fn applied(&mut self, common: &mut Common, applied: &[Applied]) -> bool {
        let mut has_new_instance = false;
        for Applied { position, outcome, chain, .. } in applied {
            if let Outcome::Upgraded { component, .. } = outcome {
                self.instance_began(*component, position.index);
                self.upgraded_at = position.index;
                self.is_restored = false;
                has_new_instance = true;
                self.want_snapshot_after_upgrade(common);
            }

            if let (Outcome::SettingsChanged(_), Some(machine)) = (outcome, common.machine()) {
                let before = std::mem::replace(&mut self.budgets, machine.settings().base.budgets);
                if !only_raises_fuel(&before, &self.budgets) {
                    self.note_restore(common);
                    has_new_instance = true;
                }
            }

            if let Some((_, recorded)) = self.recorded_chain.take_if(|(at, _)| at == position)
                && recorded != *chain
            {
                let defect = self.defect_at(common.source.snapshot_index().max(self.upgraded_at));
                self.set_defect(common, Some(Defect { may_have_lost_results: true, ..defect }));
            }
        }

        if let Some(machine) = common.runner.as_mut().and_then(Runner::machine_mut) {
            for call in machine.new_samples() {
                self.served(&call, machine.applied().index);
            }
        }
        has_new_instance
    }

    /// The backend has served a call without an error.
    pub(super) fn served(&mut self, call: &Sample, at: Index) {
        if self.samples.add(call) {
            self.schedule.new_shape(at);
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
        defect.is_live_only |= at < common.source.snapshot_index();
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
        let Some(machine) = runner.machine() else { return };
        let Some(max_cpu_time) = self.schedule.begin(runner.applied(), machine.time_ms()) else { return };

        let copy_at = self.schedule.copy_at(common.source.snapshot_index(), runner.applied());
        let audit = self.audit(runner.target(), vec![copy_at]);
        let source = common.source.in_background();
        common.tasks.audit =
            Some(Box::new(AuditTask { audit, source, max_cpu_time, restore_count: common.restore_count }));
    }

    pub(in crate::server::workers) fn audited(&mut self, common: &mut Common, result: &AuditResult) {
        self.schedule.end(result.cpu_time);
        match &result.failure {
            _ if result.restore_count != common.restore_count => {}
            Some(AuditFailure::Found(finding)) => self.found(common, *finding),
            Some(AuditFailure::FatalSample(sample)) => {
                self.samples.discard(sample);
                self.schedule.hurry();
            }
            Some(AuditFailure::Inconclusive) | None => {}
        }
    }

    /// The entries for throw-away snapshots on the way to a real one.
    pub(super) fn copies_before_snapshot(&self, latest: Index, next: Index) -> Vec<Index> {
        self.schedule.copies_before_snapshot(latest, next)
    }

    /// Tries the samples on a machine from a new snapshot, if they include new ones. An audit would come too late
    /// for the log.
    pub(super) fn try_samples(&mut self, restored: Machine, source: &RebuildSource) -> Option<Finding> {
        if self.has_defect() || !self.has_news_since(source.snapshot_index()) {
            return None;
        }

        let at = restored.applied().index;
        match source.memory.bounded(|| repeat_samples(restored, &self.samples.to_vec(), source)) {
            Ok(Ok(())) => return None,
            Ok(Err(AuditFailure::Found(finding))) => return Some(finding),
            Ok(Err(AuditFailure::FatalSample(sample))) => self.samples.discard(&sample),
            Ok(Err(AuditFailure::Inconclusive)) | Err(_) => tracing::warn!(peer = %source.incarnation, entry = %at,
                "cannot check that a snapshot has the backend's whole state, probably for lack of memory or disk space"),
        }
        // The next snapshot tries again.
        self.schedule.new_shape(at);
        None
    }

    /// Whether the snapshot after the one at this entry must be audited.
    pub(super) fn has_news_since(&self, snapshot: Index) -> bool {
        self.schedule.has_news_since(snapshot)
    }

    /// The calls that a machine from a new snapshot must answer like the original, unless it is known to differ.
    pub(super) fn samples(&self) -> Vec<Sample> {
        if self.has_defect() { Vec::new() } else { self.samples.to_vec() }
    }

    pub(super) fn audit(&self, target: &ReplayTarget, copies_at: Vec<Index>) -> Audit {
        Audit { target: target.clone(), copies_at, samples: self.samples.to_vec() }
    }

    fn note_restore(&mut self, common: &mut Common) {
        self.is_restored = true;
        self.set_defect(common, self.defect.map(|defect| Defect { may_have_lost_results: true, ..defect }));
    }

    fn instance_began(&mut self, component: Digest, at: Index) {
        self.schedule.instance_began(at);
        if std::mem::replace(&mut self.component, component) == component {
            // A lossy snapshot might be why the leader has replaced the state.
            self.schedule.hurry();
        } else {
            self.samples = self.samples.for_next_build();
        }
    }

    /// The known defect, or else a new one.
    fn defect_at(&self, snapshot_at: Index) -> Defect {
        let new = Defect { component: self.component, snapshot_at, is_live_only: false, may_have_lost_results: false };
        let mut defect = self.defect.unwrap_or(new);
        defect.may_have_lost_results |= self.is_restored;
        defect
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
