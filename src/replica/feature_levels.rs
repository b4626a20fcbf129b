//! Controls which entries the log may contain while nodes run different versions of zraft (`feature_level.rs`).
//!
//! Each peer reports to its leader the level that it supports. Once all members, learners included, have reported a
//! higher level than the cluster has, the leader raises the cluster's level by an entry. New kinds of entries, commands
//! or decisions of the machine, which older versions cannot apply, need a new level, and may be proposed only if
//! [`Replica::check_level`] allows it.
//!
//! The entry that reaches [`FeatureLevel::SECRET_SEED`] carries the cluster's first seed. A snapshot follows the one that
//! reaches [`FeatureLevel::ANY_ENGINE`], because earlier calls replay only on the engine that has run them. Another
//! follows [`FeatureLevel::EXACT_SNAPSHOTS`], because earlier ones do not lead to the memory of the running backend.

use crate::feature_level::FeatureLevel;
use crate::machine::{Command, Key, Outcome, Seed};
use crate::protocol::UpgradeRefusal;
use crate::replica::{Now, Replica};
use crate::types::{Incarnation, Index};

impl Replica {
    /// Limits the level that this peer reports to its leader, so that an operator can return to an older version.
    #[must_use]
    pub fn with_feature_level(mut self, level: FeatureLevel) -> Self {
        self.levels.own = level;
        self
    }

    /// Sets the seed that this replica proposes if the cluster has none. Only tests may omit this.
    #[must_use]
    pub fn with_seed(mut self, seed: Seed) -> Self {
        self.levels.seed = seed;
        self
    }

    /// Makes the writes of a new cluster wait for its seed, for up to `ticks` of this replica's leadership. The limit
    /// keeps the cluster available if a member fails before it has reported its level.
    pub fn wait_for_seed(&mut self, ticks: u32) {
        self.levels.seed_wait_ticks = ticks;
    }

    /// Whether writes must wait, because they would precede the seed.
    pub(super) fn awaits_seed(&self) -> bool {
        let needs = FeatureLevel::SECRET_SEED;
        self.levels.seed_wait_ticks > 0
            && self.levels.cluster < needs
            && (self.levels.term != self.raft.term() || self.levels.proposed < Some(needs))
            && !self.is_held_back_from(needs)
    }

    pub(super) fn tick_levels(&mut self, now: Now) {
        if self.raft.is_leader() {
            self.levels.seed_wait_ticks = self.levels.seed_wait_ticks.saturating_sub(1);
        }
        self.raise_level(now);
    }

    /// Follows the level through an applied entry.
    pub(super) fn level_outcome(&mut self, index: Index, outcome: &Outcome, changed: &[Key]) {
        let Outcome::Level(level) = outcome else {
            self.levels.has_calls |= !matches!(outcome, Outcome::Nothing) || !changed.is_empty();
            return;
        };

        let before = std::mem::replace(&mut self.levels.cluster, *level);
        // An archive waits for this snapshot, to take its next base.
        let has_history = self.levels.has_calls || self.settings.extended.archive_target.is_some();
        let reaches = |feature| before < feature && *level >= feature;
        if has_history && reaches(FeatureLevel::ANY_ENGINE) {
            self.snapshots.want_through(index);
        }

        let may_differ = self.levels.has_calls || self.raft.snapshot_index() > Index::ZERO;
        if may_differ && reaches(FeatureLevel::EXACT_SNAPSHOTS) && !self.snapshots.is_service() {
            self.snapshots.want_through(index);
            self.memory.is_urgent = true;
        }
    }

    /// The cluster's feature level, as of the last entry applied.
    #[must_use]
    pub fn feature_level(&self) -> FeatureLevel {
        self.levels.cluster
    }

    /// The level that a member supports, if it has reported that to this leader.
    #[must_use]
    pub fn feature_level_of(&self, other: Incarnation) -> Option<FeatureLevel> {
        let is_current = self.raft.is_leader() && self.levels.term == self.raft.term();
        self.levels.reported.get(&other).copied().filter(|_| is_current)
    }

    /// Checks whether this leader may propose something that needs a feature level.
    ///
    /// # Errors
    /// [`UpgradeRefusal::NotYet`] with the members that might not support it.
    pub fn check_level(&self, needs: FeatureLevel) -> Result<(), UpgradeRefusal> {
        let has = self.levels.cluster;
        if has >= needs {
            return Ok(());
        }
        let members = self.raft.configuration().members().into_iter();
        let unsupported = members.filter(|member| self.supported_by(*member).is_none_or(|level| level < needs));
        Err(UpgradeRefusal::NotYet {
            needs,
            has,
            by: unsupported.filter_map(|incarnation| self.raft.address(incarnation).cloned()).collect(),
        })
    }

    /// Returns the refusal that names the members which keep the cluster below `needs`. Returns `None` if none do, or
    /// if this replica cannot tell. Only a leader whose machine has applied an entry of its own term can tell.
    #[must_use]
    pub fn missing_level(&self, needs: FeatureLevel) -> Option<UpgradeRefusal> {
        self.visible_index()?;
        self.check_level(needs).err().filter(|_| self.common_level().is_none_or(|common| common < needs))
    }

    /// Whether a member has reported that it does not support a level.
    pub(super) fn is_held_back_from(&self, level: FeatureLevel) -> bool {
        let members = self.raft.configuration().members().into_iter();
        members.filter_map(|member| self.supported_by(member)).any(|supported| supported < level)
    }

    fn supported_by(&self, member: Incarnation) -> Option<FeatureLevel> {
        if member == self.raft.id() { Some(self.levels.own) } else { self.feature_level_of(member) }
    }

    /// Records the level that a member supports.
    pub(super) fn on_feature_level(&mut self, from: Incarnation, level: FeatureLevel) {
        self.levels.enter(self.raft.term());
        self.levels.reported.insert(from, level);
    }

    /// The highest level that all members support; `None` while one has not reported.
    fn common_level(&self) -> Option<FeatureLevel> {
        let members = self.raft.configuration().members().into_iter();
        members.map(|member| self.supported_by(member)).min().flatten()
    }

    /// Returns whether the cluster is at the highest level that all members support. If it is not, a leader raises the
    /// level without waiting for the next tick. Other peers cannot tell whether a higher level is possible.
    pub fn reach_common_level(&mut self, now: Now) -> bool {
        self.raise_level(now);
        if self.raft.is_leader() {
            self.common_level().is_some_and(|common| self.levels.cluster >= common)
        } else {
            self.levels.cluster > FeatureLevel::FIRST
        }
    }

    /// Raises the cluster's level, if this leader knows the current one and all members support more.
    fn raise_level(&mut self, now: Now) {
        let is_current = self.raft.is_leader() && self.apply_queue.reported().term == self.raft.term();
        if !is_current {
            return;
        }

        self.levels.enter(self.raft.term());
        let current = self.levels.proposed.unwrap_or(self.levels.cluster);
        if let Some(level) = self.common_level().filter(|level| *level > current) {
            // No entry may pass the level of the seed without carrying one. A second entry raises the level further, in
            // the same proposal, so that the first writes of a new cluster follow both.
            let mut commands = Vec::new();
            if current < FeatureLevel::SECRET_SEED && level >= FeatureLevel::SECRET_SEED {
                commands.push(Command::SetSeed { by: None, seed: self.levels.seed }.encode());
            }
            if level != FeatureLevel::SECRET_SEED {
                commands.push(Command::RaiseLevel { level }.encode());
            }

            // If the log has no room for them, the next tick tries again.
            if self.raft.propose(commands, now.wall_ms).is_ok() {
                self.levels.proposed = Some(level);
            }
        }
    }
}
