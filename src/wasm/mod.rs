//! Runs WebAssembly components: [backends](crate::machine::Backend) and [services](crate::service). No other module
//! depends on wasmtime.
//!
//! - [`Wasm`] is a node's engine. It compiles components deterministically and caches the result on disk.
//! - [`Compiler`] selects the process that compiles. A node uses a child process with limits.
//! - [`WasmComponent`] is a compiled component of either kind.
//! - [`WasmBackend`] is a compiled component that conforms to `wit/zraft.wit`.
//! - [`WasmFactory`] creates instances of a backend for one cluster, within that cluster's budgets.
//! - [`WasmService`] is a compiled component that conforms to `wit/service.wit`.
//!
//! In addition to its contract, a component can import a subset of WASI 0.2 (`wasi`). Clocks and random numbers are
//! derived from the cluster and the entry being applied, so they are the same on every replica.
//!
//! Threads that call guests need a stack of at least [`GUEST_THREAD_STACK_BYTES`]. On a smaller one, deep recursion
//! overflows the thread's stack before it reaches the guest's limit, which aborts the process.
//!
//! # History and the engine
//!
//! From feature level 9, no replicated decision reads a count or a text of wasmtime. The leader makes these decisions
//! for all:
//!
//! | decision | how the log carries it |
//! |---|---|
//! | a service's call, timer, end of a session, migration or conversion runs out of fuel, also in the store | a verdict, after which the caller gets a refusal as before (`Service::refusal_of`) |
//! | how many timers an entry runs | the entry says so. The leader learns their cost, and singles out one that faults (`service/timer_pace.rs`) |
//! | an import halves the rows of a call that runs out of fuel | a verdict, after which the client halves its batch |
//! | a backend's new instance, in an upgrade or a change of budgets | followers have a margin (`Machine::factory_for_entry`) |
//! | the host's memory for a result | a verdict and a margin (`wasm/service/transfer.rs`) |
//! | the texts of traps | frozen (`wasm/traps.rs`). Any other error of the engine needs a verdict, which carries its text |
//!
//! A service's work, which also counts fuel, only ends batches. The stack has no margin, since it belongs to the
//! engine. Outside a peer, `workers/restoration/piece.rs` applies stored entries, and checks them against the next
//! recorded chain.

mod backend;
mod budget;
mod call;
mod caller;
mod checks;
mod compiler;
mod component;
mod config;
mod contract;
mod core_module;
mod emit;
mod engine;
mod error;
mod events;
mod guest_bytes;
mod host_state;
mod imports;
mod inspection;
mod instance;
mod instrument;
mod kind;
mod limits;
mod logging;
mod meter;
mod module_world;
mod output;
mod preflight;
mod random;
mod service;
mod static_data;
mod strictness;
mod timers;
mod traps;
mod wasi;
mod watchdog;
mod world;

#[cfg(test)]
mod tests;

pub use backend::WasmBackend;
pub(crate) use budget::writing_memory_bytes;
pub(crate) use compiler::SharedCode;
pub use compiler::{COMPILE_COMMAND, CompileLimits, Compiler, MEMORY_FLAG, compile_for_parent};
pub use component::WasmComponent;
pub use config::{ENGINE, GUEST_THREAD_STACK_BYTES};
pub use core_module::to_component;
pub(crate) use engine::UserCache;
pub use engine::Wasm;
pub use error::{ComponentError, WasmError};
pub use events::MAX_BACKEND_EMITTED_BYTES;
pub use imports::{Import, ImportSupport};
pub use inspection::{Compiled, FirstCalls, InitialResources, Inspection};
pub use instance::{MAX_RETURN_BYTES, WasmFactory};
pub use kind::Kind;
pub(crate) use limits::with_growth_check;
pub use limits::{CALL_MEMORY_BYTES, MAX_COMPONENT_BYTES, MAX_MEMORIES, MAX_TABLES};
pub use meter::{CallUse, Meter, Usage};
pub(crate) use module_world::{embed_world, ignored_export_warning, ignored_exports};
pub(crate) use output::{InstanceId, OutputLine, observe_output};
pub(crate) use random::generate_seed;
pub(crate) use service::FUNCTION_FAILED;
pub(crate) use service::pool::MAX_TRIAL_CALLS;
pub(crate) use service::rollback::DEFAULT_INSTANCE_CACHE_BYTES;
pub use service::{WasmService, interface_of, with_docs, with_script};
pub(crate) use strictness::{wants_strict_checks, wants_strict_upgrades};
pub(crate) use world::is_optional_export;
pub use world::{MACHINE, is_description, is_machine};

#[doc(hidden)]
#[deprecated(note = "renamed to `ImportSupport`")]
pub type Given = ImportSupport;
#[doc(hidden)]
#[deprecated(note = "renamed to `InitialResources`")]
pub type Parts = InitialResources;
#[doc(hidden)]
#[deprecated(note = "renamed to `FirstCalls`")]
pub type Trial = FirstCalls;
