//! Runs a small service, `service.wit` and `service.wat`, as replicas do.

mod calls;
mod dice;
mod engines;
mod interface;
mod limits;
#[cfg(target_os = "linux")]
mod on_linux_rollback;
mod recording;

use std::sync::LazyLock;

use wit_component::{StringEncoding, embed_component_metadata};
use wit_parser::Resolve;
use zraft_test_support::components::cache_dir;

use super::WasmService;
use crate::wasm::{ComponentError, Wasm, WasmComponent, to_component};

const WIT: &str = include_str!("service.wit");
const CODE: &str = include_str!("service.wat");

static WASM: LazyLock<Wasm> = LazyLock::new(|| Wasm::in_process(cache_dir()).unwrap());
static COMPONENT: LazyLock<Vec<u8>> = LazyLock::new(|| component(WIT, CODE));
static SERVICE: LazyLock<WasmService> = LazyLock::new(|| service(&COMPONENT).unwrap());

/// Builds a component from a core module that implements the only world of this WIT package.
fn component(wit: &str, code: &str) -> Vec<u8> {
    let mut resolve = Resolve::new();
    resolve.push_source("service.wit", include_str!("../../../../wit/service.wit")).unwrap();
    let package = resolve.push_source("test.wit", wit).unwrap();
    let world = resolve.select_world(&[package], None).unwrap();
    let mut module = wat::parse_str(code).unwrap();
    embed_component_metadata(&mut module, &resolve, world, StringEncoding::UTF8).unwrap();
    to_component(module).unwrap()
}

fn service(component: &[u8]) -> Result<WasmService, ComponentError> {
    match WASM.compile_component(component)? {
        WasmComponent::Service(service) => Ok(service),
        WasmComponent::Backend(_) => panic!("it is a service"),
    }
}

/// Guests need a larger stack than test threads have.
fn on_guest_thread<R: Send + 'static>(run: impl FnOnce() -> R + Send + 'static) -> R {
    let thread = std::thread::Builder::new().stack_size(crate::wasm::GUEST_THREAD_STACK_BYTES);
    thread.spawn(run).unwrap().join().unwrap()
}
