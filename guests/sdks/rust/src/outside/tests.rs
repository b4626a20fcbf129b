//! Holds the description and the data of timers to the formats of the manual's reference.

use std::panic::catch_unwind;

use super::*;
use crate::Table;

mod elsewhere {
    pub const AUDIT: super::Stream<u8> = super::Stream::new("audit");
}

crate::describe! {
    const ITEMS: Table<u8, bool> = Table::new("items");
    const NOTES: Stream<String> = Stream::new("notes");
    const CHARGES: RequestKind<u64> = RequestKind::new("charge", "payments");
    const PAID: WebhookKind = WebhookKind::new("paid", "stripe").headers(&["x-event"]);

    stream NOTES: anybody;
    stream elsewhere::AUDIT: claim("role", "auditor");
    changes ITEMS: users;
}

#[test]
fn the_description_has_the_documented_format() {
    let expected = r#"{
        "checks-imports": true,
        "tables": [{
            "name": "items", "version": 1, "key": "u8", "row": "bool", "indexes": [], "computed-indexes": [],
            "changes": "users"
        }],
        "timers": [{
            "name": "charge",
            "data": {"tuple": ["u64", {"option": {"tuple": ["u16", HEADERS, "bytes", "bool"]}}]},
            "endpoint": "payments"
        }, {
            "name": "paid",
            "data": {"tuple": ["string", HEADERS, "bytes"]},
            "webhook": {"secret": "stripe", "headers": ["x-event"]}
        }],
        "functions": [], "claims": [], "raw": false,
        "streams": [
            {"name": "notes", "data": "string", "readers": "anybody"},
            {"name": "audit", "data": "u8", "readers": {"claim": {"name": "role", "values": ["auditor"]}}}
        ]
    }"#;
    let expected = expected.replace("HEADERS", r#"{"list": {"tuple": ["string", "string"]}}"#);
    assert_eq!(DESCRIPTION.to_json(), expected.split_whitespace().collect::<String>());
}

#[test]
fn handlers_read_the_documented_bytes() {
    let answered = b"\x12\x87\x03\x12\x06\xc8\x12\x12\x10\x81a\x10\x81b\0\0\x11\x82ok\x04\0\0";
    let response = Response::new(200).with_header("a", "b").with_body("ok");
    assert_eq!(CHARGES.due("charge/request-1", answered), Some((7, Some(response))));
    assert_eq!(CHARGES.due("charge/request-1", b"\x12\x87\x02\0"), Some((7, None)));
    assert_eq!(CHARGES.due("charges/request-1", answered), None);

    let delivered = b"\x12\x10\x81d\x12\0\x11\x81\xff\0";
    assert_eq!(PAID.due("paid/webhook-1", delivered), Some(Delivery::new("d").with_body([255])));

    let can_import = |kind, data: &[u8]| {
        catch_unwind(|| DESCRIPTION.convert(&format!("\0zraft:timers\0{kind}"), &[data.to_vec()])).is_ok()
    };
    assert!(can_import("charge", answered) && can_import("paid", delivered) && !can_import("charge", delivered));
}

#[test]
fn contradictions_are_refused() {
    macro_rules! refusal {
        ($($statements:tt)*) => {{
            crate::describe! { $($statements)* }
            *catch_unwind(|| DESCRIPTION.to_json()).unwrap_err().downcast::<String>().unwrap()
        }};
    }
    const SAME: Stream<u8> = Stream::new("items");
    const LOUD: WebhookKind = WebhookKind::new("a", "b").headers(&["X-Event"]);

    assert!(refusal!(include NOTES;).contains("'notes' has no readers"));
    assert!(refusal!(stream NOTES: users; stream NOTES: admins;).contains("two streams are named 'notes'"));
    assert!(refusal!(include ITEMS; stream SAME: users;).contains("has the name of a table"));
    assert!(refusal!(changes ITEMS: users;).contains("is not in the description"));
    assert!(refusal!(include LOUD;).contains("no header in lower case"));
}

#[test]
fn names_are_those_that_a_node_accepts() {
    let is_valid = |name: &str| {
        let name = String::leak(name.to_owned()) as &str;
        catch_unwind(|| Stream::<u8>::new(name)).is_ok()
    };
    assert!(["a", "0-_.Z", &"a".repeat(64)].into_iter().all(is_valid));
    assert!(!["", "-a", "a b", "a/b", "ä", &"a".repeat(65)].into_iter().any(is_valid));
}
