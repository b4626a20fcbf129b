//! Makes a core module export its state, after checking that it has no other state that can change.

use wasm_encoder::{ExportKind, ExportSection, RawSection, SectionId, ValType};
use wasmparser::{BinaryReader, CodeSectionReader, MemoryType, Operator, Payload, TypeRef};

use super::sections::{Obstacle, Section, sections};

/// The name under which a module exports its memory.
pub(super) const MEMORY: &str = "zraft:memory";

/// Maximum number of mutable globals in all instances together. Each is copied after every call, and the time to
/// compile the hooks is quadratic in their number.
pub(super) const MAX_GLOBALS: usize = 4_096;

/// What a module defines itself, as opposed to importing it.
#[derive(Default)]
pub(super) struct State {
    /// The mutable globals, by their indices.
    pub(super) globals: Vec<(u32, ValType)>,
    pub(super) has_memory: bool,
}

/// The name under which a module exports a global.
pub(super) fn global_name(index: u32) -> String {
    format!("zraft:global{index}")
}

/// Returns a copy of a valid module with the additional exports.
pub(super) fn export_state(bytes: &[u8]) -> Result<(Vec<u8>, State), Obstacle> {
    let sections = sections(bytes)?;
    let (mut state, mut exports) = (State::default(), ExportSection::new());
    let (mut imported_globals, mut imported_memories) = (0, 0);
    for Section { payload, data, .. } in &sections {
        match payload {
            Payload::ImportSection(imports) => {
                for import in imports.clone().into_imports() {
                    match import?.ty {
                        TypeRef::Global(_) => imported_globals += 1,
                        TypeRef::Memory(_) => imported_memories += 1,
                        _ => {}
                    }
                }
            }
            Payload::MemorySection(memories) => {
                for memory in memories.clone() {
                    if !is_ordinary(memory?) || std::mem::replace(&mut state.has_memory, true) {
                        return Err(Obstacle::Memories);
                    }
                    exports.export(MEMORY, ExportKind::Memory, imported_memories);
                }
            }
            Payload::GlobalSection(globals) => {
                for (index, global) in (imported_globals..).zip(globals.clone()) {
                    let ty = global?.ty;
                    if ty.mutable {
                        if state.globals.len() == MAX_GLOBALS {
                            return Err(Obstacle::ManyGlobals);
                        }
                        state.globals.push((index, numeric_type(ty.content_type)?));
                        exports.export(&global_name(index), ExportKind::Global, index);
                    }
                }
            }
            Payload::ExportSection(existing) => {
                for export in existing.clone() {
                    let export = export?;
                    exports.export(export.name, export.kind.into(), export.index);
                }
            }
            Payload::CodeSectionStart { .. } => check_code(data)?,
            _ => {}
        }
    }
    Ok((with_exports(&sections, &exports), state))
}

/// The hooks pass their result through the first bytes of the memory, so it must not be empty.
fn is_ordinary(memory: MemoryType) -> bool {
    memory.initial > 0 && !memory.memory64 && !memory.shared && memory.page_size_log2.is_none()
}

fn numeric_type(ty: wasmparser::ValType) -> Result<ValType, Obstacle> {
    match ty {
        wasmparser::ValType::I32 => Ok(ValType::I32),
        wasmparser::ValType::I64 => Ok(ValType::I64),
        wasmparser::ValType::F32 => Ok(ValType::F32),
        wasmparser::ValType::F64 => Ok(ValType::F64),
        wasmparser::ValType::V128 => Ok(ValType::V128),
        wasmparser::ValType::Ref(_) => Err(Obstacle::ReferenceGlobal),
    }
}

/// Rejects the instructions that change anything but memory and globals. The engine itself rejects those of threads,
/// exceptions and garbage collection (`wasm::config`).
fn check_code(section: &[u8]) -> Result<(), Obstacle> {
    for body in CodeSectionReader::new(BinaryReader::new(section, 0))? {
        for operator in body?.get_operators_reader()? {
            match operator? {
                Operator::TableSet { .. }
                | Operator::TableGrow { .. }
                | Operator::TableFill { .. }
                | Operator::TableCopy { .. }
                | Operator::TableInit { .. }
                | Operator::ElemDrop { .. }
                | Operator::DataDrop { .. } => return Err(Obstacle::Instructions),
                _ => {}
            }
        }
    }
    Ok(())
}

/// Encodes the sections, with `exports` in place of their export section.
fn with_exports(sections: &[Section<'_>], exports: &ExportSection) -> Vec<u8> {
    use SectionId::{Code, Data, DataCount, Element, Export, Start};
    let follows_exports =
        |section: &Section<'_>| [Start, Element, DataCount, Code, Data].map(u8::from).contains(&section.id);
    let (before, after) = sections.split_at(sections.iter().position(follows_exports).unwrap_or(sections.len()));
    let copy = |module: &mut wasm_encoder::Module, sections: &[Section<'_>]| {
        for Section { id, data, .. } in sections.iter().filter(|section| section.id != u8::from(Export)) {
            module.section(&RawSection { id: *id, data });
        }
    };
    let mut module = wasm_encoder::Module::new();
    copy(&mut module, before);
    module.section(exports);
    copy(&mut module, after);
    module.finish()
}
