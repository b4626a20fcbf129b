//! Makes machines on another thread than that of the peer's jobs, which go on meanwhile: those of large states, because it
//! takes seconds (`machine/large_state.rs`), and spare query machines, because nobody waits for them.

use crate::machine::{Machine, ReplayTarget, Run, RunError, RunOutcome, Runner};
use crate::node::workers::rebuild::{RebuildError, RebuildSource};
use crate::raft::SnapshotMeta;

/// A machine to be made.
pub(in crate::node::workers) enum BuildTask {
    /// The main machine, which has died. If one of several entries has killed it, those are applied one by one.
    Main { runner: Runner, suspects: Option<Run>, source: RebuildSource },
    /// The query machine, with the state of the main machine at `target`. `machine` is what an earlier task has made.
    Query { number: u64, machine: Option<Box<Machine>>, target: ReplayTarget, source: RebuildSource },
    /// The query machine, with the state of the snapshot with which the peer starts.
    FirstQuery { number: u64, snapshot: SnapshotMeta, source: RebuildSource, large_bytes: u64 },
    /// A spare query machine, with the state of the main machine at `target`.
    Spare { number: u64, target: ReplayTarget, source: RebuildSource },
}

/// What came of a [`BuildTask`], or why there is no machine.
pub(in crate::node) enum Built {
    /// The main machine, and what has become of the suspects.
    Main(Result<(Runner, Option<(Run, RunOutcome)>), String>),
    /// The query machine. None if another snapshot has replaced the log, or if none is needed yet.
    Query { number: u64, result: Result<Option<Box<Machine>>, String> },
    /// A spare query machine, if it could be made. If not, the next long query leads to another attempt.
    Spare { number: u64, copy: Option<Runner> },
}

impl BuildTask {
    /// Makes the machine. Takes as long as restoring its state.
    pub(in crate::node::workers) fn run(self) -> Built {
        let reason = |error: RunError<RebuildError>| error.to_string();
        match self {
            Self::Main { mut runner, suspects, mut source } => {
                let result = match suspects {
                    Some(run) => runner.find_fatal(&run, &mut source).map(|outcome| Some((run, outcome))),
                    None => runner.reload(&mut source).map(|()| None),
                };
                Built::Main(result.map(|found| (runner, found)).map_err(reason))
            }
            Self::Query { number, machine, target, mut source } => {
                let result = match machine {
                    Some(machine) => target.advance(*machine, &mut source),
                    None => target.replay(&mut source),
                };
                Built::Query { number, result: result.map(|machine| machine.map(Box::new)).map_err(reason) }
            }
            Self::FirstQuery { number, snapshot, source, large_bytes } => {
                let machine = source.restore_first_query_machine(&snapshot, large_bytes);
                Built::Query { number, result: Ok(machine.map(Box::new)) }
            }
            Self::Spare { number, target, mut source } => {
                let copy = Runner::replayed(target, &mut source);
                let copy = copy.inspect_err(|error| tracing::debug!(%error, "a spare query machine cannot be made"));
                Built::Spare { number, copy: copy.ok() }
            }
        }
    }
}
