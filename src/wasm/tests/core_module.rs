//! Tests that a core module behaves like the component converted from it, and that a malicious one does no harm.

use std::sync::Arc;

use wit_component::{StringEncoding, metadata};
use wit_parser::Resolve;

use super::*;
use crate::wasm::core_module::ADAPTER;
use crate::wasm::{ComponentError, Inspection, Kind, embed_world, ignored_exports, to_component};

const CORE: &str = include_str!("../../../tests/components/core.wat");

fn refused(bytes: &[u8]) -> String {
    match WASM.compile(bytes) {
        Err(ComponentError::CoreModule(reason)) => reason,
        other => panic!("not refused as a core module: {other:?}"),
    }
}

/// A custom section in binary form.
fn custom_section(name: &str, data: &[u8]) -> Vec<u8> {
    section(0, &[leb(name.len()), name.as_bytes().to_vec(), data.to_vec()].concat())
}

fn section(id: u8, content: &[u8]) -> Vec<u8> {
    [vec![id], leb(content.len()), content.to_vec()].concat()
}

fn leb(mut number: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
    bytes
}

#[test]
fn a_core_module_runs_under_its_own_digest_with_wasi_of_both_previews() {
    let module = wat::parse_str(CORE).unwrap();
    let cache = tempfile::tempdir().unwrap();
    let wasm = Wasm::in_process(cache.path()).unwrap();
    let backend = wasm.compile(&module).unwrap();
    assert_eq!(backend.digest(), Digest::of(&module));
    let mut instance = backend.factory(CLUSTER, SMALL).init(at(0), b"").unwrap();
    assert_eq!(instance.version().unwrap(), "core 1");
    assert_eq!(instance.apply(&[command(1, "a"), command(2, "b")]).unwrap().len(), 2);
    let time_ns = at(2).time_ms * 1_000_000;
    assert_eq!(&instance.query(at(2), b"").unwrap().reply.unwrap()[..], time_ns.to_le_bytes());
    assert!(wasm.has_compiled(Digest::of(&module)), "the compiled component is cached");
    let restored = restore(&backend, "core 1", snapshot(&mut *instance, 1000));
    assert_eq!(restored.unwrap().version().unwrap(), "core 1");
}

#[test]
fn a_module_needs_a_world_with_its_optional_interfaces() {
    let timers = r#"(func (export "zraft:backend/timers@0.1.0#next") (result i32) unreachable)
        (func (export "zraft:backend/timers@0.1.0#due") (param i64 i64) (result i32) unreachable))"#;
    let mut module = wat::parse_str(CORE.trim_end().strip_suffix(')').unwrap().to_owned() + timers).unwrap();
    assert_eq!(ignored_exports(&module), ["timers"]);

    let wit = tempfile::tempdir().unwrap();
    let contract = include_str!("../../../wit/zraft.wit");
    let mut embed = |exports: &str| {
        std::fs::write(wit.path().join("zraft.wit"), contract.replace("export machine;", exports)).unwrap();
        embed_world(&mut module, wit.path()).map_err(|error| error.to_string())
    };
    assert!(embed("export machine;").unwrap_err().contains("add `export timers;`"));
    assert!(embed("export machine; export tmiers;").unwrap_err().contains("tmiers"));
    embed("export machine; export timers;").unwrap();

    assert!(ignored_exports(&module).is_empty());
    assert!(ignored_exports(&to_component(module).unwrap()).is_empty());

    let mut importer = wat::parse_str(r#"(module (import "zraft:backend/events@0.1.0" "keep" (func)))"#).unwrap();
    assert!(embed_world(&mut importer, wit.path()).unwrap_err().to_string().contains("add `import events;`"));
}

#[test]
fn a_core_module_and_its_component_differ_only_in_the_digest() {
    let module = wat::parse_str(CORE).unwrap();
    let component = to_component(module.clone()).unwrap();
    assert_eq!(to_component(module.clone()), Ok(component.clone()), "the same on every node");
    assert_eq!(to_component(component.clone()), Ok(component.clone()));
    let [of_module, of_component] =
        [&module, &component].map(|bytes| Inspection::of(bytes, b"", Budgets::default()).unwrap());
    assert_eq!((of_module.kind, of_component.kind), (Some(Kind::CoreModule), Some(Kind::Component)));
    let of_module = (of_module.compiled.unwrap(), of_module.first_calls.unwrap());
    let of_component = (of_component.compiled.unwrap(), of_component.first_calls.unwrap());
    assert_eq!(of_module.0.imports, of_component.0.imports);
    assert_eq!(of_module.0.size_bytes, component.len() as u64);
    let fuel =
        |first_calls: &crate::wasm::FirstCalls| first_calls.calls.iter().map(|used| used.fuel).collect::<Vec<_>>();
    assert_eq!(fuel(&of_module.1), fuel(&of_component.1));
}

/// Never change the digest: the logs of stored core modules were written with this adapter.
#[test]
fn the_wasi_adapter_is_frozen() {
    assert_eq!(Digest::of(ADAPTER).to_string(), "79d7fa6d03982cf826aa8cbcae7cac095af25b4d33d29ecf3bfd22a864b44601");
}

/// The C library fully buffers its output unless the file type is that of a terminal.
#[test]
fn standard_output_is_a_terminal_so_that_lines_are_logged_at_their_entry() {
    const CHARACTER_DEVICE: u8 = 2;
    let types = [1, 2].map(|descriptor| {
        let import = r#"(import "wasi_snapshot_preview1" "fd_fdstat_get" (func $stat (param i32 i32) (result i32)))"#;
        let text = CORE.replacen("(module", &format!("(module {import}"), 1).replace(
            "(call $clock (i32.const 0) (i64.const 1) (local.get $time))",
            &format!("(call $stat (i32.const {descriptor}) (local.get $time))"),
        );
        let backend = WASM.compile(&wat::parse_str(text).unwrap()).unwrap();
        let mut instance = backend.factory(CLUSTER, SMALL).init(at(0), b"").unwrap();
        instance.query(at(1), b"").unwrap().reply.unwrap()[0]
    });
    assert_eq!(types[0], CHARACTER_DEVICE);
    assert_ne!(types[1], CHARACTER_DEVICE, "colors are of no use in a log");
}

#[test]
fn output_is_logged_line_by_line_with_the_index_of_its_entry() {
    let import = r#"(import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))"#;
    // Two lines of 13 bytes at address 80, and the vector for `fd_write`.
    let data = r#"(data (i32.const 80) "first\nsecond\n") (data (i32.const 64) "\50\00\00\00\0d\00\00\00")"#;
    let write = "(if (call $write (i32.const 1) (i32.const 64) (i32.const 1) (i32.const 96)) (then unreachable))";
    let start = "(param $commands i32) (param $count i32) (result i32)\n    (local $at i32)";
    let text = CORE.replacen("(module", &format!("(module {import}"), 1);
    let text = text.replace(start, &format!("{start} {write}")).replacen("(data", &format!("{data} (data"), 1);
    let backend = WASM.compile(&wat::parse_str(text).unwrap()).unwrap();
    let mut instance = backend.factory(CLUSTER, SMALL).init(at(0), b"").unwrap();

    let log = tempfile::NamedTempFile::new().unwrap();
    let format = tracing_subscriber::fmt().with_ansi(false).without_time().with_level(false).with_target(false);
    let subscriber = format.with_writer(Arc::new(log.reopen().unwrap())).finish();
    tracing::subscriber::with_default(subscriber, || instance.apply(&[command(7, "a"), command(8, "b")]).unwrap());
    let text = std::fs::read_to_string(log.path()).unwrap();
    let expected = [("first", 7), ("second", 7), ("first", 8), ("second", 8)];
    let expected = expected.map(|(line, index)| format!("{line} cluster={CLUSTER} index={index} function=\"apply\""));
    assert_eq!(text.lines().collect::<Vec<_>>(), expected);
}

#[test]
fn missing_exports_and_wrong_imports_are_named() {
    let reason = refused(&wat::parse_str("(module)").unwrap());
    assert!(reason.contains("zraft:backend/machine@0.1.0"), "{reason}");
    let unknown = CORE.replace("wasi_snapshot_preview1", "env");
    let reason = refused(&wat::parse_str(&unknown).unwrap());
    assert!(reason.contains("env") && reason.contains("clock_time_get"), "{reason}");
    let wrong = CORE.replace(r#"machine@0.1.0#init") (param i32 i32)"#, r#"machine@0.1.0#init") (param i32)"#);
    let reason = refused(&wat::parse_str(&wrong).unwrap());
    assert!(reason.contains("init"), "{reason}");
}

#[test]
fn a_truncated_or_nondeterministic_core_module_is_refused() {
    let malformed = |bytes: &[u8]| matches!(WASM.compile(bytes), Err(ComponentError::Malformed(_)));
    let module = wat::parse_str(CORE).unwrap();
    assert!(malformed(&module[..module.len() / 2]));
    assert!(malformed(&wat::parse_str("(module (memory 1 1 shared))").unwrap()));
    assert!(malformed(&wat::parse_str("(module (memory i64 1))").unwrap()));
}

#[test]
fn invalid_metadata_is_refused() {
    let module = wat::parse_str(CORE).unwrap();
    let with = |data: &[u8]| [module.clone(), custom_section("component-type", data)].concat();
    refused(&with(b""));
    refused(&with(b"nonsense"));
    refused(&with(&wat::parse_str("(component)").unwrap()));
    let reason = refused(&with(&vec![0; 65 << 10]));
    assert!(reason.contains("66560 bytes"), "{reason}");
}

/// The type parser is recursive.
#[test]
fn deeply_nested_lists_do_not_overflow_the_stack() {
    // Once as unnamed types, of which more fit, and once as a world that is valid except for its depth.
    let lists: String = (1..10_000).map(|number| format!("(type (list {}))", number - 1)).collect();
    let nameless = wat::parse_str(format!(
        r#"(component (type (component (type (component
            (type (list u8)) {lists} (import "f" (func (param "x" 9999)))))
            (export "a:b/world" (component (type 0))))) (export "world" (type 0)))"#
    ));
    let lists: String = (1..2_000).map(|number| format!("type t{number} = list<t{}>;", number - 1)).collect();
    let world = format!("package a:b; world w {{ type t0 = list<u8>; {lists} export f: func(x: t1999); }}");
    let named = on_guest_thread(move || {
        let mut resolve = Resolve::new();
        let package = resolve.push_source("deep.wit", &world).unwrap();
        let world = resolve.select_world(&[package], None).unwrap();
        metadata::encode(&resolve, world, StringEncoding::UTF8, None).unwrap()
    });
    for description in [nameless.unwrap(), named] {
        assert!((20_000..64 << 10).contains(&description.len()), "{}", description.len());
        let module = wat::parse_str(CORE).unwrap();
        let reason = refused(&[module, custom_section("component-type", &description)].concat());
        assert!(reason.contains("nesting is too deep"), "{reason}");
    }
}

/// The smallest nested types are instance and component types that declare only such a type.
#[test]
fn deeply_nested_instance_types_do_not_overflow_the_stack() {
    const BYTES: usize = 64 << 10;
    let module = wat::parse_str(CORE).unwrap();
    for (kind, code) in [("instance", 0x42), ("component", 0x41)] {
        // Another such type, with one declaration, which is a type.
        let level = [code, 1, 1];
        let types = level.repeat(BYTES / level.len() - 10);
        let description = [b"\0asm\x0d\0\x01\0", &section(7, &[&[1], &types[..], &[code, 0]].concat())[..]].concat();
        assert!((BYTES - 100..BYTES).contains(&description.len()), "{}", description.len());
        let reason = refused(&[module.clone(), custom_section("component-type", &description)].concat());
        assert!(reason.contains("expected one export"), "{kind}: {reason}");
    }
}
