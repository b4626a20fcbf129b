//! Tries whether a backend's snapshots reproduce it, before one of them replaces the log.
//!
//! A fresh machine replays the log. On the way it writes throw-away snapshots, and a copy that is restored from each
//! applies the following entries too. All must reach the same hash chains. At the end, the machine and a last copy repeat
//! [samples](super::behavior) of earlier calls, which shows lost state that no later entry has used.

use crate::machine::{Budget, Fault, GuestFault, Machine, Rebuild as _, ReplayTarget, Rulings, Sample, SampleKind};
use crate::server::workers::backend::serde_snapshots::behavior::Behavior;
use crate::server::workers::backend::serde_snapshots::throwaway::ThrowawaySnapshot;
use crate::server::workers::rebuild::RebuildSource;
use crate::types::Index;

/// What is wrong with the snapshot at an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Finding {
    /// A throw-away snapshot led to other outcomes. The peer's files still lead to the right ones.
    LossySnapshot(Index),
    /// The peer's own snapshot and its log lead to other outcomes.
    WrongReplay(Index),
}

/// Why an audit has not passed.
#[derive(Debug)]
pub(in crate::server::workers) enum AuditFailure {
    Found(Finding),
    /// The backend dies if this call is repeated, which is no defect.
    FatalSample(Box<Sample>),
    /// Memory ran out, a file was unreadable, or a snapshot failed. Real snapshots report such errors.
    Inconclusive,
}

/// A replay up to `target`, with throw-away snapshots after the entries `copies_at`, which are in ascending order.
pub(in crate::server::workers) struct Audit {
    pub(in crate::server::workers) target: ReplayTarget,
    pub(in crate::server::workers) copies_at: Vec<Index>,
    pub(in crate::server::workers) samples: Vec<Sample>,
}

impl Audit {
    /// Returns the machine that has replayed the log, which owes nothing to the throw-away snapshots.
    pub(in crate::server::workers) fn run(&self, source: &mut RebuildSource) -> Result<Machine, AuditFailure> {
        match (self.replay(&self.copies_at, source), self.copies_at.first()) {
            // Even writing a snapshot can disturb a faulty backend, so only a plain replay can blame the peer's files.
            (Err(AuditFailure::Found(Finding::WrongReplay(_))), Some(first)) => {
                self.replay(&[], source)?;
                Err(AuditFailure::Found(Finding::LossySnapshot(*first)))
            }
            (result, _) => result,
        }
    }

    fn replay(&self, copies_at: &[Index], source: &mut RebuildSource) -> Result<Machine, AuditFailure> {
        let mut machine = source.begin().map_err(inconclusive)?;
        let wrong_replay = AuditFailure::Found(Finding::WrongReplay(machine.applied().index));
        let last = self.target.index();

        let mut finding = None;
        for &end in copies_at.iter().chain([&last]) {
            let at = machine.applied().index;
            let takes_copy = finding.is_none() && copies_at.contains(&at);
            let copy = takes_copy.then(|| copy_of(&mut machine, source)).transpose()?;

            if !self.advance(&mut machine, end, source)? {
                return Err(wrong_replay);
            }
            if let Some(mut copy) = copy {
                let has_survived = self.advance(&mut copy, end, source)?;
                finding = (!has_survived || copy.chain() != machine.chain()).then_some(Finding::LossySnapshot(at));
            }
        }

        if machine.chain() != self.target.chain() {
            return Err(wrong_replay);
        }
        finding.map_or(Ok(machine), |finding| Err(AuditFailure::Found(finding)))
    }

    /// Applies the log up to `end`. Returns false if the backend traps, which the main machine has not done.
    fn advance(&self, machine: &mut Machine, end: Index, source: &mut RebuildSource) -> Result<bool, AuditFailure> {
        // Fuel stays limited, since a wrong state can lead into an endless loop.
        let rulings = Rulings { budget: Budget::Relaxed, rulings: self.target.rulings().to_vec() };
        while machine.applied().index < end {
            let entries = source.entries(machine.applied().index.next(), end).map_err(inconclusive)?;
            for entries in entries.ok_or(AuditFailure::Inconclusive)?.chunks(Machine::MAX_BATCH_ENTRIES) {
                match machine.apply(entries, &rulings, source) {
                    Err(Fault::Guest { kind: GuestFault::Trap, .. }) => return Ok(false),
                    Ok(_) => {}
                    Err(_) => return Err(AuditFailure::Inconclusive),
                }
            }
        }
        Ok(true)
    }
}

/// Compares a throw-away machine with its copy. Only one of them exists at a time.
pub(super) fn repeat_samples(
    mut machine: Machine,
    samples: &[Sample],
    source: &RebuildSource,
) -> Result<(), AuditFailure> {
    if samples.is_empty() {
        return Ok(());
    }
    let at = machine.applied().index;

    // This creates again what the peer's own snapshot might have lost.
    let commands = samples.iter().filter(|sample| sample.kind != SampleKind::Query);
    check_survived(&Behavior::of(&mut machine, commands))?;

    let snapshot = ThrowawaySnapshot::of(&mut machine, source).map_err(inconclusive)?;
    let behavior = Behavior::of(&mut machine, samples);
    drop(machine);

    if behavior.differs_from(snapshot.restore(source).map_err(inconclusive)?) {
        return Err(AuditFailure::Found(Finding::LossySnapshot(at)));
    }
    check_survived(&behavior)
}

fn check_survived(behavior: &Behavior<'_>) -> Result<(), AuditFailure> {
    behavior.fatal.map_or(Ok(()), |sample| Err(AuditFailure::FatalSample(Box::new(sample.clone()))))
}

/// Restores a machine from a throw-away snapshot of another. After an error, that one might be dead.
fn copy_of(machine: &mut Machine, source: &RebuildSource) -> Result<Machine, AuditFailure> {
    ThrowawaySnapshot::of(machine, source).map_err(inconclusive)?.restore(source).map_err(inconclusive)
}

fn inconclusive(error: impl std::error::Error) -> AuditFailure {
    tracing::debug!(%error, "cannot try whether a backend's snapshots reproduce it");
    AuditFailure::Inconclusive
}
