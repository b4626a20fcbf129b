//! Chosen keys, cancelled requests, and the reasons for unknown outcomes.

use super::*;
use crate::feature_level::FeatureLevel;
use crate::protocol::SendOptions;
use crate::service::UnknownReason;

const RAISE_LEVEL: Command = Command::RaiseLevel { level: FeatureLevel::OWNED_REQUESTS };

impl Cluster {
    fn owning(quota_bytes: u64) -> Self {
        let mut cluster = Self::with_quota(quota_bytes);
        cluster.apply(&RAISE_LEVEL);
        cluster.handle_with(Some(report));
        cluster
    }

    fn cancel(&mut self, id: u64, expected: bool) {
        self.call(move |store| store.cancel_request(id).map(|result| assert_eq!(result, expected))).unwrap();
    }

    fn end_cancelled(&mut self, ids: &[u64]) {
        self.outside(OutsideCommand::Unanswered { retried: Vec::new(), cancelled: ids.to_vec() }).unwrap();
    }

    fn retried(&mut self, id: u64, status: u16) {
        let response = HttpResponse { status, headers: Vec::new(), body: vec![0; 5_000].into(), is_truncated: false };
        self.outside(OutsideCommand::Unanswered { retried: vec![(id, response)], cancelled: Vec::new() }).unwrap();
    }

    fn change(&mut self, change: OutboundChange) {
        self.outside(OutsideCommand::Change(change)).unwrap();
    }

    /// What the handlers learn that commit within this time.
    fn reasons(&mut self, ms: u64) -> Vec<Json> {
        self.wait(ms);
        self.events("news")
    }
}

fn report(_: &str, store: &mut Transaction) -> Result<(), StoreError> {
    let UnknownReason { is_cancelled, was_never_sent, last_response } = store.why_unknown();
    let response = last_response.map(|it| format!("{} of {} bytes", it.status, it.body.len()));
    let words = [is_cancelled.then_some("cancelled"), was_never_sent.then_some("never sent"), response.as_deref()];
    store.emit("news", text(&Vec::from_iter(words.into_iter().flatten()).join(", ")))
}

fn mail(cluster: &mut Cluster, key: &str, status: u16) -> Result<(), String> {
    let options = SendOptions { key: Some(key.to_owned()), final_statuses: vec![status], obeys_retry_headers: true };
    cluster.call(move |store| store.send_with("mail", post(), TIMEOUT_MS, options, &small(1)).map(drop))
}

#[test]
fn a_chosen_key_is_checked_and_kept_beside_that_of_the_host() {
    let mut cluster = Cluster::owning(1 << 20);
    for key in ["", "a b", "a\r\nb", "ä", &"a".repeat(256)] {
        assert_refused(mail(&mut cluster, key, 409), "1 to 255 visible ASCII characters");
    }
    assert_refused(mail(&mut cluster, "a", 200), "from 400 to 599, not 200");

    (0..2).for_each(|_| mail(&mut cluster, "ann/3", 409).unwrap());
    let pending = cluster.pending();
    assert!(pending.iter().all(|it| it.idempotency_key() == "ann/3" && it.options.final_statuses == [409]));
    assert_ne!(pending[0].key, pending[1].key);
}

#[test]
fn an_earlier_level_refuses_options_and_stores_nothing_new() {
    let mut cluster = Cluster::start();
    cluster.change(OutboundChange::Pause);
    assert_eq!(cluster.size_bytes(), 0);
    let id = cluster.charge(1);
    assert_refused(mail(&mut cluster, "a", 409), "needs feature level 8");
    assert_refused(cluster.call(move |store| store.cancel_request(id).map(drop)), "needs feature level 8");

    cluster.apply(&RAISE_LEVEL);
    cluster.cancel(id, true);
}

#[test]
fn a_cancelled_request_is_handled_once_with_a_response_under_way_or_without() {
    let mut cluster = Cluster::owning(1 << 20);
    let [answered, ended, kept] = [1, 2, 3].map(|order| cluster.charge(order));
    assert_refused(cluster.call(move |store| store.cancel_request(kept).and(fail())), "it fails");
    for id in [answered, ended] {
        cluster.retried(id, 503);
        cluster.cancel(id, true);
        cluster.cancel(id, false);
    }
    assert_eq!(cluster.reasons(1), NOTHING);

    cluster.respond(answered, 201);
    cluster.end_cancelled(&[answered, ended, ended, kept]);
    cluster.respond(ended, 200);
    cluster.cancel(ended, false);
    assert_eq!(cluster.reasons(0), ["", "cancelled, 503 of 4096 bytes"]);
    assert_eq!(cluster.fired(), [outcome(answered, 1, Some(201)), outcome(ended, 2, None)]);

    let mut plain = Cluster::owning(1 << 20);
    plain.charge(1);
    [&mut cluster, &mut plain].into_iter().for_each(|cluster| cluster.wait(TIMEOUT_MS));
    assert_eq!(cluster.size_bytes(), plain.size_bytes(), "nothing is left behind");
}

#[test]
fn the_last_response_outlasts_a_failing_handler_and_an_upgrade() {
    let mut cluster = Cluster::owning(1 << 20);
    let id = cluster.charge(1);
    cluster.retried(id, 500);
    cluster.retried(id, 409);
    cluster.handle_with(Some(|_, _| fail()));
    cluster.wait(TIMEOUT_MS);
    cluster.retried(id, 503);

    let trim = |description: &mut Json| {
        description["timers"][0]["data"]["tuple"][0] = json!({ "record": [{ "name": "order", "type": "u8" }] });
    };
    cluster.upgrade(trim, &["charge.note"]).unwrap();
    cluster.handle_with(Some(report));
    assert_eq!(cluster.reasons(FIRST_TIMER_RETRY_MS), ["409 of 4096 bytes"]);
}

#[test]
fn only_a_request_whose_life_lies_within_one_pause_was_never_sent() {
    let mut cluster = Cluster::owning(1 << 20);
    cluster.charge(1);
    cluster.change(OutboundChange::Pause);
    cluster.charge(2);
    cluster.change(OutboundChange::Pause);
    assert_eq!(cluster.reasons(TIMEOUT_MS), ["", "never sent"]);

    let [dropped, cancelled, _] = [3, 4, 5].map(|order| cluster.charge(order));
    cluster.change(OutboundChange::DropRequest { id: dropped });
    cluster.cancel(cancelled, true);
    cluster.change(OutboundChange::Resume);
    cluster.change(OutboundChange::Pause);
    assert_eq!(cluster.reasons(TIMEOUT_MS), ["never sent", "cancelled, never sent", ""]);
}

#[test]
fn a_restored_cluster_cannot_know_that_a_request_was_never_sent() {
    let mut cluster = Cluster::owning(1 << 20);
    cluster.change(OutboundChange::Pause);
    cluster.charge(1);
    let ended = cluster.charge(4);
    cluster.cancel(ended, true);
    cluster.machine.begin_timeline(START_MS, START_MS, Seed::new([2; 32])).unwrap();
    cluster.charge(2);
    assert_eq!(cluster.reasons(TIMEOUT_MS), ["cancelled", "", ""]);

    cluster.change(OutboundChange::Resume);
    cluster.change(OutboundChange::Pause);
    cluster.charge(3);
    assert_eq!(cluster.reasons(TIMEOUT_MS), [""]);
}

#[test]
fn a_request_and_its_timer_keep_the_time_that_they_have_left_when_the_time_is_set_back() {
    let mut cluster = Cluster::owning(1 << 20);
    cluster.wait(1_000_000);
    let id = cluster.charge(1);
    cluster.cancel(id, true);

    cluster.machine.set_time_back(START_MS).unwrap();
    cluster.time_ms = START_MS;
    assert_eq!(cluster.pending()[0].deadline_ms, START_MS + TIMEOUT_MS);
    assert_eq!(cluster.reasons(TIMEOUT_MS - 1), NOTHING);
    assert_eq!(cluster.reasons(1), ["cancelled"]);
}

#[test]
fn a_full_state_allows_cancelling_and_keeps_only_the_last_status() {
    let mut cluster = Cluster::owning(4_000);
    let ids = [1, 2, 3].map(|order| cluster.charge(order));
    cluster.fill();
    cluster.retried(ids[0], 503);
    cluster.call(move |store| ids.iter().try_for_each(|id| store.cancel_request(*id).map(drop))).unwrap();
    cluster.end_cancelled(&ids[..1]);

    // In a full state, an upgrade rewrites the failing timers.
    cluster.handle_with(Some(|_, _| fail()));
    cluster.fill();
    cluster.wait(0);
    cluster.upgrade(|_| {}, &[]).unwrap();
    cluster.handle_with(Some(report));
    assert_eq!(cluster.reasons(0), ["cancelled, 503 of 0 bytes"]);
}

#[test]
fn a_backlog_of_mails_does_not_fail_the_handler_of_a_payment() {
    let mut cluster = Cluster::owning(1 << 30);
    let send: Handler = |_, store| store.send("mail", post(), TIMEOUT_MS, &small(1)).map(drop);
    let id = cluster.charge(1);
    cluster.call(move |store| (0..MAX_PENDING_REQUESTS).try_for_each(|_| send("", store))).unwrap();
    cluster.handle_with(Some(send));
    cluster.respond(id, 200);
    cluster.wait(0);
    assert_eq!(cluster.fired(), [outcome(id, 1, Some(200))]);
}
