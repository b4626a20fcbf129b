//! Finds and contains backends that their snapshots do not reproduce, for example because of a `HashMap`.
//!
//! After each new kind of call, an [audit](super::audit) tries throw-away snapshots before a real one replaces the log. A
//! backend that fails has a [`Defect`], and its peer keeps the log, which still leads to the right state.
//!
//! If the log is already gone, only the main machine is right. It then answers the queries, and snapshots come from its
//! images. After a restart, the replay is compared with a hash chain that the node has recorded.
//!
//! An upgrade reads the state from the main machine, so the snapshot that follows it ends the defect. So does the first
//! exact snapshot.

use crate::machine::{Applied, Machine, Outcome, only_raises_fuel};
use crate::server::workers::backend::samples::Samples;
use crate::server::workers::backend::serde_snapshots::audit::{AuditFailure, Finding, repeat_samples};
use crate::server::workers::backend::serde_snapshots::defect::Defect;
use crate::server::workers::backend::serde_snapshots::replays::Replays;
use crate::server::workers::common::Common;
use crate::server::workers::job::MachineEvent;
use crate::settings::Budgets;
use crate::types::{Digest, HashChain, Index, LogPosition};

/// How many entries before a real snapshot the throw-away ones are taken. They get denser towards the end, because no
/// later check can save the log.
const COPY_DISTANCES: [u64; 5] = [512, 128, 32, 8, 2];

/// Watches one peer's backend.
#[derive(Default)]
pub(in crate::server::workers) struct Reproducibility {
    pub(crate) replays: Replays,
    /// The hash chain from before the restart, until the replay has reached it.
    recorded_chain: Option<(LogPosition, HashChain)>,
    /// Whether the main machine comes from a snapshot that its own build has written.
    is_restored: bool,
    rebuild_count: u64,
    component: Digest,
    budgets: Budgets,
    upgraded_at: Index,
    /// The entry at which the instance was started, restored or upgraded.
    began_at: Index,
    /// That entry, or a later one at which a call had a new [shape](crate::machine::Shapes).
    new_shape_at: Index,
}

impl Reproducibility {
    pub(in crate::server::workers) fn new(recorded_chain: Option<(LogPosition, HashChain)>) -> Self {
        Self { recorded_chain, ..Self::default() }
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

        let Some(defect) = common.defect() else { return };
        if machine.is_exact() || defect.snapshot_at < at && defect.component != self.component {
            common.set_defect(None);
        } else if self.is_restored && defect.component == self.component {
            common.set_defect(Some(Defect { is_live_only: false, may_have_lost_results: true, ..defect }));
        }
    }

    /// Notices that the main machine was rebuilt from the files, as after a crash.
    pub(in crate::server::workers::backend) fn note_rebuilds(&mut self, common: &mut Common) {
        let Some(runner) = &common.runner else { return };
        if std::mem::replace(&mut self.rebuild_count, runner.rebuild_count()) < self.rebuild_count {
            common.set_defect(common.defect().map(Defect::after_restart));
            if common.source.snapshot.is_some() && self.upgraded_at <= common.source.snapshot_index() {
                self.note_restore(common);
            }
        }
    }

    /// Returns whether one of the entries has moved the state to a new instance.
    pub(in crate::server::workers::backend) fn applied(&mut self, common: &mut Common, applied: &[Applied]) -> bool {
        let mut has_new_instance = false;
        for Applied { position, outcome, chain, .. } in applied {
            if let Outcome::Upgraded { component, .. } = outcome {
                self.instance_began(*component, position.index);
                self.upgraded_at = position.index;
                self.is_restored = false;
                has_new_instance = true;
            }
            if *outcome == Outcome::HandedOver {
                self.note_restore(common);
                has_new_instance = true;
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
                let defect = self.defect_at(common, common.source.snapshot_index().max(self.upgraded_at));
                common.set_defect(Some(Defect { may_have_lost_results: true, ..defect }));
                self.want_curing_snapshot(common);
            }
            if matches!(outcome, Outcome::Upgraded { .. } | Outcome::Level(_)) {
                self.want_curing_snapshot(common);
            }
        }
        has_new_instance
    }

    pub(in crate::server::workers::backend) fn served_new_shape(&mut self, common: &Common) {
        if let Some(runner) = &common.runner {
            self.new_shape_at = runner.applied();
        }
    }

    pub(in crate::server::workers::backend) fn snapshot_taken(&mut self, common: &mut Common, at: Index) {
        let Some(defect) = common.defect() else { return };
        let is_cured = self.is_upgraded_between(defect.snapshot_at, at);
        common.set_defect((!is_cured).then_some(Defect { is_live_only: true, ..defect }));
        self.want_curing_snapshot(common);
    }

    pub(in crate::server::workers) fn found(&mut self, common: &mut Common, finding: Finding) {
        let (Finding::LossySnapshot(at) | Finding::WrongReplay(at)) = finding;
        if self.is_upgraded_between(at, common.source.snapshot_index()) {
            return;
        }

        let mut defect = self.defect_at(common, at);
        defect.is_live_only |= at < common.source.snapshot_index();
        if let Finding::WrongReplay(_) = finding {
            defect.is_live_only = true;
            // Even a lossy snapshot of the right state is better than a replay to a wrong one.
            common.events.push(MachineEvent::LiveSnapshotWanted);
        }
        common.set_defect(Some(defect));
        self.want_curing_snapshot(common);
    }

    /// The entries for throw-away snapshots on the way to a real one.
    pub(in crate::server::workers::backend) fn copies_before_snapshot(&self, latest: Index, next: Index) -> Vec<Index> {
        if !self.has_news_since(latest) {
            return Vec::new();
        }
        // Only the entries that this instance has applied, and that the log still has, say anything.
        let span = next.0.saturating_sub(latest.max(self.began_at).0);
        let distances = COPY_DISTANCES.into_iter().filter(|distance| *distance <= span);
        distances.map(|distance| Index(next.0 - distance)).collect()
    }

    /// Tries the samples on a machine from a new snapshot, if they include new ones.
    pub(in crate::server::workers::backend) fn try_samples(
        &mut self,
        restored: Machine,
        samples: &mut Samples,
        common: &Common,
    ) -> Option<Finding> {
        let source = &common.source;
        if common.defect().is_some() || !self.has_news_since(source.snapshot_index()) {
            return None;
        }

        let at = restored.applied().index;
        match source.memory.bounded(|| repeat_samples(restored, &samples.served(), source)) {
            Ok(Ok(())) => return None,
            Ok(Err(AuditFailure::Found(finding))) => return Some(finding),
            Ok(Err(AuditFailure::FatalSample(sample))) => samples.discard(&sample),
            Ok(Err(AuditFailure::Inconclusive)) | Err(_) => tracing::warn!(peer = %source.incarnation, entry = %at,
                "cannot check that a snapshot has the backend's whole state, probably for lack of memory or disk space"),
        }
        // The next snapshot tries again.
        self.new_shape_at = at;
        None
    }

    /// Whether the snapshot after the one at this entry must be audited.
    pub(in crate::server::workers::backend) fn has_news_since(&self, snapshot: Index) -> bool {
        snapshot <= self.new_shape_at
    }

    fn note_restore(&mut self, common: &mut Common) {
        self.is_restored = true;
        common.set_defect(common.defect().map(|defect| Defect { may_have_lost_results: true, ..defect }));
    }

    fn instance_began(&mut self, component: Digest, at: Index) {
        self.began_at = at;
        self.new_shape_at = at;
        self.component = component;
    }

    /// The known defect, or else a new one.
    fn defect_at(&self, common: &Common, snapshot_at: Index) -> Defect {
        let new = Defect { component: self.component, snapshot_at, is_live_only: false, may_have_lost_results: false };
        let mut defect = common.defect().unwrap_or(new);
        defect.may_have_lost_results |= self.is_restored;
        defect
    }

    fn is_upgraded_between(&self, earlier: Index, later: Index) -> bool {
        earlier < self.upgraded_at && self.upgraded_at <= later
    }

    /// Asks for a snapshot if that would end the defect.
    fn want_curing_snapshot(&self, common: &mut Common) {
        if common.defect().is_some_and(|defect| common.is_exact() || defect.snapshot_at < self.upgraded_at) {
            common.events.push(MachineEvent::LiveSnapshotWanted);
        }
    }
}
