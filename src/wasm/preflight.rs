//! Checks at startup that the engine can run on this host.
//!
//! Each linear memory reserves 4 GiB of address space, and compiled code must be executable. Limits on both are common
//! (`ulimit -v`, systemd's `MemoryDenyWriteExecute`), and would otherwise go unnoticed until the first component starts
//! or the first query arrives.

use wasmtime::{Engine, Instance, Module, Store};

use super::error::WasmError;
use crate::sys::limits::address_space_bytes;

/// A module with one page of memory and a function `f` that does nothing.
const MODULE: &[u8] =
    b"\0asm\x01\0\0\0\x01\x04\x01\x60\0\0\x03\x02\x01\0\x05\x03\x01\0\x01\x07\x05\x01\x01f\0\0\x0a\x04\x01\x02\0\x0b";

/// The address space of an instance: its memory and the guard pages.
const INSTANCE_BYTES: u64 = (4 << 30) + (64 << 20);

/// The address space that a node needs apart from instances: for its threads, its database and compiled code.
const NODE_BYTES: u64 = 2 << 30;

/// Keeps `instances` instances alive at once, and executes code in each.
pub(super) fn run(engine: &Engine, instances: u32) -> Result<(), WasmError> {
    let module = Module::new(engine, MODULE).map_err(|error| WasmError::Code(format!("{error:#}")))?;
    let mut running = Vec::new();
    for _ in 0..instances {
        let mut store = Store::new(engine, ());
        let started = Instance::new(&mut store, &module, &[]);
        let instance = started.map_err(|error| no_room(instances, format!("{error:#}")))?;
        let called = store.set_fuel(1_000).and_then(|()| {
            let function = instance.get_typed_func::<(), ()>(&mut store, "f")?;
            function.call(&mut store, ())
        });
        called.map_err(|error| WasmError::Code(format!("{error:#}")))?;
        running.push(store);
    }
    Ok(())
}

fn no_room(instances: u32, reason: String) -> WasmError {
    let least_kib = (NODE_BYTES + u64::from(instances) * INSTANCE_BYTES) >> 10;
    let limit = address_space_bytes();
    let limit = limit.map_or_else(|| "not limited".to_owned(), |bytes| format!("limited to {} KiB", bytes >> 10));
    WasmError::AddressSpace { limit, least_kib, reason }
}
