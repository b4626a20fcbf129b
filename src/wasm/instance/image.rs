//! Images of a backend: plain copies of an instance between two calls.
//!
//! Loading one starts a fresh instance, and replaces all that calls can have changed: the memory (`pages`), the globals
//! (`hooks`), the handles (`handles`), and the host's own state. Components with any other state are not instrumented.
//!
//! An instance that differs little can be overwritten instead, which saves its start and a fault for each page.

use std::any::Any;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use wasmtime::component::Component;

use super::format::{self, Description};
use super::handles::Handles;
use super::hooks::Hooks;
use super::pages::Pages;
use super::{Instance, WasmFactory};
use crate::feature_level::FeatureLevel;
use crate::machine::{Backend, BackendImage, Budget, ChunkSink, Fault};
use crate::settings::Budgets;
use crate::types::Digest;
use crate::wasm::host_state::HostState;
use crate::wasm::instrument::image_hooks;
use crate::wasm::meter::{Footprint, Meter};
use crate::wasm::static_data::StaticData;
use crate::wasm::watchdog::WatchedInstance;

/// What it takes to copy the instances of one component.
pub(in crate::wasm) struct ImageSupport {
    /// The start of the name of each hook.
    pub(super) prefix: String,
    pub(super) static_data: StaticData,
}

impl ImageSupport {
    /// Returns `None` unless `component`, which was compiled from `file`, is instrumented.
    pub(in crate::wasm) fn of(component: &Component, file: &[u8], digest: Digest) -> io::Result<Option<Self>> {
        let prefix = image_hooks::prefix_for(digest);
        if component.get_export_index(None, format!("{prefix}{}", image_hooks::WHOLE_MEMORY)).is_none() {
            return Ok(None);
        }
        Ok(Some(Self { prefix, static_data: StaticData::of(file)? }))
    }
}

pub(super) struct Image {
    factory: WasmFactory,
    support: Arc<ImageSupport>,
    description: Description,
    pages: Pages,
    /// It never changes. The lock only lets threads share it.
    host: Mutex<HostState>,
    fields: Fields,
    _footprint: Option<Footprint>,
}

/// The fields of an [`Instance`] that change after its start, and that no snapshot needs.
struct Fields {
    budgets: Budgets,
    budget: Budget,
    meter: Option<Arc<Meter>>,
    has_warned: bool,
    level: FeatureLevel,
}

impl Image {
    /// Returns `None` if the instance cannot be copied, or the system has no memory.
    pub(super) fn of(instance: &mut Instance, outdated: Option<Box<dyn BackendImage>>) -> Option<Self> {
        let support = instance.factory.images.clone()?;
        let outdated = outdated.and_then(|image| (image as Box<dyn Any>).downcast::<Self>().ok());
        let outdated = outdated.map(|image| image.pages).unwrap_or_default();
        let mut footprint = instance.factory.meter.clone().map(Footprint::new);
        if let Some(footprint) = &mut footprint {
            footprint.grow_to(instance.memory_bytes());
        }

        let (description, pages) =
            instance.inspect(|description, memory| (description, Pages::of(memory, outdated)))?;
        Some(Self {
            factory: instance.factory.clone(),
            support,
            description,
            pages: pages.ok()?,
            host: Mutex::new(instance.store.data().copy(WatchedInstance::default())),
            fields: Fields::of(instance),
            _footprint: footprint,
        })
    }

    fn instantiate(&self) -> wasmtime::Result<Instance> {
        let mut instance = self.factory.start_again(&self.description)?;
        let mut hooks = Hooks::new(&mut instance.store, instance.component, &self.support.prefix);
        self.description.guest.handles.write(&mut hooks)?;
        self.write_memory_and_globals(hooks)?;

        self.set_host_state(&mut instance);
        Ok(instance)
    }

    /// Returns false unless the instance has the same component and handles, and its memory is not larger.
    pub(super) fn overwrite(&self, instance: &mut Instance) -> bool {
        let guest = &self.description.guest;
        let is_alike = !instance.is_dead
            && instance.factory.images.as_ref().is_some_and(|images| images.prefix == self.support.prefix)
            && instance.memory_bytes() <= guest.memory_bytes() as u64;
        if !is_alike {
            return false;
        }

        // To replace the handles, the host would have to keep each one that it takes out of the table.
        let mut hooks = Hooks::new(&mut instance.store, instance.component, &self.support.prefix);
        let has_same_handles = Handles::read(&mut hooks).is_ok_and(|handles| handles.as_ref() == Some(&guest.handles));
        if !has_same_handles || self.write_memory_and_globals(hooks).is_err() {
            return false;
        }
        self.set_host_state(instance);
        if let Some(footprint) = &mut instance.footprint {
            footprint.grow_to(guest.memory_bytes() as u64);
        }
        true
    }

    fn write_memory_and_globals(&self, mut hooks: Hooks<'_>) -> wasmtime::Result<()> {
        let initial_bytes = self.description.guest.prepare_memory(&mut hooks)?;
        self.pages.write(hooks.memory()?, initial_bytes);
        Ok(())
    }

    fn set_host_state(&self, instance: &mut Instance) {
        let host = self.host.lock().unwrap_or_else(PoisonError::into_inner);
        *instance.store.data_mut() = host.copy(self.factory.watchdog.watch());
        instance.resume(&self.description);
        self.fields.set_in(instance);
    }
}

impl BackendImage for Image {
    fn load(&self) -> Result<Box<dyn Backend>, Fault> {
        match self.instantiate() {
            Ok(instance) => Ok(Box::new(instance)),
            Err(error) => Err(Fault::Host(format!("cannot load an image: {}", error.root_cause()))),
        }
    }

    fn write(&self, sink: ChunkSink<'_>) -> Result<(), String> {
        let read_page = |number, page: &mut [u8]| self.pages.read_page(number, page);
        format::write(&self.description, &self.support.static_data, read_page, sink)
    }
}

impl Fields {
    fn of(instance: &Instance) -> Self {
        // Names every field, so that a new one cannot be forgotten.
        let Instance {
            budgets,
            budget,
            ref meter,
            ref has_warned,
            level,
            // The description has these.
            started_at: _,
            restored_bytes: _,
            deadline_ms: _,
            is_deadline_stale: _,
            // A start creates these.
            store: _,
            component: _,
            factory: _,
            exports: _,
            reads_caller: _,
            fuel_given: _,
            footprint: _,
            is_dead: _,
            timers: _,
            hot_functions: _,
            huge_pages: _,
        } = *instance;
        Self { budgets, budget, meter: meter.clone(), has_warned: has_warned.load(Ordering::Relaxed), level }
    }

    fn set_in(&self, instance: &mut Instance) {
        instance.budgets = self.budgets;
        instance.budget = self.budget;
        instance.meter.clone_from(&self.meter);
        instance.has_warned = AtomicBool::new(self.has_warned);
        instance.level = self.level;
    }
}
