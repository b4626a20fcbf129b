//! The contents of a memory, from which many instances start.

use std::io;

use wasmtime::Store;
use wasmtime::component::WasmList;

use super::WASM_PAGE_BYTES;
use crate::sys::memory::SharedPages;
use crate::wasm::guest_bytes;

pub(in crate::wasm::service) struct SharedMemory {
    /// The start of the memory. Only zeros follow it.
    pages: SharedPages,
    size_bytes: usize,
}

impl SharedMemory {
    pub(in crate::wasm::service) fn of(memory: &[u8]) -> io::Result<Self> {
        let is_used = |page: &[u8]| page != [0; WASM_PAGE_BYTES];
        let used_pages = memory.chunks(WASM_PAGE_BYTES).rposition(is_used).map_or(1, |last| last + 1);
        let used = memory.get(..used_pages * WASM_PAGE_BYTES).ok_or_else(|| io::Error::other("it is empty"))?;
        Ok(Self { pages: SharedPages::new(used)?, size_bytes: memory.len() })
    }

    pub(in crate::wasm::service) fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// Replaces the contents of a whole memory of this size, which has only just been grown to it. The memory must not
    /// be from the pool, which would pass the contents on to other instances.
    pub(in crate::wasm::service) fn map_over<T>(&self, memory: &WasmList<u8>, store: &mut Store<T>) -> io::Result<()> {
        self.pages.map_over(guest_bytes::as_mut_slice(memory, store))
    }
}
