//! Builds machines on another thread, so that commands or queries continue meanwhile.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::machine::{Image, Machine, ReplayTarget, RunError, Runner};
use crate::server::memory::Shortage;
use crate::server::workers::backend::serde_snapshots::audit::Finding;
use crate::server::workers::rebuild::{HostError, RebuildSource};

/// Where a copy of the main machine comes from.
pub(crate) enum MachineSource {
    /// An image, and the log after it.
    Image(Arc<Image>, ReplayTarget),
    /// The same, loaded into the memory of an outdated machine.
    ImageOver(Box<Machine>, Arc<Image>, ReplayTarget),
    /// The snapshot, and the log after it.
    Log(ReplayTarget),
    /// A machine that has fallen behind, and the log after it.
    Behind(Box<Machine>, ReplayTarget),
}

/// A machine to build.
pub(in crate::server::workers) enum BuildTask {
    /// The main machine, which has died.
    Main { runner: Runner, source: RebuildSource },
    /// A query machine.
    Query { number: u64, from: MachineSource, source: RebuildSource, ordered_at: Instant },
}

/// The result of a [`BuildTask`].
pub(crate) enum Built {
    Main(Result<Runner, HostError>),
    Query(BuiltQueryMachine),
}

pub(crate) struct BuiltQueryMachine {
    pub(super) number: u64,
    /// `None` if a snapshot has replaced the log.
    pub(super) result: Result<Option<Box<Machine>>, BuildFailure>,
    /// The wall time, including that of its image.
    pub(super) took: Duration,
}

/// Why there is no query machine.
#[derive(Debug)]
pub(crate) enum BuildFailure {
    Found(Finding),
    NoRoom(Shortage),
    Other(String),
}

impl MachineSource {
    /// Returns `None` if a snapshot has replaced the log.
    pub(in crate::server::workers) fn build(self, source: &mut RebuildSource) -> Result<Option<Machine>, HostError> {
        // Each arm drops its image before the replay, so that the next image can reuse that memory.
        let (machine, target) = match self {
            Self::Image(image, target) => (image.load(), target),
            Self::ImageOver(outdated, image, target) => (image.load_over(*outdated), target),
            Self::Behind(machine, target) => (Ok(*machine), target),
            Self::Log(target) => return target.replay(source),
        };
        target.advance(machine.map_err(|fault| RunError::Host(fault.to_string()))?, source)
    }
}

impl BuildTask {
    /// Without an image, it takes as long as restoring the state and replaying the log.
    pub(in crate::server::workers) fn run(self) -> Built {
        match self {
            Self::Main { mut runner, mut source } => Built::Main(runner.reload(&mut source).map(|()| runner)),
            Self::Query { number, from, mut source, ordered_at } => {
                let result = match source.memory.clone().bounded(|| from.build(&mut source)) {
                    Ok(Ok(machine)) => Ok(machine.map(Box::new)),
                    Ok(Err(error)) if error.is_wrong_replay() => {
                        Err(BuildFailure::Found(Finding::WrongReplay(source.snapshot_index())))
                    }
                    Ok(Err(error)) => Err(BuildFailure::Other(error.to_string())),
                    Err(shortage) => Err(BuildFailure::NoRoom(shortage)),
                };
                Built::Query(BuiltQueryMachine { number, result, took: ordered_at.elapsed() })
            }
        }
    }
}
