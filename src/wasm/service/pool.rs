//! An engine whose instances start quickly, because their memories come from a pool and are reset instead of remapped.
//!
//! Backends use a separate engine, because their instances are long-lived. Both engines run the same compiled code.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;

use wasmtime::component::Component;
use wasmtime::{Enabled, Engine, InstanceAllocationStrategy, PoolingAllocationConfig};

#[cfg(doc)]
use crate::feature_level::FeatureLevel;
use crate::sys::limits::address_space_bytes;
use crate::wasm::config::config;
use crate::wasm::limits::MAX_TABLE_ELEMENTS;

/// Minimum and maximum number of slots for running calls. The pool has more for idle instances. Each takes 4 GiB of
/// address space, and no memory while it is unused.
const SLOTS: std::ops::RangeInclusive<u32> = 8..=64;

/// Maximum number of trial calls at a time. They mostly wait for the disk, so they have slots of their own.
pub(crate) const MAX_TRIAL_CALLS: usize = 16;

/// A pool that does not fit into the address space is tried with fewer idle instances, down to this number.
const MIN_IDLE_INSTANCES: u32 = 32;

/// Slots that no instance takes. Wasmtime briefly needs a free one when a component is dropped.
const SPARE_SLOTS: u32 = 4;

/// The number of bytes that stay resident for each table. Up to one page, wasmtime clears a table without a system
/// call.
const RESIDENT_TABLE_BYTES: usize = 4 << 10;

/// Maximum number of core instances and tables in a pooled instance. Compiled languages need a tenth of that.
/// Components that exceed it, or have several memories, get fresh mappings.
const MAX_CORE_INSTANCES: u32 = 64;
const MAX_TABLES: u32 = 8;

/// The capacity of a table slot, which takes only address space until it is used. Wasmtime reports it as the table's
/// maximum, so it must exceed the instance's limit. A call then fails at the same size, and with the same message, as
/// outside the pool.
const TABLE_SLOT_ELEMENTS: usize = MAX_TABLE_ELEMENTS as usize + 1;

/// The capacity of a table slot in versions before [`FeatureLevel::SERVICE_LIMITS`].
const EARLIER_TABLE_SLOT_ELEMENTS: usize = 32_768;

/// Maximum size of the engine's metadata for an instance, in bytes. The engine allocates only what it needs.
const MAX_METADATA_BYTES: usize = 16 << 20;

/// The pooling engine and its instance slots.
pub(in crate::wasm) struct Pool {
    pub(in crate::wasm) engine: Engine,
    pub(in crate::wasm) slots: Arc<Slots>,
    /// How many idle instances it has slots for.
    pub(in crate::wasm) idle_instances: u32,
}

impl Pool {
    /// False if this process has a limited address space, because the pool would leave too little for backends.
    pub(in crate::wasm) fn is_possible() -> bool {
        address_space_bytes().is_none()
    }

    /// Returns `None` if there is no room for the pool. Instances then get fresh mappings, which is slower.
    pub(in crate::wasm) fn new(idle_instances: u32) -> Option<Self> {
        if !Self::is_possible() {
            tracing::info!("services start slower here, because the address space of this process is limited");
            return None;
        }
        let cpus = thread::available_parallelism().map_or(1, |count| u32::try_from(count.get()).unwrap_or(u32::MAX));
        let slots = cpus.saturating_mul(2).clamp(*SLOTS.start(), *SLOTS.end()) + MAX_TRIAL_CALLS as u32;
        let strategy = InstanceAllocationStrategy::Pooling(pooling(slots + idle_instances + SPARE_SLOTS));
        match Engine::new(config().allocation_strategy(strategy)) {
            Ok(engine) => Some(Self { engine, slots: Arc::new(Slots::new(slots)), idle_instances }),
            // Some kernels for ARM have only 512 GiB of address space, of which backends need their share.
            Err(_) if idle_instances > MIN_IDLE_INSTANCES => Self::new(MIN_IDLE_INSTANCES.max(idle_instances / 8)),
            Err(error) => {
                tracing::warn!(
                    "services start slower here, because there is no room for a pool of instances: {error:#}"
                );
                None
            }
        }
    }
}

/// How far the tables of a pooled component can grow below [`FeatureLevel::SERVICE_LIMITS`]. `None` if earlier versions
/// ran it outside the pool because a table starts out larger.
///
/// At those levels, nodes with and without a pool had different limits. Each node keeps its own for such entries, since
/// any common limit would change what some node has already applied.
pub(super) fn earlier_table_maximum(component: &Component) -> Option<usize> {
    let largest = component.resources_required()?.max_initial_table_size.unwrap_or(0);
    (largest <= EARLIER_TABLE_SLOT_ELEMENTS as u64).then_some(EARLIER_TABLE_SLOT_ELEMENTS)
}

fn pooling(slots: u32) -> PoolingAllocationConfig {
    let mut pooling = PoolingAllocationConfig::new();
    pooling
        .total_component_instances(slots)
        .max_component_instance_size(MAX_METADATA_BYTES)
        .max_core_instances_per_component(MAX_CORE_INSTANCES)
        .total_core_instances(slots * MAX_CORE_INSTANCES)
        .max_core_instance_size(MAX_METADATA_BYTES)
        .max_memories_per_component(1)
        .total_memories(slots)
        // Wasmtime would overwrite the resident pages, used or not, and a rollback would then have to copy them all.
        .linear_memory_keep_resident(0)
        .max_tables_per_component(MAX_TABLES)
        .max_tables_per_module(MAX_TABLES)
        .total_tables(slots * MAX_TABLES)
        .table_elements(TABLE_SLOT_ELEMENTS)
        .table_keep_resident(RESIDENT_TABLE_BYTES)
        // Guests run on the stacks of the threads that call them.
        .total_stacks(0)
        // If enabled, wasmtime resets only resident pages. A page that was swapped out would keep its contents for the
        // next instance, which might belong to another cluster.
        .pagemap_scan(Enabled::No);
    pooling
}

/// Counts the free slots for running calls. Callers block until one is free. Fuel bounds the wait.
#[derive(Debug)]
pub(in crate::wasm) struct Slots {
    counts: Mutex<SlotCounts>,
    returned: Condvar,
}

#[derive(Debug)]
struct SlotCounts {
    free: u32,
    total: u32,
    /// The number of threads that wait for a slot. Notifying costs a system call even if there are none.
    waiting: u32,
}

/// A reserved slot. It must be held until the instance is dropped or idle.
pub(super) struct Slot(Arc<Slots>);

impl Slots {
    fn new(count: u32) -> Self {
        Self { counts: Mutex::new(SlotCounts { free: count, total: count, waiting: 0 }), returned: Condvar::new() }
    }

    pub(super) fn take(self: &Arc<Self>) -> Slot {
        let mut counts = self.lock();
        counts.waiting += 1;
        counts = self.returned.wait_while(counts, |counts| counts.free == 0).unwrap_or_else(PoisonError::into_inner);
        counts.waiting -= 1;
        counts.free -= 1;
        Slot(Arc::clone(self))
    }

    /// Takes a slot if more than half of them are free. Its holder can then wait for another without a deadlock.
    pub(super) fn take_spare(self: &Arc<Self>) -> Option<Slot> {
        let mut counts = self.lock();
        (counts.free > counts.total / 2).then(|| {
            counts.free -= 1;
            Slot(Arc::clone(self))
        })
    }

    fn lock(&self) -> MutexGuard<'_, SlotCounts> {
        // No code that can panic runs under the lock.
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut counts = self.0.lock();
        counts.free += 1;
        if counts.waiting > 0 {
            self.0.returned.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[test]
    fn memories_are_reset_without_asking_which_pages_were_written() {
        assert_eq!(pooling(1).get_pagemap_scan(), Enabled::No);
    }

    #[test]
    fn half_of_the_slots_are_never_spare() {
        let slots = Arc::new(Slots::new(8));
        assert_eq!(std::iter::from_fn(|| slots.take_spare()).collect::<Vec<_>>().len(), 4);
    }

    #[test]
    fn a_waiting_thread_gets_the_released_slot() {
        let slots = Arc::new(Slots::new(1));
        let only = slots.take();
        let ((taken, was_taken), shared) = (mpsc::channel(), Arc::clone(&slots));
        let other = thread::spawn(move || {
            drop(shared.take());
            taken.send(())
        });
        while slots.lock().waiting == 0 {
            assert!(!other.is_finished(), "there is no second slot");
            thread::yield_now();
        }
        drop(only);
        was_taken.recv_timeout(Duration::from_secs(30)).unwrap();
    }
}
