//! A machine that is rebuilt when its backend dies.
//!
//! After a trap an instance is dead. The machine is then rebuilt as of the entry before, from an [`Image`] or else from
//! the latest snapshot, and from the log ([`Rebuild`]). `replica` decides what to do about the fatal entry.
//!
//! Rebuilding a large state is slow, so [`Runner::try_apply`] lets the caller choose when and where that happens.

use std::sync::Arc;

use crate::machine::{
    Applied, BackendAnswer, Budget, ComponentSource, Fault, GuestFault, Image, Kind, Machine, Ruling, Rulings,
};
use crate::protocol::BackendFault;
use crate::raft::{Entry, Payload};
use crate::service::Service;
use crate::types::{HashChain, Index};

/// The snapshot and log from which a machine can be rebuilt, and the backends that upgrades in the log need.
pub trait Rebuild: ComponentSource {
    /// The error when the snapshot or the log cannot be read.
    type Error;

    /// Restores the machine from the latest snapshot, or creates a new one if there is no snapshot.
    ///
    /// # Errors
    /// If the snapshot cannot be read or restored.
    fn begin(&mut self) -> Result<Machine, Self::Error>;

    /// Reads a non-empty prefix of the applied entries `from..=to`. Returns `None` if this part of the log was replaced
    /// by a snapshot that has not been restored yet.
    ///
    /// # Errors
    /// If the log cannot be read.
    fn entries(&mut self, from: Index, to: Index) -> Result<Option<Vec<Entry>>, Self::Error>;
}

/// Entries to apply, with their rulings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    /// The entries, without gaps.
    pub entries: Vec<Entry>,
    /// The rulings on them, and the budget of the others.
    pub rulings: Rulings,
}

/// The result of a [`Run`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunOutcome {
    /// The applied entries with their outcomes.
    pub applied: Vec<Applied>,
    /// Set if the component faulted on the next entry.
    pub died: Option<ApplyFailure>,
}

impl RunOutcome {
    /// The first unapplied entry, if the batch ended early because it had [done enough work](Machine::MAX_BATCH_WORK).
    /// The caller must resubmit the run from there.
    #[must_use]
    pub fn paused_at(&self, run: &Run) -> Option<Index> {
        let next = run.entries.get(self.applied.len()).filter(|_| self.died.is_none() && !self.applied.is_empty());
        next.map(|entry| entry.index)
    }
}

/// The component faulted on an entry. The entries before it were applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApplyFailure {
    /// The entry.
    pub on: Index,
    /// The budget of the call.
    pub budget: Budget,
    /// The fault that killed it.
    pub fault: BackendFault,
}

impl ApplyFailure {
    fn of(entry: &Entry, run: &Run, fault: BackendFault) -> Self {
        let is_kept = run.rulings.on(entry.index) == Some(&Ruling::Keep);
        let budget = if is_kept { Budget::Unlimited } else { run.rulings.budget };
        Self { on: entry.index, budget, fault }
    }
}

/// Why the machine was lost, or a query was not answered.
#[derive(Debug, thiserror::Error)]
pub enum RunError<E> {
    /// This node could not run the backend.
    #[error("this node could not run the backend: {0}")]
    Host(String),
    /// This node could not run the backend for a query. The machine is unchanged.
    #[error("this node could not run the backend for the query: {0}")]
    Query(String),
    /// During a rebuild, the backend faulted on an entry that it had applied before.
    #[error("the backend crashed on entries that it had applied before, between the snapshot and entry {to}: {fault}")]
    DiedAgain {
        /// The last entry to replay.
        to: Index,
        /// The fault that killed it.
        fault: BackendFault,
    },
    /// The rebuilt machine differs from the original.
    #[error("after a rebuild from snapshot and log, the machine's hash chain differs from before at entry {0}")]
    Diverged(Index),
    /// The snapshot or the log cannot be read.
    #[error(transparent)]
    Rebuild(#[from] E),
}

impl<E> RunError<E> {
    /// Whether entries had other outcomes in a replay than at first.
    #[must_use]
    pub fn is_wrong_replay(&self) -> bool {
        matches!(self, Self::Diverged(_) | Self::DiedAgain { fault: BackendFault { kind: GuestFault::Trap, .. }, .. })
    }
}

/// The state that a rebuilt machine must reach.
#[derive(Clone, Debug)]
pub struct ReplayTarget {
    /// The last entry to apply, and the hash chain there.
    at: (Index, HashChain),
    /// The rulings on entries since the latest snapshot.
    rulings: Vec<(Index, Ruling)>,
}

impl ReplayTarget {
    /// The last entry to apply.
    #[must_use]
    pub fn index(&self) -> Index {
        self.at.0
    }

    /// The hash chain at that entry.
    #[must_use]
    pub fn chain(&self) -> HashChain {
        self.at.1
    }

    /// The rulings on entries since the latest snapshot.
    #[must_use]
    pub fn rulings(&self) -> &[(Index, Ruling)] {
        &self.rulings
    }

    /// Rebuilds the machine. Returns `None` if part of the log was replaced by a snapshot that has not been restored
    /// yet.
    ///
    /// # Errors
    /// [`RunError`] if the machine cannot be rebuilt.
    pub fn replay<P: Rebuild>(&self, source: &mut P) -> Result<Option<Machine>, RunError<P::Error>> {
        let machine = source.begin()?;
        self.advance(machine, source)
    }

    /// Replays the log on a machine up to this target. Returns `None` if the machine is already past it, or if part of
    /// the log was replaced by a snapshot that has not been restored yet.
    ///
    /// # Errors
    /// [`RunError`] if the machine cannot reach the target.
    pub fn advance<P: Rebuild>(
        &self,
        mut machine: Machine,
        source: &mut P,
    ) -> Result<Option<Machine>, RunError<P::Error>> {
        let (to, chain) = self.at;
        // No limit is needed: this replica has applied these entries before, possibly on trial with a larger budget and
        // no ruling yet.
        let rulings = Rulings { budget: Budget::Unlimited, rulings: self.rulings.clone() };
        while machine.applied().index < to {
            let Some(entries) = source.entries(machine.applied().index.next(), to)? else { return Ok(None) };
            assert!(!entries.is_empty(), "a replay makes progress");
            // The outcomes of many transactions might not fit in memory.
            for entries in entries.chunks(if machine.kind() == Kind::Service { 1 } else { usize::MAX }) {
                if let Err(fault) = host_fault_as_error(machine.apply(entries, &rulings, source))? {
                    return Err(RunError::DiedAgain { to, fault });
                }
            }
        }

        if let Err(fault) = host_fault_as_error(machine.refresh_deadline())? {
            return Err(RunError::DiedAgain { to, fault });
        }
        if machine.applied().index == to && machine.chain() != chain {
            return Err(RunError::Diverged(to));
        }
        // If the snapshot is newer than the target, a later job restores it.
        Ok(Some(machine).filter(|machine| machine.applied().index == to))
    }
}

/// A peer's machine, and the state to which it is rebuilt.
///
/// # Invariants
/// - Between calls, a machine has the index and the hash chain of the target, unless an error has lost it.
/// - An unloaded runner has no machine.
/// - The image is neither before the latest snapshot nor after the target, so the log leads from it to the target.
pub struct Runner {
    /// `None` while the machine is dead or unloaded.
    machine: Option<Box<Machine>>,
    /// Whether the machine was dropped to save memory or has died, and can be rebuilt.
    is_unloaded: bool,
    /// The machine's last state.
    target: ReplayTarget,
    image: Option<Arc<Image>>,
    rebuild_count: u64,
}

impl Runner {
    /// Takes over a machine.
    #[must_use]
    pub fn new(machine: Machine) -> Self {
        let at = (machine.applied().index, machine.chain());
        Self {
            machine: Some(Box::new(machine)),
            is_unloaded: false,
            target: ReplayTarget { at, rulings: Vec::new() },
            image: None,
            rebuild_count: 0,
        }
    }

    /// The machine, or `None` if it is unloaded, or if it died and its log was replaced by a snapshot that has not been
    /// restored yet.
    #[must_use]
    pub fn machine(&self) -> Option<&Machine> {
        self.machine.as_deref()
    }

    /// Mutable access to the machine, for queries and snapshots.
    pub fn machine_mut(&mut self) -> Option<&mut Machine> {
        self.machine.as_deref_mut()
    }

    /// The last entry applied.
    #[must_use]
    pub fn applied(&self) -> Index {
        self.target.at.0
    }

    /// The last entry applied, and the hash chain there.
    #[must_use]
    pub fn at(&self) -> (Index, HashChain) {
        self.target.at
    }

    /// How often the machine was rebuilt from the snapshot and the log.
    #[must_use]
    pub fn rebuild_count(&self) -> u64 {
        self.rebuild_count
    }

    /// The state that a copy of this machine must reach.
    #[must_use]
    pub fn target(&self) -> &ReplayTarget {
        &self.target
    }

    /// The image from which the machine is rebuilt.
    #[must_use]
    pub fn image(&self) -> Option<&Arc<Image>> {
        self.image.as_ref()
    }

    /// Replaces the image by one of the current state, or by none if the backend cannot be copied. A dead machine keeps
    /// its image.
    pub fn renew_image(&mut self) {
        if let Some(machine) = &mut self.machine {
            let outdated = self.image.take().and_then(Arc::into_inner);
            self.image = machine.image(outdated).map(Arc::new);
        }
    }

    /// Replaces the machine by one from an image of the same state. Without such an image, it is left unloaded.
    pub fn revert_to_image(&mut self) {
        self.unload();
        if let Some(Ok(machine)) = self.image.as_deref().filter(|it| it.index() == self.applied()).map(Image::load) {
            self.machine = Some(Box::new(machine));
            self.is_unloaded = false;
        }
    }

    /// Frees the memory of the image. The machine is then rebuilt from the snapshot.
    pub fn drop_image(&mut self) {
        self.image = None;
    }

    /// Forgets the rulings on entries up to `at` and any earlier image, since a snapshot replaces that part of the log.
    pub fn snapshot_taken(&mut self, at: Index) {
        self.image.take_if(|image| image.index() < at);
        self.target.rulings.retain(|(on, _)| *on > at);
    }

    /// Applies entries until the component faults on one, or the batch [pauses](RunOutcome::paused_at). Ignores entries
    /// that do not follow the last applied one: they were sent before the machine died on an earlier entry.
    ///
    /// # Errors
    /// [`RunError`] if the machine is lost.
    pub fn apply<P: Rebuild>(&mut self, run: &Run, source: &mut P) -> Result<RunOutcome, RunError<P::Error>> {
        let outcome = self.try_apply(run, source)?;
        self.reload(source)?;
        Ok(outcome)
    }

    /// Like [`apply`](Self::apply), but leaves a dead machine [unloaded](Self::is_unloaded).
    ///
    /// # Errors
    /// [`RunError`] if the machine is lost.
    pub fn try_apply<P: Rebuild>(&mut self, run: &Run, source: &mut P) -> Result<RunOutcome, RunError<P::Error>> {
        let follows = run.entries.first().is_some_and(|first| first.index == self.applied().next());
        let Some(machine) = self.machine.as_deref_mut().filter(|_| follows) else { return Ok(RunOutcome::default()) };
        debug_assert_eq!((machine.applied().index, machine.chain()), self.target.at, "the machine is at its target");

        // Entries can be resubmitted with other rulings.
        let ReplayTarget { at: (applied, _), rulings } = &mut self.target;
        rulings.retain(|(on, _)| on <= applied);
        rulings.extend(run.rulings.rulings.iter().cloned());

        let mut applied = Vec::with_capacity(run.entries.len());
        let is_service = machine.kind() == Kind::Service;
        let result = if is_service {
            apply_transactions(machine, run, source, &mut applied)
        } else {
            apply_to_backend(machine, run, source, &mut applied)
        };

        let fault = host_fault_as_error(result)?.err();
        if let Some(last) = applied.last() {
            self.target.at = (last.position.index, last.chain);
        }
        if fault.is_some() && !is_service {
            self.unload();
        }
        let died = fault.map(|fault| ApplyFailure::of(&run.entries[applied.len()], run, fault));
        Ok(RunOutcome { applied, died })
    }

    /// Answers a query of a client, or of an administrator, from the current state. If the backend faults, the machine
    /// is rebuilt.
    ///
    /// # Errors
    /// [`RunError::Query`] if this node lacks the resources for the query; the machine is unchanged. After any other
    /// error the machine is lost.
    pub fn query<P: Rebuild>(
        &mut self,
        client: Option<&str>,
        request: &[u8],
        source: &mut P,
    ) -> Result<Option<Result<BackendAnswer, BackendFault>>, RunError<P::Error>> {
        self.query_by(|machine| machine.query_as(client, request), source)
    }

    /// Like [`query`](Self::query), but `ask` calls the machine.
    ///
    /// # Errors
    /// See [`query`](Self::query).
    pub fn query_by<P: Rebuild>(
        &mut self,
        ask: impl FnOnce(&mut Machine) -> Result<BackendAnswer, Fault>,
        source: &mut P,
    ) -> Result<Option<Result<BackendAnswer, BackendFault>>, RunError<P::Error>> {
        let Some(machine) = self.machine.as_mut() else { return Ok(None) };
        let answer = ask(machine);
        if answer.is_err() {
            self.rebuild(source)?;
        }
        match answer {
            Err(Fault::Host(message)) => Err(RunError::Query(message)),
            answer => host_fault_as_error(answer).map(Some),
        }
    }

    /// Rebuilds the machine as of an entry, where its hash chain must be `chain`.
    ///
    /// # Errors
    /// [`RunError`] if the machine is lost.
    pub fn rewind<P: Rebuild>(
        &mut self,
        (to, chain): (Index, HashChain),
        source: &mut P,
    ) -> Result<(), RunError<P::Error>> {
        // Drop the old machine first, because two states might not fit in memory.
        self.machine = None;
        self.is_unloaded = false;
        self.target.at = (to, chain);
        self.image.take_if(|image| image.index() > to);

        let first = if let Some(Ok(machine)) = self.image.as_deref().map(Image::load) {
            machine
        } else {
            self.rebuild_count += 1;
            source.begin()?
        };
        self.machine = self.target.advance(first, source)?.map(Box::new);
        Ok(())
    }

    /// Drops a machine that is idle or dead. It must be reloaded before it is used again.
    pub fn unload(&mut self) {
        self.is_unloaded |= self.machine.take().is_some();
    }

    /// Whether the machine was dropped by [`Self::unload`], or has died, and can be rebuilt.
    #[must_use]
    pub fn is_unloaded(&self) -> bool {
        self.is_unloaded
    }

    /// Rebuilds an unloaded machine.
    ///
    /// # Errors
    /// [`RunError`] if the machine is lost.
    pub fn reload<P: Rebuild>(&mut self, source: &mut P) -> Result<(), RunError<P::Error>> {
        debug_assert!(!self.is_unloaded || self.machine.is_none(), "an unloaded runner has no machine");
        if self.is_unloaded { self.rebuild(source) } else { Ok(()) }
    }

    /// Rebuilds the machine in its current state, after a fault outside an entry or a query.
    ///
    /// # Errors
    /// [`RunError`] if the machine is lost.
    pub fn rebuild<P: Rebuild>(&mut self, source: &mut P) -> Result<(), RunError<P::Error>> {
        self.rewind(self.target.at, source)
    }
}

/// Applies a run up to the entry that kills the backend, and appends the outcomes.
fn apply_to_backend(
    machine: &mut Machine,
    run: &Run,
    components: &mut dyn ComponentSource,
    applied: &mut Vec<Applied>,
) -> Result<(), Fault> {
    machine.apply_into(&run.entries, &run.rulings, components, applied)?;

    let refreshed = machine.refresh_deadline();
    if refreshed.is_err() {
        // The last entry has left a state in which the backend cannot name its deadline.
        applied.pop();
    }
    refreshed
}

/// Applies a run until the service faults or has done enough work, and appends the outcomes.
fn apply_transactions(
    machine: &mut Machine,
    run: &Run,
    components: &mut dyn ComponentSource,
    applied: &mut Vec<Applied>,
) -> Result<(), Fault> {
    let _batch = if run.entries.len() > 1 { machine.service().and_then(Service::begin_batch) } else { None };
    let work_of = |machine: &Machine| machine.service().map_or(0, Service::work);
    let work_before = work_of(machine);

    for entry in &run.entries {
        machine.apply_transaction(entry, &run.rulings, components, applied)?;
        // An upgrade resets the count, and might have changed everything.
        if matches!(entry.payload, Payload::Upgrade(_)) || work_of(machine) - work_before >= Machine::MAX_BATCH_WORK {
            break;
        }
    }
    Ok(())
}

/// Separates the faults of a backend from those of this node, which are errors.
fn host_fault_as_error<T, E>(result: Result<T, Fault>) -> Result<Result<T, BackendFault>, RunError<E>> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(Fault::Guest { kind, message }) => Ok(Err(BackendFault { kind, message })),
        Err(Fault::Host(message)) => Err(RunError::Host(message)),
    }
}
