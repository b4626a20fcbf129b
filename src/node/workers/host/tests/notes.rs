//! A native backend that offers views: notes by their names.

use std::any::Any;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex};

use super::*;
use crate::machine::{
    Backend, BackendAnswer, BackendCommand, BackendFactory, BackendOutcome, Caller, Fault, Key, MemoryUse, Moment,
    Origin, ReadSet, StartError, StateReader, StateView, ViewAnswer,
};

type Text = BTreeMap<Bytes, Bytes>;

/// Makes the backends.
#[derive(Default)]
pub(super) struct NotesFactory {
    /// How many were restored from a snapshot.
    pub(super) restored: AtomicUsize,
    gate: Arc<Gate>,
}

/// The query `wait` has begun, and may end.
#[derive(Default)]
pub(super) struct Gate {
    state: Mutex<(bool, bool)>,
    changed: Condvar,
}

#[derive(Clone, Default)]
struct Notes {
    text: Arc<Text>,
    due_ms: Option<u64>,
    is_viewless: bool,
    gate: Arc<Gate>,
}

impl Gate {
    pub(super) fn await_query(&self) {
        let state = self.state.lock().unwrap();
        drop(self.changed.wait_while(state, |(has_begun, _)| !*has_begun).unwrap());
    }

    pub(super) fn open(&self) {
        self.state.lock().unwrap().1 = true;
        self.changed.notify_all();
    }

    fn pass(&self) {
        let mut state = self.state.lock().unwrap();
        state.0 = true;
        self.changed.notify_all();
        drop(self.changed.wait_while(state, |(_, is_open)| !*is_open).unwrap());
    }
}

impl TestPeer {
    /// As [`with_log`](Self::with_log), with notes in place of the component.
    pub(super) fn with_notes(words: &[&'static str]) -> (Self, Arc<NotesFactory>) {
        let mut peer = Self::with_log(words);
        let (factory, component) = (Arc::<NotesFactory>::default(), Digest::of(b"notes"));
        let wasm = Wasm::in_process(&peer.folder.path().join("unused")).unwrap();
        let native = BTreeMap::from([(component, Arc::clone(&factory) as Arc<dyn BackendFactory>)]);
        peer.backends = Arc::new(Backends::new(wasm, peer.store.components()).with_native(native));
        peer.genesis.component = component;
        (peer, factory)
    }
}

impl NotesFactory {
    pub(super) fn gate(&self) -> Arc<Gate> {
        Arc::clone(&self.gate)
    }
}

impl BackendFactory for NotesFactory {
    /// With the config `no views` they are as other backends.
    fn init(&self, _at: Moment, config: &[u8]) -> Result<Box<dyn Backend>, StartError> {
        let is_viewless = config == b"no views";
        Ok(Box::new(Notes { is_viewless, gate: Arc::clone(&self.gate), ..Notes::default() }))
    }

    fn restore(
        &self,
        _at: Moment,
        _origin: &Origin,
        chunks: &mut dyn FnMut() -> Result<Option<Bytes>, String>,
    ) -> Result<Box<dyn Backend>, StartError> {
        self.restored.fetch_add(1, Ordering::Relaxed);
        let mut all = Vec::new();
        while let Some(chunk) = chunks().map_err(StartError::Source)? {
            all.extend_from_slice(&chunk);
        }
        let text: Vec<(Vec<u8>, Vec<u8>)> = crate::codec::decode(&all).unwrap();
        let text = text.into_iter().map(|(name, text)| (name.into(), text.into())).collect();
        Ok(Box::new(Notes { text: Arc::new(text), gate: Arc::clone(&self.gate), ..Notes::default() }))
    }

    fn take_over(
        &self,
        _at: Moment,
        _origin: &Origin,
        state: Box<dyn Any>,
    ) -> Option<Result<Box<dyn Backend>, StartError>> {
        Some(Ok(state.downcast::<Notes>().ok()?))
    }
}

impl Backend for Notes {
    fn version(&mut self) -> Result<String, Fault> {
        Ok("notes 1".to_owned())
    }

    fn view(&self) -> Option<Arc<dyn StateView>> {
        (!self.is_viewless).then(|| Arc::new(self.clone()) as Arc<dyn StateView>)
    }

    fn state(&self) -> Option<Box<dyn Any>> {
        Some(Box::new(self.clone()))
    }

    fn memory(&self) -> Option<MemoryUse> {
        Some(MemoryUse { used_bytes: 1, budget_bytes: 1 << 40 })
    }

    fn next_deadline_ms(&self) -> Option<u64> {
        self.due_ms
    }

    /// `name=text` writes a note, `due=ms` sets the deadline, and `panic` kills the backend.
    fn apply(&mut self, commands: &[BackendCommand]) -> Result<Vec<BackendOutcome>, Fault> {
        let apply = |command: &BackendCommand| {
            let at = command.data.iter().position(|byte| *byte == b'=').unwrap_or(command.data.len());
            let (name, text) = (command.data.slice(..at), command.data.slice((at + 1).min(command.data.len())..));
            if name == "due" {
                self.due_ms = std::str::from_utf8(&text).unwrap().parse().ok();
                return BackendOutcome { reply: Ok(Bytes::new()), changed: Vec::new() };
            }
            Arc::make_mut(&mut self.text).insert(name.clone(), text);
            BackendOutcome { reply: Ok(Bytes::new()), changed: vec![name] }
        };
        if commands.iter().any(|command| command.data == "panic") {
            return Err(Fault::Guest { kind: GuestFault::Trap, message: "told to panic".to_owned() });
        }
        Ok(commands.iter().map(apply).collect())
    }

    fn query(&mut self, _at: Moment, _request: &[u8]) -> Result<BackendAnswer, Fault> {
        Err(Fault::Host("queries are answered from views".to_owned()))
    }

    fn expire_session(&mut self, _at: Moment, _session: u64) -> Result<Vec<Key>, Fault> {
        Ok(Vec::new())
    }

    fn read_state(&mut self, _at: Moment, _budget: Budget) -> Result<Box<dyn StateReader + '_>, Fault> {
        Err(Fault::Host("snapshots are written from views".to_owned()))
    }
}

impl StateView for Notes {
    /// `name` reads a note, `->name` the note that it names, and `a..b` counts those between. `wait` takes long, and
    /// `now` reads the clock.
    fn query(&self, at: Moment, _caller: &Caller, request: &Bytes) -> Result<ViewAnswer, Fault> {
        let mut keys = BTreeSet::new();
        let mut read = |name: Bytes| {
            keys.insert(name.clone());
            self.text.get(&name).cloned().unwrap_or_default()
        };
        let request = std::str::from_utf8(request).unwrap();
        if request == "wait" {
            self.gate.pass();
        }
        if request == "now" {
            let reads = ReadSet { clock: true, ..ReadSet::default() };
            return Ok(ViewAnswer { reply: Ok(at.time_ms.to_string().into()), reads });
        }
        if let Some((start, end)) = request.split_once("..") {
            let [start, end] = [start, end].map(|name| Key::copy_from_slice(name.as_bytes()));
            let count = self.text.range(start.clone()..end.clone()).count();
            let reads = ReadSet { ranges: vec![(start, Some(end))], ..ReadSet::default() };
            return Ok(ViewAnswer { reply: Ok(count.to_string().into()), reads });
        }
        let reply = match request.strip_prefix("->") {
            Some(name) => {
                let next = read(Bytes::copy_from_slice(name.as_bytes()));
                read(next)
            }
            None => read(Bytes::copy_from_slice(request.as_bytes())),
        };
        Ok(ViewAnswer { reply: Ok(reply), reads: ReadSet { keys, ..ReadSet::default() } })
    }

    fn read_state(&self) -> Result<Box<dyn StateReader + '_>, Fault> {
        let text: Vec<(Vec<u8>, Vec<u8>)> =
            self.text.iter().map(|(name, text)| (name.to_vec(), text.to_vec())).collect();
        let state = Bytes::from(crate::codec::encode(&text));
        let size = Machine::MAX_CHUNK_BYTES as usize;
        let chunks: Vec<Bytes> =
            (0..state.len()).step_by(size).map(|from| state.slice(from..state.len().min(from + size))).collect();
        Ok(Box::new(chunks.into_iter()))
    }
}

pub(super) fn query(word: &'static str) -> Query {
    let wanted = Wanted::Answer(Bytes::from_static(word.as_bytes()));
    Query {
        requester: Requester::Client(Ticket(1)),
        client: None,
        session: None,
        wanted,
        deadline_ms: 0,
        time: QueryTime::Recent,
    }
}
