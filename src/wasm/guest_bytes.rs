//! Write access to the memory of a component.
#![allow(unsafe_code)]

use wasmtime::Store;
use wasmtime::component::WasmList;

/// Returns the bytes of a list in a guest's memory, for writing. Wasmtime lends the memory of a component only for
/// reading.
pub(super) fn as_mut_slice<'a, T: 'static>(list: &WasmList<u8>, store: &'a mut Store<T>) -> &'a mut [u8] {
    let bytes = list.as_le_slice(&*store);
    let (address, length) = (bytes.as_ptr().expose_provenance(), bytes.len());
    // SAFETY: wasmtime has checked that the list belongs to this store and lies within its memory, which is a readable
    // and writable mapping. That memory is reachable only through the store, since the engine allows no shared
    // memories. The result borrows the store exclusively, so no guest runs, no other reference to the bytes exists, and
    // the mapping stays. `Memory::data_mut` rests on the same argument.
    unsafe { std::slice::from_raw_parts_mut(std::ptr::with_exposed_provenance_mut(address), length) }
}
