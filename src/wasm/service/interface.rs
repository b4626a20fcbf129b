//! Reads the signatures of a service's functions, keeping the type names that the author chose.

use std::collections::btree_map::Entry;

use wit_parser::decoding::{DecodedWasm, decode};
use wit_parser::{FunctionKind, Resolve, TypeDefKind, TypeId, WorldItem};

use super::docs;
use crate::interface::{Function, Interface, MAX_FUNCTION_NAME_BYTES, MAX_TYPE_DEPTH, Type};
use crate::wasm::core_module::{on_large_stack, to_component};
use crate::wasm::error::ComponentError;
use crate::wasm::kind::Kind;
use crate::wasm::world::{INTERPRETER, is_own};

/// Maximum number of types in an interface, counting every use. Real interfaces have a few hundred, but nested types
/// can expand exponentially.
const MAX_TYPES: usize = 10_000;

/// Reads the functions of a service that clients can call, with their types and docs.
///
/// # Errors
/// Fails if the component has no such functions, or has some that cannot be called. The error names them.
pub fn interface_of(bytes: &[u8]) -> Result<Interface, ComponentError> {
    if Kind::of(bytes)? == Kind::CoreModule {
        return interface_of(&to_component(bytes.to_vec())?);
    }
    let mut interface = on_large_stack(|| read(bytes))?
        .unwrap_or_else(|| Err(ComponentError::Malformed("its types cannot be read".to_owned())))?;
    docs::apply(bytes, &mut interface);
    Ok(interface)
}

fn read(bytes: &[u8]) -> Result<Interface, ComponentError> {
    let decoded = decode(bytes).map_err(|error| ComponentError::Malformed(format!("{error:#}")))?;
    let DecodedWasm::Component(resolve, world) = decoded else {
        return Err(ComponentError::Malformed("it has types alone, and no functions".to_owned()));
    };
    let mut reader = InterfaceReader { resolve: &resolve, types: 0, interface: Interface::default(), refused: vec![] };
    let exports = &resolve.worlds[world].exports;
    let names: Vec<String> = exports.keys().map(|key| resolve.name_world_key(key)).collect();
    for (name, item) in names.iter().zip(exports.values()) {
        match item {
            WorldItem::Interface { id, .. } if is_own(name) => {
                reader.name_package(resolve.interfaces[*id].package);
                resolve.interfaces[*id].functions.values().for_each(|function| reader.add(function));
            }
            WorldItem::Function(function) => reader.add(function),
            _ => {}
        }
    }
    let InterfaceReader { mut interface, refused, .. } = reader;
    if !refused.is_empty() {
        return Err(ComponentError::NotCallable(refused));
    }
    if interface.functions.is_empty() && names.iter().any(|name| name == INTERPRETER) {
        let reason = "it is an interpreter without one; `zraft component build` adds the script of a project";
        return Err(ComponentError::Script(reason.to_owned()));
    }
    if interface.functions.is_empty() {
        return Err(ComponentError::MissingExports { missing: vec!["a function to call".to_owned()], found: names });
    }
    if interface.package.is_empty() {
        // The name that tools give a component whose functions are not in a package.
        interface.package = "root:component".to_owned();
    }
    Ok(interface)
}

struct InterfaceReader<'a> {
    resolve: &'a Resolve,
    types: usize,
    interface: Interface,
    /// The functions that cannot be called, with the reason.
    refused: Vec<String>,
}

impl InterfaceReader<'_> {
    /// Names the interface after the first package.
    fn name_package(&mut self, package: Option<wit_parser::PackageId>) {
        if let (Some(package), true) = (package, self.interface.package.is_empty()) {
            let name = &self.resolve.packages[package].name;
            self.interface.package = format!("{}:{}", name.namespace, name.name);
        }
    }

    fn add(&mut self, function: &wit_parser::Function) {
        let name = function.name.clone();
        let refusal = match self.function(function) {
            Ok(function) => match self.interface.functions.entry(name.clone()) {
                Entry::Vacant(entry) => {
                    entry.insert(function);
                    return;
                }
                Entry::Occupied(_) => "two interfaces have a function of this name".to_owned(),
            },
            Err(reason) => reason,
        };
        self.refused.push(format!("{name} ({refusal})"));
    }

    fn function(&mut self, function: &wit_parser::Function) -> Result<Function, String> {
        match function.kind {
            FunctionKind::Freestanding => {}
            FunctionKind::AsyncFreestanding => return Err("it is async".to_owned()),
            _ => return Err("it belongs to a resource".to_owned()),
        }
        if function.name.len() > MAX_FUNCTION_NAME_BYTES {
            return Err(format!("its name has more than {MAX_FUNCTION_NAME_BYTES} bytes"));
        }
        let params = function.params.iter().map(|param| Ok((param.name.clone(), self.ty(&param.ty, MAX_TYPE_DEPTH)?)));
        Ok(Function {
            docs: function.docs.contents.clone(),
            params: params.collect::<Result<_, String>>()?,
            result: function.result.as_ref().map(|ty| self.ty(ty, MAX_TYPE_DEPTH)).transpose()?,
        })
    }

    /// Converts a type. `depth` is the remaining nesting depth.
    fn ty(&mut self, ty: &wit_parser::Type, depth: usize) -> Result<Type, String> {
        if depth == 0 {
            return Err(format!("its types are nested deeper than {MAX_TYPE_DEPTH}"));
        }
        self.types += 1;
        if self.types > MAX_TYPES {
            return Err(format!("the interface has more than {MAX_TYPES} types"));
        }
        Ok(match ty {
            wit_parser::Type::Bool => Type::Bool,
            wit_parser::Type::U8 => Type::U8,
            wit_parser::Type::U16 => Type::U16,
            wit_parser::Type::U32 => Type::U32,
            wit_parser::Type::U64 => Type::U64,
            wit_parser::Type::S8 => Type::S8,
            wit_parser::Type::S16 => Type::S16,
            wit_parser::Type::S32 => Type::S32,
            wit_parser::Type::S64 => Type::S64,
            wit_parser::Type::F32 => Type::F32,
            wit_parser::Type::F64 => Type::F64,
            wit_parser::Type::Char => Type::Char,
            wit_parser::Type::String => Type::String,
            wit_parser::Type::ErrorContext => return Err("it uses an error-context".to_owned()),
            wit_parser::Type::Id(id) => return self.defined_type(*id, depth),
        })
    }

    fn defined_type(&mut self, id: TypeId, depth: usize) -> Result<Type, String> {
        let definition = &self.resolve.types[id];
        if let TypeDefKind::Type(ty) = &definition.kind {
            // A type alias.
            return self.ty(ty, depth);
        }
        let depth = depth - 1;
        let name = definition.name.clone();
        let mut optional = |ty: &Option<wit_parser::Type>| ty.as_ref().map(|ty| self.ty(ty, depth)).transpose();
        Ok(match &definition.kind {
            TypeDefKind::List(element) => Type::List(Box::new(self.ty(element, depth)?)),
            TypeDefKind::Option(inner) => Type::Option(Box::new(self.ty(inner, depth)?)),
            TypeDefKind::Result(result) => {
                Type::Result { ok: optional(&result.ok)?.map(Box::new), err: optional(&result.err)?.map(Box::new) }
            }
            TypeDefKind::Tuple(tuple) => {
                Type::Tuple(tuple.types.iter().map(|ty| self.ty(ty, depth)).collect::<Result<_, _>>()?)
            }
            TypeDefKind::Record(record) => {
                let fields = record.fields.iter().map(|field| Ok((field.name.clone(), self.ty(&field.ty, depth)?)));
                Type::Record { name, fields: fields.collect::<Result<_, String>>()? }
            }
            TypeDefKind::Variant(variant) => {
                let cases = variant.cases.iter().map(|case| Ok((case.name.clone(), optional(&case.ty)?)));
                Type::Variant { name, cases: cases.collect::<Result<_, String>>()? }
            }
            TypeDefKind::Enum(cases) => {
                Type::Enum { name, cases: cases.cases.iter().map(|case| case.name.clone()).collect() }
            }
            TypeDefKind::Flags(flags) => {
                Type::Flags { name, flags: flags.flags.iter().map(|flag| flag.name.clone()).collect() }
            }
            other => return Err(format!("it uses a {}", other.as_str())),
        })
    }
}
