//! The leader's sender with its endpoints, which lose, delay and repeat messages. A provider sends webhooks, and an
//! operator changes what is sent.

use rand::RngExt;
use rand::seq::{IndexedRandom, IteratorRandom};
use zraft::feature_level::FeatureLevel;
use zraft::machine::{Command, OutboundView, OutsideCommand, Push};
use zraft::protocol::{HttpResponse, OutboundChange, Record, Start};
use zraft::types::{Incarnation, Index};

use super::super::backend::command;
use super::super::seats::outside::{ENDPOINT, delivery};
use super::super::{HEALED_STEPS, SETTLED_STEPS};
use super::Sim;

/// The names of pushes.
const PUSHES: [&str; 2] = ["copy", "mail"];
/// The share of attempts that get no response while there are faults.
const LOSS: f64 = 0.4;
/// Maximum time until the response to an attempt is proposed. It exceeds the shortest timeout of a request.
const MAX_DELAY_STEPS: u64 = 120;
/// Maximum number of attempts to resume sending at the end of a run.
const MAX_RESUMES: usize = 100;

#[derive(Default)]
pub struct Sender {
    /// The commands that nodes will propose for their attempts, each with its step.
    reports: Vec<(u64, Incarnation, OutsideCommand)>,
    /// The number of attempts so far. It is the body of each response, so that no two are equal.
    attempts: u64,
    /// The number of different webhooks so far.
    webhooks: u64,
}

impl Sim {
    pub(super) fn run_sender(&mut self) {
        let due: Vec<_> = self.outside.sender.reports.extract_if(.., |(at, ..)| *at <= self.now).collect();
        for (_, id, report) in due {
            // The node proposes it even if it no longer leads.
            self.propose(id, None, report);
        }

        if !self.outside.rng.random_bool(0.03) {
            return;
        }
        for leader in self.leaders() {
            let Some((machine, visible)) = self.feed(leader) else { continue };
            let view = machine.outbound();
            // The machine can have resumed sending at an entry that the model has yet to follow.
            let is_ahead = machine.applied().index > self.oracle.last();
            let awaits_resume = is_ahead && self.oracle.seats.as_ref().is_some_and(|seats| seats.outside.is_paused());
            self.end_cancelled(leader, &view);
            if !view.is_paused && !awaits_resume {
                self.send_requests(leader, &view, visible);
                let pushes = view.pushes.into_iter().filter(|(_, push)| push.set_at <= visible);
                pushes.for_each(|(name, push)| self.send_push(leader, name, &push));
            }
        }
    }

    /// Unlike a node, this does not wait for the attempts in progress, so that the two entries come in either order.
    fn end_cancelled(&mut self, leader: Incarnation, view: &OutboundView) {
        let Some(state) = &view.state else { return };
        let cancelled: Vec<_> = state.cancelled_requests().map(|id| id.expect("the state can be read")).collect();
        if !cancelled.is_empty() {
            self.report(leader, OutsideCommand::Unanswered { retried: Vec::new(), cancelled });
        }
    }

    fn send_requests(&mut self, leader: Incarnation, view: &OutboundView, visible: Index) {
        let mut responses = Vec::new();
        let mut retried = Vec::new();
        let Some(state) = &view.state else { return };
        for request in state.requests_after(0) {
            let request = request.expect("the state can be read");
            if request.index > visible {
                self.count("request: waits until its entry is final");
                continue;
            }
            if state.is_cancelled(request.id).expect("the state can be read") {
                continue;
            }
            self.oracle.seats.as_mut().expect("only a service sends").outside.arrived(&request, leader);
            self.outside.sender.attempts += 1;
            let body = command(self.outside.sender.attempts);
            let response = HttpResponse { status: 200, headers: vec![], body, is_truncated: false };
            if self.gets_response() {
                responses.push((request.id, response));
            } else if view.level >= FeatureLevel::OWNED_REQUESTS {
                retried.push((request.id, HttpResponse { status: 503, ..response }));
            }
        }
        if !retried.is_empty() {
            self.report(leader, OutsideCommand::Unanswered { retried, cancelled: Vec::new() });
        }
        if !responses.is_empty() {
            self.report(leader, OutsideCommand::Responses(responses));
        }
    }

    fn send_push(&mut self, leader: Incarnation, name: String, push: &Push) {
        let (machine, visible) = self.feed(leader).expect("the push is from its machine");
        let Some(view) = machine.stream(&push.stream) else { return };
        let Ok(page) = view.read(Start::After(push.cursor), visible).expect("the state can be read") else {
            return self.count("push: stopped by an expiry");
        };
        if page.records.is_empty() {
            return;
        }
        self.oracle.streams.pushed(push, &page);
        if self.gets_response() {
            self.report(leader, OutsideCommand::Pushed { name, set_at: push.set_at, through: page.through });
        } else if self.outside.rng.random_bool(0.3) {
            // An operator skips an event that the receiver has rejected.
            let Record { index, events, .. } = Record::take(&mut page.records.clone()).expect("a record");
            let position = self.outside.rng.random_range(0..events.len() as u64);
            self.report(leader, OutsideCommand::Skip { name, set_at: push.set_at, index, position });
        }
    }

    fn gets_response(&mut self) -> bool {
        self.is_healed || !self.outside.rng.random_bool(LOSS)
    }

    fn report(&mut self, id: Incarnation, report: OutsideCommand) {
        let is_slow = !self.is_healed && self.outside.rng.random_bool(0.3);
        let delay = if is_slow { self.outside.rng.random_range(0..MAX_DELAY_STEPS) } else { 0 };
        self.outside.sender.reports.push((self.now + delay, id, report));
    }

    fn propose(&mut self, id: Incarnation, by: Option<String>, command: OutsideCommand) {
        if !self.down.contains(&id) {
            self.administer(id, Command::Outside { by, command: Box::new(command) });
        }
    }

    fn propose_at_leader(&mut self, by: Option<String>, command: OutsideCommand) {
        if let Some(leader) = self.leaders().into_iter().choose(&mut self.outside.rng) {
            self.propose(leader, by, command);
        }
    }

    /// Occasionally sends a new webhook, or repeats an earlier one.
    pub(super) fn run_provider(&mut self) {
        let takes_webhooks = self.oracle.seats.as_ref().is_some_and(|seats| seats.outside.is_on());
        let rng = &mut self.outside.rng;
        if !rng.random_bool(if takes_webhooks { 0.02 } else { 0.0005 }) {
            return;
        }
        let last = &mut self.outside.sender.webhooks;
        let number = if rng.random_bool(0.4) { rng.random_range(last.saturating_sub(5)..=*last) } else { *last + 1 };
        *last = number.max(*last);

        let has_former_secret = rng.random_bool(0.05);
        let mut delivery = delivery(number, self.earliest_wall_ms());
        if has_former_secret {
            delivery.secret = "former".to_owned();
        }
        self.propose_at_leader(None, OutsideCommand::Webhook(delivery));
    }

    /// Occasionally changes what the cluster sends.
    pub(super) fn run_operator(&mut self) {
        let streams = self.known_streams();
        let rng = &mut self.outside.rng;
        if !rng.random_bool(if self.oracle.level() >= FeatureLevel::EVENTS { 0.012 } else { 0.001 }) {
            return;
        }
        let name = (*PUSHES.choose(rng).expect("a name")).to_owned();
        let start = if rng.random() { Start::Oldest } else { Start::Now };
        let pending = self.oracle.seats.iter().flat_map(|seats| seats.outside.pending());

        let change = match (pending.choose(rng), rng.random_range(0..20)) {
            (Some(id), _) if rng.random_bool(0.4) => OutboundChange::DropRequest { id },
            _ if self.oracle.streams.is_paused() && rng.random() => OutboundChange::Resume,
            (_, 0) => OutboundChange::DropRequest { id: 0 },
            (_, 1..3) => OutboundChange::Pause,
            (_, 3..5) => OutboundChange::RemovePush { name },
            (_, 5..12) => OutboundChange::MovePush { name, start },
            _ => {
                let stream = (*streams.choose(rng).expect("a stream")).to_owned();
                OutboundChange::AddPush { name, stream, endpoint: ENDPOINT.to_owned(), path: String::new(), start }
            }
        };
        // Without admin access, a client must be denied.
        let by = rng.random_bool(0.05).then(|| "stranger".to_owned());
        self.propose_at_leader(by, OutsideCommand::Change(change));
    }

    /// Asserts that a healed cluster ends its requests, and completes every push whose cursor has not expired.
    pub(in super::super) fn check_all_is_sent(&mut self) {
        for _ in 0..MAX_RESUMES {
            if !self.oracle.streams.is_paused() {
                break;
            }
            let leader = self.settled_leader();
            self.propose(leader, None, OutsideCommand::Change(OutboundChange::Resume));
            self.step_until(HEALED_STEPS, |sim| sim.waiting.is_empty());
        }

        let is_done = |sim: &Self| {
            let has_requests = sim.oracle.seats.iter().any(|seats| seats.outside.pending().next().is_some());
            !has_requests && sim.oracle.streams.are_pushes_complete() && sim.waiting.is_empty()
        };
        for _ in 0..SETTLED_STEPS {
            if is_done(self) {
                return;
            }
            self.run_sender();
            self.step(false);
        }
        panic!("a healed cluster does not send all that it has; {}", self.describe_nodes());
    }
}
