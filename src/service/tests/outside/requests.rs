//! Requests, their responses and their handlers.

use super::*;

#[test]
fn a_request_needs_a_kind_a_state_of_its_type_a_timeout_and_a_path_below_its_endpoint() {
    let mut cluster = Cluster::start();
    let mut send = |kind: &'static str, request, timeout_ms, state: Bytes| {
        cluster.call(move |store| store.send(kind, request, timeout_ms, &state).map(drop))
    };
    for kind in ["other", "plain", "paid"] {
        assert_refused(send(kind, post(), TIMEOUT_MS, small(1)), "the kind of request");
    }
    assert_refused(send("mail", post(), TIMEOUT_MS, text("a")), "does not have the type of mail");
    assert_refused(send("mail", HttpRequest { path: "/..".to_owned(), ..post() }, TIMEOUT_MS, small(1)), "the path");
    assert_refused(send("mail", post(), MIN_REQUEST_TIMEOUT_MS - 1, small(1)), "the timeout");
    assert_refused(send("mail", post(), MAX_REQUEST_TIMEOUT_MS + 1, small(1)), "the timeout");

    send("mail", post(), MIN_REQUEST_TIMEOUT_MS, small(1)).unwrap();
    send("mail", post(), MAX_REQUEST_TIMEOUT_MS, small(1)).unwrap();
    let timeouts: Vec<_> = cluster.pending().iter().map(|request| request.deadline_ms - START_MS).collect();
    assert_eq!(timeouts, [MIN_REQUEST_TIMEOUT_MS, MAX_REQUEST_TIMEOUT_MS]);
}

#[test]
fn the_first_of_a_response_a_deadline_and_an_operator_decides_a_request() {
    let mut cluster = Cluster::start();
    let [answered, dropped, expired] = [1, 2, 3].map(|order| cluster.charge(order));
    let drop_request = |id| OutsideCommand::Change(OutboundChange::DropRequest { id });
    cluster.respond(answered, 402);
    cluster.respond(answered, 200);
    assert_refused(cluster.outside(drop_request(answered)), "no request");
    cluster.outside(drop_request(dropped)).unwrap();
    cluster.respond(dropped, 200);
    assert_eq!(cluster.pending().len(), 1);
    cluster.wait(TIMEOUT_MS - 1);
    assert_eq!(cluster.fired(), [outcome(answered, 1, Some(402)), outcome(dropped, 2, None)]);

    cluster.wait(1);
    assert_eq!(cluster.fired(), [outcome(expired, 3, None)]);
    [answered, dropped, expired].into_iter().for_each(|id| cluster.respond(id, 200));
    assert_eq!((cluster.pending(), cluster.machine.next_deadline_ms()), (Vec::new(), None));
}

#[test]
fn a_failing_handler_is_retried_with_the_same_outcome_and_nothing_is_sent_again() {
    let mut cluster = Cluster::start();
    let [answered, expired] = [1, 2].map(|order| cluster.charge(order));
    cluster.handle_with(Some(|_, store| charge(store, 9).and(fail())));
    cluster.respond(answered, 201);
    cluster.wait(TIMEOUT_MS);
    assert_eq!((cluster.fired(), cluster.pending()), (Vec::new(), Vec::new()));

    [answered, expired].into_iter().for_each(|id| cluster.respond(id, 200));
    cluster.handle_with(None);
    cluster.wait(FIRST_TIMER_RETRY_MS);
    assert_eq!(cluster.fired(), [outcome(answered, 1, Some(201)), outcome(expired, 2, None)]);
    assert_eq!(cluster.machine.next_deadline_ms(), None);
}

#[test]
fn each_endpoint_has_its_own_limit_of_pending_requests_with_different_keys() {
    let mut cluster = Cluster::with_quota(1 << 30);
    let send = |kind| move |store: &mut Transaction| store.send(kind, post(), TIMEOUT_MS, &small(1)).map(drop);
    cluster.call(move |store| (1..MAX_PENDING_REQUESTS).try_for_each(|_| send("refund")(store))).unwrap();
    let last = cluster.charge(1);
    assert_refused(cluster.call(send("refund")), "the endpoint payments has 10000 pending requests");
    cluster.call(send("mail")).unwrap();

    cluster.respond(last, 200);
    cluster.call(send("refund")).unwrap();
    let keys: BTreeMap<_, _> = cluster.pending().into_iter().map(|request| (request.key, request.id)).collect();
    assert_eq!(keys.len() as u64, MAX_PENDING_REQUESTS + 1);
}

#[test]
fn an_upgrade_that_trims_the_state_of_requests_keeps_them_and_their_responses() {
    let mut cluster = Cluster::start();
    let [answered, waiting] = [1, 2].map(|order| cluster.charge(order));
    cluster.respond(answered, 201);
    let pending = cluster.pending();

    let trim = |description: &mut Json| {
        description["timers"][0]["data"]["tuple"][0] = json!({ "record": [{ "name": "order", "type": "u8" }] });
    };
    assert_refused(cluster.upgrade(trim, &[]), "charge.note is removed");
    cluster.upgrade(trim, &["charge.note"]).unwrap();
    assert_eq!(cluster.pending(), pending);

    cluster.respond(waiting, 202);
    cluster.wait(0);
    let mut expected = [outcome(answered, 1, Some(201)), outcome(waiting, 2, Some(202))];
    expected.iter_mut().for_each(|timer| drop(timer[1][0].as_object_mut().unwrap().remove("note")));
    assert_eq!(cluster.fired(), expected);
}

#[test]
fn an_upgrade_drops_a_kind_with_pending_requests_only_if_told_to() {
    let mut cluster = Cluster::start();
    cluster.call(|store| store.send("refund", post(), 2 * TIMEOUT_MS, &small(1)).map(drop)).unwrap();
    let kept = cluster.pending();
    let id = cluster.charge(1);

    let remove = |description: &mut Json| drop(description["timers"].as_array_mut().unwrap().remove(0));
    assert_refused(cluster.upgrade(remove, &[]), "--drop charge");
    assert_eq!(cluster.pending().len(), 2);
    cluster.upgrade(remove, &["charge"]).unwrap();
    assert_eq!(cluster.pending(), kept);

    cluster.respond(id, 200);
    assert_eq!(cluster.machine.next_deadline_ms(), Some(kept[0].deadline_ms));
}

#[test]
fn an_operator_who_runs_or_drops_the_timer_of_a_request_ends_the_request() {
    let mut cluster = Cluster::start();
    let [run, dropped] = [1, 2].map(|order| cluster.charge(order));
    cluster.change_timer(&timer_of(run), TimerAction::Run);
    cluster.change_timer(&timer_of(dropped), TimerAction::Drop);
    assert_eq!(cluster.pending(), []);

    [run, dropped].into_iter().for_each(|id| cluster.respond(id, 200));
    cluster.wait(TIMEOUT_MS);
    assert_eq!(cluster.fired(), [outcome(run, 1, None)]);
}

#[test]
fn a_component_cannot_touch_the_timers_of_requests_and_webhooks() {
    let mut cluster = Cluster::start();
    let id = cluster.charge(1);
    for name in [timer_of(id), "paid/webhook-1".to_owned()] {
        let same = name.clone();
        assert_refused(cluster.call(move |store| store.cancel_timer(&name)), "only the host");
        assert_refused(cluster.call(move |store| store.set_timer(&same, 0, small(1))), "only the host");
    }

    // A timer of another kind can look like that of the request.
    let name = format!("plain/request-{id}");
    cluster.call(move |store| store.set_timer(&name, 0, small(1)).and(store.cancel_timer(&name))).unwrap();
    assert_eq!(cluster.pending().len(), 1);
}

#[test]
fn a_full_quota_refuses_requests_and_webhooks_but_neither_events_nor_responses() {
    let mut cluster = Cluster::with_quota(4_000);
    let id = cluster.charge(1);
    cluster.deliver("paid", "early").unwrap();
    assert_eq!(cluster.handled_webhooks(), ["early"]);
    cluster.fill();

    let full = HostRefusal::state_full(4_000).encode();
    assert_eq!(cluster.call(|store| charge(store, 2)), Err(full.clone()));
    assert_eq!(cluster.deliver("paid", "late"), Err(full));
    cluster.deliver("paid", "early").unwrap();
    cluster.call(|store| store.emit("news", text(&"x".repeat(100_000)))).unwrap();

    let body = vec![0; 9_000].into();
    let response = HttpResponse { status: 200, headers: Vec::new(), body, is_truncated: true };
    cluster.outside(OutsideCommand::Responses(vec![(id, response)])).unwrap();
    cluster.handle_with(Some(|_, store| store.put(key("notes", 1), row("paid"))));
    cluster.wait(0);
    assert_eq!(
        cluster.fired(),
        [json!([timer_of(id), [{ "order": 1, "note": "n" }, [200, [], "A".repeat(12_000), true]]])]
    );

    cluster.call(|store| store.delete(&key("quiet", 0))).unwrap();
    cluster.deliver("paid", "late").unwrap();
    assert_eq!(cluster.handled_webhooks(), ["late"], "a refused webhook is not remembered");
}

#[test]
fn responses_exceed_the_quota_only_by_their_headroom() {
    const BODY_BYTES: usize = 256 << 10;
    let mut cluster = Cluster::with_quota(100_000);
    let ids: Vec<_> = (0..=RESPONSE_HEADROOM_BYTES as usize / BODY_BYTES).map(|_| cluster.charge(1)).collect();
    cluster.fill();

    let mut answered = 0;
    while !cluster.machine.outbound().is_full {
        let body = vec![0; BODY_BYTES].into();
        let response = HttpResponse { status: 200, headers: Vec::new(), body, is_truncated: false };
        cluster.outside(OutsideCommand::Responses(vec![(ids[answered], response)])).unwrap();
        answered += 1;
    }
    assert!(answered >= ids.len() - 1, "{answered} responses have filled the state");

    cluster.wait(0);
    assert!(!cluster.machine.outbound().is_full, "the handlers have made room");
}
