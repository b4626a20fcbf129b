//! Compiles the components of a replay.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufReader, Seek as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use tempfile::TempDir;

use super::HistoryError;
use crate::comparison::Effect;
use crate::machine::{ComponentSource, Factory, Fault};
use crate::protocol::LogScope;
use crate::settings::Budgets;
use crate::types::{ClusterId, Digest};
use crate::wasm::{Meter, Wasm, WasmComponent};

/// Maximum number of components that stay loaded. A long history can have thousands.
const MAX_LOADED: usize = 4;

/// How much of a state is read from its file at a time, in bytes.
const READ_BYTES: usize = 64 << 10;

/// Takes the next chunk of a state.
type Sink<'a> = &'a mut dyn FnMut(Bytes) -> Result<(), String>;

/// What the replays of one command share.
pub(crate) struct Engine {
    wasm: Wasm,
    scratch: PathBuf,
    /// The most recently used is last.
    loaded: Mutex<Vec<(Digest, WasmComponent)>>,
}

/// The components that a machine might need.
pub(super) struct Components {
    engine: Arc<Engine>,
    cluster: ClusterId,
    pub(super) meter: Arc<Meter>,
    /// They are compiled only when they are needed: a cluster can have refused an upgrade without running it.
    known: BTreeMap<Digest, Bytes>,
}

impl Engine {
    /// Creates an engine that keeps states in `scratch`.
    pub(super) fn new(wasm: Wasm, scratch: &Path) -> Arc<Self> {
        Arc::new(Self { wasm, scratch: scratch.to_owned(), loaded: Mutex::default() })
    }

    /// Creates a directory that is removed when it is dropped.
    pub(crate) fn directory(&self) -> Result<TempDir, HistoryError> {
        let failed = |error| HistoryError::Engine(format!("cannot create a temporary directory: {error}"));
        tempfile::tempdir_in(&self.scratch).map_err(failed)
    }

    /// Collects the chunks of a state in a file without a name, and returns that for reading.
    pub(super) fn spool(
        &self,
        write: &mut dyn FnMut(Sink<'_>) -> Result<(), String>,
    ) -> Result<BufReader<File>, HistoryError> {
        let failed = |error| format!("cannot use the temporary directory, which TMPDIR selects: {error}");
        let mut file = tempfile::tempfile_in(&self.scratch).map_err(|error| HistoryError::Engine(failed(error)))?;
        let written = write(&mut |chunk| file.write_all(&chunk).map_err(failed));
        let rewound = written.and_then(|()| file.rewind().map_err(failed));
        rewound.map_err(|reason| HistoryError::Engine(format!("the state cannot be saved: {reason}")))?;
        Ok(BufReader::with_capacity(READ_BYTES, file))
    }

    fn compile(&self, digest: Digest, bytes: &[u8]) -> Result<WasmComponent, String> {
        let mut loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        let component = match loaded.iter().position(|(known, _)| *known == digest) {
            Some(position) => loaded.remove(position).1,
            None => {
                self.wasm.compile_again(bytes).map_err(|error| format!("component {digest} cannot run: {error}"))?
            }
        };
        let surplus = (loaded.len() + 1).saturating_sub(MAX_LOADED);
        loaded.drain(..surplus);
        loaded.push((digest, component.clone()));
        Ok(component)
    }
}

impl Components {
    pub(super) fn new(engine: &Arc<Engine>, cluster: ClusterId) -> Self {
        Self { engine: Arc::clone(engine), cluster, meter: Arc::default(), known: BTreeMap::new() }
    }

    /// The same components for another machine.
    pub(super) fn with_own_meter(&self) -> Self {
        Self { known: self.known.clone(), ..Self::new(&self.engine, self.cluster) }
    }

    pub(super) fn add(&mut self, component: Bytes) -> Digest {
        let digest = Digest::of(&component);
        self.known.insert(digest, component);
        digest
    }

    pub(super) fn bytes(&self, component: Digest) -> Option<&Bytes> {
        self.known.get(&component)
    }

    pub(super) fn keep_only(&mut self, component: Digest) {
        self.known.retain(|digest, _| *digest == component);
    }

    /// Adds what the meter has logged about the crashes of the entry that was just applied.
    pub(super) fn with_crashes(&self, mut effect: Effect) -> Effect {
        effect.crashes = self.meter.log(LogScope::Replicated).failures_of(effect.applied.position.index);
        effect
    }

    pub(super) fn load(&self, component: Digest, budgets: Budgets) -> Result<Factory, String> {
        let bytes = self.bytes(component).ok_or_else(|| format!("the source lacks component {component}"))?;
        Ok(self.engine.compile(component, bytes)?.factory(self.cluster, budgets, Arc::clone(&self.meter)))
    }
}

impl ComponentSource for Components {
    fn factory(&mut self, component: Digest, budgets: Budgets) -> Result<Factory, Fault> {
        self.load(component, budgets).map_err(Fault::Host)
    }
}
