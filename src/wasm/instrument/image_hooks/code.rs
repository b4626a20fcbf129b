//! Generates the core module with a backend's hooks. It has no start function and no data, so it takes no fuel.
//!
//! Except for [`WHOLE_MEMORY`], each hook takes and returns a `u32`.

use wasm_encoder::{
    BlockType, CodeSection, ConstExpr, EntityType, ExportKind, ExportSection, Function, FunctionSection, GlobalSection,
    ImportSection, InstructionSink, Module, TypeSection, ValType,
};

use crate::wasm::instrument::hooks::{POST_RETURN, at, hook, import_state, mutable, post_return};
use crate::wasm::instrument::module::{MAX_GLOBALS, MEMORY, State};

/// Returns the memory as a `list<u8>`. The list is empty for a memory of 4 GiB, whose length does not fit.
pub(crate) const WHOLE_MEMORY: &str = "whole-memory";
/// `memory.grow`.
pub(crate) const GROW: &str = "grow";
/// Writes the globals to an address, and returns their size in bytes.
pub(crate) const STORE_GLOBALS: &str = "store-globals";
/// Reads the globals from an address, and returns their size in bytes.
pub(crate) const LOAD_GLOBALS: &str = "load-globals";
/// Takes a number that no handle has exceeded. Returns the one from which on all are free, and will be used in order.
pub(crate) const FREE_TAIL: &str = "free-tail";
/// Creates a placeholder with a representation, and returns its number.
pub(crate) const OCCUPY: &str = "occupy";
/// Drops the placeholder with a number, and returns its representation.
pub(crate) const VACATE: &str = "vacate";
/// Returns its argument.
pub(super) const IDENTITY: &str = "identity";

/// The instance from which the module imports its functions.
pub(super) const BUILT_INS: &str = "built-ins";

/// The first of those functions, and their indices.
pub(super) const PLACEHOLDER_IMPORTS: [&str; 3] = ["new", "rep", "drop"];
const NEW_PLACEHOLDER: u32 = 0;
const REP_OF_PLACEHOLDER: u32 = 1;
const DROP_PLACEHOLDER: u32 = 2;

/// The indices of the function types.
const UNARY: u32 = 0;
const NO_RESULT: u32 = 1;
const NO_PARAMETER: u32 = 2;

/// The room for each global. All of them fit into the smallest memory.
const GLOBAL_BYTES: usize = 16;
const _: () = assert!(MAX_GLOBALS * GLOBAL_BYTES <= 64 << 10);

/// Returns the module for these core instances. Each of the built-ins in `forwarded` becomes a hook of the same name.
pub(super) fn module(instances: &[(u32, &State)], forwarded: &[String]) -> Vec<u8> {
    let mut types = TypeSection::new();
    types.ty().function([ValType::I32], [ValType::I32]);
    types.ty().function([ValType::I32], []);
    types.ty().function([], [ValType::I32]);

    let mut imports = ImportSection::new();
    for (name, ty) in PLACEHOLDER_IMPORTS.into_iter().zip([UNARY, UNARY, NO_RESULT]) {
        imports.import(BUILT_INS, name, EntityType::Function(ty));
    }
    let mut definitions = Vec::new();
    for name in forwarded {
        definitions.push((name.as_str(), UNARY, unary(|code| _ = code.call(imports.len()))));
        imports.import(BUILT_INS, name, EntityType::Function(UNARY));
    }
    let imported_functions = imports.len();
    let imported_globals = import_state(&mut imports, instances);

    let replaced = imported_globals.len() as u32;
    let mut globals = GlobalSection::new();
    globals.global(mutable(ValType::I64), &ConstExpr::i64_const(0));
    definitions.extend([
        (WHOLE_MEMORY, NO_PARAMETER, hook(std::iter::empty(), replaced)),
        (POST_RETURN, NO_RESULT, post_return(replaced)),
        (GROW, UNARY, unary(|code| _ = code.memory_grow(0))),
        (STORE_GLOBALS, UNARY, for_each_global(&imported_globals, store_global)),
        (LOAD_GLOBALS, UNARY, for_each_global(&imported_globals, load_global)),
        (FREE_TAIL, UNARY, free_tail()),
        (OCCUPY, UNARY, unary(|code| _ = code.call(NEW_PLACEHOLDER))),
        (VACATE, UNARY, unary(|code| _ = code.call(REP_OF_PLACEHOLDER).local_get(0).call(DROP_PLACEHOLDER))),
        (IDENTITY, UNARY, unary(|_| {})),
    ]);

    let mut functions = FunctionSection::new();
    let mut exports = ExportSection::new();
    let mut code = CodeSection::new();
    for (index, (name, ty, body)) in (imported_functions..).zip(&definitions) {
        functions.function(*ty);
        exports.export(name, ExportKind::Func, index);
        code.function(body);
    }
    exports.export(MEMORY, ExportKind::Memory, 0);

    let mut module = Module::new();
    module.section(&types).section(&imports).section(&functions).section(&globals).section(&exports).section(&code);
    module.finish()
}

/// A function whose body finds the argument on the stack.
fn unary(body: impl FnOnce(&mut InstructionSink<'_>)) -> Function {
    let mut function = Function::new([]);
    body(function.instructions().local_get(0));
    function.instructions().end();
    function
}

fn for_each_global(globals: &[ValType], copy: fn(&mut InstructionSink<'_>, u32, ValType)) -> Function {
    let mut function = Function::new([]);
    for (index, ty) in (0..).zip(globals) {
        copy(function.instructions().local_get(0), index, *ty);
    }
    function.instructions().i32_const((globals.len() * GLOBAL_BYTES) as i32).end();
    function
}

fn store_global(code: &mut InstructionSink<'_>, index: u32, ty: ValType) {
    let place = at(u64::from(index) * GLOBAL_BYTES as u64);
    code.global_get(index);
    match ty {
        ValType::I32 => code.i32_store(place),
        ValType::I64 => code.i64_store(place),
        ValType::F32 => code.f32_store(place),
        ValType::F64 => code.f64_store(place),
        ValType::V128 => code.v128_store(place),
        ValType::Ref(_) => unreachable!("such a global is an obstacle"),
    };
}

fn load_global(code: &mut InstructionSink<'_>, index: u32, ty: ValType) {
    let place = at(u64::from(index) * GLOBAL_BYTES as u64);
    match ty {
        ValType::I32 => code.i32_load(place),
        ValType::I64 => code.i64_load(place),
        ValType::F32 => code.f32_load(place),
        ValType::F64 => code.f64_load(place),
        ValType::V128 => code.v128_load(place),
        ValType::Ref(_) => unreachable!("such a global is an obstacle"),
    };
    code.global_set(index);
}

/// The host could do this with the other hooks, but would need thousands of calls.
fn free_tail() -> Function {
    const HIGHEST: u32 = 0;
    const NUMBER: u32 = 1;
    const TAIL: u32 = 2;
    let mut function = Function::new([(2, ValType::I32)]);
    let mut code = function.instructions();
    code.i32_const(1).local_set(TAIL);

    // Occupies all free numbers, and notes the last jump. Each placeholder holds the number of the one before.
    code.loop_(BlockType::Empty);
    code.local_get(NUMBER).i32_const(1).i32_add();
    code.local_get(NUMBER).call(NEW_PLACEHOLDER).local_tee(NUMBER);
    code.i32_ne().if_(BlockType::Empty).local_get(NUMBER).local_set(TAIL).end();
    code.local_get(NUMBER).local_get(HIGHEST).i32_le_u().br_if(0).end();

    // Dropping them in reverse restores the order.
    code.loop_(BlockType::Empty);
    code.local_get(NUMBER).call(REP_OF_PLACEHOLDER);
    code.local_get(NUMBER).call(DROP_PLACEHOLDER);
    code.local_tee(NUMBER).br_if(0).end();

    code.local_get(TAIL).end();
    function
}
