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

/// The WebAssembly proposals that a guest may use, whatever the engine's defaults are. Removing one stops stored
/// components. Adding one needs a feature level, because older nodes refuse it.
///
/// Threads and relaxed SIMD are not deterministic. Budgets and snapshots are designed for 32-bit memories, and do not
/// cover garbage collection, which `externref` and exceptions need too.
pub(super) const PROPOSALS: WasmFeatures = WasmFeatures::FLOATS
    .union(WasmFeatures::MUTABLE_GLOBAL)
    .union(WasmFeatures::SATURATING_FLOAT_TO_INT)
    .union(WasmFeatures::SIGN_EXTENSION)
    .union(WasmFeatures::MULTI_VALUE)
    .union(WasmFeatures::BULK_MEMORY)
    .union(WasmFeatures::REFERENCE_TYPES)
    .union(WasmFeatures::SIMD)
    .union(WasmFeatures::TAIL_CALL)
    .union(WasmFeatures::EXTENDED_CONST)
    .union(WasmFeatures::FUNCTION_REFERENCES)
    .union(WasmFeatures::MULTI_MEMORY)
    .union(WasmFeatures::COMPONENT_MODEL);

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
        .wasm_features(WasmFeatures::all(), false)
        .wasm_features(PROPOSALS, true)
        // Budgets are measured in fuel, which does not depend on the hardware.
        .consume_fuel(true)
        // The bit pattern of a NaN otherwise depends on the CPU.
        .cranelift_nan_canonicalization(true)
        // Relaxed SIMD can differ between CPUs. It is disabled, and would be deterministic if it were enabled.
        .relaxed_simd_deterministic(true)
        // Thread scheduling is not deterministic.
        .shared_memory(false)
        // Guests run one call at a time. Concurrency support would make each call 50% more expensive.
        .concurrency_support(false)
        // Nodes with the same version and architecture overflow the stack at the same depth.
        .max_wasm_stack(GUEST_STACK_BYTES)
        // Unused, but wasmtime requires it to exceed the stack size above.
        .async_stack_size(GUEST_STACK_BYTES + (1 << 20))
        // A memory never moves, and its guard pages replace bounds checks.
        .memory_reservation(4 << 30)
        .memory_may_move(false);
    config
}

#[cfg(test)]
mod tests {
    use wasmtime::Module;

    use super::*;

    #[test]
    fn the_engine_has_exactly_the_released_proposals() {
        let features = new_engine().unwrap().get_wasm_features();
        let mut names: Vec<_> = features.iter_names().map(|(name, _)| name).collect();
        names.sort_unstable();
        let released = [
            "BULK_MEMORY",
            "COMPONENT_MODEL",
            "EXTENDED_CONST",
            "FLOATS",
            "FUNCTION_REFERENCES",
            "MULTI_MEMORY",
            "MULTI_VALUE",
            "MUTABLE_GLOBAL",
            "REFERENCE_TYPES",
            "SATURATING_FLOAT_TO_INT",
            "SIGN_EXTENSION",
            "SIMD",
            "TAIL_CALL",
        ];
        assert_eq!(names, released);
    }

    /// Another engine could move a part of a proposal to a new flag, which would be off.
    #[test]
    fn a_module_can_use_each_of_them() {
        let module = r#"(module
            (memory 1) (memory 1)
            (table 1 funcref) (table 1 funcref)
            (type $pair (func (result i32 i32)))
            (global (export "mutable") (mut i32) (i32.add (i32.const 1) (i32.const 2)))
            (data $passive "")
            (func (param $f (ref $pair)) (result i32 i32)
                (drop (i32.extend8_s (i32.trunc_sat_f32_s (f32.const 1))))
                (drop (i32x4.splat (table.size 1)))
                (memory.copy 0 1 (i32.const 0) (i32.const 0) (i32.const 0))
                (data.drop $passive)
                (return_call_ref $pair (local.get $f))))"#;
        Module::validate(&new_engine().unwrap(), &wat::parse_str(module).unwrap()).unwrap();
    }
}
