//! The rules that a component must follow, and findings of broken rules.

use crate::machine::{Fault, GuestFault, SnapshotError, StartError};
use crate::protocol::BackendFault;

/// A rule that a component must follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Promise {
    Contract,
    Survival,
    Budgets,
    /// Always kept, since the host passes one command per call. Reports of released versions list it.
    Batches,
    Queries,
    Snapshots,
    Restore,
    /// A rule only for a backend that asks for strict checks. Others get warnings.
    Effects,
    /// Checked only for a service.
    Rollback,
    /// Checked only with an earlier component.
    Upgrade,
}

impl Promise {
    /// The rules for every component.
    pub(super) const ALL: [Self; 7] =
        [Self::Contract, Self::Survival, Self::Budgets, Self::Batches, Self::Queries, Self::Snapshots, Self::Restore];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Contract => "contract",
            Self::Survival => "survival",
            Self::Budgets => "budgets",
            Self::Batches => "batches",
            Self::Queries => "queries",
            Self::Snapshots => "snapshots",
            Self::Restore => "restore",
            Self::Effects => "effects",
            Self::Rollback => "rollback",
            Self::Upgrade => "upgrade",
        }
    }

    /// Describes the rule.
    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::Contract => "it has the exports and imports of the contract, starts, and answers each command once",
            Self::Survival => "no call traps or overflows the stack",
            Self::Budgets => "no call exceeds the fuel or memory budget",
            Self::Batches => "it gets one command per call, so results cannot depend on batches",
            Self::Queries => "queries change nothing, and a repeated query has the same answer",
            Self::Snapshots => "its snapshots are repeatable, whatever the chunk size",
            Self::Restore => "it restores its own snapshots",
            Self::Effects => "refusals change nothing, answers change with their keys, and ephemeral data ends",
            Self::Rollback => "results, fuel and memory are the same in rolled back and in fresh instances",
            Self::Upgrade => "it takes over the state of the earlier component, and fails on no call that worked",
        }
    }

    /// The rule that a component breaks if a call fails in this way.
    pub(super) fn broken_by(kind: GuestFault) -> Self {
        match kind {
            GuestFault::BrokenContract => Self::Contract,
            GuestFault::OutOfFuel | GuestFault::OutOfMemory => Self::Budgets,
            GuestFault::Trap | GuestFault::StackOverflow => Self::Survival,
        }
    }
}

/// A broken rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Finding {
    pub(super) promise: Promise,
    pub(crate) message: String,
}

impl Finding {
    pub(super) fn new(promise: Promise, message: impl Into<String>) -> Self {
        Self { promise, message: message.into() }
    }

    /// The finding for a service call that was aborted. The caller gets a refusal and the cluster keeps running, but
    /// the author did not intend it. Returns `None` for other refusals.
    pub(super) fn of_failed_call(what: &str, reason: &str) -> Option<Self> {
        BackendFault::from_refusal(reason).map(|fault| Self::died(what, &fault))
    }

    /// A call that killed the instance.
    pub(super) fn died(what: &str, fault: &BackendFault) -> Self {
        Self::new(Promise::broken_by(fault.kind), format!("{what}: {fault}"))
    }
}

/// Why a run ended early.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum CheckAbort {
    /// The component broke a rule and the run cannot continue.
    Found(Finding),
    /// The component could not be run on this computer.
    Host(String),
}

impl CheckAbort {
    /// A call failed while doing `what`.
    pub(super) fn of(what: &str, fault: Fault) -> Self {
        match fault {
            Fault::Guest { kind, message } => Self::Found(Finding::died(what, &BackendFault { kind, message })),
            Fault::Host(message) => Self::Host(message),
        }
    }

    /// An instance did not start while doing `what`. A refusal breaks the rule `promise`.
    pub(super) fn of_start(what: &str, promise: Promise, error: StartError) -> Self {
        match error {
            StartError::Fault(fault) => Self::of(what, fault),
            StartError::Refused(reason) => Self::Found(Finding::new(promise, format!("{what}, it refused: {reason}"))),
            StartError::Source(reason) => Self::Host(reason),
        }
    }

    pub(super) fn of_snapshot(what: &str, error: SnapshotError) -> Self {
        match error {
            SnapshotError::Fault(fault) => Self::of(what, fault),
            SnapshotError::Sink(reason) => Self::Host(reason),
        }
    }
}
