//! The settings that make wasmtime deterministic.

use wasmtime::{Config, Engine, WasmFeatures};

use super::error::WasmError;

/// The engine and its version. They determine the fuel that a call takes, and how deep a guest can recurse.
pub const ENGINE: &str = "wasmtime 48.0.12";

/// The size of a guest's native stack, in bytes. Exceeding it is a
/// [`StackOverflow`](crate::machine::GuestFault::StackOverflow).
///
/// Stack usage differs by up to a quarter between CPU architectures. The limit is therefore higher than compiled
/// languages normally reach: they also keep a stack of about 1 MiB in linear memory, which overflows first, and at the
/// same depth everywhere. Only functions that store nothing there can exhaust the native stack.
pub const GUEST_STACK_BYTES: usize = 16 << 20;

/// Minimum stack size of a thread that calls guests, in bytes: the guest's stack plus room for the host's frames.
pub const GUEST_THREAD_STACK_BYTES: usize = GUEST_STACK_BYTES + (4 << 20);

/// Creates the engine that a node uses.
pub(super) fn new_engine() -> Result<Engine, WasmError> {
    Engine::new(&config()).map_err(|error| WasmError::Engine(format!("{error:#}")))
}

/// Creates an engine that generates the same code, but compiles on the calling thread only.
pub(super) fn single_threaded_engine() -> Result<Engine, WasmError> {
    Engine::new(config().parallel_compilation(false)).map_err(|error| WasmError::Engine(format!("{error:#}")))
}

/// Returns the engine's settings. They disable or pin down everything that could differ between nodes.
pub(super) fn config() -> Config {
    let mut config = Config::new();
    config
        // Budgets are measured in fuel, which does not depend on the hardware.
        .consume_fuel(true)
        // The bit pattern of a NaN otherwise depends on the CPU.
        .cranelift_nan_canonicalization(true)
        // Relaxed SIMD can differ between CPUs. It is disabled, and would be deterministic if it were enabled.
        .relaxed_simd_deterministic(true)
        .wasm_relaxed_simd(false)
        // Thread scheduling is not deterministic.
        .shared_memory(false)
        // Budgets and snapshots are designed for 32-bit memories, and 64-bit ones are slower.
        .wasm_memory64(false)
        // Guests run one call at a time. Concurrency support would make each call 50% more expensive.
        .concurrency_support(false)
        // Nodes with the same version and architecture overflow the stack at the same depth.
        .max_wasm_stack(GUEST_STACK_BYTES)
        // Unused, but wasmtime requires it to exceed the stack size above.
        .async_stack_size(GUEST_STACK_BYTES + (1 << 20))
        // A memory never moves, and its guard pages replace bounds checks.
        .memory_reservation(4 << 30)
        .memory_may_move(false);
    // The limits and costs of these new proposals are not settled.
    config
        .wasm_features(WasmFeatures::THREADS, false)
        .wasm_features(WasmFeatures::GC, false)
        .wasm_features(WasmFeatures::EXCEPTIONS, false)
        .wasm_features(WasmFeatures::STACK_SWITCHING, false);
    config
}
