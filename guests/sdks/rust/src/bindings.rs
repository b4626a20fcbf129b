//! The imports of the host and their types.
//!
//! The SDK's copy of the contract has a higher version than the copy in a project's `wit/deps`, which might lack newer
//! functions. The linker upgrades the project's imports to the higher version, but would reject two different copies
//! with the same version.
#![allow(missing_docs, clippy::all)]

wit_bindgen::generate!({
    path: "wit",
    world: "service",
    runtime_path: "wit_bindgen::rt",
    additional_derives: [PartialEq, Eq],
});

#[cfg(all(target_arch = "wasm32", target_os = "unknown"))]
mod heap;
#[cfg(all(target_arch = "wasm32", target_os = "unknown"))]
mod panic;

/// A component runs the export of this name when it starts. It must not call the host, or nodes cannot reuse instances.
#[cfg(all(target_arch = "wasm32", target_os = "unknown"))]
#[unsafe(no_mangle)]
extern "C" fn _initialize() {
    heap::reserve();
    std::panic::set_hook(Box::new(panic::report));
}
