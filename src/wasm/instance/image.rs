//! Images of a backend: plain copies of an instance between two calls.
//!
//! Loading one starts a fresh instance, and replaces all that calls can have changed: the memory (`pages`), the globals
//! (`hooks`), the handles (`handles`), and the host's own state. Components with any other state are not instrumented.
//!
//! An instance that differs little can be overwritten instead, which saves its start and a fault for each page.

use std::any::Any;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use wasmtime::ensure;

use super::handles::Handles;
use super::hooks::Hooks;
use super::pages::Pages;
use super::{Instance, WasmFactory};
use crate::feature_level::FeatureLevel;
use crate::machine::{Backend, BackendImage, Budget, Fault, Moment};
use crate::settings::Budgets;
use crate::types::Digest;
use crate::wasm::host_state::HostState;
use crate::wasm::instrument::image_hooks;
use crate::wasm::meter::{Footprint, Meter};
use crate::wasm::watchdog::WatchedInstance;

impl WasmFactory {
    /// Enables images, if the component with this digest was instrumented.
    pub(crate) fn with_images(self, digest: Digest) -> Self {
        let component = self.pre.instance_pre().component();
        let prefix = image_hooks::prefix_for(digest);
        let hook = component.get_export_index(None, format!("{prefix}{}", image_hooks::WHOLE_MEMORY));
        Self { image_hooks: hook.map(|_| prefix.into()), ..self }
    }
}

pub(super) struct Image {
    factory: WasmFactory,
    started_at: Moment,
    guest: GuestState,
    /// It never changes. The lock only lets threads share it.
    host: Mutex<HostState>,
    fields: Fields,
    _footprint: Option<Footprint>,
}

/// What the engine holds of an instance.
struct GuestState {
    pages: Pages,
    globals: Vec<u8>,
    handles: Handles,
}

/// The fields of an [`Instance`] that change after its start.
struct Fields {
    budgets: Budgets,
    budget: Budget,
    restored_bytes: Option<u64>,
    meter: Option<Arc<Meter>>,
    has_warned: bool,
    deadline_ms: Option<u64>,
    is_deadline_stale: bool,
    level: FeatureLevel,
}

impl Image {
    pub(super) fn of(instance: &mut Instance, outdated: Option<Box<dyn BackendImage>>) -> Option<Self> {
        let prefix = instance.factory.image_hooks.as_deref()?;
        if instance.is_dead || instance.memory_bytes() > u64::from(u32::MAX) {
            return None;
        }

        let outdated = outdated.and_then(|image| (image as Box<dyn Any>).downcast::<Self>().ok());
        let pages = outdated.map(|image| image.guest.pages).unwrap_or_default();
        let mut footprint = instance.factory.meter.clone().map(Footprint::new);
        if let Some(footprint) = &mut footprint {
            footprint.grow_to(instance.memory_bytes());
        }

        let guest = match GuestState::read(Hooks::new(&mut instance.store, instance.component, prefix), pages) {
            Ok(guest) => guest?,
            Err(error) => {
                // No guest can cause this. The engine refuses further calls, and that must not pass for a guest's trap.
                tracing::error!("the engine has failed while an instance was copied: {error:#}");
                instance.is_dead = true;
                return None;
            }
        };
        Some(Self {
            factory: instance.factory.clone(),
            started_at: instance.started_at,
            guest,
            host: Mutex::new(instance.store.data().copy(WatchedInstance::default())),
            fields: Fields::of(instance),
            _footprint: footprint,
        })
    }

    fn instantiate(&self) -> wasmtime::Result<Instance> {
        // The start repeats that of the original, so it is known to end.
        let memory_bytes = self.guest.pages.size_bytes() as u64;
        let budgets = Budgets { chunk_fuel: u64::MAX, memory_bytes, ..self.factory.budgets };
        let factory = WasmFactory { budgets, is_muted: true, ..self.factory.clone() };
        let mut instance = factory.start(self.started_at, Budget::Configured)?;

        let prefix = factory.image_hooks.as_deref().expect("an image was taken through the hooks");
        self.guest.write(Hooks::new(&mut instance.store, instance.component, prefix))?;
        if let Some(footprint) = &mut instance.footprint {
            footprint.grow_to(memory_bytes);
        }

        self.set_host_state(&mut instance);
        Ok(instance)
    }

    /// Returns false unless the instance has the same component, handles and size of memory.
    pub(super) fn overwrite(&self, instance: &mut Instance) -> bool {
        let is_alike = !instance.is_dead
            && instance.factory.image_hooks == self.factory.image_hooks
            && instance.memory_bytes() == self.guest.pages.size_bytes() as u64;
        let Some(prefix) = self.factory.image_hooks.as_deref().filter(|_| is_alike) else { return false };

        let written = self.guest.overwrite(Hooks::new(&mut instance.store, instance.component, prefix));
        let is_written = written.is_ok_and(|is_written| is_written);
        if is_written {
            self.set_host_state(instance);
        }
        is_written
    }

    fn set_host_state(&self, instance: &mut Instance) {
        let host = self.host.lock().unwrap_or_else(PoisonError::into_inner);
        *instance.store.data_mut() = host.copy(self.factory.watchdog.watch());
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
}

impl GuestState {
    /// Returns `None` if a handle cannot be copied, or the system has no memory.
    fn read(mut hooks: Hooks<'_>, outdated: Pages) -> wasmtime::Result<Option<Self>> {
        let Some(handles) = Handles::read(&mut hooks)? else { return Ok(None) };
        let globals = hooks.globals()?;
        let Ok(pages) = Pages::of(hooks.memory()?, outdated) else { return Ok(None) };
        Ok(Some(Self { pages, globals, handles }))
    }

    fn write(&self, mut hooks: Hooks<'_>) -> wasmtime::Result<()> {
        self.handles.write(&mut hooks)?;
        self.write_memory_and_globals(&mut hooks)
    }

    /// Returns false if the handles differ. The host would have to keep each one that it takes out of the table.
    fn overwrite(&self, mut hooks: Hooks<'_>) -> wasmtime::Result<bool> {
        if Handles::read(&mut hooks)?.is_none_or(|handles| handles != self.handles) {
            return Ok(false);
        }
        self.write_memory_and_globals(&mut hooks).map(|()| true)
    }

    fn write_memory_and_globals(&self, hooks: &mut Hooks<'_>) -> wasmtime::Result<()> {
        hooks.set_globals(&self.globals)?;

        let initial_bytes = hooks.memory()?.len();
        hooks.grow_by(self.pages.size_bytes().saturating_sub(initial_bytes))?;
        let memory = hooks.memory()?;
        ensure!(memory.len() == self.pages.size_bytes(), "the memory has not grown to the size of the image");
        self.pages.write(memory, initial_bytes);
        Ok(())
    }
}

impl Fields {
    fn of(instance: &Instance) -> Self {
        // Names every field, so that a new one cannot be forgotten.
        let Instance {
            budgets,
            budget,
            restored_bytes,
            ref meter,
            ref has_warned,
            deadline_ms,
            is_deadline_stale,
            level,
            store: _,
            component: _,
            factory: _,
            started_at: _,
            exports: _,
            reads_caller: _,
            fuel_given: _,
            footprint: _,
            is_dead: _,
            timers: _,
        } = *instance;
        let has_warned = has_warned.load(Ordering::Relaxed);
        Self {
            budgets,
            budget,
            restored_bytes,
            meter: meter.clone(),
            has_warned,
            deadline_ms,
            is_deadline_stale,
            level,
        }
    }

    fn set_in(&self, instance: &mut Instance) {
        instance.budgets = self.budgets;
        instance.budget = self.budget;
        instance.restored_bytes = self.restored_bytes;
        instance.meter.clone_from(&self.meter);
        instance.has_warned = AtomicBool::new(self.has_warned);
        instance.deadline_ms = self.deadline_ms;
        instance.is_deadline_stale = self.is_deadline_stale;
        instance.level = self.level;
    }
}
