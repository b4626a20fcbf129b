//! Tries the upgrade of a backend on a copy of its state, before the upgrade is proposed.
//!
//! The old build writes the state, and the new one takes it over. The new build then writes a snapshot of its own, and
//! must be able to restore that. Comparing the two snapshots shows what the upgrade loses ([`losses`]).
//!
//! A trial has a thread of low priority, and one instance at a time. It has no effect on its cluster.

mod losses;
pub(crate) mod order;

use std::sync::Arc;

use crate::machine::{
    Backend, BackendFactory, Budget, Chunks, ComponentSource as _, Factory, Fault, Machine, Moment, Origin,
    SnapshotError, StartError,
};
use crate::protocol::{BackendFault, UpgradeRefusal};
use crate::server::memory::Ceiling;
use crate::server::workers::backend::build::MachineSource;
use crate::server::workers::backend::host::BackendHost;
use crate::server::workers::backend::spool::Spool;
use crate::server::workers::common::Common;
use crate::server::workers::priority::spawn_background;
use crate::server::workers::rebuild::RebuildSource;
use crate::util::text::shorten;
use order::{Findings, TrialError, TrialOrder};

/// Maximum size of a component's reason for a refusal, in bytes.
const MAX_REASON_BYTES: usize = 1024;

impl BackendHost {
    pub(crate) fn begin_trial(&mut self, common: &mut Common, order: TrialOrder) {
        let writer_bytes = self.snapshots.writing_bytes(common.memory_bytes());
        if let Err(shortage) = common.source.memory.check_new(writer_bytes, Ceiling::Build) {
            return order.finish(Err(shortage.into()));
        }
        let Some(from) = self.images.source(common) else { return };

        // With a meter of its own, so that the peer's logs and statistics show only the component that serves.
        let mut source = RebuildSource { meter: Arc::default(), ..common.source.in_background() };
        let spawned = spawn_background("zraft-trial", move || {
            let result = source.memory.clone().bounded(|| run(&order, from, &mut source));
            drop(source);
            order.finish(result.unwrap_or_else(|shortage| Err(shortage.into())));
        });
        if let Err(error) = spawned {
            tracing::error!(%error, "this node cannot start a thread for the trial of an upgrade");
        }
    }
}

fn run(order: &TrialOrder, from: MachineSource, source: &mut RebuildSource) -> Result<Findings, TrialError> {
    // A restored machine can take more memory than the one that will run the upgrade.
    let budget = if matches!(from, MachineSource::Image(..)) { Budget::Configured } else { Budget::Relaxed };
    let replaced = || TrialError::NotRun("a snapshot replaced the log while the state was copied".to_owned());
    let mut machine = from.build(source)?.ok_or_else(replaced)?;
    machine.mute();
    let factory = match source.factory(order.component, machine.settings().base.budgets)? {
        Factory::Backend(factory) if machine.component() != order.component => factory,
        _ => return Ok(Findings::Needless),
    };

    let build = NewBuild { factory, at: machine.moment(), order };
    let mut old = State { spool: Spool::new(source), origin: machine.origin(Some(order.migration.clone())) };
    machine.write_for_upgrade(budget, &mut |chunk| old.spool.push(&chunk)).map_err(of_writing)?;
    let level = machine.level();
    drop(machine);

    let mut backend = build.restore(&old.origin, &mut old.spool.chunks()?)?.map_err(TrialError::Refused)?;
    backend.set_level(level);
    let version = backend.version().map_err(of_fault)?;
    let mut new =
        State { spool: Spool::new(source), origin: Origin { version, migration: None, ..old.origin.clone() } };
    let written = backend.snapshot(build.at, Machine::MAX_CHUNK_BYTES, &mut |chunk| new.spool.push(&chunk));
    drop(backend);

    let own_snapshot = match written.map_err(of_writing) {
        Ok(()) => build.restore(&new.origin, &mut new.spool.chunks()?)?.map(drop),
        Err(TrialError::Refused(refusal)) => Err(refusal),
        Err(error) => return Err(error),
    };
    own_snapshot.map_err(|refusal| TrialError::Refused(spoils_snapshots(&refusal)))?;
    losses::find(&build, &mut old, &mut new)
}

/// A state that a build has written.
struct State {
    spool: Spool,
    origin: Origin,
}

struct NewBuild<'a> {
    factory: Arc<dyn BackendFactory>,
    at: Moment,
    order: &'a TrialOrder,
}

impl NewBuild<'_> {
    /// Returns an instance with this state, or why the build does not take it.
    fn restore(
        &self,
        origin: &Origin,
        chunks: Chunks<'_>,
    ) -> Result<Result<Box<dyn Backend>, UpgradeRefusal>, TrialError> {
        let mut chunks = || if self.order.reply.is_closed() { Err("its client has gone".to_owned()) } else { chunks() };
        match self.factory.restore(self.at, origin, &mut chunks) {
            Ok(backend) => Ok(Ok(backend)),
            Err(StartError::Refused(reason)) => {
                Ok(Err(UpgradeRefusal::Refused(shorten(&reason, MAX_REASON_BYTES).to_owned())))
            }
            Err(StartError::Fault(Fault::Guest { kind, message })) => {
                Ok(Err(UpgradeRefusal::Fault(BackendFault { kind, message })))
            }
            Err(error) => Err(error.into()),
        }
    }
}

fn of_writing(error: SnapshotError) -> TrialError {
    match error {
        SnapshotError::Fault(fault) => of_fault(fault),
        SnapshotError::Sink(reason) => TrialError::NotRun(reason),
    }
}

fn of_fault(fault: Fault) -> TrialError {
    match fault {
        Fault::Guest { kind, message } => TrialError::Refused(UpgradeRefusal::Fault(BackendFault { kind, message })),
        Fault::Host(reason) => TrialError::NotRun(reason),
    }
}

fn spoils_snapshots(refusal: &UpgradeRefusal) -> UpgradeRefusal {
    let reason = match refusal {
        UpgradeRefusal::Refused(reason) => reason.clone(),
        UpgradeRefusal::Fault(fault) => fault.to_string(),
        other => other.to_string(),
    };
    UpgradeRefusal::Refused(format!(
        "after taking it over, the new build cannot write and restore a snapshot of its own, so restarts and backups \
         would fail: {reason}"
    ))
}
