//! The model of the service's requests, webhooks and events. [`Model`](super::Model) decides when their timers run.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use zraft::codec;
use zraft::feature_level::FeatureLevel;
use zraft::machine::{Applied, Machine};
use zraft::protocol::{HttpResponse, SendOptions};
use zraft::raft::Entry;
use zraft::service::{Lifetime, PendingRequest, UnknownReason};
use zraft::types::{Incarnation, Index};

use super::super::backend::number;
use super::guest_model::GuestModel;
use super::guests::{self, Guest, TABLES};
use super::outside::{CHARGE, FOLLOWED_TABLE, NOTICES, Notice, PAID, Subject, encode_reason};

/// The timer of a response or a webhook.
#[derive(Clone, Copy)]
pub struct Handler {
    pub id: u64,
    pub subject: Subject,
    pub notice: Notice,
}

struct Request {
    number: u64,
    index: Index,
    deadline_ms: u64,
    /// Its idempotency key, as the reference machine has derived it.
    key: Option<String>,
    /// Whether an operator has ended it.
    is_cut_short: bool,
    /// The node of its latest attempt.
    sender: Option<Incarnation>,
    options: SendOptions,
    /// What its handler must learn if it ends now without a response.
    reason: UnknownReason,
}

#[derive(Default)]
pub struct OutsideModel {
    /// A copy of the followed table, which only its stream changes. `None` until a version has that stream.
    copy: Option<BTreeMap<u8, Guest>>,
    /// All requests of committed calls, by their IDs.
    requests: BTreeMap<u64, Request>,
    pending: BTreeSet<u64>,
    keys: BTreeSet<String>,
    /// Whether sending was paused at a level that keeps track of it.
    is_paused: bool,
    /// The numbers of the webhooks that were accepted.
    webhooks: BTreeSet<u64>,
    /// The IDs of the requests and webhooks whose handlers have yet to commit.
    unhandled: BTreeSet<u64>,
    /// What the current entry must emit.
    notices: Vec<Bytes>,
    /// Events for the simulation to count.
    pub events: Vec<&'static str>,
}

impl Handler {
    pub fn timer(self) -> String {
        match self.notice {
            Notice::Webhook => format!("{PAID}/webhook-{}", self.id),
            _ => format!("{CHARGE}/request-{}", self.id),
        }
    }
}

impl OutsideModel {
    /// Begins with the rows that a version with streams has taken over, as a consumer begins with an export.
    pub fn turn_on(&mut self, guests: &GuestModel) {
        self.copy.get_or_insert_with(|| guests.rows_of(FOLLOWED_TABLE));
    }

    pub fn is_on(&self) -> bool {
        self.copy.is_some()
    }

    pub fn is_paused(&self) -> bool {
        self.is_paused
    }

    pub fn pending(&self) -> impl Iterator<Item = u64> {
        self.pending.iter().copied()
    }

    pub fn has_unhandled(&self) -> bool {
        !self.unhandled.is_empty()
    }

    pub fn called(&mut self, subject: Subject) {
        self.notices.push(Notice::Called.encode(subject));
    }

    pub fn sent(
        &mut self,
        entry: &Entry,
        id: u64,
        subject: Subject,
        deadline_ms: u64,
        options: SendOptions,
    ) -> Handler {
        let (number, index) = (subject.number, entry.index);
        let reason = UnknownReason { was_never_sent: self.is_paused, ..UnknownReason::default() };
        let request =
            Request { number, index, deadline_ms, key: None, is_cut_short: false, sender: None, options, reason };
        self.requests.insert(id, request);
        self.pending.insert(id);
        self.unhandled.insert(id);
        Handler { id, subject, notice: Notice::Unknown }
    }

    pub fn set_paused(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
        for id in &self.pending {
            self.requests.get_mut(id).expect("a request").reason.was_never_sent &= is_paused;
        }
    }

    /// Cancels the latest request. Returns its ID if that has ended it.
    pub fn cancel_latest(&mut self) -> Option<u64> {
        let (id, request) = self.requests.iter_mut().next_back().filter(|(id, _)| self.pending.contains(*id))?;
        request.reason.is_cancelled = true;
        if request.reason.was_never_sent { self.pending.take(id) } else { None }
    }

    pub fn is_cancelled(&self, id: u64) -> bool {
        self.pending.contains(&id) && self.requests[&id].reason.is_cancelled
    }

    pub fn retried(&mut self, id: u64, response: HttpResponse) {
        if self.pending.contains(&id) {
            self.requests.get_mut(&id).expect("a request").reason.last_response = Some(response);
        }
    }

    /// Ends a request. Returns whether it was pending.
    pub fn end(&mut self, id: u64) -> bool {
        self.pending.remove(&id)
    }

    /// Ends a request at an operator's command. Returns whether it was pending.
    pub fn cut_short(&mut self, id: u64) -> bool {
        let was_pending = self.end(id);
        self.requests.entry(id).and_modify(|request| request.is_cut_short |= was_pending);
        was_pending
    }

    /// Returns false for a webhook that has arrived before.
    pub fn is_new_webhook(&mut self, subject: Subject) -> bool {
        self.webhooks.insert(subject.number)
    }

    pub fn accepted(&mut self, id: u64, subject: Subject) -> Handler {
        self.unhandled.insert(id);
        Handler { id, subject, notice: Notice::Webhook }
    }

    /// Follows an operator who drops a timer, so that its handler never runs.
    pub fn discard(&mut self, handler: Handler, level: FeatureLevel) {
        self.unhandled.remove(&handler.id);
        if handler.notice == Notice::Webhook && level >= FeatureLevel::DROPPED_WEBHOOKS {
            self.webhooks.remove(&handler.subject.number);
        }
    }

    pub fn handled(&mut self, Handler { id, subject, notice }: Handler, now_ms: u64) {
        assert!(self.unhandled.remove(&id), "the handler of {subject:?} commits twice");
        self.notices.push(notice.encode(subject));
        let reason =
            if notice == Notice::Unknown { self.requests[&id].reason.clone() } else { UnknownReason::default() };
        self.notices.push(encode_reason(&reason));
        if reason.was_never_sent {
            assert_eq!(self.requests[&id].sender, None, "request {id} was sent");
            self.events.push("request: never sent");
        }
        if reason.last_response.is_some() {
            self.events.push("request: unknown, with its last response");
        }

        self.events.push(match notice {
            Notice::Webhook => "webhook: handled",
            Notice::Unknown if reason.is_cancelled => "request: cancelled",
            Notice::Unknown if self.requests[&id].is_cut_short => "request: unknown, as an operator has ended it",
            Notice::Unknown => {
                assert!(self.requests[&id].deadline_ms <= now_ms, "request {id} is unknown before its deadline");
                "request: unknown at its deadline"
            }
            _ if self.requests[&id].reason.is_cancelled => "request: cancelled, but answered",
            _ => "request: answered",
        });
    }

    /// Checks an attempt that reaches the endpoint: a committed call has sent it, and all its attempts have one key.
    pub fn arrived(&mut self, sent: &PendingRequest, sender: Incarnation) {
        let request = self.requests.get_mut(&sent.id).unwrap_or_else(|| panic!("no call has sent {sent:?}"));
        assert_eq!((number(&sent.request.body), Some(&sent.key)), (request.number, request.key.as_ref()));
        assert_eq!(sent.options, request.options);
        assert!(!request.reason.was_never_sent, "{sent:?} counts as never sent");
        if let Some(before) = request.sender.replace(sender) {
            self.events.push(if before == sender { "request: sent again" } else { "request: sent by a new leader" });
        }
    }

    /// Compares the events of an entry and the pending requests with those of the reference machine.
    pub fn check(&mut self, applied: &Applied, machine: &Machine, guests: &GuestModel) {
        let index = applied.position.index;
        let events_of = |name: &'static str| applied.events.iter().filter(move |it| *it.stream == *name);
        let notices: Vec<_> = events_of(NOTICES).map(|event| event.data.clone()).collect();
        assert_eq!(notices, std::mem::take(&mut self.notices), "the events of entry {index}");
        let Some(copy) = &mut self.copy else { return };

        for event in events_of(TABLES[FOLLOWED_TABLE]) {
            let (key, row): (Bytes, Option<(Bytes, Option<Lifetime>)>) = codec::decode(&event.data).expect("a change");
            let (_, key) = guests::place_of(&key);
            match row {
                Some((row, _)) => copy.insert(key, Guest::decode(&row).expect("a row as it was written")),
                None => copy.remove(&key),
            };
            self.events.push("events: a table changes");
        }
        assert_eq!(*copy, guests.rows_of(FOLLOWED_TABLE), "the copy of a table after entry {index}");

        let state = machine.outbound().state.expect("a service has a state");
        let stored: Vec<_> = state.requests_after(0).map(|request| request.expect("the state can be read")).collect();
        assert!(stored.iter().map(|it| it.id).eq(self.pending()), "the requests after entry {index}: {stored:?}");
        assert_eq!(state.pending_requests().expect("the state can be read"), stored.len() as u64, "at {index}");
        let cancelled = state.cancelled_requests().map(|id| id.expect("the state can be read"));
        assert!(cancelled.eq(self.pending().filter(|id| self.is_cancelled(*id))), "the cancellations at {index}");
        for stored in stored {
            let request = self.requests.get_mut(&stored.id).expect("a request");
            assert_eq!((stored.index, stored.deadline_ms), (request.index, request.deadline_ms), "{stored:?}");
            match request.key.replace(stored.key.clone()) {
                Some(before) => assert_eq!(before, stored.key, "the key of a request changes at {index}"),
                None => assert!(self.keys.insert(stored.key), "two requests have the same key"),
            }
        }
    }
}
