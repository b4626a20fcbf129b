//! The files in `tests` are the expected output of the generators. To regenerate them, set `UPDATE_GOLDENFILES=1`.

use std::path::Path;

use super::escape::is_misleading;
use super::names::{Names, camel_case, pascal_case, snake_case};
use super::*;
use crate::access::{FunctionKind, Rules};

fn named(items: &[(&str, Type)]) -> Vec<(String, Type)> {
    items.iter().map(|(name, ty)| ((*name).to_owned(), ty.clone())).collect()
}

fn texts(items: &[&str]) -> Vec<String> {
    items.iter().map(|item| (*item).to_owned()).collect()
}

fn boxed(ty: Type) -> Option<Box<Type>> {
    Some(Box::new(ty))
}

fn option(ty: Type) -> Type {
    Type::Option(Box::new(ty))
}

fn list(ty: Type) -> Type {
    Type::List(Box::new(ty))
}

fn function(docs: &str, params: &[(&str, Type)], result: Option<Type>) -> Function {
    Function { docs: Some(docs.to_owned()).filter(|docs| !docs.is_empty()), params: named(params), result }
}

fn interface(package: &str, functions: Vec<(&str, Function)>) -> Interface {
    let functions = functions.into_iter().map(|(name, function)| (name.to_owned(), function)).collect();
    Interface { package: package.to_owned(), functions, rules: None }
}

/// A service with every type, with names that other languages reserve, and with names that collide after conversion.
fn shop() -> Interface {
    let state = Type::Enum { name: Some("state".to_owned()), cases: texts(&["in-stock", "sold-out"]) };
    let rights = Type::Flags { name: Some("rights".to_owned()), flags: texts(&["read", "write"]) };
    let payment = Type::Variant {
        name: Some("payment".to_owned()),
        cases: vec![
            ("cash".to_owned(), None),
            ("card".to_owned(), Some(Type::String)),
            ("gift-card".to_owned(), Some(Type::Tuple(vec![Type::U64, Type::Char]))),
        ],
    };
    let line = Type::Record {
        name: Some("line".to_owned()),
        fields: named(&[("product-id", Type::U64), ("count", Type::U16), ("note", option(Type::String))]),
    };
    let order = Type::Record {
        name: Some("order".to_owned()),
        fields: named(&[("lines", list(line.clone())), ("payment", payment), ("state", option(state.clone()))]),
    };
    let failure = Type::Variant {
        name: Some("promise".to_owned()),
        cases: vec![("closed".to_owned(), None), ("missing".to_owned(), Some(list(Type::U64)))],
    };
    let other_line = Type::Record { name: Some("line".to_owned()), fields: named(&[("from", Type::F64)]) };
    let numbers = [Type::S8, Type::U8, Type::S16, Type::U16, Type::S32, Type::U32, Type::S64, Type::U64, Type::F32];
    interface(
        "demo:shop@1.0.0",
        vec![
            (
                "buy",
                function(
                    "Buys all products of an order, or none.\n\nThe \"order\" is kept for a year. */ \"\"\" \\",
                    &[("order", order.clone()), ("coupon", option(Type::String)), ("gift", option(Type::Bool))],
                    Some(Type::Result { ok: boxed(Type::U64), err: boxed(failure) }),
                ),
            ),
            (
                "class",
                function("Reserved.", &[("in", Type::Bool), ("class", Type::Char), ("self", option(state))], None),
            ),
            ("constructor", function("", &[], Some(Type::Result { ok: None, err: None }))),
            ("lease", function("", &[("timeout", Type::U32), ("request-id", option(Type::String))], None)),
            ("list", function("", &[("limit", option(Type::U32)), ("after", Type::U64)], Some(list(order)))),
            ("lines-1", function("", &[("lines", other_line)], Some(option(option(line))))),
            ("lines1", function("", &[("data", list(Type::U8)), ("rights", rights)], Some(list(Type::U8)))),
            (
                "numbers",
                function(
                    "",
                    &[("all", Type::Tuple(numbers.to_vec())), ("nested", option(option(option(Type::F32))))],
                    Some(list(Type::Result { ok: boxed(Type::Bool), err: None })),
                ),
            ),
        ],
    )
}

/// The shop with a description, a function for the host, and names that the languages have a meaning for.
fn described_shop() -> Interface {
    let mut shop = shop();
    let fields =
        named(&[("bytes", list(Type::U8)), ("to-string", option(Type::S64)), ("a-1", Type::U8), ("a1", Type::U8)]);
    let error = Type::Record { name: Some("error".to_owned()), fields };
    let result = Type::Result { ok: boxed(error.clone()), err: boxed(error.clone()) };
    shop.functions.insert("live".to_owned(), function("", &[("options", error)], Some(result)));
    let secret = Type::Enum { name: Some("secret".to_owned()), cases: texts(&["sweep"]) };
    shop.functions.insert("sweep".to_owned(), function("", &[("what", secret)], None));
    let rule = |name: &String| {
        let (kind, callers) = match name.as_str() {
            "list" | "lines-1" | "live" => (FunctionKind::Query, Callers::Anybody),
            "class" => (FunctionKind::Command, Callers::Claim { name: "role".to_owned(), values: texts(&["clerk"]) }),
            "sweep" => (FunctionKind::Command, Callers::Host),
            _ => (FunctionKind::Command, Callers::Users),
        };
        (name.clone(), FunctionRule { kind, callers, ephemeral: name == "lease" })
    };
    shop.rules = Some(Rules { functions: shop.functions.keys().map(rule).collect(), ..Rules::default() });
    shop
}

#[track_caller]
fn assert_golden(name: &str, text: &str) {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/codegen/tests").join(name);
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        std::fs::write(&file, text).unwrap();
    }
    let expected = std::fs::read_to_string(&file).unwrap().replace("\r\n", "\n");
    let differs = text.lines().zip(expected.lines()).position(|(line, expected)| line != expected);
    assert_eq!(differs.map(|at| (at + 1, text.lines().nth(at))), None, "{name}");
    assert_eq!(text.len(), expected.len(), "{name}");
}

#[test]
fn a_service_is_described_in_typescript() {
    assert_golden("shop.ts", &typescript(&shop()));
}

#[test]
fn a_service_is_described_in_python() {
    assert_golden("shop.py", &python(&shop()));
}

#[test]
fn a_service_is_described_in_openapi() {
    assert_golden("shop.json", &format!("{:#}\n", openapi(&shop())));
}

/// The checks of the client packages type-check and run these files.
#[test]
fn native_clients_follow_the_description() {
    assert_golden("native_shop.ts", &native_typescript(&described_shop()));
    assert_golden("native_shop.py", &native_python(&described_shop()));
}

/// `tests/server` compiles this file.
#[test]
fn rust_clients_follow_the_description() {
    let mut shop = described_shop();
    let long = Type::Tuple(vec![Type::U8; 13]);
    let single = Type::Tuple(vec![Type::Flags { name: None, flags: texts(&["type"]) }]);
    let option = Type::Enum { name: Some("option".to_owned()), cases: texts(&["self", "none"]) };
    let docs = "No test:\n\n```\nassert!(false)\n```\n\n    assert!(false)";
    shop.functions.insert("new".to_owned(), function(docs, &[("values", long), ("json", single)], Some(option)));
    assert_golden("shop.rs.golden", &rust(&shop));
}

#[test]
fn functions_for_the_host_are_left_out_with_their_types() {
    let shop = described_shop();
    let document = openapi(&shop).to_string();
    for text in
        [typescript(&shop), python(&shop), native_typescript(&shop), native_python(&shop), rust(&shop), document]
    {
        assert!(!text.contains("sweep"), "{text}");
    }
}

#[test]
fn a_document_lists_functions_by_kind_with_their_callers() {
    let document = openapi(&described_shop());
    let path = |path: &str| &document["paths"][format!("/v1/{{cluster}}/{path}")];
    assert!(path("query/buy").is_null() && path("call/list").is_null());
    for method in ["get", "post"] {
        assert_eq!(path("query/list")[method]["security"][0], serde_json::json!({}));
    }
    let class = &path("call/class")["post"];
    assert!(class["security"].is_null());
    assert_eq!(class["description"], "Reserved.\n\nA command for users whose claim role is clerk.");
    assert_eq!(class["x-zraft-callers"]["claim"]["values"][0], "clerk");
}

#[test]
fn a_document_for_one_cluster_names_it() {
    let document = openapi_of_cluster(&shop(), "main");
    assert_eq!(document["components"]["parameters"]["Cluster"]["schema"]["enum"], serde_json::json!(["main"]));
}

#[test]
fn a_record_whose_fields_would_collide_in_a_query_string_is_json() {
    let point = Type::Record { name: None, fields: named(&[("x", Type::U8)]) };
    let styles = |params: &[(&str, Type)]| {
        let document = openapi(&interface("demo:map", vec![("find", function("", params, None))]));
        let first = &document["paths"]["/v1/{cluster}/query/find"]["get"]["parameters"][0];
        (first["style"] == "deepObject", first["schema"]["contentMediaType"] == "application/json")
    };
    assert_eq!(styles(&[("from", point.clone()), ("y", Type::U8)]), (true, false));
    assert_eq!(styles(&[("from", point.clone()), ("x", Type::U8)]), (false, true));
    assert_eq!(styles(&[("from", point.clone()), ("to", point)]), (false, true));
}

#[test]
fn every_reference_in_a_document_resolves() {
    fn check(document: &serde_json::Value, part: &serde_json::Value) -> usize {
        let inner = match part {
            serde_json::Value::Object(members) => members.values().map(|part| check(document, part)).sum(),
            serde_json::Value::Array(items) => items.iter().map(|part| check(document, part)).sum(),
            _ => 0,
        };
        let reference = part.get("$ref").and_then(serde_json::Value::as_str);
        reference.map_or(inner, |reference| {
            assert!(document.pointer(reference.trim_start_matches('#')).is_some(), "{reference}");
            inner + 1
        })
    }
    let document = openapi(&shop());
    assert!(check(&document, &document) > 50);
}

#[test]
fn names_follow_each_language_and_are_unique() {
    for (name, pascal, camel, snake) in [
        ("until-ms", "UntilMs", "untilMs", "until_ms"),
        ("HTTP-port", "HTTPPort", "httpPort", "http_port"),
        ("1; drop", "x1Drop", "x1Drop", "x1_drop"),
        ("ö", "x", "x", "x"),
    ] {
        assert_eq!(
            (pascal_case(name), camel_case(name), snake_case(name)),
            (pascal.into(), camel.into(), snake.into())
        );
    }
    let mut names = Names::new(&["class"]);
    let taken = ["a", "class", "a", "class", "a"].map(|name| names.take(name.to_owned()));
    assert_eq!(taken, ["a", "class_", "a2", "class_2", "a3"]);
}

/// Uses names and comments that an untrusted cluster might supply.
#[test]
fn no_text_can_end_its_comment_or_string() {
    let harmful = "*/ evil(); /* \"\"\" \\\"\"\" \n'''\r\u{2028}evil()\u{202e}`${evil()}`\\";
    let ty = Type::Record { name: Some(harmful.to_owned()), fields: named(&[(harmful, Type::Bool)]) };
    let mut all = interface(harmful, vec![(harmful, function(harmful, &[(harmful, ty)], None))]);
    assert_golden("harmful.ts", &typescript(&all));
    assert_golden("harmful.py", &python(&all));
    assert_harmless(&typescript(&all), &python(&all));

    let cases = Type::Variant { name: None, cases: vec![(harmful.to_owned(), None)] };
    let names = Type::Enum { name: None, cases: texts(&[harmful]) };
    all.functions.get_mut(harmful).unwrap().result = Some(Type::Result { ok: boxed(cases), err: boxed(names) });
    let callers = Callers::Claim { name: harmful.to_owned(), values: texts(&[harmful]) };
    let rule = FunctionRule { kind: FunctionKind::Query, callers, ephemeral: false };
    all.rules = Some(Rules { functions: [(harmful.to_owned(), rule)].into(), ..Rules::default() });
    assert_harmless(&native_typescript(&all), &native_python(&all));
    assert!(!rust(&all).contains(is_misleading_in_line));
}

#[track_caller]
fn assert_harmless(typescript: &str, python: &str) {
    assert!(!typescript.contains(is_misleading_in_line) && !python.contains(is_misleading_in_line));
    let typescript = code(typescript, &[("/*", "*/", false), ("//", "\n", false), ("\"", "\"", true)]);
    assert!(typescript.contains("class EvilEvilEvilClient") && !typescript.contains("evil()"), "{typescript}");
    let python = code(python, &[("\"\"\"", "\"\"\"", true), ("#", "\n", false), ("\"", "\"", true)]);
    assert!(python.contains("class EvilEvilEvilClient") && !python.contains("evil()"), "{python}");
}

fn is_misleading_in_line(c: char) -> bool {
    c != '\n' && is_misleading(c)
}

/// Strips comments and strings from `text`. Each entry of `others` has an opening delimiter, a closing delimiter, and
/// whether escapes are allowed.
fn code(mut text: &str, others: &[(&str, &str, bool)]) -> String {
    let mut code = String::new();
    while let Some(first) = text.chars().next() {
        let Some((begin, end, has_escapes)) = others.iter().find(|(begin, ..)| text.starts_with(begin)) else {
            code.push(first);
            text = &text[first.len_utf8()..];
            continue;
        };
        text = &text[begin.len()..];
        while !text.starts_with(end) {
            let mut chars = text.chars();
            if chars.next().unwrap() == '\\' && *has_escapes {
                chars.next();
            }
            text = chars.as_str();
        }
        text = &text[end.len()..];
    }
    code
}
