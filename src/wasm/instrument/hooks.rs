//! Generates the core module that saves and restores the globals of the other modules.
//!
//! It imports each mutable global, and defines a second one for its saved value. It has no start function and no data,
//! so instantiating it takes no fuel.

use wasm_encoder::{
    CodeSection, ConstExpr, ExportKind, ExportSection, Function, FunctionSection, GlobalSection, GlobalType,
    ImportSection, MemArg, MemoryType, Module, TypeSection, ValType,
};

use super::module::{MEMORY, State, global_name};

/// The hooks. Both return the whole memory as a `list<u8>`, which is how the host gets at it.
pub(crate) const SAVE: &str = "save";
pub(crate) const RESTORE: &str = "restore";

/// Runs after each hook. A list is returned as its address and length in memory, and this puts back the eight bytes
/// that they have replaced.
pub(super) const POST_RETURN: &str = "post-return";

/// Matches every ordinary memory.
const ANY_MEMORY: MemoryType =
    MemoryType { minimum: 0, maximum: None, memory64: false, shared: false, page_size_log2: None };

/// The name under which the module imports from the core instance with this index.
pub(super) fn import_name(instance: u32) -> String {
    format!("instance{instance}")
}

/// Returns the module for these core instances, of which exactly one has a memory.
pub(super) fn module(instances: &[(u32, &State)]) -> Vec<u8> {
    let mut imports = ImportSection::new();
    let mut globals = GlobalSection::new();
    for ty in import_state(&mut imports, instances) {
        globals.global(mutable(ty), &zero(ty));
    }
    // The imported globals come first, then their saved values, then the replaced bytes.
    let count = globals.len();
    let replaced = 2 * count;
    globals.global(mutable(ValType::I64), &zero(ValType::I64));

    let mut types = TypeSection::new();
    types.ty().function([], [ValType::I32]);
    types.ty().function([ValType::I32], []);
    let definitions = [
        (SAVE, 0, hook((0..count).map(|index| (index, count + index)), replaced)),
        (RESTORE, 0, hook((0..count).map(|index| (count + index, index)), replaced)),
        (POST_RETURN, 1, post_return(replaced)),
    ];
    let (mut functions, mut exports, mut code) = (FunctionSection::new(), ExportSection::new(), CodeSection::new());
    for (index, (name, ty, body)) in (0..).zip(&definitions) {
        functions.function(*ty);
        exports.export(name, ExportKind::Func, index);
        code.function(body);
    }
    exports.export(MEMORY, ExportKind::Memory, 0);

    let mut module = Module::new();
    module.section(&types).section(&imports).section(&functions).section(&globals).section(&exports).section(&code);
    module.finish()
}

/// Imports the memory and the mutable globals of these instances. Returns the types of the globals.
pub(super) fn import_state(imports: &mut ImportSection, instances: &[(u32, &State)]) -> Vec<ValType> {
    let mut globals = Vec::new();
    for (instance, state) in instances {
        let from = import_name(*instance);
        for (index, ty) in &state.globals {
            imports.import(&from, &global_name(*index), mutable(*ty));
            globals.push(*ty);
        }
        if state.has_memory {
            imports.import(&from, MEMORY, ANY_MEMORY);
        }
    }
    globals
}

/// A function that copies globals, each from the first index to the second, and returns the memory.
pub(super) fn hook(copies: impl Iterator<Item = (u32, u32)>, replaced: u32) -> Function {
    let mut function = Function::new([]);
    let mut code = function.instructions();
    for (from, to) in copies {
        code.global_get(from).global_set(to);
    }
    code.i32_const(0).i64_load(at(0)).global_set(replaced);
    code.i32_const(0).i32_const(0).i32_store(at(0));
    code.i32_const(0).memory_size(0).i32_const(16).i32_shl().i32_store(at(4));
    code.i32_const(0).end();
    function
}

pub(super) fn post_return(replaced: u32) -> Function {
    let mut function = Function::new([]);
    function.instructions().i32_const(0).global_get(replaced).i64_store(at(0)).end();
    function
}

pub(super) fn at(offset: u64) -> MemArg {
    MemArg { offset, align: 0, memory_index: 0 }
}

pub(super) fn mutable(val_type: ValType) -> GlobalType {
    GlobalType { val_type, mutable: true, shared: false }
}

fn zero(ty: ValType) -> ConstExpr {
    match ty {
        ValType::I32 => ConstExpr::i32_const(0),
        ValType::I64 => ConstExpr::i64_const(0),
        ValType::F32 => ConstExpr::f32_const(0.0.into()),
        ValType::F64 => ConstExpr::f64_const(0.0.into()),
        ValType::V128 => ConstExpr::v128_const(0),
        ValType::Ref(ty) => ConstExpr::ref_null(ty.heap_type),
    }
}
