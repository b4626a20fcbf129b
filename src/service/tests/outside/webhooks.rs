//! Webhooks and their handlers.

use super::*;

#[test]
fn a_webhook_runs_once_for_each_kind_and_id() {
    let mut cluster = Cluster::start();
    cluster.deliver("paid", "a").unwrap();
    cluster.deliver("paid", "a").unwrap();
    cluster.handle_with(Some(|_, _| fail()));
    assert_eq!(cluster.handled_webhooks(), NOTHING);
    cluster.deliver("paid", "a").unwrap();

    cluster.handle_with(None);
    cluster.wait(FIRST_TIMER_RETRY_MS);
    let [timer] = &cluster.fired()[..] else { panic!("not one handler") };
    assert!(timer[0].as_str().unwrap().starts_with("paid/webhook-"), "{timer}");
    assert_eq!(timer[1], json!(["a", [["a", "b"]], "b2s="]));

    cluster.upgrade(|_| {}, &[]).unwrap();
    [("paid", "a"), ("bounced", "a"), ("paid", "b")]
        .into_iter()
        .for_each(|(kind, id)| cluster.deliver(kind, id).unwrap());
    assert_eq!(cluster.handled_webhooks(), ["a", "b"]);
}

#[test]
fn a_webhook_is_refused_unless_its_kind_has_the_secret_that_has_verified_it() {
    let mut cluster = Cluster::start();
    cluster.upgrade(|description| description["timers"][3]["webhook"]["secret"] = json!("other"), &[]).unwrap();
    for kind in ["paid", "plain", "charge", "other"] {
        assert_refused(cluster.deliver(kind, "a"), "an upgrade has changed");
    }
    cluster.outside(OutsideCommand::Webhook(Delivery { secret: "other".to_owned(), ..delivery("paid", "a") })).unwrap();
    assert_eq!(cluster.handled_webhooks(), ["a"]);
}

#[test]
fn later_webhooks_forget_the_ids_that_are_older_than_seven_days() {
    let mut cluster = Cluster::start();
    cluster.deliver("paid", "a").unwrap();
    cluster.wait(DELIVERY_TTL_MS);
    ["b", "a"].into_iter().for_each(|id| cluster.deliver("paid", id).unwrap());
    assert_eq!(cluster.handled_webhooks(), ["a", "b"]);
    let two_ids_bytes = cluster.size_bytes();

    cluster.wait(1);
    cluster.deliver("paid", "c").unwrap();
    assert_eq!(cluster.handled_webhooks(), ["c"]);
    assert_eq!(cluster.size_bytes(), two_ids_bytes);
    ["a", "b"].into_iter().for_each(|id| cluster.deliver("paid", id).unwrap());
    assert_eq!(cluster.handled_webhooks(), ["a"]);
}

#[test]
fn exports_omit_and_imports_refuse_the_timers_of_requests_and_webhooks() {
    let mut cluster = Cluster::start();
    let [_, answered] = [1, 2].map(|order| cluster.charge(order));
    cluster.respond(answered, 200);
    cluster.deliver("paid", "a").unwrap();
    let plain = json!({ "timer": "plain/1", "at_ms": 9_000, "data": 1 });
    cluster.import(std::slice::from_ref(&plain));
    assert_eq!(cluster.export(), [plain]);

    for (name, data) in [("mail/request-9", json!([1, null])), ("paid/webhook-9", json!(["b", [], ""]))] {
        let line = json!({ "timer": name, "at_ms": 0, "data": data });
        let write = DataWrite::Import(vec![cluster.build.description.item_from_json(&line).unwrap()]);
        let written = codec::decode(&cluster.write(&Command::WriteData { by: None, write }).unwrap()).unwrap();
        assert!(
            matches!(&written, DataWritten::Refused { reason, .. } if reason.contains("second time")),
            "{written:?}"
        );
        let imported = cluster.import(&[line]);
        assert!(
            matches!(&imported, Imported::Refused { reason, .. } if reason.contains("second time")),
            "{imported:?}"
        );
    }
    assert_eq!(cluster.machine.service().unwrap().usage().timers, 4);
}
