//! Tries an upgrade or a hand-over on a copy of a backend's state, before it is proposed.
//!
//! The old build writes the state, and the new one takes it over. The new build then writes a snapshot of its own, and
//! must be able to restore that. Comparing the two snapshots shows what is lost ([`losses`]). In a hand-over, both builds
//! are the same.
//!
//! A trial has a thread of low priority, and one instance at a time. It has no effect on its cluster.

mod losses;
pub(crate) mod order;

use std::sync::Arc;

use bytes::Bytes;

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
use crate::store::Snapshots;
use crate::util::text::shorten;
use order::{Build, Trial, TrialError, TrialOrder};

/// Maximum size of a component's reason for a refusal, in bytes.
const MAX_REASON_BYTES: usize = 1024;

impl BackendHost {
    pub(crate) fn begin_trial(&mut self, common: &mut Common, order: TrialOrder) {
        let writer_bytes = self.snapshots.writing_bytes(common.memory_bytes());
        // Besides the writer, a trial needs an image or the new instance. Queries can get another copy afterwards.
        if common.source.memory.check_new(writer_bytes + common.memory_bytes(), Ceiling::Build).is_err() {
            self.drop_query_machines(common);
        }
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
            tracing::error!(%error, "this node cannot start a thread for a trial");
        }
    }
}

fn run(order: &TrialOrder, from: MachineSource, source: &mut RebuildSource) -> Result<Trial, TrialError> {
    // A restored machine can take more memory than the one that will run the upgrade.
    let budget = if matches!(from, MachineSource::Image(..)) { Budget::Configured } else { Budget::Relaxed };
    let replaced = || TrialError::NotRun("a snapshot replaced the log while the state was copied".to_owned());
    let mut machine = from.build(source)?.ok_or_else(replaced)?;
    machine.mute();

    let (component, migration) = match &order.build {
        Build::Own => (machine.component(), None),
        Build::Other { component, .. } if *component == machine.component() => return Ok(Trial::needless()),
        Build::Other { component, migration } => (*component, Some(migration.clone())),
    };
    let Factory::Backend(factory) = source.factory(component, machine.settings().base.budgets)? else {
        return Ok(Trial::needless());
    };
    let build = NewBuild { factory, at: machine.moment(), migration, is_abandoned: &|| order.reply.is_closed() };
    try_build(machine, budget, &build, &source.store.snapshots())
}

/// Tries a hand-over on a machine that is no longer needed. `factory` is that of its own component.
pub(crate) fn try_hand_over(machine: Machine, factory: &Factory, snapshots: &Snapshots) -> Result<Trial, TrialError> {
    let Factory::Backend(factory) = factory.clone() else { return Ok(Trial::needless()) };
    let build = NewBuild { factory, at: machine.moment(), migration: None, is_abandoned: &|| false };
    try_build(machine, Budget::Relaxed, &build, snapshots)
}

/// Has a build take over the state that a machine writes within `budget`. Large states are spooled beside the `snapshots`.
fn try_build(
    mut machine: Machine,
    budget: Budget,
    build: &NewBuild<'_>,
    snapshots: &Snapshots,
) -> Result<Trial, TrialError> {
    let mut old = State { spool: Spool::new(snapshots), origin: machine.origin(build.migration.clone()) };
    machine.write_for_upgrade(budget, &mut |chunk| old.spool.push(&chunk)).map_err(of_writing)?;
    let level = machine.level();
    drop(machine);

    let mut backend = build.restore(&old.origin, &mut old.spool.chunks()?)?.map_err(TrialError::Refused)?;
    backend.set_level(level);
    let memory_bytes = backend.memory().map_or(0, |memory| memory.used_bytes);
    let version = backend.version().map_err(of_fault)?;
    let mut new =
        State { spool: Spool::new(snapshots), origin: Origin { version, migration: None, ..old.origin.clone() } };
    let written = backend.snapshot(build.at, Machine::MAX_CHUNK_BYTES, &mut |chunk| new.spool.push(&chunk));
    drop(backend);

    let own_snapshot = match written.map_err(of_writing) {
        Ok(()) => build.restore(&new.origin, &mut new.spool.chunks()?)?.map(drop),
        Err(TrialError::Refused(refusal)) => Err(refusal),
        Err(error) => return Err(error),
    };
    own_snapshot.map_err(|refusal| TrialError::Refused(spoils_snapshots(&refusal)))?;
    Ok(Trial { findings: losses::find(build, &mut old, &mut new)?, memory_bytes })
}

/// A state that a build has written.
struct State {
    spool: Spool,
    origin: Origin,
}

struct NewBuild<'a> {
    factory: Arc<dyn BackendFactory>,
    at: Moment,
    /// `None` in a hand-over.
    migration: Option<Bytes>,
    is_abandoned: &'a dyn Fn() -> bool,
}

impl NewBuild<'_> {
    /// Returns an instance with this state, or why the build does not take it.
    fn restore(
        &self,
        origin: &Origin,
        chunks: Chunks<'_>,
    ) -> Result<Result<Box<dyn Backend>, UpgradeRefusal>, TrialError> {
        let mut chunks = || if (self.is_abandoned)() { Err("its client has gone".to_owned()) } else { chunks() };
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
        "after taking it over, the new build cannot write and restore a snapshot of its own, so later upgrades \
         would fail: {reason}"
    ))
}
