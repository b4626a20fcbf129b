//! Reuses the instances of a service: after a call, the instance is rolled back to the state it had after its start.
//!
//! A call cannot tell a rolled back instance from a fresh one, not even by its fuel, so replicas may mix the two. That
//! holds because each part of an instance's state is either restored or cannot have changed:
//!
//! | state | why the next call cannot see it |
//! |---|---|
//! | the bytes of the memory | the pages that were written are copied back from an image (`memory`) |
//! | mutable globals | functions that were added to the component save and restore them (`instrument`) |
//! | the size of the memory | an instance whose memory has grown is dropped |
//! | resource handles | an instance that has received one is dropped |
//! | the engine's state after a trap | such an instance is dropped |
//! | tables, segments, other memories | a component that can change them always gets fresh instances |
//! | what the start got from the host | so does a component whose start calls the host |
//! | the fuel of the start | it is deducted from each call |
//! | the host's own state | it is replaced for each call |
//!
//! Every instance begins as a fresh one. So a call that traps, prints or grows its memory costs the next
//! call little more than every call costs without rollback.

mod idle;
mod image;
mod memory;
mod self_test;
mod shared_memory;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use wasmtime::component::{Component, ComponentExportIndex, Instance, TypedFunc, WasmList};
use wasmtime::{Engine, Store};

use crate::sys::memory::PageMap;
use crate::types::Digest;
use crate::wasm::host_state::HostState;
use crate::wasm::{guest_bytes, instrument};
use idle::{IdleInstances, Owner};
use image::Image;
use memory::WrittenPages;

pub(crate) use idle::DEFAULT_INSTANCE_CACHE_BYTES;
pub(in crate::wasm) use idle::max_idle_instances;
pub(super) use shared_memory::SharedMemory;

/// The size of a page of WebAssembly. No system has larger ones.
pub(super) const WASM_PAGE_BYTES: usize = 64 << 10;

/// An instance is dropped if more of its memory than this has been written, in bytes. Those pages stay resident, and
/// are copied after every call.
const MAX_WRITTEN_MEMORY_BYTES: usize = 4 << 20;

/// [`MAX_WRITTEN_MEMORY_BYTES`] grows in proportion for larger pages than this, in which scattered writes count for more.
const MAX_SMALL_PAGE_BYTES: usize = 16 << 10;

/// An instance is dropped once this many bytes have been copied for it beyond what the service's smallest call needs,
/// so that one large call does not slow down many later ones.
const MAX_EXTRA_COPIED_BYTES: usize = 32 << 20;

/// More than the added functions use, which is a few units for each global.
const HOOK_FUEL: u64 = 1 << 32;

/// A function that `instrument` has added. It returns the whole memory.
type Hook = TypedFunc<(), (WasmList<u8>,)>;

/// What a node needs to roll back instances. All its services share it.
pub(in crate::wasm) struct Rollback {
    page_map: PageMap,
    idle: IdleInstances<Reusable>,
}

/// The reusable instances of one service. Dropping this drops those that are idle.
pub(super) struct Reuse {
    rollback: Arc<Rollback>,
    owner: Owner,
    save: ComponentExportIndex,
    restore: ComponentExportIndex,
    /// The memory after the start, or `None` if the start alone writes too much. So it is no larger than that limit and
    /// the component's data.
    image: OnceLock<Option<Image>>,
    /// The least memory that a start and a call have written, in bytes.
    least_written_bytes: AtomicUsize,
}

/// An instance that can be rolled back.
pub(super) struct Reusable {
    pub(super) store: Store<HostState>,
    pub(super) instance: Instance,
    pub(super) baseline: Baseline,
}

impl Reusable {
    /// A call that cannot pay for the start must fail in it, so it needs a fresh instance.
    pub(super) fn suits(&self, fuel: u64) -> bool {
        self.baseline.start_fuel < fuel
    }
}

/// What it takes to return an instance to the moment after its start.
pub(super) struct Baseline {
    /// The fuel that the start has used.
    pub(super) start_fuel: u64,
    restore: Hook,
    written: WrittenPages,
    written_bytes: usize,
    extra_copied_bytes: usize,
}

impl Rollback {
    /// Checks that this system reports which pages were written. Idle instances may take `cache_bytes` of memory.
    ///
    /// # Errors
    /// Returns the reason why instances cannot be rolled back here.
    pub(in crate::wasm) fn new(engine: &Engine, cache_bytes: usize) -> Result<Self, String> {
        let page_map = PageMap::open().map_err(|error| format!("{} cannot be opened: {error}", PageMap::PATH))?;
        self_test::run(engine, &page_map)
            .map_err(|error| format!("the self-test of rollback has failed: {error:#}"))?;
        Ok(Self { page_map, idle: IdleInstances::new(cache_bytes) })
    }

    /// Sets the memory that the node can spare for idle instances.
    pub(in crate::wasm) fn set_idle_room(&self, room_bytes: usize) {
        self.idle.set_room(room_bytes);
    }

    /// Keeps no more instances idle than the pool has slots for.
    pub(in crate::wasm) fn limit_idle_instances(&self, count: u32) {
        self.idle.limit_count(count);
    }
}

impl Reuse {
    /// Returns `None` if the component with this digest was not instrumented.
    pub(super) fn new(rollback: Arc<Rollback>, component: &Component, digest: Digest) -> Option<Self> {
        let hooks = component.get_export_index(None, instrument::export_name(digest))?;
        let save = component.get_export_index(Some(&hooks), instrument::SAVE)?;
        let restore = component.get_export_index(Some(&hooks), instrument::RESTORE)?;
        let least_written_bytes = AtomicUsize::new(usize::MAX);
        Some(Self { rollback, owner: Owner::unique(), save, restore, image: OnceLock::new(), least_written_bytes })
    }

    /// Takes an idle instance for a call with this much fuel.
    pub(super) fn take(&self, fuel: u64) -> Option<Reusable> {
        self.rollback.idle.take(self.owner, |idle| idle.suits(fuel))
    }

    /// Prepares an instance that has just started, with `fuel`, for being rolled back. Returns `None` if it must be
    /// dropped after its call. The guest notices nothing in either case.
    ///
    /// # Errors
    /// Fails if the engine cannot call the added functions. The instance is then unusable.
    pub(super) fn baseline(
        &self,
        store: &mut Store<HostState>,
        instance: &Instance,
        fuel: u64,
    ) -> wasmtime::Result<Option<Baseline>> {
        let left = store.get_fuel()?;
        if left == 0 || store.data().has_called_host || matches!(self.image.get(), Some(None)) {
            return Ok(None);
        }
        let (save, restore) =
            (instance.get_typed_func(&mut *store, self.save)?, instance.get_typed_func(&mut *store, self.restore)?);
        let memory = call_hook(store, save)?;
        let memory = memory.as_le_slice(&*store);
        let Ok(mut written) = WrittenPages::track(memory) else { return Ok(None) };
        if self.image.get().is_none() {
            let page_map = &self.rollback.page_map;
            let is_small =
                written.update(memory, page_map).is_ok_and(|bytes| bytes <= max_written_bytes(page_map.page_bytes()));
            // Reading maps every page, and all of them would count as written. So this instance is not kept.
            self.image.get_or_init(|| is_small.then(|| Image::of(memory, page_map.page_bytes())));
            return Ok(None);
        }
        Ok(Some(Baseline { start_fuel: fuel - left, restore, written, written_bytes: 0, extra_copied_bytes: 0 }))
    }

    /// Rolls back an instance whose call has returned. Drops it if that is not possible. Must run on the thread that made
    /// the call, before that thread makes another one.
    pub(super) fn roll_back(&self, mut reusable: Reusable) -> Option<Reusable> {
        let restored = self.restore(&mut reusable);
        let restored = restored.inspect_err(|error| tracing::debug!("cannot roll back an instance: {error:#}"));
        restored.unwrap_or(false).then_some(reusable)
    }

    /// Keeps an instance that was rolled back for another call.
    pub(super) fn put_back(&self, reusable: Reusable) {
        let written_bytes = reusable.baseline.written_bytes;
        self.rollback.idle.put(self.owner, reusable, written_bytes);
    }

    fn restore(&self, Reusable { store, baseline, .. }: &mut Reusable) -> wasmtime::Result<bool> {
        let Some(Some(image)) = self.image.get() else { return Ok(false) };
        let has_grown = store.data().limits.memory_bytes() != image.size_bytes() as u64;
        if has_grown || store.data().has_handles {
            return Ok(false);
        }
        let memory = call_hook(store, baseline.restore)?;
        let memory = guest_bytes::as_mut_slice(&memory, store);
        let written_bytes = baseline.written.update(memory, &self.rollback.page_map)?;
        let least_bytes = self.least_written_bytes.fetch_min(written_bytes, Ordering::Relaxed);
        baseline.extra_copied_bytes += written_bytes.saturating_sub(least_bytes);
        let is_large = written_bytes > max_written_bytes(self.rollback.page_map.page_bytes());
        if is_large || baseline.extra_copied_bytes > MAX_EXTRA_COPIED_BYTES {
            return Ok(false);
        }
        baseline.written.restore(memory, image);
        baseline.written_bytes = written_bytes;
        Ok(true)
    }
}

fn max_written_bytes(page_bytes: usize) -> usize {
    MAX_WRITTEN_MEMORY_BYTES * page_bytes.div_ceil(MAX_SMALL_PAGE_BYTES)
}

impl Drop for Reuse {
    fn drop(&mut self) {
        self.rollback.idle.drop_all_of(self.owner);
    }
}

/// Calls an added function, outside of the call's budgets.
fn call_hook(store: &mut Store<HostState>, hook: Hook) -> wasmtime::Result<WasmList<u8>> {
    let (fuel, transfer_bytes) = (store.get_fuel()?, store.hostcall_fuel());
    store.set_fuel(HOOK_FUEL)?;
    store.set_hostcall_fuel(usize::MAX);
    let (memory,) = hook.call(&mut *store, ())?;
    store.set_fuel(fuel)?;
    store.set_hostcall_fuel(transfer_bytes);
    Ok(memory)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_instance_may_write_more_where_pages_are_large() {
        let mebibytes = [4 << 10, 16 << 10, 64 << 10].map(|page_bytes| max_written_bytes(page_bytes) >> 20);
        assert_eq!(mebibytes, [4, 4, 16]);
    }
}
