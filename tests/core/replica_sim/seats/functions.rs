//! The service's component, implemented natively in Rust. Some calls overflow the stack, and some need much
//! [fuel](super::super::fuel).

use std::sync::Arc;

use bytes::Bytes;
use zraft::description::Description;
use zraft::feature_level::FeatureLevel;
use zraft::interface::{Interface, Value};
use zraft::machine::{Budget, Fault, GuestFault, Key, Machine, Moment};
use zraft::service::limits::MAX_EXPIRED_KEYS;
use zraft::service::{Completed, Functions, Invocation, KeyRange, Lifetime, Order, Returned, StoreError, Transaction};

use super::super::backend::{Factories, HandOver, hand_over, number};
use super::super::fuel::{Cost, LIMIT};
use super::super::outside::FIRST_EMITTING;
use super::guests::{self, Guest, TABLES};
use super::outside::{self, NOTICES, Subject};
use super::{
    CAPACITY, HOLD_MS, INTERFACE, OUT_OF_FUEL, WORDS, burst, handler_cost, is_mass_expiry, lapse_cost, reads_clock,
    team_of, timer_fails, timer_of,
};

/// One version of the component, on one node.
pub struct Seats {
    version: u64,
    factory: Factories,
    interface: Arc<Interface>,
    description: Option<Arc<Description>>,
}

/// The number of entries per page. It is small so that most ranges span several pages.
const PAGE: u32 = 2;

impl Functions for Seats {
    fn interface(&self) -> &Arc<Interface> {
        &self.interface
    }

    fn description(&self) -> Option<&Arc<Description>> {
        self.description.as_ref()
    }

    fn has_events(&self) -> bool {
        true
    }

    fn has_migration(&self) -> bool {
        true
    }

    fn run(
        &self,
        invocation: Invocation<'_>,
        mut transaction: Box<Transaction>,
        budget: Budget,
    ) -> Result<Completed, Fault> {
        let cost = self.cost_of(&invocation, transaction.context().at);
        let mut fuel = if cost == Cost::FATAL {
            return Err(Fault::Guest { kind: GuestFault::StackOverflow, message: "it recursed too deeply".to_owned() });
        } else if transaction.has_verdicts() {
            cost.charge(self.factory.price, self.factory.wear(), budget.scale(LIMIT))?
        } else if cost.0 > LIMIT {
            // Without verdicts, all replicas must count alike.
            return Ok(Completed { transaction, result: Err(OUT_OF_FUEL.to_owned()), fuel: LIMIT });
        } else {
            cost.0
        };

        let store = &mut transaction;
        let result = match invocation {
            Invocation::Convert { rows, .. } => {
                Ok(Returned::Rows(rows.iter().map(|row| row.to_vec().into()).collect()))
            }
            Invocation::IndexKeys { .. } => unreachable!("it has no computed index"),
            Invocation::Call { function: "list", .. } => self.list(store).map(Returned::Value),
            Invocation::Call { function: "look", arguments } => look(store, &arguments).map(Returned::Value),
            Invocation::Call { function, arguments } => {
                let [Value::U8(event), .., Value::U64(tag)] = arguments[..] else { panic!("{function} {arguments:?}") };
                if tag.is_multiple_of(3) {
                    // Use enough fuel to end the batch.
                    fuel = 16 * Machine::MAX_BATCH_WORK;
                }
                let mut returned = match (function, &arguments[..]) {
                    ("hold", [_, Value::U8(seats), _]) => hold(store, event, *seats, tag),
                    ("sell", _) => sell(store, event),
                    ("refund", _) => refund(store, event),
                    ("register", _) => self.register(store, tag),
                    ("present", _) => present(store, event, tag),
                    other => panic!("no function {other:?}"),
                };
                if self.version >= FIRST_EMITTING {
                    returned = returned.and_then(|value| outside::publish(store, tag).map(|()| value));
                }
                // A refused call would roll the divergence back.
                let takes_effect = !matches!(returned, Err(_) | Ok(Some(Value::Result(Err(_)))));
                let phantom = key(b"junk", &[]);
                let diverged =
                    if takes_effect && self.factory.diverges() { store.put(phantom, Bytes::new()) } else { Ok(()) };
                diverged.and(returned).map(Returned::Value)
            }
            Invocation::Timer { name, data } if let Some((subject, notice)) = outside::read_timer(name, data) => {
                let (Subject { number, since_ms }, now_ms) = (subject, store.context().at.time_ms);
                let events = [notice.encode(subject), outside::encode_reason(&store.why_unknown())];
                let emitted =
                    events.into_iter().try_for_each(|event| store.emit(NOTICES, event)).map(|()| Returned::Value(None));
                if timer_fails(number, since_ms, now_ms) {
                    Err(StoreError::Refused("not yet".to_owned()))
                } else {
                    emitted
                }
            }
            Invocation::Timer { name, data } => {
                let (event, id) = read_timer(name);
                assert_eq!(event, data[0], "a timer gets its own data");
                // Timer failures are temporary, so that a retry eventually succeeds.
                let (until_ms, now_ms) = (number(&data[2..]), store.context().at.time_ms);
                let lapsed = lapse(store, id, data).map(|()| Returned::Value(None));
                if timer_fails(id, until_ms, now_ms) { Err(StoreError::Refused("not yet".to_owned())) } else { lapsed }
            }
            Invocation::SessionEnded { deleted, .. } => {
                add(store, key(b"left", &[]), deleted.len() as u64).map(|()| Returned::Value(None))
            }
            Invocation::Migrate { argument, progress } => {
                self.migrate(store, argument, progress)?.map(Returned::Progress)
            }
        };
        match result {
            Ok(returned) => Ok(Completed { transaction, result: Ok(returned), fuel }),
            Err(StoreError::Refused(reason)) => Ok(Completed { transaction, result: Err(reason), fuel }),
            Err(StoreError::Host(reason)) => Err(Fault::Host(reason)),
        }
    }
}

impl Seats {
    pub fn new(version: u64, factory: Factories) -> Self {
        let description = guests::description(version).map(Arc::new);
        let interface = Interface { rules: description.as_ref().map(|it| it.rules()), ..Interface::clone(&INTERFACE) };
        Self { version, factory, interface: Arc::new(interface), description }
    }

    fn cost_of(&self, invocation: &Invocation<'_>, at: Moment) -> Cost {
        match invocation {
            Invocation::Call { arguments, .. } => match arguments.last() {
                Some(Value::U64(tag)) => Cost::of_call(*tag, self.version),
                _ => Cost::FREE,
            },
            Invocation::Timer { name, data } => match outside::read_timer(name, data) {
                Some((subject, _)) => handler_cost(subject, self.version, at.time_ms),
                None => lapse_cost(read_timer(name).1, self.version, number(&data[2..]), at.time_ms),
            },
            Invocation::SessionEnded { session, .. } => Cost::of_end(*session, self.version),
            Invocation::Migrate { .. } => Cost::of_upgrade(true, self.version, at.index),
            Invocation::Convert { .. } | Invocation::IndexKeys { .. } => Cost::FREE,
        }
    }

    fn register(&self, store: &mut Transaction, tag: u64) -> Result<Option<Value>, StoreError> {
        let team = if self.description.is_some() { team_of(&store.claim("team")?) } else { 0 };
        let id = if store.context().level >= FeatureLevel::IDS { store.next_id()? } else { 0 };
        let (place, badge) = guests::registration(tag);
        let key = guests::store_key(place);
        match badge {
            Some(badge) => store.put(key, Guest { badge, team, has_photo: guests::has_photo(tag) }.encode())?,
            None => store.delete(&key)?,
        }
        Ok(done(guests::receipt(id, store.seed(), team)))
    }

    /// Returns the keys and fields of each table of guests, in its own order and then in that of its index.
    fn list(&self, store: &mut Transaction) -> Result<Option<Value>, StoreError> {
        let mut listed = Vec::new();
        let mut add = |key: &[u8], row: &[u8]| {
            let Guest { badge, team, .. } = Guest::decode(row).expect("a row as it was written");
            listed.extend(key.iter().copied().chain([badge, team]));
        };
        for (table, name) in TABLES.into_iter().enumerate() {
            let mut rest = Some(all(name.as_bytes(), 0));
            while let Some(range) = rest {
                let page = store.scan(&range, Order::Ascending, u32::MAX)?;
                page.entries.iter().for_each(|(key, row)| add(&key[name.len() + 1..], row));
                rest = page.rest;
            }

            let mut rest = self.description.is_some().then(KeyRange::default);
            while let Some(range) = rest {
                let page = store.scan_index(&guests::index_name(table), &range, Order::Ascending, u32::MAX)?;
                page.entries.iter().for_each(|(key, row)| add(key, row));
                rest = page.rest;
            }
        }
        Ok(Some(Value::Bytes(listed)))
    }

    /// Migrates the state in two steps, then succeeds, refuses or crashes as this version is meant to.
    fn migrate(
        &self,
        store: &mut Transaction,
        argument: &Bytes,
        progress: Option<&Bytes>,
    ) -> Result<Result<Option<Bytes>, StoreError>, Fault> {
        let (name, argument) = argument.split_at(argument.len() - 8);
        assert_eq!(number(argument), self.version, "the migration data of another version");
        if progress.is_none() {
            let written = store.put(key(b"version", &[]), Bytes::copy_from_slice(argument));
            let written = written.and_then(|()| add(store, key(b"named", &[]), u64::from(!name.is_empty())));
            return Ok(written.map(|()| Some(Bytes::from_static(b"half"))));
        }
        match hand_over(self.version) {
            HandOver::Taken => Ok(Ok(None)),
            HandOver::Refused => Ok(Err(StoreError::Refused(format!("{} refuses every state", self.version)))),
            HandOver::Died => {
                let message = format!("{} dies of every state", self.version);
                Err(Fault::Guest { kind: GuestFault::StackOverflow, message })
            }
        }
    }
}

fn key(name: &[u8], rest: &[u8]) -> Key {
    [name, rest].concat().into()
}

fn all(name: &[u8], event: u8) -> KeyRange {
    KeyRange { start: key(name, &[event]), end: Some(key(name, &[event + 1])) }
}

fn as_number(value: Option<Bytes>) -> u64 {
    value.map_or(0, |value| number(&value))
}

fn add(store: &mut Transaction, to: Key, count: u64) -> Result<(), StoreError> {
    let sum = as_number(store.get(&to)?) + count;
    store.put(to, Bytes::copy_from_slice(&sum.to_le_bytes()))
}

/// Returns the total number of seats in the entries of a range.
fn seats_in(store: &mut Transaction, range: KeyRange) -> Result<u64, StoreError> {
    let (mut seats, mut rest) = (0, Some(range));
    while let Some(range) = rest {
        let page = store.scan(&range, Order::Ascending, PAGE)?;
        seats += page.entries.iter().map(|(_, value)| u64::from(value[0])).sum::<u64>();
        rest = page.rest;
    }
    Ok(seats)
}

fn first_in(store: &mut Transaction, range: &KeyRange) -> Result<Option<(Key, Bytes)>, StoreError> {
    Ok(store.scan(range, Order::Ascending, 1)?.entries.pop())
}

fn done(id: u64) -> Option<Value> {
    Some(Value::Result(Ok(Some(Box::new(Value::U64(id))))))
}

fn refused(reason: &str) -> Option<Value> {
    Some(Value::Result(Err(Some(Box::new(Value::String(reason.to_owned()))))))
}

/// Parses the log index at the end of a hold's or sale's key.
fn id_of(key: &Key) -> u64 {
    u64::from_be_bytes(key[key.len() - 8..].try_into().expect("8 bytes"))
}

fn hold(store: &mut Transaction, event: u8, seats: u8, tag: u64) -> Result<Option<Value>, StoreError> {
    // This key must never be visible: either it is deleted below, or the call is refused.
    store.put(key(b"junk", &[event]), Bytes::new())?;
    let taken = seats_in(store, all(b"held", event))? + seats_in(store, all(b"sold", event))?;
    if taken + u64::from(seats) > CAPACITY {
        return Ok(refused("sold out"));
    }
    store.delete(&key(b"junk", &[event]))?;
    let at = store.context().at;
    let (id, until_ms) = (at.index.to_be_bytes(), at.time_ms + HOLD_MS);
    let is_held = store.put_for(
        key(b"held", &[&[event], &id[..]].concat()),
        Bytes::copy_from_slice(&[seats]),
        Lifetime::Until(until_ms),
    )?;
    assert!(is_held, "that time is to come");
    let timers = burst(tag, at.index).map(|id| (id, 1)).chain([(at.index, seats)]);
    for (id, seats) in timers {
        let data = [&[event, seats], &until_ms.to_le_bytes()[..]].concat();
        store.set_timer(&timer_of(event, id), until_ms, data.into())?;
    }
    if is_mass_expiry(tag) && store.context().level >= FeatureLevel::PRESENT_TIME {
        // These rows expire with the hold and are deleted before it, so the hold must be hidden in the meantime.
        for row in 0..MAX_EXPIRED_KEYS as u16 {
            store.put_for(key(b"dust", &row.to_be_bytes()), Bytes::new(), Lifetime::Until(until_ms))?;
        }
    }
    Ok(done(at.index))
}

fn sell(store: &mut Transaction, event: u8) -> Result<Option<Value>, StoreError> {
    let Some((held, seats)) = first_in(store, &all(b"held", event))? else { return Ok(refused("nothing is held")) };
    let id = id_of(&held);
    store.delete(&held)?;
    store.cancel_timer(&timer_of(event, id))?;
    store.put(key(b"sold", &held[4..]), seats)?;
    Ok(done(id))
}

fn refund(store: &mut Transaction, event: u8) -> Result<Option<Value>, StoreError> {
    let Some((sold, _)) = first_in(store, &all(b"sold", event))? else { return Ok(refused("nothing is sold")) };
    // Delete one key. Half of the time use a range deletion, to test both.
    let id = id_of(&sold);
    if id.is_multiple_of(2) {
        store.delete(&sold)?;
    } else {
        store.delete_range(&KeyRange { start: sold.clone(), end: Some(key(&sold, &[0])) })?;
    }
    Ok(done(id))
}

fn present(store: &mut Transaction, place: u8, tag: u64) -> Result<Option<Value>, StoreError> {
    let session = store.context().caller.session.expect("only clients with a session are present");
    store.put(key(b"here", &[place]), [session.to_le_bytes(), tag.to_le_bytes()].concat().into())?;
    Ok(None)
}

fn read_timer(name: &str) -> (u8, u64) {
    let (event, id) = name.split_once(' ').expect("a timer as it was set");
    (event.parse().expect("an event"), id.parse().expect("a number"))
}

/// Handles the timer of an expired hold. The hold must no longer be visible, unless the timer was made to run early.
fn lapse(store: &mut Transaction, id: u64, data: &Bytes) -> Result<(), StoreError> {
    let (event, seats) = (data[0], data[1]);
    let has_expired = number(&data[2..]) <= store.context().at.time_ms;
    if has_expired && store.get(&key(b"held", &[&[event], &id.to_be_bytes()[..]].concat()))?.is_some() {
        store.put(key(b"junk", &[event]), Bytes::new())?;
    }
    add(store, key(b"lapsed", &[event]), u64::from(seats))
}

/// Returns the index and time of the state, followed by the state of each key.
fn look(store: &mut Transaction, arguments: &[Value]) -> Result<Option<Value>, StoreError> {
    let [Value::Bytes(keys)] = arguments else { panic!("{arguments:?}") };
    // Other queries also return the time, but only so that the oracle can identify their state.
    if keys.iter().any(|key| reads_clock(*key)) {
        store.now_ms();
    }
    let at = store.context().at;
    let mut words = vec![at.index, at.time_ms];
    for place in keys {
        let state: [u64; WORDS] = match place {
            0..4 => [
                seats_in(store, all(b"held", *place))?,
                seats_in(store, all(b"sold", *place))?,
                as_number(store.get(&key(b"lapsed", &[*place]))?),
                extra(store, *place)?,
            ],
            place => {
                let here = store.get(&key(b"here", &[place - 4]))?.unwrap_or_else(|| Bytes::from_static(&[0; 16]));
                [number(&here[..8]), number(&here[8..]), 0, 0]
            }
        };
        words.extend(state);
    }
    Ok(Some(Value::Bytes(words.into_iter().flat_map(u64::to_le_bytes).collect())))
}

/// Returns values that belong to no event: the version, and the numbers of junk rows, of departed clients and of named
/// migrations that have run.
fn extra(store: &mut Transaction, place: u8) -> Result<u64, StoreError> {
    match place {
        0 => Ok(as_number(store.get(&key(b"version", &[]))?)),
        1 => {
            let junk = KeyRange { start: key(b"junk", &[]), end: Some(key(b"junl", &[])) };
            Ok(store.scan(&junk, Order::Descending, 100)?.entries.len() as u64)
        }
        2 => Ok(as_number(store.get(&key(b"left", &[]))?)),
        _ => Ok(as_number(store.get(&key(b"named", &[]))?)),
    }
}
