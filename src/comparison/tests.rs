use serde_json::{Value as Json, json};

use super::*;
use crate::interface::{Call, Function, Type, encode_arguments};
use crate::protocol::CommandError;

fn named(fields: &[(&str, Type)]) -> Vec<(String, Type)> {
    fields.iter().map(|(name, ty)| ((*name).to_owned(), ty.clone())).collect()
}

/// A service with the function `f`.
fn service(params: &[(&str, Type)], result: Type) -> Arc<Interface> {
    let function = Function { docs: None, params: named(params), result: Some(result) };
    Arc::new(Interface { functions: [("f".to_owned(), function)].into(), ..Interface::default() })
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
        let comparison = Comparison { old: Arc::clone(&old), new: service(params, Type::Bool) };
        let translated = comparison.translate(&data);
        let same = Ok(reply(&old, &json!(true)));
        let answers = comparison.answers(&data, &same, &same).unwrap();
        assert_eq!(answers.are_equal, expected.is_ok(), "{answers:?}");
        match expected {
            Ok(arguments) => assert_eq!(translated, call(&comparison.new, &arguments)),
            Err(reason) => assert!(translated == data && answers.new.contains(reason), "{answers:?}"),
        }
    }
}

#[test]
fn answers_are_compared_as_json_and_a_long_one_names_its_difference() {
    let rows = |fields: &[(&str, Type)]| {
        service(&[], Type::List(Box::new(Type::Record { name: None, fields: named(fields) })))
    };
    let compare = |new: Arc<Interface>, row: Json, count: usize| {
        let comparison = Comparison { old: rows(&[("id", Type::U8)]), new };
        let old = Ok(reply(&comparison.old, &vec![json!({ "id": 1 }); count].into()));
        let new = Ok(reply(&comparison.new, &vec![row; count].into()));
        comparison.answers(&call(&comparison.old, &json!([])), &old, &new).unwrap()
    };
    assert!(compare(rows(&[("id", Type::U64)]), json!({ "id": 1 }), 1).are_equal);
    let added =
        |count| compare(rows(&[("id", Type::U8), ("note", Type::String)]), json!({ "id": 1, "note": "a" }), count);
    let Answers { call, old, new, are_equal: false, new_failure: None } = added(1) else { panic!("{:?}", added(1)) };
    assert_eq!([call, old, new], ["f []", r#"[{"id":1}]"#, r#"[{"id":1,"note":"a"}]"#]);
    let long = added(1000).new;
    assert!(long.len() < 500 && long.ends_with(r#"… ([0].note is "a" and was missing)"#), "{long}");
}

#[test]
fn only_a_failure_that_the_old_version_lacks_is_new_and_it_keeps_its_cause() {
    let old = service(&[("text", Type::String)], Type::Bool);
    let comparison = Comparison { old: Arc::clone(&old), new: Arc::clone(&old) };
    let data = call(&old, &json!(["\u{1b}[2J\u{9b}\u{202e}"]));
    let panic = Err(CommandError::Refused(format!("trap: {}\nmissing field `a`\u{7}", "x".repeat(900))));
    let answers = comparison.answers(&data, &Ok(reply(&old, &json!(true))), &panic).unwrap();
    assert_eq!(answers.call, r#"f ["\u001b[2J\u009b\u202e"]"#);
    assert!(answers.new_failure.unwrap().message.ends_with(r"x\nmissing field `a`\u0007"));
    assert!(comparison.answers(&data, &panic, &panic).unwrap().new_failure.is_none());
    assert!(comparison.answers(&Bytes::from_static(b"no call"), &panic, &panic).is_none());
}
