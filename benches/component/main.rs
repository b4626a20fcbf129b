//! Measures the cost of running a backend as a component. It compares `guests/dist/kv.wasm`, with all budgets enabled,
//! against the same code running natively behind the same trait.
//!
//! ```text
//! cargo bench --bench component    # a minute, 3 GB of memory
//! ```
//!
//! Each target is a median of ratios between two consecutive measurements, so other load on the machine has little
//! effect. The exit code is 1 if a target is missed.

mod calls;
mod growth;
mod loading;
#[path = "../common/native.rs"]
mod native;
mod states;

use std::process::ExitCode;

use zraft::settings::Budgets;
use zraft::types::ClusterId;
use zraft::wasm::{Wasm, WasmFactory};

/// The measured component.
const KV: &[u8] = include_bytes!("../../guests/dist/kv.wasm");

fn main() -> ExitCode {
    let measures = std::thread::Builder::new().stack_size(zraft::wasm::GUEST_THREAD_STACK_BYTES);
    let held = measures.spawn(measure).unwrap().join().unwrap();
    if held { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn measure() -> bool {
    let dir = tempfile::tempdir().unwrap();
    let wasm = Wasm::in_process(dir.path()).unwrap();
    let component = factory(&wasm);
    let held = [calls::measure(&component), growth::measure(&component), loading::measure()];
    states::measure(&component);
    held.into_iter().all(|held| held)
}

/// Returns a factory that instantiates the component as a cluster with default settings would.
fn factory(wasm: &Wasm) -> WasmFactory {
    wasm.compile(KV).unwrap().factory(ClusterId(1), Budgets::default())
}
