//! The simplest possible model of the service. It follows the history entry by entry and is compared with the reference
//! machine after each one.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use zraft::access::Claims;
use zraft::codec;
use zraft::feature_level::FeatureLevel;
use zraft::interface::Value;
use zraft::machine::{Applied, Caller, Command, Key, Machine, Outcome, OutsideCommand, ReadSet, Seed};
use zraft::protocol::{CommandError, DataWrite, OutboundChange, TimerAction, UpgradeRefusal};
use zraft::raft::{Entry, Payload};
use zraft::service::limits::{
    EARLY_TIMERS_PER_ENTRY, FIRST_TIMER_RETRY_MS, MAX_TIMER_ENTRY_FUEL, MAX_TIMER_RETRY_MS, MAX_TIMERS_PER_ENTRY,
    TIMER_ENTRY_BUDGET, TIMER_FUEL,
};
use zraft::types::{SessionId, Term};

use super::super::backend::{ALL_KEYS, HandOver, QUERY_HEAD_BYTES, hand_over, number, version_of};
use super::super::fuel::{Cost, LIMIT, USED_UP};
use super::super::outside::{FIRST_EMITTING, UNDELIVERED};
use super::guest_model::GuestModel;
use super::guests::{FIRST_DESCRIBED, FIRST_NAMED, receipt};
use super::outside::{Notice, SECRET, Subject, cancels, options, timeout_ms};
use super::outside_model::{Handler, OutsideModel};
use super::{
    CAPACITY, HOLD_MS, INTERFACE, OUT_OF_FUEL, WORDS, answer, burst, decode, handler_cost, is_mass_expiry, lapse_cost,
    request, team_of, timer_fails, timer_of,
};

/// How often a leader may follow a skipped entry of timers with one that is no shorter, before any timer has run. An
/// upgrade makes it forget its suspect, and it can propose an extra entry for a snapshot.
const MAX_VAIN_REPEATS: u32 = 3;

/// A hold or a sale: its event, the entry that created the hold, and its number of seats.
#[derive(Clone, Copy)]
struct Ticket {
    event: u8,
    id: u64,
    seats: u8,
    until_ms: u64,
}

/// What a timer is for.
#[derive(Clone, Copy)]
enum Timer {
    Hold(Ticket),
    Outside(Handler),
}

/// The timers by due time and name, each with its failure count.
type Timers = BTreeMap<(u64, String), (Timer, u32)>;

impl Timer {
    fn name(self) -> String {
        match self {
            Self::Hold(ticket) => timer_of(ticket.event, ticket.id),
            Self::Outside(handler) => handler.timer(),
        }
    }

    fn fails(self, now_ms: u64) -> bool {
        match self {
            Self::Hold(ticket) => timer_fails(ticket.id, ticket.until_ms, now_ms),
            Self::Outside(Handler { subject, .. }) => timer_fails(subject.number, subject.since_ms, now_ms),
        }
    }

    fn cost(self, version: u64, now_ms: u64) -> Cost {
        match self {
            Self::Hold(ticket) => lapse_cost(ticket.id, version, ticket.until_ms, now_ms),
            Self::Outside(handler) => handler_cost(handler.subject, version, now_ms),
        }
    }
}

/// The client that is present at a place.
struct Presence {
    session: SessionId,
    tag: u64,
    /// The session whose end deletes the row.
    owner: SessionId,
}

/// The sender of a call.
struct Sender {
    session: Option<SessionId>,
    is_administrator: bool,
    claims: Claims,
}

/// A query that is rerun after each entry.
struct Watched {
    reads: ReadSet,
    answer: Bytes,
}

/// The expected state and the latest answers of the reference machine.
#[derive(Default)]
pub struct Model {
    level: FeatureLevel,
    seed: Option<Seed>,
    held: Vec<Ticket>,
    sold: Vec<Ticket>,
    timers: Timers,
    /// The number of upcoming timers that run one per entry, because one of them has crashed the component.
    lone_timers: usize,
    /// The term and the count of the latest entry of timers, if it was skipped and no timer has failed for it.
    vain_entry: Option<(Term, u32)>,
    vain_repeats: u32,
    /// The number of seats per event whose timers have run.
    lapsed: [u64; 4],
    here: BTreeMap<u8, Presence>,
    /// Sessions whose end crashed the component.
    orphaned: BTreeSet<SessionId>,
    left: u64,
    version: u64,
    pub guests: GuestModel,
    pub outside: OutsideModel,
    watched: BTreeMap<u8, Watched>,
    /// The keys whose watchers learn of a hidden hold only when it is deleted.
    untold: BTreeSet<u8>,
    /// The count of each event.
    pub counts: BTreeMap<&'static str, u64>,
}

impl Model {
    /// Applies an entry to the model and compares the result with the reference machine. Returns the keys whose answers
    /// have changed, with their new answers.
    pub fn follow(
        &mut self,
        entry: &Entry,
        applied: &Applied,
        is_skipped: bool,
        machine: &Machine,
    ) -> Vec<(Key, Bytes)> {
        if let Outcome::Level(level) = applied.outcome {
            self.level = level;
        }
        let held = self.held.len();
        if self.level >= FeatureLevel::PRESENT_TIME {
            self.expire(entry.time_ms);
        }
        let has_hidden = self.held.len() < held;
        self.apply(entry, applied, is_skipped, machine);
        self.outside.check(applied, machine, &self.guests);
        std::mem::take(&mut self.outside.events).into_iter().for_each(|event| self.count(event));
        std::mem::take(&mut self.guests.events).into_iter().for_each(|event| self.count(event));
        let failing = self.timers.values().filter(|(_, failures)| *failures > 0).count() as u64;
        let usage = machine.service().map(|service| service.usage()).expect("a service has a usage");
        assert_eq!((usage.timers, usage.failing_timers), (self.timers.len() as u64, failing), "at {}", entry.index);
        let view = machine.view().expect("a service has views");
        self.guests.check(&view);
        let mut news = Vec::new();
        for place in ALL_KEYS {
            let answered = view.query(&Caller::default(), &request(&[place])).expect("no query dies");
            let state = answer(&answered.reply.expect("no query is refused")).split_off(QUERY_HEAD_BYTES);
            assert_eq!(state, self.expected(place), "the state of {place} after entry {}", entry.index);
            let before = self.watched.insert(place, Watched { reads: answered.reads, answer: state.clone() });
            let is_upgrade = matches!(applied.outcome, Outcome::Upgraded { .. });
            let is_read = |key| before.as_ref().is_none_or(|before| before.reads.contains(key));
            let is_told = before.is_none() || is_upgrade || applied.changed.iter().any(is_read);
            if is_told {
                self.untold.remove(&place);
            }
            if before.is_some_and(|before| before.answer == state) {
                continue;
            }
            if !is_told {
                assert!(has_hidden, "the watchers of {place} miss entry {}: {:?}", entry.index, applied.changed);
                self.count("service: an expired row is hidden");
                self.untold.insert(place);
            }
            news.push((Key::copy_from_slice(&[place]), state));
        }
        let is_overdue = machine.next_deadline_ms().is_some_and(|deadline_ms| deadline_ms <= entry.time_ms);
        let may_wait = is_overdue || !machine.settings().extended.timers;
        assert!(may_wait || self.untold.is_empty(), "the watchers of {:?} never learn of an expiry", self.untold);
        news
    }

    /// Returns the answer for any key in an empty state.
    pub fn nothing() -> Bytes {
        vec![0; 8 * WORDS].into()
    }

    /// Returns whether any seats are held or are waiting for time to advance to be released.
    pub fn has_holds(&self) -> bool {
        !self.held.is_empty() || !self.timers.is_empty()
    }

    pub fn timer_names(&self) -> impl Iterator<Item = &str> {
        self.timers.keys().map(|(_, name)| name.as_str())
    }

    /// Returns how long a timer can wait after its next failure.
    pub fn longest_backoff_ms(&self) -> u64 {
        self.timers.values().map(|(_, failures)| backoff_ms(*failures)).max().unwrap_or(0)
    }

    /// Returns the cost of one call that exceeds its budget exactly when the timers of the next entry exceed theirs.
    pub fn cost_of_timers(&self, count: Option<u32>, now_ms: u64) -> Cost {
        let costs = self.next_costs(count, now_ms);
        let before_last: u64 = costs.iter().rev().skip(1).map(|cost| TIMER_FUEL + cost.0).sum();
        let together = Cost(before_last * (LIMIT / TIMER_ENTRY_BUDGET));
        costs.into_iter().fold(together, Cost::max).min(Cost::FATAL)
    }

    /// Returns whether a call runs out of fuel at a level where each replica finds that out alone.
    fn lacks_fuel(&self, cost: Cost) -> bool {
        self.level < FeatureLevel::ANY_ENGINE && cost.0 > LIMIT
    }

    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    fn apply(&mut self, entry: &Entry, applied: &Applied, is_skipped: bool, machine: &Machine) {
        let command = match &entry.payload {
            Payload::Data(data) => Some(Command::decode(data).expect("a command as it was written")),
            _ => None,
        };
        match command {
            Some(Command::AdvanceTime) => return self.apply_due(entry, None, is_skipped, machine),
            Some(Command::RunTimers { count }) => return self.apply_due(entry, Some(count), is_skipped, machine),
            _ => {}
        }

        let reply = match &applied.outcome {
            Outcome::Written(reply @ (Ok(_) | Err(CommandError::Refused(_)))) => reply,
            Outcome::Answered { index, reply: reply @ (Ok(_) | Err(CommandError::Refused(_))), .. }
                if *index == entry.index =>
            {
                reply
            }
            Outcome::Level(_) => {
                if let Some(Command::SetSeed { seed, .. }) = command {
                    self.count(if self.seed.is_some() { "seed: rotated" } else { "seed: set" });
                    self.seed = Some(seed);
                }
                return;
            }
            Outcome::TimerChanged | Outcome::NoSuchTimer => {
                let Some(Command::ChangeTimer { name, action, .. }) = command else { panic!("{command:?}") };
                let exists = self.change_timer(name, action, entry.time_ms);
                return assert_eq!(applied.outcome == Outcome::TimerChanged, exists, "at {}", entry.index);
            }
            Outcome::NotUpgraded(UpgradeRefusal::Refused(reason)) => {
                return self.not_upgraded(entry, reason, is_skipped);
            }
            Outcome::Upgraded { component, .. } => {
                self.version = version_of(*component);
                self.guests.upgraded(self.version);
                if self.version >= FIRST_EMITTING {
                    if self.outside.pending().next().is_some() {
                        self.count("request: pending at an upgrade");
                    }
                    self.outside.turn_on(&self.guests);
                }
                let failing: Vec<_> = self.timers.extract_if(.., |_, (_, failures)| *failures > 0).collect();
                self.timers.extend(failing.into_iter().map(|((_, name), timer)| ((entry.time_ms, name), timer)));
                let orphaned: Vec<_> =
                    self.orphaned.extract_if(.., |_| self.level < FeatureLevel::FINISHED_ENDS).collect();
                return orphaned.into_iter().for_each(|session| self.end(session, false, entry.time_ms));
            }
            Outcome::Ended { session, .. } => {
                self.orphaned.remove(session);
                return self.end(*session, is_skipped, entry.time_ms);
            }
            Outcome::Orphaned { session, .. } => return self.orphaned.extend([session]),
            _ => return,
        };
        if is_skipped {
            return assert_eq!(*reply, Err(CommandError::Refused(OUT_OF_FUEL.to_owned())), "at {}", entry.index);
        }
        match command.expect("only commands have replies") {
            Command::WriteData { write, .. } => {
                let written = codec::decode(reply.as_ref().expect("a result")).expect("a result as it was written");
                match write {
                    DataWrite::Import(items) => self.guests.import(&items, self.level, &written),
                    DataWrite::Prepare(target) => self.guests.prepare(entry, &target, self.level, &written),
                }
            }
            Command::Import { batch, .. } => {
                let imported = codec::decode(reply.as_ref().expect("a result")).expect("a result as it was written");
                self.guests.import_batch(entry, batch, &imported);
            }
            Command::Outside { command, .. } => {
                if let Some(is_accepted) = self.apply_outside(entry, *command) {
                    assert_eq!(reply.is_ok(), is_accepted, "at {}: {reply:?}", entry.index);
                }
            }
            Command::DroppedWrite { .. } => {}
            call => {
                let (sender, data) = sender_of(call);
                match (self.run(entry, &sender, &data), reply) {
                    (Ok(expected), Ok(reply)) if expected == reply => {}
                    (Err(cause), Err(CommandError::Refused(reason))) if reason.contains(cause) => {}
                    (expected, reply) => panic!("the reply of entry {} is {reply:?}, not {expected:?}", entry.index),
                }
                if let Ok(reply) = reply
                    && self.outside.is_on()
                {
                    self.publish(entry, &data, reply);
                }
            }
        }
    }

    /// Follows what a call has emitted and sent, unless it has returned an error.
    fn publish(&mut self, entry: &Entry, data: &Bytes, reply: &[u8]) {
        let (function, _) = decode(data);
        if matches!(INTERFACE.functions[&function].decode_result(reply), Ok(Some(Value::Result(Err(_))))) {
            return self.count("events: rolled back with their call");
        }
        let subject = Subject { number: super::number_of(data), since_ms: entry.time_ms };
        self.outside.called(subject);
        if let Some(deadline_ms) = timeout_ms(subject.number).map(|ms| entry.time_ms + ms) {
            let options = options(subject.number, self.level);
            let handler = self.outside.sent(entry, self.guests.next_id(entry), subject, deadline_ms, options);
            self.set_handler(deadline_ms, handler);
        }
        if cancels(subject.number, self.level)
            && let Some(id) = self.outside.cancel_latest()
        {
            self.respond(id, Notice::Unknown, entry.time_ms + 1);
        }
    }

    /// Returns whether the command must be accepted, or `None` if it is not for the service.
    fn apply_outside(&mut self, entry: &Entry, command: OutsideCommand) -> Option<bool> {
        match command {
            OutsideCommand::Responses(responses) => {
                for (id, response) in responses {
                    if self.outside.end(id) {
                        self.respond(id, Notice::Answered(number(&response.body)), entry.time_ms);
                    } else {
                        self.count("request: a late response is ignored");
                    }
                }
            }
            OutsideCommand::Unanswered { retried, cancelled } => {
                assert!(self.level >= FeatureLevel::OWNED_REQUESTS, "not all peers know entry {}", entry.index);
                retried.into_iter().for_each(|(id, response)| self.outside.retried(id, response));
                for id in cancelled {
                    if self.outside.is_cancelled(id) && self.outside.end(id) {
                        self.respond(id, Notice::Unknown, entry.time_ms);
                    }
                }
            }
            OutsideCommand::Change(change @ (OutboundChange::Pause | OutboundChange::Resume)) => {
                self.outside.set_paused(change == OutboundChange::Pause && self.level >= FeatureLevel::OWNED_REQUESTS);
            }
            OutsideCommand::Change(OutboundChange::DropRequest { id }) => {
                if !self.outside.cut_short(id) {
                    return Some(false);
                }
                self.count("request: dropped");
                self.respond(id, Notice::Unknown, entry.time_ms);
            }
            OutsideCommand::Webhook(delivery) if !self.outside.is_on() || delivery.secret != SECRET => {
                self.count("webhook: refused");
                return Some(false);
            }
            OutsideCommand::Webhook(delivery) => {
                let subject = Subject::decode(&delivery.body);
                if self.outside.is_new_webhook(subject) {
                    let handler = self.outside.accepted(self.guests.next_id(entry), subject);
                    self.set_handler(entry.time_ms, handler);
                } else {
                    self.count("webhook: duplicate");
                }
            }
            OutsideCommand::Change(_) | OutsideCommand::Pushed { .. } | OutsideCommand::Skip { .. } => return None,
        }
        Some(true)
    }

    /// Makes the handler of a request due with its outcome.
    fn respond(&mut self, id: u64, notice: Notice, now_ms: u64) {
        let is_its =
            |_: &_, (timer, _): &mut (Timer, u32)| matches!(timer, Timer::Outside(handler) if handler.id == id);
        let Some((_, (Timer::Outside(handler), _))) = self.timers.extract_if(.., is_its).next() else {
            panic!("request {id} has no timer")
        };
        self.set_handler(now_ms, Handler { notice, ..handler });
    }

    fn set_handler(&mut self, at_ms: u64, handler: Handler) {
        self.timers.insert((at_ms, handler.timer()), (Timer::Outside(handler), 0));
    }

    fn not_upgraded(&mut self, entry: &Entry, reason: &str, is_skipped: bool) {
        let Payload::Upgrade(upgrade) = &entry.payload else { panic!("{entry:?}") };
        let version = version_of(upgrade.to);
        if reason.contains(USED_UP) {
            let lacks_fuel = self.lacks_fuel(Cost::of_upgrade(true, version, entry.index.0));
            assert!(is_skipped || lacks_fuel, "entry {} is refused: {reason}", entry.index);
        } else if hand_over(version) != HandOver::Refused && !reason.contains(UNDELIVERED) {
            assert!(!self.guests.allows(version), "entry {} is refused: {reason}", entry.index);
            if version > self.version {
                self.count("index: an upgrade is refused for a duplicate");
            }
        }
    }

    /// Returns whether the timer exists.
    fn change_timer(&mut self, name: String, action: TimerAction, now_ms: u64) -> bool {
        let Some((_, timer)) = self.timers.extract_if(.., |(_, other), _| *other == name).next() else { return false };
        if let (Timer::Outside(handler), _) = timer {
            self.count("timer: that of a handler is changed");
            self.outside.cut_short(handler.id);
            if action == TimerAction::Drop {
                self.outside.discard(handler, self.level);
            }
        }
        match action {
            TimerAction::Run => {
                self.count("timer: made due");
                self.timers.insert((now_ms, name), timer);
            }
            TimerAction::Drop => self.count("timer: dropped on request"),
        }
        true
    }

    /// Returns the reply to a call, or a part of the reason for which the host refuses it.
    fn run(&mut self, entry: &Entry, sender: &Sender, data: &Bytes) -> Result<Bytes, &'static str> {
        self.expire(entry.time_ms);
        let (function, arguments) = decode(data);
        let [Value::U8(event), .., Value::U64(tag)] = arguments[..] else { panic!("{arguments:?}") };
        let is_described = self.version >= FIRST_DESCRIBED;
        if function == "refund" && is_described && !sender.is_administrator {
            if sender.claims.values("role") != ["clerk"] {
                self.count("claims: forbidden");
                return Err("role");
            }
            self.count("claims: admitted");
        }
        if self.lacks_fuel(Cost::of_call(tag, self.version)) {
            self.count("fuel: a service refuses without a verdict");
            return Err(OUT_OF_FUEL);
        }
        let returned = match (&function[..], &arguments[..]) {
            ("register", _) => {
                let team = if is_described { team_of(sender.claims.values("team")) } else { 0 };
                if team > 0 {
                    self.count(if sender.session.is_some() { "claims: read in a session" } else { "claims: read" });
                }
                if !self.guests.register(tag, team) {
                    return Err("unique index");
                }
                let id = if self.level >= FeatureLevel::IDS { self.guests.next_id(entry) } else { 0 };
                Ok(receipt(id, self.seed, team))
            }
            ("hold", [_, Value::U8(seats), _]) => {
                let taken = self.held.iter().chain(&self.sold).filter(|ticket| ticket.event == event);
                if taken.map(|ticket| u64::from(ticket.seats)).sum::<u64>() + u64::from(*seats) > CAPACITY {
                    self.count("service: refused");
                    Err("sold out")
                } else {
                    self.count("service: held");
                    let until_ms = entry.time_ms + HOLD_MS;
                    let ticket = Ticket { event, id: entry.index.0, seats: *seats, until_ms };
                    self.held.push(ticket);
                    for ticket in burst(tag, ticket.id).map(|id| Ticket { id, seats: 1, ..ticket }).chain([ticket]) {
                        self.timers.insert((until_ms, timer_of(event, ticket.id)), (Timer::Hold(ticket), 0));
                    }
                    if is_mass_expiry(tag) && self.level >= FeatureLevel::PRESENT_TIME {
                        self.count("service: mass expiry");
                    }
                    Ok(entry.index.0)
                }
            }
            ("sell", _) => match self.held.iter().position(|ticket| ticket.event == event) {
                Some(place) => {
                    self.count("service: sold");
                    let ticket = self.held.remove(place);
                    self.timers.retain(|_, (timer, _)| !matches!(timer, Timer::Hold(other) if other.id == ticket.id));
                    // Sales are kept in the order of their holds.
                    let place = self.sold.partition_point(|sold| sold.id < ticket.id);
                    self.sold.insert(place, ticket);
                    Ok(ticket.id)
                }
                None => Err("nothing is held"),
            },
            ("refund", _) => match self.sold.iter().position(|ticket| ticket.event == event) {
                Some(place) => Ok(self.sold.remove(place).id),
                None => Err("nothing is sold"),
            },
            ("present", _) => {
                self.count("service: present");
                let session = sender.session.expect("a session");
                // An existing row keeps its original owner.
                let before = self.here.get(&event).filter(|_| self.level >= FeatureLevel::KEPT_LIFETIMES);
                self.here
                    .insert(event, Presence { owner: before.map_or(session, |before| before.owner), session, tag });
                return Ok(Bytes::new());
            }
            other => panic!("no function {other:?}"),
        };
        let ok = |id| Some(Box::new(Value::U64(id)));
        let err = |reason: &str| Some(Box::new(Value::String(reason.to_owned())));
        let mut bytes = Vec::new();
        Value::Result(returned.map(ok).map_err(err)).encode(&mut bytes);
        Ok(bytes.into())
    }

    /// Removes expired holds. The host does this before it calls the component.
    fn expire(&mut self, now_ms: u64) {
        self.held.retain(|ticket| ticket.until_ms > now_ms);
    }

    fn max_timers(&self, count: Option<u32>) -> usize {
        let most =
            if self.level >= FeatureLevel::TIMER_RETRIES { MAX_TIMERS_PER_ENTRY } else { EARLY_TIMERS_PER_ENTRY };
        count.unwrap_or(most) as usize
    }

    fn due(&self, now_ms: u64) -> impl Iterator<Item = Timer> {
        self.timers.iter().take_while(move |((at_ms, _), _)| *at_ms <= now_ms).map(|(_, (timer, _))| *timer)
    }

    /// Returns the costs of the timers that the next entry runs, unless it is skipped.
    fn next_costs(&self, count: Option<u32>, now_ms: u64) -> Vec<Cost> {
        let most = if self.lone_timers == 0 { self.max_timers(count) } else { 1 };
        let ends_by_fuel = (FeatureLevel::TIMER_RETRIES..FeatureLevel::ANY_ENGINE).contains(&self.level);

        let mut costs = Vec::new();
        let mut fuel = 0;
        for timer in self.due(now_ms).take(most) {
            let cost = timer.cost(self.version, now_ms);
            costs.push(cost);
            fuel += TIMER_FUEL + cost.0;
            if ends_by_fuel && fuel >= MAX_TIMER_ENTRY_FUEL {
                break;
            }
        }
        costs
    }

    /// Follows an entry that advances the time, and might say how many timers it runs.
    fn apply_due(&mut self, entry: &Entry, count: Option<u32>, is_skipped: bool, machine: &Machine) {
        if !machine.settings().extended.timers {
            if self.due(entry.time_ms).count() > 0 {
                self.count("timer: waits while timers are off");
            }
            return;
        }

        self.expire(entry.time_ms);
        if is_skipped { self.skip_due(entry, count) } else { self.advance(count, entry.time_ms) }
    }

    fn advance(&mut self, count: Option<u32>, now_ms: u64) {
        let costs = self.next_costs(count, now_ms);
        for cost in &costs {
            let (timer, failures) = self.take_due(now_ms).expect("a due timer");
            if timer.fails(now_ms) || self.lacks_fuel(*cost) {
                self.failed(timer, failures, now_ms);
                continue;
            }

            match timer {
                Timer::Hold(ticket) => self.lapsed[usize::from(ticket.event)] += u64::from(ticket.seats),
                Timer::Outside(handler) => self.outside.handled(handler, now_ms),
            }
            if failures > 0 {
                self.count("service: the retry of a timer succeeds");
            }
        }

        self.count(if costs.is_empty() { "service: nothing was due" } else { "service: lapsed" });
        if count.is_some() && costs.len() > 1 && self.due(now_ms).count() > 0 {
            self.count("timer: a count of several leaves others waiting");
        }
    }

    /// Follows a skipped entry of timers. If it could run only one, that one has failed. Otherwise the leader must
    /// single the culprit out. Without a count, the next entries run one timer each.
    fn skip_due(&mut self, entry: &Entry, count: Option<u32>) {
        let due = self.due(entry.time_ms).count();
        let suspects = due.min(self.max_timers(count));
        if self.lone_timers > 0 || suspects <= 1 {
            self.count("service: a verdict fails a timer");
            if count == Some(1) && due > 1 {
                self.count("timer: singled out");
            }
            let (timer, failures) = self.take_due(entry.time_ms).expect("only a due timer faults");
            self.failed(timer, failures, entry.time_ms);
        } else if let Some(count) = count {
            self.count("timer: a shorter entry must follow");
            let before = self.vain_entry.replace((entry.term, count));
            self.vain_repeats += u32::from(before.is_some_and(|(term, before)| term == entry.term && before <= count));
            assert!(self.vain_repeats <= MAX_VAIN_REPEATS, "the timers make no progress at {}", entry.index);
        } else {
            self.count("service: several timers are suspects");
            self.lone_timers = suspects;
        }
    }

    fn failed(&mut self, timer: Timer, failures: u32, now_ms: u64) {
        if self.level < FeatureLevel::TIMER_RETRIES {
            return self.count("service: a timer is dropped");
        }
        if matches!(timer, Timer::Outside(_)) {
            self.count("timer: a handler fails");
        }
        let at_ms = now_ms + backoff_ms(failures);
        self.timers.insert((at_ms, timer.name()), (timer, failures + 1));
    }

    fn take_due(&mut self, now_ms: u64) -> Option<(Timer, u32)> {
        let timer = self.timers.first_entry().filter(|timer| timer.key().0 <= now_ms)?;
        self.lone_timers = self.lone_timers.saturating_sub(1);
        (self.vain_entry, self.vain_repeats) = (None, 0);
        let (timer, failures) = timer.remove();
        if let Timer::Outside(handler) = timer {
            self.outside.end(handler.id);
        }
        Some((timer, failures))
    }

    /// Deletes the rows of a session, even if the component does not get to count them.
    fn end(&mut self, session: SessionId, is_skipped: bool, now_ms: u64) {
        self.expire(now_ms);
        let gone = self.here.extract_if(.., |_, here| here.owner == session).count() as u64;
        if !is_skipped && !self.lacks_fuel(Cost::of_end(session.0, self.version)) {
            self.left += gone;
        }
        if gone > 0 {
            self.count("service: left");
        }
    }

    fn expected(&self, place: u8) -> Bytes {
        let seats = |tickets: &[Ticket]| {
            tickets.iter().filter(|ticket| ticket.event == place).map(|ticket| u64::from(ticket.seats)).sum()
        };
        let words: [u64; WORDS] = match place {
            0..4 => {
                let extra = [self.version, 0, self.left, self.version.saturating_sub(FIRST_NAMED)][usize::from(place)];
                [seats(&self.held), seats(&self.sold), self.lapsed[usize::from(place)], extra]
            }
            place => self.here.get(&(place - 4)).map_or([0; WORDS], |here| [here.session.0, here.tag, 0, 0]),
        };
        words.into_iter().flat_map(u64::to_le_bytes).collect()
    }
}

fn backoff_ms(failures: u32) -> u64 {
    (FIRST_TIMER_RETRY_MS << failures).min(MAX_TIMER_RETRY_MS)
}

/// Splits a write into its sender and its call.
fn sender_of(command: Command) -> (Sender, Bytes) {
    let claims = if let Command::WithClaims { claims, .. } = &command { claims.clone() } else { Claims::default() };
    let (session, is_administrator, data) = match command.without_claims() {
        Command::Write { data } => (None, true, data),
        Command::WriteBy { data, .. } | Command::WriteOnce { data, .. } => (None, false, data),
        Command::SessionWrite { session, data, .. } => (Some(session), false, data),
        other => panic!("{other:?} has a reply"),
    };
    (Sender { session, is_administrator, claims }, data)
}
