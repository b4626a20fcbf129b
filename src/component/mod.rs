//! What the replicated machine exchanges with a component of either kind, and the interface of backends.

mod backend;
mod read_set;

pub use backend::{
    Backend, BackendAnswer, BackendCommand, BackendFactory, BackendOutcome, BackendReply, BackendSource, Budget,
    Caller, Fault, Key, MemoryUse, Moment, NoOtherBackends, Origin, SnapshotError, StartError, StateReader, StateUsage,
    StateView, ViewAnswer,
};
pub use read_set::ReadSet;
