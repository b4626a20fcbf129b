//! The optional export `zraft:backend/streams`, and the events that a backend emits through the import in `emit`.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use wasmtime::component::{Component, ComponentExportIndex, ComponentType, Instance, Lift};
use wasmtime::{AsContextMut, Result};

use super::checks::{check_type, optional_function};
use super::error::ComponentError;
use crate::access::Callers;
use crate::machine::{Event, Stream};
use crate::protocol::MAX_STREAMS;
use crate::protocol::events::check_plain_name;

/// The name of the exported interface.
const STREAMS: &str = "zraft:backend/streams@0.1.0";

/// Maximum size of the events of one command or call of `due`, in bytes.
pub const MAX_BACKEND_EMITTED_BYTES: usize = 1 << 20;

type Declared = (Vec<(String, WitReaders)>,);

/// The function `streams.declare` of a component.
#[derive(Clone, Copy)]
pub(super) struct StreamsExport {
    index: ComponentExportIndex,
    imports_emit: bool,
}

/// What an instance emits.
#[derive(Clone, Debug, Default)]
pub(super) struct Emitter {
    streams: Vec<Stream>,
    pub(super) is_imported: bool,
    /// The entry for which the current call may emit.
    open: Option<OpenEntry>,
    /// The events by their entries, until the machine takes them.
    emitted: VecDeque<(u64, Event)>,
}

/// The entry of the current call.
#[derive(Clone, Debug)]
struct OpenEntry {
    index: u64,
    emitted_bytes: usize,
    max_bytes: usize,
    /// Whether it has emitted since it last called `keep`.
    has_unkept: bool,
}

impl StreamsExport {
    /// Finds the function. `None` if the component does not export its interface.
    pub(super) fn of(component: &Component, imports_emit: bool) -> Result<Option<Self>, ComponentError> {
        let index = optional_function(component, STREAMS, "declare", check_type::<(), Declared>)?;
        Ok(index.map(|index| Self { index, imports_emit }))
    }

    /// Calls the function. The inner error says why its result is invalid.
    pub(super) fn declare(self, mut store: impl AsContextMut, instance: &Instance) -> Result<Result<Emitter, String>> {
        let (declared,) = instance.get_typed_func::<(), Declared>(&mut store, self.index)?.call(&mut store, ())?;
        Ok(Emitter::new(declared).map(|emitter| Emitter { is_imported: self.imports_emit, ..emitter }))
    }
}

impl Emitter {
    fn new(declared: Vec<(String, WitReaders)>) -> Result<Self, String> {
        if declared.len() > MAX_STREAMS {
            return Err(format!("it declares more than {MAX_STREAMS} streams"));
        }
        let mut streams: Vec<Stream> = Vec::new();
        for (name, readers) in declared {
            check_plain_name("a stream", &name)?;
            if streams.iter().any(|stream| *stream.name == name) {
                return Err(format!("it declares the stream {name} twice"));
            }
            streams.push(Stream { name: name.into(), readers: readers.into(), is_table: false, format: Bytes::new() });
        }
        Ok(Self { streams, ..Self::default() })
    }

    pub(super) fn streams(&self) -> &[Stream] {
        &self.streams
    }

    /// Lets the next call emit up to `max_bytes` for this entry.
    pub(super) fn open(&mut self, index: u64, max_bytes: usize) {
        self.open = Some(OpenEntry { index, emitted_bytes: 0, max_bytes, has_unkept: false });
    }

    /// Adds an event, or returns the rule that it breaks.
    pub(super) fn emit(&mut self, index: u64, stream: &str, data: Bytes) -> Result<(), String> {
        let Some(stream) = self.streams.iter().find(|known| &*known.name == stream) else {
            check_plain_name("a stream", stream)?;
            return Err(format!("it emitted into the stream {stream}, which it does not declare"));
        };
        let Some(entry) = self.open.as_mut().filter(|entry| entry.index == index) else {
            return Err("it emitted an event outside of a command, the end of a session or a timer".to_owned());
        };

        let event = Event { stream: Arc::clone(&stream.name), data };
        entry.emitted_bytes += event.size_bytes();
        if entry.emitted_bytes > entry.max_bytes {
            return Err(format!("it emitted more than {} bytes for one entry", entry.max_bytes));
        }
        entry.has_unkept = true;
        self.emitted.push_back((index, event));
        Ok(())
    }

    /// Keeps the events that an entry has so far, even if it is refused.
    pub(super) fn keep(&mut self, index: u64) -> Result<(), String> {
        match self.open.as_mut().filter(|entry| entry.index == index) {
            Some(entry) => entry.has_unkept = false,
            None if self.streams.is_empty() => {}
            None => return Err(format!("it kept the events of the entry {index}, which it is not applying")),
        }
        Ok(())
    }

    /// Fails if a refused command has events that it has not kept. A refusal undoes no change, so dropping them could
    /// hide one.
    pub(super) fn check_refusal(&self) -> Result<(), String> {
        const RULE: &str = "it refused a command after an event: refuse first, or call `keep` (in Rust, `keep_events`) \
                            after work that stays";
        if self.open.as_ref().is_some_and(|entry| entry.has_unkept) { Err(RULE.to_owned()) } else { Ok(()) }
    }

    /// Ends a call.
    pub(super) fn close(&mut self) {
        self.open = None;
    }

    /// Removes the events up to an entry, and returns those of that entry.
    pub(super) fn take(&mut self, index: u64) -> Vec<Event> {
        let mut events = Vec::new();
        while let Some((of, event)) = self.emitted.pop_front_if(|(of, _)| *of <= index) {
            events.extend((of == index).then_some(event));
        }
        events
    }
}

/// `streams.readers`. Only the engine constructs the variants, from the guest's discriminants.
#[allow(dead_code)]
#[derive(Clone, Copy, ComponentType, Lift)]
#[component(enum)]
#[repr(u8)]
enum WitReaders {
    #[component(name = "anybody")]
    Anybody,
    #[component(name = "users")]
    Users,
    #[component(name = "admins")]
    Admins,
}

impl From<WitReaders> for Callers {
    fn from(readers: WitReaders) -> Self {
        match readers {
            WitReaders::Anybody => Self::Anybody,
            WitReaders::Users => Self::Users,
            WitReaders::Admins => Self::Admins,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keep_covers_only_the_earlier_events_of_its_own_command() {
        let ticks = Stream { name: "ticks".into(), readers: Callers::Users, is_table: false, format: Bytes::new() };
        let mut emitter = Emitter { streams: vec![ticks], ..Emitter::default() };
        emitter.open(5, MAX_BACKEND_EMITTED_BYTES);
        emitter.emit(5, "ticks", Bytes::new()).unwrap();
        assert!(emitter.check_refusal().is_err());

        assert!(emitter.keep(6).unwrap_err().contains("the entry 6, which it is not applying"));
        emitter.keep(5).unwrap();
        assert!(emitter.check_refusal().is_ok());

        emitter.emit(5, "ticks", Bytes::new()).unwrap();
        assert!(emitter.check_refusal().is_err());
    }
}
