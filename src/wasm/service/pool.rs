//! An engine whose instances start fast: their memories come from a pool and are reset instead of mapped anew.
//!
//! Backends keep an engine of their own, because their instances live
//! long. Both engines run the same compiled code.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;

use rustix::process::{Resource, getrlimit};
use wasmtime::component::Component;
use wasmtime::{Enabled, Engine, InstanceAllocationStrategy, PoolingAllocationConfig};

#[cfg(doc)]
use crate::feature_level::FeatureLevel;
use crate::wasm::engine::config;
use crate::wasm::limits::MAX_TABLE_ELEMENTS;

/// Fewest and most instances at a time. Each takes 4 GiB of address space, and up to [`RESIDENT_BYTES`] of memory also
/// while it is not in use.
const SLOTS: std::ops::RangeInclusive<u32> = 8..=64;

/// After each call, wasmtime overwrites this many bytes at the start of a slot's memory, used or not, and returns the rest
/// to the system. A program in Rust begins with 1 MiB of stack that it hardly touches, and clearing that takes longer than
/// the few page faults of a typical call.
const RESIDENT_BYTES: usize = 64 << 10;

/// The same for each table of an instance. Up to one page, the engine cleans a table without a system call.
const RESIDENT_TABLE_BYTES: usize = 4 << 10;

/// Most core instances and tables in an instance from the pool. Compiled languages need a tenth of that. Components that
/// exceed it, or have several memories, get fresh mappings.
const MAX_CORE_INSTANCES: u32 = 64;
const MAX_TABLES: u32 = 8;

/// The room for a table, which takes only address space until it is used. wasmtime reports it as the table's maximum, so it
/// is above the limit of instances: a call then fails at the same size, and with the same message, as outside of the pool.
const TABLE_SLOT_ELEMENTS: usize = MAX_TABLE_ELEMENTS as usize + 1;

/// The room for a table in versions before [`FeatureLevel::SERVICE_LIMITS`].
const EARLIER_TABLE_SLOT_ELEMENTS: usize = 32_768;

/// Most bytes that the engine may need to describe an instance. It allocates what it needs.
const MAX_DESCRIPTION_BYTES: usize = 16 << 20;

/// The engine and the places for its instances.
pub(in crate::wasm) struct Pool {
    pub(in crate::wasm) engine: Engine,
    pub(in crate::wasm) slots: Arc<Slots>,
}

impl Pool {
    /// None if the address space of this process is limited: the pool would take it from backends. Instances then get
    /// fresh mappings, which is slower.
    pub(in crate::wasm) fn new() -> Option<Self> {
        if getrlimit(Resource::As).current.is_some() {
            tracing::info!("services start slower here, because the address space of this process is limited");
            return None;
        }
        let processors =
            thread::available_parallelism().map_or(1, |count| u32::try_from(count.get()).unwrap_or(u32::MAX));
        let slots = processors.saturating_mul(2).clamp(*SLOTS.start(), *SLOTS.end());
        match Engine::new(config().allocation_strategy(InstanceAllocationStrategy::Pooling(pooling(slots)))) {
            Ok(engine) => Some(Self { engine, slots: Arc::new(Slots::new(slots)) }),
            Err(error) => {
                tracing::warn!(
                    "services start slower here, because there is no room for a pool of instances: {error:#}"
                );
                None
            }
        }
    }
}

/// How far the tables of a component from the pool can grow below [`FeatureLevel::SERVICE_LIMITS`]. None if earlier versions
/// ran it outside of the pool, because a table is larger from the start.
///
/// Nodes with and without a pool had different limits then. Each keeps its own for those entries, since any common limit
/// would change what some node has already applied.
pub(super) fn earlier_table_maximum(component: &Component) -> Option<usize> {
    let largest = component.resources_required()?.max_initial_table_size.unwrap_or(0);
    (largest <= EARLIER_TABLE_SLOT_ELEMENTS as u64).then_some(EARLIER_TABLE_SLOT_ELEMENTS)
}

fn pooling(slots: u32) -> PoolingAllocationConfig {
    let mut pooling = PoolingAllocationConfig::new();
    pooling
        .total_component_instances(slots)
        .max_component_instance_size(MAX_DESCRIPTION_BYTES)
        .max_core_instances_per_component(MAX_CORE_INSTANCES)
        .total_core_instances(slots * MAX_CORE_INSTANCES)
        .max_core_instance_size(MAX_DESCRIPTION_BYTES)
        .max_memories_per_component(1)
        .total_memories(slots)
        .linear_memory_keep_resident(RESIDENT_BYTES)
        .max_tables_per_component(MAX_TABLES)
        .max_tables_per_module(MAX_TABLES)
        .total_tables(slots * MAX_TABLES)
        .table_elements(TABLE_SLOT_ELEMENTS)
        .table_keep_resident(RESIDENT_TABLE_BYTES)
        // Guests run on the stacks of the threads that call them.
        .total_stacks(0)
        // With this, wasmtime resets only the pages that are in memory. A page that was swapped out would keep its bytes
        // for the next instance, which may belong to another cluster.
        .pagemap_scan(Enabled::No);
    pooling
}

/// The free places for instances. Who finds none waits: every call ends, since its fuel is limited.
#[derive(Debug)]
pub(in crate::wasm) struct Slots {
    counts: Mutex<SlotCounts>,
    returned: Condvar,
}

#[derive(Debug)]
struct SlotCounts {
    free: u32,
    /// Threads that wait for a place. To wake nobody would take a system call too.
    waiting: u32,
}

/// A place for an instance. It must outlive the instance.
pub(super) struct Slot<'a>(&'a Slots);

impl Slots {
    fn new(count: u32) -> Self {
        Self { counts: Mutex::new(SlotCounts { free: count, waiting: 0 }), returned: Condvar::new() }
    }

    pub(super) fn take(&self) -> Slot<'_> {
        let mut counts = self.lock();
        counts.waiting += 1;
        counts = self.returned.wait_while(counts, |counts| counts.free == 0).unwrap_or_else(PoisonError::into_inner);
        counts.waiting -= 1;
        counts.free -= 1;
        Slot(self)
    }

    fn lock(&self) -> MutexGuard<'_, SlotCounts> {
        // No code that can panic runs under the lock.
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Slot<'_> {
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
    fn a_thread_that_waits_gets_the_place_that_is_returned() {
        let slots = Arc::new(Slots::new(1));
        let only = slots.take();
        let ((taken, was_taken), shared) = (mpsc::channel(), Arc::clone(&slots));
        let other = thread::spawn(move || {
            drop(shared.take());
            taken.send(())
        });
        while slots.lock().waiting == 0 {
            assert!(!other.is_finished(), "there is no second place");
            thread::yield_now();
        }
        drop(only);
        was_taken.recv_timeout(Duration::from_secs(30)).unwrap();
    }
}
