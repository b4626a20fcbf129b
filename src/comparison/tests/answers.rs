//! Calls and answers across signatures.

use bytes::Bytes;
use serde_json::{Value as Json, json};

use crate::comparison::text::{describe_keys, describe_reply};
use crate::comparison::{Answer, Answers, JsonCall, translate};
use crate::interface::{Call, Function, Interface, Type, encode_arguments};
use crate::protocol::{CommandError, CommandReply};

fn named(fields: &[(&str, Type)]) -> Vec<(String, Type)> {
    fields.iter().map(|(name, ty)| ((*name).to_owned(), ty.clone())).collect()
}

/// A service with the function `f`.
fn service(params: &[(&str, Type)], result: Type) -> Interface {
    let function = Function { docs: None, params: named(params), result: Some(result) };
    Interface { functions: [("f".to_owned(), function)].into(), ..Interface::default() }
}

fn call(service: &Interface, arguments: &Json) -> Bytes {
    let function = &service.functions["f"];
    let arguments = encode_arguments(&function.arguments_from_json(arguments).unwrap());
    Call { window: 1, function: "f".to_owned(), digest: function.digest(), arguments }.encode()
}

fn reply(service: &Interface, value: &Json) -> Bytes {
    let mut reply = Vec::new();
    service.functions["f"].result.as_ref().unwrap().from_json(value).unwrap().encode(&mut reply);
    reply.into()
}

fn answers<'a>(data: &'a Bytes, builds: [(&'a Interface, CommandReply); 2]) -> Answers<'a> {
    let [old, new] = builds.map(|(interface, reply)| Answer { reply, interface: Some(interface) });
    Answers { data: Some(data), old, new }
}

#[test]
fn calls_are_converted_where_they_fit() {
    let old = service(&[("a", Type::U8), ("b", Type::U8)], Type::Bool);
    let data = call(&old, &json!([1, 200]));
    let optional = Type::Option(Box::new(Type::U8));
    for (params, expected) in [
        (&[("a", Type::U64), ("b", Type::U8)][..], Ok(json!([1, 200]))),
        (&[("b", Type::U8), ("a", Type::U8)], Ok(json!([200, 1]))),
        (&[("a", Type::U8), ("renamed", Type::U8)], Ok(json!([1, 200]))),
        (&[("c", optional), ("a", Type::U8), ("b", Type::U8)], Ok(json!([null, 1, 200]))),
        (&[("a", Type::U8), ("b", Type::S8)], Err("b: expected a whole number from -128 to 127")),
        (&[("b", Type::U8), ("c", Type::U8)], Err("there is no argument \"a\"")),
    ] {
        let new = service(params, Type::Bool);
        let translated = translate(&data, &old, &new);
        match expected {
            Ok(arguments) => assert_eq!(translated, call(&new, &arguments)),
            Err(reason) => {
                let refused = Err(CommandError::Refused("another signature".to_owned()));
                let answers = answers(&data, [(&old, Ok(reply(&old, &json!(true)))), (&new, refused)]);
                assert!(translated == data && !answers.agree() && answers.describe()[1].contains(reason), "{reason}");
            }
        }
    }
}

#[test]
fn answers_are_compared_as_json_and_a_long_one_names_its_difference() {
    let rows = |fields: &[(&str, Type)]| {
        service(&[], Type::List(Box::new(Type::Record { name: None, fields: named(fields) })))
    };
    let old = rows(&[("id", Type::U8)]);
    let data = call(&old, &json!([]));
    let difference = |new: Interface, row: Json, count: usize| {
        let builds = [(&old, json!({ "id": 1 })), (&new, row)];
        let answers = answers(&data, builds.map(|(build, row)| (build, Ok(reply(build, &vec![row; count].into())))));
        (!answers.agree()).then(|| answers.describe())
    };
    assert_eq!(difference(rows(&[("id", Type::U64)]), json!({ "id": 1 }), 1), None);
    let added =
        |count| difference(rows(&[("id", Type::U8), ("note", Type::String)]), json!({ "id": 1, "note": "a" }), count);
    assert_eq!(added(1).unwrap(), [r#"[{"id":1}]"#, r#"[{"id":1,"note":"a"}]"#]);
    let [_, long] = added(1000).unwrap();
    assert!(long.len() < 500 && long.ends_with(r#"… ([0].note is "a" and was missing)"#), "{long}");
}

#[test]
fn only_a_failure_that_the_old_version_lacks_is_new_and_it_keeps_its_cause() {
    let old = service(&[("text", Type::String)], Type::Bool);
    let data = call(&old, &json!(["\u{1b}[2J\u{9b}\u{202e}"]));
    assert_eq!(JsonCall::decode(&old, &data).unwrap().to_string(), r#"f ["\u001b[2J\u009b\u202e"]"#);
    let panic = Err(CommandError::Refused(format!("trap: {}\nmissing field `a`\u{7}", "x".repeat(900))));
    let new_failure = |before| answers(&data, [(&old, before), (&old, panic.clone())]).new_failure();
    assert!(new_failure(Ok(reply(&old, &json!(true)))).unwrap().message.ends_with(r"x\nmissing field `a`\u0007"));
    assert_eq!(new_failure(panic.clone()), None);
}

#[test]
fn the_descriptions_of_a_backend_are_cut() {
    let reply = describe_reply(&Ok(vec![0; 5000].into()));
    let refusal = describe_reply(&Err(CommandError::Refused("é".repeat(5000))));
    for text in [reply, refusal, describe_keys(&vec!["k".into(); 900])] {
        assert!(text.len() < 1000 && text.contains('…'), "{text}");
    }
}
