//! What a replica does when its machine has applied entries, or was restored from a snapshot.

use std::time::Duration;

use crate::access::AccessControl;
use crate::feature_level::FeatureLevel;
use crate::machine::{Applied, Outcome, SessionTerms};
use crate::raft::SnapshotMeta;
use crate::replica::Replica;
use crate::settings::ClusterSettings;
use crate::types::{HashChain, Index, SessionId};

impl Replica {
    /// Reports that the machine has applied these entries, and how long it has worked on them.
    pub fn applied(&mut self, applied: Vec<Applied>, took: Duration) {
        if !self.raft.is_leader() {
            // Record that some client is writing. A follower does not know which client, hence `None`.
            //
            // If queries and commands share one instance, a query that crashes it delays writes too. A client whose
            // queries keep crashing is therefore made to wait, but only while other clients are active
            // (`admission/debts.rs`). This record makes the writer count as one of them.
            self.activities.of_commands().note(None, self.clock.now_ms);
        } else if let Some(last) = applied.last() {
            let took_ns = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
            self.writes.window().applied(last.position.index, applied.len(), took_ns);
        }

        let reportable = self.hold_passed_retry(applied);
        if !self.divergence.is_suspect() {
            self.notify(reportable);
        }
    }

    /// Reports the outcomes of entries to all clients that wait for them.
    pub(super) fn notify(&mut self, applied: Vec<Applied>) {
        let Some((last, chain)) = applied.last().map(|last| (last.position.index, last.chain)) else { return };
        if !self.check_against_record(&applied) {
            return;
        }

        let mut settled = Vec::new();
        for Applied { position, outcome, changed, chain, .. } in applied {
            self.divergence.applied(position.index, chain);
            self.streams.events.advance_to(position.index);
            self.upgrade_outcome(position.index, &outcome);
            // Triggers fire first, so that a client is notified of an entry's changes before it gets the entry's reply.
            self.fire(position.index, &outcome, &changed);
            self.orphans.applied(position.index, &outcome, self.levels.cluster, self.clock.now_ms);
            self.session_outcome(position.index, &outcome);

            if let Outcome::AccessSet(access) = &outcome {
                self.set_access(access.clone());
            }
            self.level_outcome(position.index, &outcome, &changed);
            if let Outcome::SettingsChanged(changes) = &outcome {
                let target = self.settings.extended.archive_target;
                changes.iter().for_each(|setting| self.settings.set(*setting));
                if self.settings.extended.archive_target != target {
                    self.archived = Index::ZERO;
                }
            }

            self.writes.applied(position, outcome, &mut settled);
            self.settle(settled.drain(..));
        }

        self.chain = chain;
        self.applied = last;
        self.apply_queue.applied(last);
        self.present.applied(self.clock.now_ms);
        self.raft.applied(last);
        self.serve_checks();
    }

    /// Reports that the machine was restored from the snapshot `meta`, either by a `Job::Restore` or when the peer
    /// started. The other arguments are the snapshot's size, hash chain, open sessions, access list and feature level.
    pub fn restored(
        &mut self,
        meta: &SnapshotMeta,
        size_bytes: u64,
        chain: HashChain,
        sessions: Vec<(SessionId, SessionTerms)>,
        access: AccessControl,
        level: FeatureLevel,
    ) {
        self.access = access;
        self.levels.cluster = level;
        self.chain = chain;
        self.applied = meta.position.index;

        self.snapshots.restored(size_bytes);
        self.upgrades.restored();
        self.divergence.restored(self.applied, chain);
        self.apply_control.restored();

        self.raft.applied(self.applied);
        self.machine_started();

        self.streams.restored(sessions, self.clock.now_ms);
        self.streams.events.advance_to(self.applied);
        self.triggers.skip_to(self.applied);
    }

    /// Reports the settings in the snapshot from which the machine was [restored](Self::restored).
    pub fn settings_restored(&mut self, settings: ClusterSettings) {
        self.settings = settings;
    }

    /// Reports the [orphans](crate::machine::Machine::orphans) in the snapshot from which the machine was restored. An
    /// orphan is an ended session whose ephemeral data the backend has failed to remove.
    pub fn orphans_restored(&mut self, sessions: Vec<SessionId>) {
        self.orphans.restored(self.applied, sessions);
    }

    /// Whether the machine can do without the snapshots that are older than index `snapshot`. Both of these must hold:
    /// - The machine has applied the entries up to that index.
    /// - No restore from the leader's snapshot is pending. Until the restore has run, an earlier job can still crash
    ///   the machine, and rebuilding the machine then needs its old snapshot.
    #[must_use]
    pub fn is_past(&self, snapshot: Index) -> bool {
        self.applied >= snapshot && !self.divergence.is_replacing()
    }

    /// Reports that the machine runs a service rather than a backend. For a service, the replica:
    ///
    /// - Schedules snapshots differently. A service's snapshot is a database commit, whose cost depends on the changes
    ///   and not on the size of the state.
    /// - Sends a session's events at once. With a backend, they wait for the session's running queries, so that events
    ///   and answers arrive in log order (see `event_order`).
    pub fn runs_service(&mut self) {
        if !self.snapshots.is_service() {
            let recorded = self.unconfirmed_record().unwrap_or_default();
            self.divergence.unchecked_replay = recorded.next()..self.raft.last_index().next();
        }
        self.snapshots.set_incremental();
        self.streams.events.allow_late_answers();
    }
}
