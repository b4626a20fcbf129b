//! The texts of traps. Replies contain them, and the hash chain covers replies, so they must outlast the engine's wording.

use wasmtime::Trap;

/// The text of a trap that WebAssembly's specification defines, as wasmtime 48 words it. Only the engine can word any
/// other trap.
pub(super) fn frozen_text(trap: Trap) -> Option<&'static str> {
    Some(match trap {
        Trap::MemoryOutOfBounds => "wasm trap: out of bounds memory access",
        Trap::TableOutOfBounds => "wasm trap: undefined element: out of bounds table access",
        Trap::IndirectCallToNull => "wasm trap: uninitialized element",
        Trap::BadSignature => "wasm trap: indirect call type mismatch",
        Trap::IntegerOverflow => "wasm trap: integer overflow",
        Trap::IntegerDivisionByZero => "wasm trap: integer divide by zero",
        Trap::BadConversionToInteger => "wasm trap: invalid conversion to integer",
        Trap::UnreachableCodeReached => "wasm trap: wasm `unreachable` instruction executed",
        Trap::NullReference => "wasm trap: null reference",
        _ => return None,
    })
}
