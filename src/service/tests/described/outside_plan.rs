//! What the plan of an upgrade says about streams, requests and webhooks.

use super::*;
use crate::component::Seed;
use crate::protocol::HttpRequest;

fn first() -> Json {
    let headers = json!({ "list": { "tuple": ["string", "string"] } });
    let response = json!({ "option": { "tuple": ["u16", headers, "bytes", "bool"] } });
    json!({
        "tables": [{ "name": "t", "key": "u8", "row": "u8", "changes": "users" }],
        "streams": [{ "name": "s", "data": "u8", "readers": "users" }],
        "timers": [
            { "name": "r", "endpoint": "e", "data": { "tuple": ["u8", response] } },
            { "name": "w", "webhook": { "secret": "key" }, "data": { "tuple": ["string", headers, "bytes"] } },
        ],
    })
}

/// The plan for a changed description, while a request is pending.
fn plan(pointer: &str, value: Json, drop: &[&str]) -> UpgradePlan {
    let mut replica = Replica::new(Build::of(&first()));
    replica.service.set_seed(Some(Seed::FIXED));
    let request =
        HttpRequest { method: "GET".to_owned(), path: String::new(), headers: Vec::new(), body: Bytes::new() };
    replica.call(|store| store.send("r", request, 60_000, &[128])).unwrap();

    let mut description = first();
    *description.pointer_mut(pointer).unwrap() = value;
    replica.plan(&Build::of(&description), drop)
}

#[test]
fn the_plan_names_each_change_that_others_will_notice() {
    let cases = [
        ("/streams/0/name", json!("z"), &["the stream z is new", "the stream s is removed: its events"][..]),
        ("/streams/0/data", json!("u16"), &["new events of the stream s have another type"]),
        ("/streams/0/readers", json!("anybody"), &["the stream s was read by users, and will be by anybody"]),
        ("/tables/0/row", json!("u16"), &["the table t changes", "new events of the stream t have another type"]),
        ("/tables/0/changes", Json::Null, &["the stream t is removed"]),
        ("/timers/0/endpoint", json!("f"), &["need [endpoints.f]", "kind r still go to the endpoint e"]),
        ("/timers/1/name", json!("v"), &["kind v need [webhooks.key]", "no longer has webhooks of the kind w"]),
        ("/timers/1/name", json!("w"), &[]),
    ];
    for (pointer, value, expected) in cases {
        let UpgradePlan { changes, refusals, .. } = plan(pointer, value, &[]);
        let is_expected = changes.iter().zip(expected).all(|(change, part)| change.contains(part));
        assert!(refusals.is_empty() && changes.len() == expected.len() && is_expected, "{changes:?} {refusals:?}");
    }
}

#[test]
fn pending_requests_are_dropped_only_with_consent() {
    let says = |lines: &[String], part| lines.iter().any(|line| line.contains(part));
    for (pointer, value) in [("/timers/0/name", json!("q")), ("/timers/0/data/tuple/0", json!("string"))] {
        let refused = plan(pointer, value.clone(), &[]);
        assert!(says(&refused.refusals, "--drop r") && !says(&refused.changes, "never run"), "{refused:?}");
        let allowed = plan(pointer, value, &["r"]);
        assert!(allowed.refusals.is_empty() && says(&allowed.changes, "their handlers never run"), "{allowed:?}");
    }
}
