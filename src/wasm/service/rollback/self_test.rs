//! Tests on a real memory that the kernel reports page faults and written pages. Sandboxes that emulate Linux might
//! not.

use wasm_encoder::{ConstExpr, DataSection, ExportKind, ExportSection, MemorySection, MemoryType};
use wasmtime::{Engine, Instance, Memory, Module, Store, ensure, format_err};

use super::WASM_PAGE_BYTES;
use super::image::Image;
use super::memory::WrittenPages;
use crate::sys::memory::PageMap;

/// The memory has four pages of WebAssembly, and data in this one.
const DATA_PAGE: usize = 2;

pub(super) fn run(engine: &Engine, page_map: &PageMap) -> wasmtime::Result<()> {
    let module = Module::new(engine, module())?;
    let mut store = Store::new(engine, ());
    store.set_fuel(u64::from(u32::MAX))?;
    let (original, tested) = (memory_of(&mut store, &module)?, memory_of(&mut store, &module)?);
    let image = Image::of(original.data(&store), page_map.page_bytes());
    let memory = tested.data_mut(&mut store);
    let mut written = WrittenPages::track(memory)?;
    // The first update always asks for the pages. The later ones depend on the count of faults.
    for page in [0, 1, DATA_PAGE, 3, DATA_PAGE] {
        let at = page * WASM_PAGE_BYTES;
        let before = memory[at];
        memory[at] = !before;
        written.update(memory, page_map)?;
        written.restore(memory, &image);
        ensure!(memory[at] == before, "the kernel did not report a written page");
    }
    ensure!(original.data(&store) == tested.data(&store), "the memory differs from its image");
    Ok(())
}

fn memory_of(store: &mut Store<()>, module: &Module) -> wasmtime::Result<Memory> {
    let instance = Instance::new(&mut *store, module, &[])?;
    instance.get_memory(store, "memory").ok_or_else(|| format_err!("no memory"))
}

fn module() -> Vec<u8> {
    let ty = MemoryType { minimum: 4, maximum: None, memory64: false, shared: false, page_size_log2: None };
    let offset = ConstExpr::i32_const((DATA_PAGE * WASM_PAGE_BYTES) as i32);
    let mut module = wasm_encoder::Module::new();
    module
        .section(MemorySection::new().memory(ty))
        .section(ExportSection::new().export("memory", ExportKind::Memory, 0))
        .section(DataSection::new().active(0, &offset, *b"data"));
    module.finish()
}
