//! Rust types for `wit/zraft.wit`.

// The WIT file documents the generated code, which does not follow this crate's lints.
#![allow(missing_docs, unreachable_pub, clippy::all)]

wasmtime::component::bindgen!({
    path: "wit/zraft.wit",
    world: "backend",
    ownership: Borrowing { duplicate_if_necessary: true },
});
