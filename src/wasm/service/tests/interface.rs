//! Tests of reading function types, and of rejecting functions that cannot be called.

use super::*;
use crate::interface::{Interface, MAX_TYPE_DEPTH, Type};
use crate::wasm::{Inspection, interface_of, with_docs};

fn named(name: &str) -> Option<String> {
    Some(name.to_owned())
}

#[test]
fn functions_have_the_types_and_names_of_their_author() {
    let interface = interface_of(&COMPONENT).unwrap();
    assert_eq!(interface.package, "demo:test");
    let names: Vec<_> = interface.functions.keys().collect();
    assert_eq!(names, ["echo", "fail", "get", "index", "put", "scan"], "those that zraft calls are not among them");
    let put = &interface.functions["put"];
    let bytes = Type::List(Box::new(Type::U8));
    assert_eq!(put.params, [("key".to_owned(), bytes.clone()), ("value".to_owned(), bytes.clone())]);
    assert_eq!(put.result, None);
    assert_eq!(interface.functions["get"].result, Some(Type::Option(Box::new(bytes))));
    let Some(Type::Record { name, fields }) = &interface.functions["echo"].result else { panic!("not a record") };
    assert_eq!((name, fields.len()), (&named("everything"), 21));
    let cases = vec![
        ("point".to_owned(), None),
        ("circle".to_owned(), Some(Type::F64)),
        ("named".to_owned(), Some(Type::String)),
    ];
    assert_eq!(fields[20], ("u".to_owned(), Type::Variant { name: named("shape"), cases }));
    let Type::Enum { name, .. } = &interface.functions["scan"].params[1].1 else { panic!("not an enum") };
    assert_eq!(*name, named("order"), "a type of another package");
}

#[test]
fn docs_survive_the_toolchain_in_a_section_of_their_own() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(dir.path().join("deps/service")).unwrap();
    std::fs::write(dir.path().join("deps/service/service.wit"), include_str!("../../../../wit/service.wit")).unwrap();
    std::fs::write(dir.path().join("test.wit"), WIT).unwrap();
    let component = with_docs(COMPONENT.clone(), dir.path());
    let interface = interface_of(&component).unwrap();
    assert_eq!(interface.functions["echo"].docs.as_deref(), Some("Returns its argument."));
    assert_eq!(interface.functions["put"].docs, None);
    service(&component).unwrap();
    assert_eq!(with_docs(COMPONENT.clone(), &dir.path().join("deps")), *COMPONENT, "other files");
}

fn refused(functions: &str, code: &str) -> String {
    let wit = format!("package demo:test; interface api {{ {functions} }} world test {{ export api; }}");
    interface_of(&component(&wit, &format!("(module (memory (export \"memory\") 1) {code})"))).unwrap_err().to_string()
}

#[test]
fn functions_that_cannot_be_called_are_named() {
    let code = r#"(func (export "demo:test/api#open") (result i32) (i32.const 0))
        (func (export "demo:test/api#[method]file.read") (param i32))"#;
    let message = refused("resource file { read: func(); } open: func() -> file;", code);
    assert!(message.contains("open (it uses a own)") || message.contains("open (it uses a handle)"), "{message}");
    assert!(message.contains("[method]file.read (it belongs to a resource)"), "{message}");

    let twice =
        "package demo:test; interface a { f: func(); } interface b { f: func(); } world test { export a; export b; }";
    let code = r#"(module (func (export "demo:test/a#f")) (func (export "demo:test/b#f")))"#;
    let message = interface_of(&component(twice, code)).unwrap_err().to_string();
    assert!(message.contains("f (two interfaces have a function of this name)"), "{message}");
}

#[test]
fn types_are_bounded_in_depth_and_number() {
    let code = r#"(func (export "cabi_realloc") (param i32 i32 i32 i32) (result i32) (i32.const 0))
        (func (export "demo:test/api#f") (param i32 i32))"#;
    let lists =
        |depth: usize| (1..depth).map(|level| format!("type t{level} = list<t{}>;", level - 1)).collect::<String>();
    let message = refused(&format!("type t0 = u8; {} f: func(x: t{MAX_TYPE_DEPTH});", lists(MAX_TYPE_DEPTH + 1)), code);
    assert!(message.contains("f (its types are nested deeper than"), "{message}");
    // Each type is twice as large as the previous one.
    let pairs: String = (1..=10).map(|level| format!("type t{level} = list<tuple<t{0}, t{0}>>;", level - 1)).collect();
    let wide = "x0: t10, x1: t10, x2: t10, x3: t10, x4: t10, x5: t10";
    let message = refused(
        &format!("type t0 = u8; {pairs} f: func({wide});"),
        &code.replace("(param i32 i32))", "(param i32 i32 i32 i32 i32 i32 i32 i32 i32 i32 i32 i32))"),
    );
    assert!(message.contains("more than 10000 types"), "{message}");
}

#[test]
fn an_inspection_shows_the_functions_and_the_cost_of_a_start() {
    let inspection = Inspection::of(&COMPONENT, b"", Default::default()).unwrap();
    assert_eq!(inspection.refusal, None);
    let interface: &Interface = inspection.interface.as_ref().unwrap();
    assert_eq!(*interface, interface_of(&COMPONENT).unwrap());
    let first_calls = inspection.first_calls.unwrap();
    assert_eq!((first_calls.calls.len(), first_calls.failure), (1, None));
    assert_eq!(first_calls.calls[0].memory_bytes, 128 << 10);
}

#[test]
fn a_service_is_rejected_where_a_backend_is_required() {
    assert_eq!(WASM.compile(&COMPONENT).unwrap_err(), ComponentError::IsService);
    let without_functions = wat::parse_str("(component)").unwrap();
    let message = WASM.compile(&without_functions).unwrap_err().to_string();
    assert!(message.contains("nor functions of its own as a service does"), "{message}");
}
