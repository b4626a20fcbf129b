//! Orphans: sessions that have ended, but whose ephemeral data remains because the backend faulted while removing it.
//!
//! An attempt can only end differently under other budgets or another build. So each such change makes all orphans due,
//! and the leader ends them again, one at a time. Every replica keeps track, because any of them can become the leader.
//! Snapshots do not record the attempts, so a restored machine causes one more for each orphan.

use std::collections::{BTreeMap, BTreeSet};

use crate::feature_level::FeatureLevel;
use crate::machine::Outcome;
use crate::protocol::{GuestFault, RequestError, SessionEnd};
use crate::types::{Index, LogPosition, SessionId, Term};

/// A failed attempt stalls all writes. The next one waits this many times as long as it took.
const PAUSE_PER_FAILED_MS: u64 = 10;

/// The orphans of one replica.
#[derive(Default)]
pub(super) struct Orphans {
    /// Each with its fault, if its client is known to have closed it.
    all: BTreeMap<SessionId, Option<GuestFault>>,
    /// Those that have not failed since the last change.
    due: BTreeSet<SessionId>,
    /// The attempt that this leader has proposed, and when.
    proposed: Option<(LogPosition, u64)>,
    paused_until_ms: u64,
    /// The last entry whose outcome is known.
    applied: Index,
}

impl Orphans {
    /// Follows an applied entry. `level` is the cluster's level before it.
    pub(super) fn applied(&mut self, index: Index, outcome: &Outcome, level: FeatureLevel, now_ms: u64) {
        self.applied = self.applied.max(index);
        let attempt = self.proposed.take_if(|(position, _)| position.index <= index);
        match outcome {
            Outcome::Orphaned { session, end, fault } => {
                self.all.entry(*session).or_insert((*end == SessionEnd::Closed).then_some(fault.kind));
                self.due.remove(session);
                if let Some((_, proposed_ms)) = attempt {
                    self.paused_until_ms = now_ms + PAUSE_PER_FAILED_MS * now_ms.saturating_sub(proposed_ms);
                }
            }
            Outcome::Ended { session, .. } => {
                self.all.remove(session);
                self.due.remove(session);
            }
            Outcome::Upgraded { .. } if level < FeatureLevel::FINISHED_ENDS => *self = Self::default(),
            Outcome::Upgraded { .. } => self.retry_all(),
            Outcome::SettingsChanged(changes) if changes.iter().any(|setting| setting.is_budget()) => self.retry_all(),
            Outcome::Level(new) if level < FeatureLevel::FINISHED_ENDS && *new >= FeatureLevel::FINISHED_ENDS => {
                self.retry_all()
            }
            _ => {}
        }
    }

    fn retry_all(&mut self) {
        self.due = self.sessions().collect();
        self.paused_until_ms = 0;
    }

    /// Replaces the orphans with those of a snapshot, and keeps what is known about them. A snapshot at a later
    /// `index` might hide a change.
    pub(super) fn restored(&mut self, index: Index, sessions: Vec<SessionId>) {
        let known = std::mem::take(&mut self.all);
        let is_due = |it: &SessionId| index > self.applied || self.due.contains(it) || !known.contains_key(it);
        self.due = sessions.iter().copied().filter(is_due).collect();
        self.applied = self.applied.max(index);
        self.all = sessions.into_iter().map(|session| (session, known.get(&session).copied().flatten())).collect();
        self.proposed = None;
    }

    pub(super) fn sessions(&self) -> impl ExactSizeIterator<Item = SessionId> {
        self.all.keys().copied()
    }

    /// The error for the client of an orphan, if it has closed that session.
    pub(super) fn failure_of_close(&self, session: SessionId) -> Option<RequestError> {
        self.all.get(&session)?.map(|fault| RequestError::of_orphan(session, fault))
    }

    pub(super) fn has_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// The orphan that the leader of this term should end now, if any.
    pub(super) fn next_due(&self, term: Term, now_ms: u64) -> Option<SessionId> {
        let is_waiting = self.proposed.is_some_and(|(position, _)| position.term == term);
        self.due.first().copied().filter(|_| !is_waiting && now_ms >= self.paused_until_ms)
    }

    pub(super) fn proposed(&mut self, position: LogPosition, now_ms: u64) {
        self.proposed = Some((position, now_ms));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::BackendFault;

    #[test]
    fn a_restore_causes_another_attempt_only_if_it_skips_entries() {
        let (mut orphans, session) = (Orphans::default(), SessionId(1));
        let fault = BackendFault { kind: GuestFault::Trap, message: String::new() };
        orphans.applied(
            Index(5),
            &Outcome::Orphaned { session, end: SessionEnd::Closed, fault },
            FeatureLevel::NEWEST,
            0,
        );

        orphans.restored(Index(5), vec![session]);
        assert!(!orphans.has_due());
        orphans.restored(Index(6), vec![session]);
        assert!(orphans.has_due() && orphans.failure_of_close(session).is_some());
    }
}
