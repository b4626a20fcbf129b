//! Converts core modules to components. C and Rust compilers produce core modules for `wasm32-wasi` and
//! `wasm32-unknown-unknown`.
//!
//! Each node converts the module when it compiles it. Nodes store, transfer and hash the original bytes, so the replay
//! of a log depends on the conversion. The adapter is therefore frozen, and `tests/fuel` pins what a guest can notice
//! of the encoder.
//!
//! Binding generators describe a module's exports in a custom section. A module without one must export the functions
//! of the contract under their names. Imports of WASI preview 1 become imports of WASI 0.2, which zraft provides.

use std::thread;

use wasi_preview1_component_adapter_provider as preview1;
use wasmparser::{Parser, Payload};
use wasmtime::{Engine, Module};
use wit_component::{ComponentEncoder, StringEncoding, embed_component_metadata};
use wit_parser::Resolve;

use super::config::new_engine;
use super::error::ComponentError;
use super::kind::Kind;

/// Implements WASI preview 1 on top of WASI 0.2. It runs inside the guest, with the guest's memory and fuel.
pub(super) const ADAPTER: &[u8] = preview1::WASI_SNAPSHOT_PREVIEW1_REACTOR_ADAPTER;

/// The prefix of the names of custom sections that describe a module's exports.
pub(super) const METADATA: &str = "component-type";

/// Maximum total size of these sections, in bytes. The contract needs little more than a thousand. The parser limits
/// how deeply types nest, and this limits their number.
const MAX_METADATA_BYTES: usize = 64 << 10;

/// Stack size for parsing these sections, in bytes. The deepest nesting that fits, 21,800 instance types, takes 88 MiB,
/// and about twice that without optimization. Only the part that is used takes memory.
const STACK_BYTES: usize = if cfg!(debug_assertions) { 384 << 20 } else { 128 << 20 };

/// Converts a core module to a component. A component is returned unchanged.
///
/// # Errors
/// Fails if the bytes are neither, or if the module cannot be converted. The result is not checked against a contract.
pub fn to_component(bytes: Vec<u8>) -> Result<Vec<u8>, ComponentError> {
    match Kind::of(&bytes)? {
        Kind::Component => Ok(bytes),
        Kind::CoreModule => {
            let engine = new_engine().map_err(|error| ComponentError::Host(error.to_string()))?;
            componentize(&engine, &bytes)
        }
    }
}

/// Converts a core module to a component.
///
/// # Errors
/// [`ComponentError::Malformed`] if this engine would not run the module, [`ComponentError::CoreModule`] if it cannot
/// be converted, and [`ComponentError::Host`] if this node lacks the resources to try.
pub(super) fn componentize(engine: &Engine, module: &[u8]) -> Result<Vec<u8>, ComponentError> {
    // The encoder expects a valid module.
    Module::validate(engine, module).map_err(|error| ComponentError::Malformed(format!("{error:#}")))?;
    let module = with_metadata(module)?;
    let encoded = on_large_stack(|| encode(&module))?;
    encoded.ok_or_else(|| refused("its metadata is invalid"))?.map_err(|error| refused(&error))
}

/// Runs a type parser on a thread whose stack is large enough for deeply nested types. Returns `None` if the parser
/// panics, which malicious types can cause.
pub(super) fn on_large_stack<R: Send>(read: impl FnOnce() -> R + Send) -> Result<Option<R>, ComponentError> {
    thread::scope(|scope| {
        let reading = thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, read);
        Ok(reading.map_err(|error| ComponentError::Host(error.to_string()))?.join().ok())
    })
}

/// Adds the contract's metadata to a module that has none.
fn with_metadata(module: &[u8]) -> Result<Vec<u8>, ComponentError> {
    let mut metadata_bytes = 0;
    for payload in Parser::new(0).parse_all(module) {
        if let Payload::CustomSection(section) = payload.map_err(|error| refused(&error.to_string()))?
            && section.name().starts_with(METADATA)
        {
            metadata_bytes += section.data().len();
        }
    }
    if metadata_bytes > MAX_METADATA_BYTES {
        return Err(refused(&format!(
            "its sections '{METADATA}' have {metadata_bytes} bytes, and the limit is {MAX_METADATA_BYTES}"
        )));
    }
    let mut module = module.to_vec();
    if metadata_bytes == 0 {
        let mut resolve = Resolve::new();
        let package = resolve.push_source("zraft.wit", include_str!("../../wit/zraft.wit"));
        let package = package.expect("the contract is valid WIT");
        let world = resolve.select_world(&[package], None).expect("the contract has one world");
        embed_component_metadata(&mut module, &resolve, world, StringEncoding::UTF8)
            .expect("the contract can be encoded");
    }
    Ok(module)
}

fn encode(module: &[u8]) -> Result<Vec<u8>, String> {
    // The engine that compiles the component validates it.
    let encoded = ComponentEncoder::default()
        .module(module)
        .and_then(|encoder| encoder.adapter(preview1::WASI_SNAPSHOT_PREVIEW1_ADAPTER_NAME, ADAPTER))
        .and_then(|mut encoder| encoder.encode());
    // The alternate form prints the whole chain of causes.
    encoded.map_err(|error| format!("{error:#}"))
}

fn refused(reason: &str) -> ComponentError {
    ComponentError::CoreModule(reason.to_owned())
}
