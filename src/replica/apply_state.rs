//! The apply limit, and the progress of retries and verdicts on one replica. `apply_control` has the protocol.

use std::collections::BTreeSet;

use crate::machine::Applied;
use crate::protocol::BackendFault;
use crate::raft::Raft;
use crate::replica::Directive;
use crate::types::{HashChain, Incarnation, Index, Term};

/// The state of apply control in one replica.
#[derive(Default)]
pub(super) struct ApplyControl {
    /// The last entry that this replica may apply as a follower.
    pub(super) apply_limit: Index,
    /// The last entry that a backend had applied before the restart, as far as its node has recorded that.
    pub(super) recorded: Index,
    /// The latest directive from a leader, with its term.
    pub(super) directive: Option<(Term, Directive)>,
    /// The entry on which this leader's machine crashed.
    pub(super) failed_entry: Option<FailedEntry>,
    /// The entry that the machine is retrying.
    pub(super) retrying: Option<Retry>,
    /// The result of a passed retry, which is not reported yet. The machine is ahead of the apply limit by this entry.
    /// Boxed, because it is large and rare.
    pub(super) passed_retry: Option<Box<PassedRetry>>,
    /// The entry on which a retry has failed.
    pub(super) failed_retry: Option<(Index, BackendFault)>,
    /// Why the replica must stop.
    pub(super) stop: Option<String>,
}

/// A retry in progress.
#[derive(Clone, Copy)]
pub(super) struct Retry {
    pub(super) on: Index,
    /// Set if a snapshot is replacing the machine, in which case the result is ignored.
    pub(super) is_stale: bool,
}

/// An entry on which a leader's machine crashed.
pub(super) struct FailedEntry {
    pub(super) on: Index,
    /// The leader's term at that time.
    pub(super) term: Term,
    pub(super) remedy: Remedy,
}

pub(super) enum Remedy {
    /// Skip the entry.
    Skip(BackendFault),
    /// Retry the entry on the leader, within the relaxed budget.
    RetryHere,
    /// Ask the followers to retry the entry. `failed` and `passed` hold the replicas that have reported a result.
    RetryElsewhere { fault: BackendFault, failed: BTreeSet<Incarnation>, passed: BTreeSet<Incarnation> },
}

/// The result of a passed retry, held back until the verdict.
pub(super) struct PassedRetry {
    pub(super) applied: Applied,
    /// The hash chain before the entry.
    pub(super) before: HashChain,
}

impl ApplyControl {
    pub(super) fn new(snapshot: Index) -> Self {
        Self { apply_limit: snapshot, ..Self::default() }
    }

    /// Prepares for the machine to be restored from a snapshot.
    pub(super) fn install(&mut self, snapshot: Index) {
        self.apply_limit = self.apply_limit.max(snapshot);
        self.failed_entry = None;
        self.passed_retry = None;
        self.retrying = self.retrying.map(|retry| Retry { is_stale: true, ..retry });
    }

    /// Records that the machine was restored from a snapshot. No more results of earlier jobs will arrive.
    pub(super) fn restored(&mut self) {
        self.retrying.take_if(|retry| retry.is_stale);
    }

    /// The last entry that this replica may apply as a follower.
    pub(super) fn apply_limit(&self) -> Index {
        self.apply_limit
    }

    /// Whether the machine's state may be read. It must stay hidden from the start of a retry until its verdict.
    pub(super) fn has_no_retry(&self) -> bool {
        self.retrying.is_none() && self.passed_retry.is_none()
    }

    /// Whether no entry waits for this leader's decision.
    pub(super) fn has_no_failed_entry(&self) -> bool {
        self.failed_entry.is_none()
    }

    /// Whether anything other than applying committed entries depends on the machine's progress.
    pub(super) fn awaits_machine(&self, raft: &Raft) -> bool {
        !self.has_no_retry() || !self.has_no_failed_entry() || self.requested_retry(raft).is_some()
    }

    pub(super) fn take_stop(&mut self) -> Option<String> {
        self.stop.take()
    }

    /// Applies the leader's latest directive, once its verdict is committed here.
    pub(super) fn take_effect(&mut self, raft: &Raft) {
        if let Some((_, directive)) = self.directive
            && directive.verdict <= raft.commit()
        {
            self.apply_limit = self.apply_limit.max(directive.apply_limit);
        }
    }

    /// The entry that the leader of this term asks to retry.
    pub(super) fn requested_retry(&self, raft: &Raft) -> Option<Index> {
        self.directive.filter(|(term, _)| *term == raft.term() && !raft.is_leader())?.1.retry
    }
}

impl PassedRetry {
    pub(super) fn on(&self) -> Index {
        self.applied.position.index
    }
}
