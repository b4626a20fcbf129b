//! The component's exports for a [`Backend`], used by [`export!`](crate::export!). Not part of the API.

use std::any::Any;
use std::cell::RefCell;
use std::marker::PhantomData;

use crate::backend::Restore;
use crate::bindings::machine::exports::zraft::backend::machine;
use crate::{Apply, Backend, Origin, Query, calls};

thread_local! {
    /// The backend of this component. Boxed as `Any`, because a static cannot be generic.
    static STATE: RefCell<Option<Box<dyn Any>>> = const { RefCell::new(None) };
}

fn with_state<B: Backend, R>(call: impl FnOnce(&mut B) -> R) -> R {
    STATE.with_borrow_mut(|state| {
        let state = state.as_mut().expect("init or restore comes before every other call");
        call(state.downcast_mut().expect("a component exports one backend"))
    })
}

/// Prepares a new instance, before any of the backend's code runs.
fn start() {
    #[cfg(target_os = "unknown")]
    crate::output::report_panics();
}

fn set_state<B: Backend>(state: B) {
    STATE.set(Some(Box::new(state)));
}

/// Implements the component's exports for `B`.
#[derive(Debug)]
pub struct Component<B>(PhantomData<B>);

impl<B: Backend> machine::Guest for Component<B> {
    type SnapshotReader = SnapshotReader<B>;
    type SnapshotWriter = SnapshotWriter<B>;

    fn version() -> String {
        B::VERSION.to_owned()
    }

    fn init(config: Vec<u8>) -> Result<(), String> {
        start();
        B::init(&config).map(set_state)
    }

    fn apply(commands: Vec<machine::Command>) -> Vec<machine::Outcome> {
        with_state(|backend: &mut B| commands.into_iter().map(|command| apply(backend, command)).collect())
    }

    fn query(request: Vec<u8>) -> machine::Answer {
        let (reply, watched) = with_state(|backend: &mut B| calls::query(backend, request, Query::default()));
        machine::Answer { reply, watched }
    }

    fn expire_session(index: u64, time_ms: u64, session: u64) -> Vec<Vec<u8>> {
        let mut at = Apply::at(index, time_ms);
        with_state(|backend: &mut B| backend.expire_session(session, &mut at));
        at.into_changed()
    }

    fn snapshot() -> machine::SnapshotReader {
        machine::SnapshotReader::new(SnapshotReader::<B>(RefCell::default()))
    }

    fn restore(origin: machine::Origin) -> Result<machine::SnapshotWriter, String> {
        start();
        let origin = Origin { version: origin.version, config: origin.config, migration: origin.migration };
        Ok(machine::SnapshotWriter::new(SnapshotWriter::<B>(RefCell::new(Restore::begin(origin)?))))
    }
}

fn apply<B: Backend>(backend: &mut B, command: machine::Command) -> machine::Outcome {
    let mut at = Apply::at(command.index, command.time_ms).ephemeral(command.session);
    let reply = calls::apply(backend, command.data, &mut at);
    machine::Outcome { reply, changed: at.into_changed() }
}

/// The resource from which the host reads a snapshot.
pub struct SnapshotReader<B: Backend>(RefCell<B::Reader>);

impl<B: Backend> machine::GuestSnapshotReader for SnapshotReader<B> {
    fn next(&self, max_bytes: u32) -> Option<Vec<u8>> {
        with_state(|backend: &mut B| backend.next_chunk(&mut self.0.borrow_mut(), max_bytes as usize))
    }
}

/// The resource to which the host writes a snapshot.
pub struct SnapshotWriter<B: Backend>(RefCell<Restore<B>>);

impl<B: Backend> machine::GuestSnapshotWriter for SnapshotWriter<B> {
    fn write(&self, chunk: Vec<u8>) -> Result<(), String> {
        self.0.borrow_mut().push(chunk)
    }

    fn finish(writer: machine::SnapshotWriter) -> Result<(), String> {
        let SnapshotWriter(writer) = writer.into_inner::<SnapshotWriter<B>>();
        writer.into_inner().finish().map(set_state)
    }
}

mod single_command;
mod streams;
mod timers;
