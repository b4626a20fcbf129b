//! The simplest possible model of the service. It follows the history entry by entry and is compared with the reference
//! machine after each one.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use zraft::feature_level::FeatureLevel;
use zraft::interface::Value;
use zraft::machine::{Applied, Caller, Command, Key, Machine, Outcome, ReadSet};
use zraft::raft::{Entry, Payload};
use zraft::service::limits::{FIRST_TIMER_RETRY_MS, MAX_TIMERS_PER_ENTRY};
use zraft::types::SessionId;

use super::super::backend::{ALL_KEYS, QUERY_HEAD_BYTES, version_of};
use super::{CAPACITY, HOLD_MS, WORDS, answer, decode, is_mass_expiry, request, timer_fails, timer_of};

/// A hold or a sale: its event, the entry that created the hold, and its number of seats.
#[derive(Clone, Copy)]
struct Ticket {
    event: u8,
    id: u64,
    seats: u8,
    until_ms: u64,
}

/// The timers by due time and name, each with its hold and its failure count.
type Timers = BTreeMap<(u64, String), (Ticket, u32)>;

/// The client that is present at a place.
struct Presence {
    session: SessionId,
    tag: u64,
    /// The session whose end deletes the row.
    owner: SessionId,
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
    held: Vec<Ticket>,
    sold: Vec<Ticket>,
    timers: Timers,
    /// The number of upcoming timers that run one per entry, because one of them has crashed the component.
    lone_timers: usize,
    /// The number of seats per event whose timers have run.
    lapsed: [u64; 4],
    here: BTreeMap<u8, Presence>,
    /// Sessions whose end crashed the component.
    orphaned: BTreeSet<SessionId>,
    left: u64,
    version: u64,
    watched: BTreeMap<u8, Watched>,
    /// The keys whose watchers learn of a hidden hold only when it is deleted.
    untold: BTreeSet<u8>,
    /// The count of each event.
    pub counts: BTreeMap<&'static str, u64>,
}

impl Model {
    /// Applies an entry to the model and compares the result with the reference machine. Returns the keys whose answers
    /// have changed, with their new answers.
    pub fn follow(&mut self, entry: &Entry, applied: &Applied, machine: &Machine) -> Vec<(Key, Bytes)> {
        if let Outcome::Level(level) = applied.outcome {
            self.level = level;
        }
        let held = self.held.len();
        if self.level >= FeatureLevel::PRESENT_TIME {
            self.expire(entry.time_ms);
        }
        let has_hidden = self.held.len() < held;
        self.apply(entry, applied);
        let failing = self.timers.values().filter(|(_, failures)| *failures > 0).count() as u64;
        let usage = machine.service().map(|service| service.usage()).expect("a service has a usage");
        assert_eq!((usage.timers, usage.failing_timers), (self.timers.len() as u64, failing), "at {}", entry.index);
        let view = machine.view().expect("a service has views");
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
        assert!(is_overdue || self.untold.is_empty(), "the watchers of {:?} never learn of an expiry", self.untold);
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

    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    fn apply(&mut self, entry: &Entry, applied: &Applied) {
        let command = match &entry.payload {
            Payload::Data(data) => Some(Command::decode(data).expect("a command as it was written")),
            _ => None,
        };
        let reply = match &applied.outcome {
            Outcome::Written(Ok(reply)) => reply,
            Outcome::Answered { index, reply: Ok(reply), .. } if *index == entry.index => reply,
            Outcome::Upgraded { component, .. } => {
                self.version = version_of(*component);
                let failing: Vec<_> = self.timers.extract_if(.., |_, (_, failures)| *failures > 0).collect();
                self.timers.extend(failing.into_iter().map(|((_, name), timer)| ((entry.time_ms, name), timer)));
                let orphaned = std::mem::take(&mut self.orphaned);
                return orphaned.into_iter().for_each(|session| self.end(session, entry.time_ms));
            }
            Outcome::Ended { session, .. } => return self.end(*session, entry.time_ms),
            Outcome::Orphaned { session, .. } => return self.orphaned.extend([session]),
            Outcome::Nothing if command == Some(Command::AdvanceTime) => return self.advance(entry.time_ms),
            Outcome::Written(Err(_)) if command == Some(Command::AdvanceTime) => return self.skip_due(entry.time_ms),
            _ => return,
        };
        let (session, data) = match command {
            Some(Command::SessionWrite { session, data, .. }) => (Some(session), data),
            Some(Command::Write { data } | Command::WriteBy { data, .. } | Command::WriteOnce { data, .. }) => {
                (None, data)
            }
            other => panic!("{other:?} has a reply"),
        };
        let expected = self.run(entry, session, &data);
        assert_eq!(*reply, expected, "the reply of entry {}", entry.index);
    }

    fn run(&mut self, entry: &Entry, session: Option<SessionId>, data: &Bytes) -> Bytes {
        self.expire(entry.time_ms);
        let (function, arguments) = decode(data);
        let [Value::U8(event), .., Value::U64(tag)] = arguments[..] else { panic!("{arguments:?}") };
        let returned = match (&function[..], &arguments[..]) {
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
                    self.timers.insert((until_ms, timer_of(event, entry.index.0)), (ticket, 0));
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
                    self.timers.remove(&(ticket.until_ms, timer_of(event, ticket.id)));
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
                let session = session.expect("a session");
                // An existing row keeps its original owner.
                let before = self.here.get(&event).filter(|_| self.level >= FeatureLevel::KEPT_LIFETIMES);
                self.here
                    .insert(event, Presence { owner: before.map_or(session, |before| before.owner), session, tag });
                return Bytes::new();
            }
            other => panic!("no function {other:?}"),
        };
        let ok = |id| Some(Box::new(Value::U64(id)));
        let err = |reason: &str| Some(Box::new(Value::String(reason.to_owned())));
        let mut bytes = Vec::new();
        Value::Result(returned.map(ok).map_err(err)).encode(&mut bytes);
        bytes.into()
    }

    /// Removes expired holds. The host does this before it calls the component.
    fn expire(&mut self, now_ms: u64) {
        self.held.retain(|ticket| ticket.until_ms > now_ms);
    }

    fn advance(&mut self, now_ms: u64) {
        self.expire(now_ms);
        let most = if self.lone_timers == 0 { MAX_TIMERS_PER_ENTRY as usize } else { 1 };
        let mut called = 0;
        while called < most
            && let Some((ticket, failures)) = self.take_due(now_ms)
        {
            if timer_fails(ticket.id, ticket.until_ms, now_ms) {
                self.failed(ticket, failures, now_ms);
            } else {
                self.lapsed[usize::from(ticket.event)] += u64::from(ticket.seats);
                if failures > 0 {
                    self.count("service: the retry of a timer succeeds");
                }
            }
            called += 1;
        }
        self.count(if called == 0 { "service: nothing was due" } else { "service: lapsed" });
    }

    /// Handles a timer that crashed the component. If several were due, the next entries run one each.
    fn skip_due(&mut self, now_ms: u64) {
        self.expire(now_ms);
        let due = self.timers.keys().filter(|(at_ms, _)| *at_ms <= now_ms).count().min(MAX_TIMERS_PER_ENTRY as usize);
        if self.lone_timers == 0 && due > 1 {
            self.count("service: several timers are suspects");
            self.lone_timers = due;
        } else {
            self.count("service: a timer overflows the stack");
            self.take_due(now_ms).into_iter().for_each(|(ticket, failures)| self.failed(ticket, failures, now_ms));
        }
    }

    fn failed(&mut self, ticket: Ticket, failures: u32, now_ms: u64) {
        if self.level < FeatureLevel::TIMER_RETRIES {
            return self.count("service: a timer is dropped");
        }
        let at_ms = now_ms + (FIRST_TIMER_RETRY_MS << failures);
        self.timers.insert((at_ms, timer_of(ticket.event, ticket.id)), (ticket, failures + 1));
    }

    fn take_due(&mut self, now_ms: u64) -> Option<(Ticket, u32)> {
        let timer = self.timers.first_entry().filter(|timer| timer.key().0 <= now_ms)?;
        self.lone_timers = self.lone_timers.saturating_sub(1);
        Some(timer.remove())
    }

    fn end(&mut self, session: SessionId, now_ms: u64) {
        self.expire(now_ms);
        let gone = self.here.extract_if(.., |_, here| here.owner == session).count() as u64;
        self.left += gone;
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
                let extra = [self.version, 0, self.left, 0][usize::from(place)];
                [seats(&self.held), seats(&self.sold), self.lapsed[usize::from(place)], extra]
            }
            place => self.here.get(&(place - 4)).map_or([0; WORDS], |here| [here.session.0, here.tag, 0, 0]),
        };
        words.into_iter().flat_map(u64::to_le_bytes).collect()
    }
}
