//! Hashes an instance, writes it into an exact snapshot, and loads it from one. [`mod@format`] has the bytes.
//!
//! No function of the guest is called for any of that, except the start functions of an instance that is then overwritten.

use twox_hash::XxHash3_128;

use super::format::{self, Decoder, Description, Registers, damaged};
use super::handles::Handles;
use super::hooks::Hooks;
use super::pages::WASM_PAGE_BYTES;
use super::{Instance, WasmFactory};
use crate::codec;
use crate::machine::{Backend as _, Budget, ChunkReader, ChunkSink, Fault, Moment, StartError, StateHash};
use crate::settings::Budgets;

impl Instance {
    /// Describes the instance, and passes that to `read` with its memory. Returns `None` if it cannot be copied.
    pub(super) fn inspect<T>(&mut self, read: impl FnOnce(Description, &[u8]) -> T) -> Option<T> {
        let images = self.factory.images.clone()?;
        if self.is_dead || self.memory_bytes() > u64::from(u32::MAX) {
            return None;
        }

        let inspected = self.describe(&images.prefix).and_then(|description| {
            let mut hooks = Hooks::new(&mut self.store, self.component, &images.prefix);
            description.map(|description| Ok(read(description, hooks.memory()?))).transpose()
        });
        inspected.unwrap_or_else(|error| {
            // No guest can cause this. The engine refuses further calls, and that must not pass for a guest's trap.
            tracing::error!("the engine has failed while an instance was copied: {error:#}");
            self.is_dead = true;
            None
        })
    }

    pub(super) fn hash(&mut self) -> Option<StateHash> {
        self.inspect(|description, memory| {
            let seed = XxHash3_128::oneshot(&codec::encode(&description.guest)) as u64;
            StateHash(XxHash3_128::oneshot_with_seed(seed, memory))
        })
    }

    pub(super) fn write_exactly(&mut self, sink: ChunkSink<'_>) -> Option<Result<(), String>> {
        let images = self.factory.images.clone()?;
        self.inspect(|description, memory| {
            let read_page = |number: usize, page: &mut [u8]| {
                page.copy_from_slice(&memory[number * WASM_PAGE_BYTES..][..WASM_PAGE_BYTES]);
            };
            format::write(&description, &images.static_data, read_page, sink)
        })
    }

    /// Takes over what the host has kept for the original instance.
    pub(super) fn resume(&mut self, description: &Description) {
        self.restored_bytes = description.restored_bytes;
        self.deadline_ms = description.deadline_ms;
        self.is_deadline_stale = description.is_deadline_stale;

        let host = self.store.data_mut();
        host.timers = description.guest.pollables.clone();
        host.has_drawn_random = description.has_drawn_random;
    }

    /// Returns `None` if a handle cannot be copied.
    fn describe(&mut self, prefix: &str) -> wasmtime::Result<Option<Description>> {
        let pollables = self.store.data().timers.clone();
        let has_drawn_random = self.store.data().has_drawn_random;
        let page_count = (self.memory_bytes() / WASM_PAGE_BYTES as u64) as u32;

        let mut hooks = Hooks::new(&mut self.store, self.component, prefix);
        let Some(handles) = Handles::read(&mut hooks)? else { return Ok(None) };
        Ok(Some(Description {
            guest: Registers { page_count, globals: hooks.globals()?.into(), handles, pollables },
            started_in: self.factory.cluster,
            started_index: self.started_at.index,
            started_ms: self.started_at.time_ms,
            restored_bytes: self.restored_bytes,
            deadline_ms: self.deadline_ms,
            is_deadline_stale: self.is_deadline_stale,
            has_drawn_random,
        }))
    }
}

impl WasmFactory {
    pub(super) fn load_exactly(&self, reader: &mut ChunkReader<'_>) -> Result<Instance, StartError> {
        let cannot_load = || StartError::Source("it is an image, and this node cannot copy its component".to_owned());
        let images = self.images.as_deref().ok_or_else(cannot_load)?;
        let (decoder, description) = Decoder::open(reader).map_err(StartError::Source)?;
        let mut instance = self.start_again(&description).map_err(|fault| match fault {
            // The original has passed this start.
            Fault::Guest { .. } => StartError::Source(damaged(&format!("its start cannot be repeated: {fault}"))),
            fault => fault.into(),
        })?;

        let mut hooks = Hooks::new(&mut instance.store, instance.component, &images.prefix);
        let guest = &description.guest;
        let prepared = guest.handles.write(&mut hooks).and_then(|()| guest.prepare_memory(&mut hooks));
        let loaded = prepared
            .and_then(|initial_bytes| Ok(decoder.read_pages(&images.static_data, hooks.memory()?, initial_bytes)));
        drop(hooks);
        match loaded {
            Ok(read) => read.map_err(StartError::Source)?,
            Err(error) if instance.store.data().limits.denial().is_some() => {
                return Err(Fault::Host(error.root_cause().to_string()).into());
            }
            Err(error) => return Err(StartError::Source(damaged(&error.root_cause().to_string()))),
        }

        instance.resume(&description);
        instance.set_budget(Budget::Relaxed);
        Ok(instance)
    }

    /// Repeats the start of the original instance, and lets the memory grow to the size of its image.
    pub(super) fn start_again(&self, description: &Description) -> Result<Instance, Fault> {
        // The original has started within a follower's margin. The limit only ends the start of a forged image.
        let chunk_fuel = Budget::Unlimited.scale(self.budgets.chunk_fuel.max(Budgets::default().chunk_fuel));
        let memory_bytes = description.guest.memory_bytes() as u64;
        let budgets = Budgets { chunk_fuel, memory_bytes, ..self.budgets };
        let factory = Self { cluster: description.started_in, budgets, is_muted: true, ..self.clone() };
        let at = Moment { index: description.started_index, time_ms: description.started_ms };
        let mut instance = factory.start(at, Budget::Configured)?;

        instance.factory = Self { cluster: description.started_in, ..self.clone() };
        instance.budgets = self.budgets;
        let host = instance.store.data_mut();
        host.cluster = self.cluster;
        host.is_muted = self.is_muted;
        if let Some(footprint) = &mut instance.footprint {
            footprint.grow_to(memory_bytes);
        }
        Ok(instance)
    }
}

impl Registers {
    /// Sets the globals and the size of the memory, whose contents must then be replaced. Returns its former size.
    pub(super) fn prepare_memory(&self, hooks: &mut Hooks<'_>) -> wasmtime::Result<usize> {
        hooks.set_globals(&self.globals)?;

        let initial_bytes = hooks.memory()?.len();
        hooks.grow_by(self.memory_bytes().saturating_sub(initial_bytes))?;
        wasmtime::ensure!(hooks.memory()?.len() == self.memory_bytes(), "the memory cannot have the size of the image");
        Ok(initial_bytes)
    }
}
