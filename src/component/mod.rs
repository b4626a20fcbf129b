//! The types that the replicated machine exchanges with components, and the interface of backends.
//!
//! There are two kinds of component. A [`Backend`] keeps its own state. A service (`crate::service`) consists of
//! functions over a state that the host keeps.

mod backend;
mod call;
mod chunk_reader;
mod events;
mod read_set;
mod seed;
mod state_reader;

pub use backend::{Backend, BackendFactory, BackendImage, MemoryUse, StateHash};
pub use call::{
    BackendAnswer, BackendCommand, BackendOutcome, BackendReply, Budget, Caller, CallerKind, Fault, Key, Moment,
    Origin, StartError,
};
pub use chunk_reader::{ChunkReader, ChunkSink, Chunks};
pub use events::{Event, Stream};
pub use read_set::ReadSet;
pub use seed::Seed;
pub(crate) use state_reader::copy_state;
pub use state_reader::{SnapshotError, StateReader};
