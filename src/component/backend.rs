//! The interface of backends: state machines that keep their own state. `wasm` implements it for components, and tests
//! implement it in native code.

use std::any::Any;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::component::{
    BackendAnswer, BackendCommand, BackendOutcome, Budget, ChunkReader, ChunkSink, Event, Fault, Key, Moment, Origin,
    Seed, SnapshotError, StartError, StateReader, Stream, copy_state,
};
use crate::feature_level::FeatureLevel;
use crate::protocol::GuestFault;
use crate::settings::Budgets;

/// The memory of an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryUse {
    /// The size of its memory, in bytes. It never shrinks.
    pub used_bytes: u64,
    /// The configured budget, in bytes.
    pub budget_bytes: u64,
}

/// A hash of all that a guest can see of its own state: its memory, its globals and its handles.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StateHash(pub u128);

/// Why a backend without images has no exact snapshots.
const NO_IMAGES: &str = "the instances of this component cannot be copied";

/// A running instance of a user's state machine. After a [`Fault`] it is dead: drop it.
///
/// Its behaviour must depend only on its state and the arguments of each call.
pub trait Backend: Send {
    /// Identifies the format of this backend's state.
    ///
    /// # Errors
    /// [`Fault`] when the call did not return.
    fn version(&mut self) -> Result<String, Fault>;

    /// Sets the budget of later calls of [`apply`](Self::apply) and [`expire_session`](Self::expire_session). Backends
    /// without metering ignore it.
    fn set_budget(&mut self, _budget: Budget) {}

    /// Replaces the configured budgets from the next call on. Backends without metering ignore it.
    fn set_budgets(&mut self, _budgets: Budgets) {}

    /// The memory of the instance. `None` for backends without metering.
    fn memory(&self) -> Option<MemoryUse> {
        None
    }

    /// Copies the instance between two calls. Returns `None` if it cannot be copied, or the system has no memory for it.
    /// `outdated` is an earlier image of any backend, whose memory can be reused.
    fn image(&mut self, _outdated: Option<Box<dyn BackendImage>>) -> Option<Box<dyn BackendImage>> {
        None
    }

    /// Takes the state of an image, which is quicker than [loading](BackendImage::load) that into a new instance. Returns
    /// false if it cannot, and must then be dropped.
    fn overwrite(&mut self, _image: &dyn BackendImage) -> bool {
        false
    }

    /// Hashes the instance between two calls. Returns `None` if it cannot be copied.
    fn state_hash(&mut self) -> Option<StateHash> {
        None
    }

    /// Like [`BackendImage::write`], but needs no memory for a copy.
    ///
    /// # Errors
    /// If the instance cannot be copied, or the sink fails.
    fn write_image(&mut self, _sink: ChunkSink<'_>) -> Result<(), String> {
        Err(NO_IMAGES.to_owned())
    }

    /// Whether the instance has drawn random numbers outside of queries, from which it might have seeded a generator.
    fn has_drawn_random(&self) -> bool {
        false
    }

    /// Keeps later calls out of logs and statistics, because no client has made them.
    fn mute(&mut self) {}

    /// Whether it can have deadlines at all.
    fn has_timers(&self) -> bool {
        false
    }

    /// The time, in milliseconds since the Unix epoch, at which [`advance_time`](Self::advance_time) is due. It changes
    /// only with an entry. `None` if nothing depends on time.
    fn next_deadline_ms(&self) -> Option<u64> {
        None
    }

    /// Brings the [deadline](Self::next_deadline_ms) up to date. A backend may put that off while it replays commands.
    ///
    /// # Errors
    /// [`Fault`] when the call did not return.
    fn refresh_deadline(&mut self, _at: Moment) -> Result<(), Fault> {
        Ok(())
    }

    /// Runs the work that is due at the time of this entry, and returns the changed keys.
    ///
    /// # Errors
    /// [`Fault`] when the call did not return.
    fn advance_time(&mut self, _at: Moment) -> Result<Vec<Key>, Fault> {
        Ok(Vec::new())
    }

    /// Sets the cluster's feature level, which can affect what a backend observes. An instance starts or is restored at
    /// the first level, and receives the actual level before its next entry or query.
    fn set_level(&mut self, _level: FeatureLevel) {}

    /// Sets the seed from which later entries draw random numbers.
    fn set_seed(&mut self, _seed: Option<Seed>) {}

    /// Applies committed commands in order, with one outcome for each. A guest gets one of them per call.
    ///
    /// # Errors
    /// [`Fault`] when the call did not return, or returned the wrong number of outcomes.
    fn apply(&mut self, commands: &[BackendCommand]) -> Result<Vec<BackendOutcome>, Fault>;

    /// Applies one committed command.
    ///
    /// # Errors
    /// See [`apply`](Self::apply).
    fn apply_command(&mut self, command: &BackendCommand) -> Result<BackendOutcome, Fault> {
        let [outcome] = self.apply(std::slice::from_ref(command))?.try_into().map_err(|outcomes: Vec<_>| {
            let message = format!("{} outcomes for 1 commands", outcomes.len());
            Fault::Guest { kind: GuestFault::BrokenContract, message }
        })?;
        Ok(outcome)
    }

    /// Answers a query reproducibly: it draws random numbers from [`Seed::FIXED`]. `at` is the last applied entry.
    ///
    /// # Errors
    /// [`Fault`] when the call did not return.
    fn query(&mut self, at: Moment, request: &[u8]) -> Result<BackendAnswer, Fault>;

    /// Like [`query`](Self::query), for the client with this name, or for an administrator. It draws fresh random
    /// numbers.
    ///
    /// # Errors
    /// [`Fault`] when the call did not return.
    fn query_as(&mut self, at: Moment, _client: Option<&str>, request: &[u8]) -> Result<BackendAnswer, Fault> {
        self.query(at, request)
    }

    /// Like [`query`](Self::query), with the same fixed random numbers, for the client with this name.
    ///
    /// # Errors
    /// [`Fault`] when the call did not return.
    fn query_repeatably(&mut self, at: Moment, _client: Option<&str>, request: &[u8]) -> Result<BackendAnswer, Fault> {
        self.query(at, request)
    }

    /// Whether its commands need their [caller](BackendCommand::caller).
    fn reads_caller(&self) -> bool {
        false
    }

    /// The streams that it emits into. They never change.
    fn streams(&self) -> &[Stream] {
        &[]
    }

    /// Whether it can emit at all. Earlier versions of zraft run a backend that cannot, whatever streams it declares.
    fn may_emit(&self) -> bool {
        !self.streams().is_empty()
    }

    /// Removes and returns the events that the entry with this index has emitted. The machine asks for each entry in
    /// order, after the calls for it.
    fn take_events(&mut self, _index: u64) -> Vec<Event> {
        Vec::new()
    }

    /// Ends a session: removes its ephemeral data and returns the changed keys.
    ///
    /// # Errors
    /// [`Fault`] when the call did not return.
    fn expire_session(&mut self, at: Moment, session: u64) -> Result<Vec<Key>, Fault>;

    /// Starts reading the whole state. `at` is the last applied entry; `budget` applies to each call.
    ///
    /// # Errors
    /// [`Fault`] when the call did not return.
    fn read_state(&mut self, at: Moment, budget: Budget) -> Result<Box<dyn StateReader + '_>, Fault>;

    /// Writes the whole state to `sink`, in chunks of at most `max_chunk_bytes`. `at` is the last applied entry.
    ///
    /// # Errors
    /// [`SnapshotError::Fault`] when a call did not return; [`SnapshotError::Sink`] when the sink refused a chunk,
    /// after which the instance is still usable.
    fn snapshot(
        &mut self,
        at: Moment,
        max_chunk_bytes: u32,
        sink: &mut dyn FnMut(Bytes) -> Result<(), String>,
    ) -> Result<(), SnapshotError> {
        copy_state(self.read_state(at, Budget::Configured)?, max_chunk_bytes, sink)
    }
}

/// A plain copy of an instance.
pub trait BackendImage: Any + Send + Sync {
    /// Creates an instance that continues exactly like the original.
    ///
    /// # Errors
    /// [`Fault::Host`] if this node has no room for it.
    fn load(&self) -> Result<Box<dyn Backend>, Fault>;

    /// Encodes the image for an exact snapshot, which [`BackendFactory::load_image`] reads.
    ///
    /// # Errors
    /// If the sink fails.
    fn write(&self, _sink: ChunkSink<'_>) -> Result<(), String> {
        Err(NO_IMAGES.to_owned())
    }
}

/// Creates instances of one backend.
pub trait BackendFactory: Send + Sync {
    /// Creates an instance with an empty state.
    ///
    /// # Errors
    /// [`StartError`] when the backend refuses the config or dies.
    fn init(&self, at: Moment, config: &[u8]) -> Result<Box<dyn Backend>, StartError>;

    /// Restores an instance from a snapshot. `chunks` returns `None` after the last one.
    ///
    /// # Errors
    /// [`StartError`] when the backend refuses the snapshot or dies, or the source fails.
    fn restore(
        &self,
        at: Moment,
        origin: &Origin,
        chunks: &mut dyn FnMut() -> Result<Option<Bytes>, String>,
    ) -> Result<Box<dyn Backend>, StartError>;

    /// Creates an instance from an encoded [image](BackendImage::write) of this component, in any cluster. None of its
    /// functions is called, and its budgets do not matter.
    ///
    /// # Errors
    /// [`StartError::Source`] if the image is damaged, or [`Fault::Host`] if this node has no room for it.
    fn load_image(&self, _reader: &mut ChunkReader<'_>) -> Result<Box<dyn Backend>, StartError> {
        Err(StartError::Source(NO_IMAGES.to_owned()))
    }
}
