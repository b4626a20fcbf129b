//! What the manual promises, as operations on a map. It shares no logic with the host.
//!
//! An operation that is refused can leave the model half changed, so callers try it on a copy.

use std::collections::{BTreeMap, BTreeSet};

use zraft::machine::Moment;

use super::items::{Item, Items, MIN_AMOUNT, Order, Place};
use super::shop::{Bug, Build, Call, CodeIndex, Indexes};

/// The start of 2026, from which IDs follow the time.
pub const EPOCH_MS: u64 = 1_767_225_600_000;

/// Words that the reason for a refusal must contain.
pub type Refusal = &'static str;

#[derive(Clone, Debug)]
pub struct Model {
    pub build: Build,
    pub items: Items,
    pub last_id: u64,
    pub are_timers_on: bool,
    /// How often each reminder has failed.
    failures: BTreeMap<Place, u32>,
    /// How many migrations have ever been listed.
    pub migrated: u8,
}

/// An item in a file.
#[derive(Clone, Copy, Debug)]
pub struct Line {
    pub place: Place,
    pub item: Item,
    pub replaces: Replaces,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replaces {
    Anything,
    /// Only what a call has left in that place.
    Only(Option<Item>),
}

/// Returns the lowest ID at a time.
pub fn id_at(time_ms: u64) -> u64 {
    (time_ms - EPOCH_MS) * 4_000
}

impl Model {
    pub fn new(build: Build) -> Self {
        Self {
            build,
            items: Items::new(),
            last_id: 0,
            are_timers_on: true,
            failures: BTreeMap::new(),
            migrated: build.migrations,
        }
    }

    /// Returns whether any row has expired.
    pub fn expire(&mut self, now_ms: u64) -> bool {
        self.items.extract_if(.., |_, item| item.has_expired(now_ms)).count() > 0
    }

    pub fn call(&mut self, at: Moment, call: &Call) -> Result<Vec<u64>, Refusal> {
        let mut ids = Vec::new();
        match *call {
            Call::Insert { ref codes, amount, expires_ms, remind_ms } => {
                for code in codes {
                    let id = self.next_id(at);
                    self.insert(Place::Order(id), Item::Order { row: self.build.new_order(*code, amount), expires_ms });
                    if let Some(at_ms) = remind_ms {
                        self.insert(Place::Reminder(id), Item::Reminder { order: id, at_ms });
                    }
                    ids.push(id);
                }
            }
            Call::Put { id, code, amount, expires_ms } => {
                self.items
                    .insert(Place::Order(id), Item::Order { row: self.build.new_order(code, amount), expires_ms });
            }
            Call::Delete(ref deleted) => {
                for id in deleted {
                    for place in [Place::Order(*id), Place::Receipt(*id), Place::Reminder(*id)] {
                        self.remove(place);
                    }
                }
            }
            Call::AddBallast => {}
        }
        self.check_codes().map(|()| ids)
    }

    /// Returns the reminders that must run, each with its time and its order.
    pub fn due(&self, now_ms: u64) -> BTreeSet<(u64, Place, u64)> {
        let due = |(place, item): (&Place, &Item)| match *item {
            Item::Reminder { order, at_ms } if at_ms <= now_ms && self.are_timers_on => Some((at_ms, *place, order)),
            _ => None,
        };
        self.items.iter().filter_map(due).collect()
    }

    pub fn run_timers(&mut self, at: Moment) {
        for (_, place, order) in self.due(at.time_ms) {
            if self.build.bug == Some(Bug::FailingTimers) {
                let failures = self.failures.entry(place).or_default();
                let pause_ms = (1_000 << (*failures).min(10)).min(300_000);
                *failures += 1;
                self.reschedule(place, at.time_ms + pause_ms);
                continue;
            }
            self.remove(place);
            if self.build.has_receipts {
                let id = self.next_id(at);
                self.insert(Place::Receipt(id), Item::Receipt { order });
            }
        }
    }

    pub fn reschedule(&mut self, place: Place, to_ms: u64) {
        if let Some(Item::Reminder { at_ms, .. }) = self.items.get_mut(&place) {
            *at_ms = to_ms;
        }
    }

    pub fn remove(&mut self, place: Place) {
        self.items.remove(&place);
        self.failures.remove(&place);
    }

    /// Returns whether an upgrade deletes something, which needs the operator's consent.
    pub fn loses_data(&self, new: Build) -> bool {
        let loses = |item: &Item| match item {
            Item::Order { row, .. } => row.tip.is_some() && !new.has_tips && row.version == new.version,
            Item::Receipt { .. } => !new.has_receipts,
            Item::Reminder { .. } => false,
        };
        new.migrations < self.build.migrations || self.items.values().any(loses)
    }

    pub fn upgrade(&mut self, at: Moment, new: Build, is_full: bool) -> Result<(), Refusal> {
        let due = self.migrated..new.migrations;
        if !due.is_empty() && new.bug == Some(Bug::EndlessMigration) {
            return Err("no progress");
        }

        for item in self.items.values_mut() {
            if let Item::Order { row, .. } = item {
                *row = new.convert(due.clone().fold(*row, |row, migration| new.migrate(migration, row).unwrap_or(row)));
            }
        }
        self.items.retain(|place, _| new.has_receipts || !matches!(place, Place::Receipt(_)));
        self.migrated = self.migrated.max(new.migrations);
        self.build = new;

        for place in self.failures.clone().into_keys() {
            self.reschedule(place, at.time_ms);
        }
        if is_full {
            self.failures.clear();
        }
        self.check_codes()
    }

    /// Returns the causes for which a line from another build cannot be read. `drops` is the consent to lose data.
    pub fn objections(&self, from: Build, item: Item, drops: bool) -> Vec<Refusal> {
        let own = self.build;
        let is_order = item.order().is_some();
        let has_other_fields = if from.has_tips { !own.has_tips && !drops } else { own.has_tips };
        let causes = [
            ("migration", from.migrations != own.migrations),
            ("version", is_order && from.version > own.version),
            ("tip", is_order && from.version == own.version && has_other_fields),
            ("receipts", matches!(item, Item::Receipt { .. }) && !own.has_receipts),
        ];
        causes.into_iter().filter_map(|(cause, applies)| applies.then_some(cause)).collect()
    }

    /// Returns the positions of the lines that are reported as skipped.
    pub fn import(&mut self, at: Moment, lines: &[Line], last_id: u64) -> Result<BTreeSet<u64>, Refusal> {
        let mut skipped = BTreeSet::new();
        let mut written = BTreeMap::new();
        for (position, mut line) in (0..).zip(lines.iter().copied()).filter(|(_, it)| !it.item.has_expired(at.time_ms))
        {
            if let Item::Order { row, .. } = &mut line.item {
                if row.amount < MIN_AMOUNT {
                    return Err("too small");
                }
                *row = self.build.convert(*row);
            }
            let current = self.items.get(&line.place).copied();
            if [Replaces::Anything, Replaces::Only(current)].contains(&line.replaces) {
                written.insert(position, line);
            } else if current != Some(line.item) {
                skipped.insert(position);
            }
        }

        while let Some(position) = self.last_conflict(&written) {
            if written.remove(&position).is_some_and(|line| line.replaces == Replaces::Anything) {
                return Err("unique index");
            }
            skipped.insert(position);
        }

        for Line { place, mut item, .. } in written.into_values() {
            if let Item::Reminder { at_ms, .. } = &mut item {
                *at_ms = (*at_ms).max(at.time_ms + 1);
            }
            self.remove(place);
            self.insert(place, item);
        }
        self.last_id = self.last_id.max(last_id);
        Ok(skipped)
    }

    /// Finds a line whose unique code belongs to a row that stays, or to an earlier line.
    fn last_conflict(&self, lines: &BTreeMap<u64, Line>) -> Option<u64> {
        self.build.codes.filter(|index| *index == CodeIndex::Unique)?;
        let staying = self.orders().filter(|(id, _)| lines.values().all(|line| line.place != Place::Order(*id)));
        let mut taken: BTreeSet<_> = staying.map(|(_, row)| row.code).collect();
        let conflicts = lines.iter().filter(|(_, line)| line.item.order().is_some_and(|row| !taken.insert(row.code)));
        conflicts.map(|(position, _)| *position).max()
    }

    pub fn orders(&self) -> impl Iterator<Item = (u64, Order)> {
        self.items.iter().filter_map(|entry| match entry {
            (Place::Order(id), Item::Order { row, .. }) => Some((*id, *row)),
            _ => None,
        })
    }

    pub fn indexes(&self) -> Indexes {
        let index = |exists: bool, key: fn(Order) -> u8| {
            let entries = self.orders().filter(|_| exists).map(|(id, row)| (key(row), id));
            entries.collect::<BTreeSet<_>>().into_iter().collect()
        };
        [index(self.build.codes.is_some(), |row| row.code), index(self.build.has_digits, Order::digit)]
    }

    fn next_id(&mut self, at: Moment) -> u64 {
        self.last_id = id_at(at.time_ms).max(self.last_id + 1).max(at.index + 1);
        self.last_id
    }

    fn insert(&mut self, place: Place, item: Item) {
        assert_eq!(self.items.insert(place, item), None, "a new ID overwrites {place:?}");
    }

    fn check_codes(&self) -> Result<(), Refusal> {
        let mut seen = BTreeSet::new();
        let is_valid =
            self.build.codes != Some(CodeIndex::Unique) || self.orders().all(|(_, row)| seen.insert(row.code));
        if is_valid { Ok(()) } else { Err("unique index") }
    }
}
