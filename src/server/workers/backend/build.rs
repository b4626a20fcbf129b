//! Builds machines on another thread while the peer's jobs continue.

use crate::machine::{HostPart, Kind, Machine, ReplayTarget, Run, RunOutcome, Runner};
use crate::raft::SnapshotMeta;
use crate::server::workers::backend::reproducibility::audit::Finding;
use crate::server::workers::backup::BackupCheck;
use crate::server::workers::rebuild::{HostError, RebuildSource};

/// A machine to build.
pub(in crate::server::workers) enum BuildTask {
    /// The main machine, which has died. If one of several entries killed it, they are applied one by one.
    Main { runner: Runner, suspects: Option<Run>, source: RebuildSource },
    /// A query machine with the state at `target`. `machine` is the result of an earlier task, and only has to catch
    /// up.
    Query { number: u64, machine: Option<Box<Machine>>, target: ReplayTarget, source: RebuildSource },
    /// A temporary machine that shows whether a backup can be restored.
    Backup { check: Box<BackupCheck>, restore_count: u64 },
}

/// The result of a [`BuildTask`].
pub(crate) enum Built {
    Main(Result<Rebuilt, HostError>),
    /// `None` if a snapshot has replaced the log.
    Query {
        number: u64,
        result: Result<Option<Box<Machine>>, BuildFailure>,
    },
    Backup {
        finding: Option<Finding>,
        restore_count: u64,
    },
}

/// Why there is no query machine.
#[derive(Debug)]
pub(crate) enum BuildFailure {
    Found(Finding),
    Other(String),
}

impl BuildFailure {
    pub(super) fn of(error: &HostError, source: &RebuildSource) -> Self {
        if error.is_wrong_replay() {
            Self::Found(Finding::WrongReplay(source.snapshot_index()))
        } else {
            Self::Other(error.to_string())
        }
    }
}

/// The main machine, and the outcome of the suspected entries.
pub(crate) struct Rebuilt {
    pub(super) runner: Runner,
    pub(super) suspects: Option<(Run, RunOutcome)>,
}

/// Builds a query machine while the main machine is restored at startup, so that the first query does not wait for two
/// restores in a row. The host is busy then, so the event loop starts this task. It does so only if the peer will serve
/// reads, because the copy doubles the memory.
pub(crate) struct FirstQueryMachine(pub(in crate::server::workers) BuildTask);

impl FirstQueryMachine {
    /// The host numbers its own query machines from 1.
    pub(super) const NUMBER: u64 = 0;

    /// `None` unless the snapshot is a backend's and has at least `large_bytes`. If it cannot be read, the main machine
    /// reports why.
    pub(super) fn of_large_snapshot(source: &RebuildSource, meta: &SnapshotMeta, large_bytes: u64) -> Option<Self> {
        let snapshots = source.store.snapshots();
        snapshots.file_bytes(source.incarnation, meta.position).ok()?.filter(|bytes| *bytes >= large_bytes)?;
        let header = snapshots.open(source.incarnation, meta.position).ok()?.header().clone();
        HostPart::decode(&header.host).ok().filter(|host| host.kind() == Kind::Backend)?;
        let mut source = source.clone();
        source.set_snapshot(Some(meta.clone()));
        let target = ReplayTarget::of_snapshot(meta.position.index, header.chain);
        Some(Self(BuildTask::Query { number: Self::NUMBER, machine: None, target, source }))
    }
}

impl BuildTask {
    /// Takes as long as restoring the state.
    pub(in crate::server::workers) fn run(self) -> Built {
        match self {
            Self::Main { mut runner, suspects, mut source } => {
                let result = match suspects {
                    Some(run) => runner.find_fatal(&run, &mut source).map(|outcome| Some((run, outcome))),
                    None => runner.reload(&mut source).map(|()| None),
                };
                Built::Main(result.map(|suspects| Rebuilt { runner, suspects }))
            }
            Self::Query { number, machine, target, mut source } => {
                let built = source.memory.clone().bounded(|| match machine {
                    Some(machine) => target.advance(*machine, &mut source),
                    None => target.replay(&mut source),
                });
                let result = match built {
                    Ok(Ok(machine)) => Ok(machine.map(Box::new)),
                    Ok(Err(error)) => Err(BuildFailure::of(&error, &source)),
                    Err(shortage) => Err(BuildFailure::Other(shortage.to_string())),
                };
                Built::Query { number, result }
            }
            Self::Backup { check, restore_count } => Built::Backup { finding: check.run(), restore_count },
        }
    }
}
