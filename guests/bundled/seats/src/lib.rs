//! An example service that sells seats for events, holding them for a limited time first. Its interface is
//! `wit/seats.wit`.
//!
//! A timer ends each hold and releases its seats. Presence needs no cleanup, because its rows expire with their
//! session.

#[cfg(all(test, not(feature = "plain")))]
mod tests;

use serde::{Deserialize, Serialize};
use zraft_service::{Lifetime, Table, Timer, context};

#[cfg(not(feature = "second"))]
zraft_service::service!(Seats);
#[cfg(feature = "second")]
zraft_service::service!(Seats, features: ["second"]);

use exports::demo::seats::api::{Guest, Ticket};
use exports::zraft::service::events;

const HOLD_MS: u64 = 30_000;

const EVENTS: Table<String, Event> = Table::new("events");
#[cfg(not(feature = "second"))]
const HOLDS: Table<u64, Hold> = Table::new("holds");
#[cfg(feature = "second")]
const HOLDS: Table<u64, Hold> = Table::new("holds").indexed(&[&BY_EVENT]);
#[cfg(feature = "second")]
const BY_EVENT: zraft_service::Index<String, u64, Hold> = zraft_service::Index::on("holds.event", &["event"]);
/// The sessions that are viewing each event.
const PRESENT: Table<(String, u64), ()> = Table::new("present");
/// Ends the hold with this ID.
const HOLD_ENDS: Timer<u64> = Timer::new("hold");

#[cfg(not(feature = "plain"))]
zraft_service::describe! {
    include EVENTS, HOLDS, PRESENT, HOLD_ENDS;

    command hold: users;
    command confirm: users;
    query free: anybody;
    query sold: anybody;
    command set_capacity: users;
    ephemeral command here: users;
    query present: anybody;
    #[cfg(feature = "second")]
    query held: users;
}

#[derive(Debug, Serialize, Deserialize)]
struct Event {
    capacity: u32,
    held: u32,
    sold: u32,
}

#[derive(Debug, Serialize, Deserialize)]
struct Hold {
    event: String,
    seats: u32,
    until_ms: u64,
}

impl Event {
    fn of(name: &str) -> Self {
        EVENTS.get(name).unwrap_or(Self { capacity: 100, held: 0, sold: 0 })
    }

    fn free(&self) -> u32 {
        self.capacity - self.held - self.sold
    }
}

struct Seats;

impl Guest for Seats {
    fn hold(name: String, seats: u32) -> Result<Ticket, String> {
        let mut event = Event::of(&name);
        if seats == 0 || seats > event.free() {
            return Err(format!("{} seats are free", event.free()));
        }
        event.held += seats;
        EVENTS.put(&name, &event);
        let id = context::next_id();
        let until_ms = context::now_ms() + HOLD_MS;
        HOLDS.insert(id, &Hold { event: name, seats, until_ms });
        HOLD_ENDS.set(id, until_ms, &id);
        Ok(Ticket { id, until_ms })
    }

    fn confirm(id: u64) -> Result<(), String> {
        let hold = HOLDS.take(id).filter(|hold| context::now_ms() < hold.until_ms);
        let hold = hold.ok_or("these seats are not held, or not any more")?;
        HOLD_ENDS.cancel(id);
        let mut event = Event::of(&hold.event);
        event.held -= hold.seats;
        event.sold += hold.seats;
        EVENTS.put(&hold.event, &event);
        Ok(())
    }

    fn free(event: String) -> u32 {
        Event::of(&event).free()
    }

    fn sold(event: String) -> u32 {
        Event::of(&event).sold
    }

    fn set_capacity(name: String, seats: u32) -> Result<(), String> {
        let event = Event::of(&name);
        if seats < event.held + event.sold {
            return Err(format!("{} seats are held or sold", event.held + event.sold));
        }
        EVENTS.put(&name, &Event { capacity: seats, ..event });
        Ok(())
    }

    fn here(event: String) -> Result<(), String> {
        let session = context::session().ok_or("only clients with a session can be present")?;
        let is_there = PRESENT.put_for((&event, session), &(), Lifetime::Session(session));
        is_there.then_some(()).ok_or("the session has ended".to_owned())
    }

    fn present(event: String) -> u32 {
        PRESENT.prefix((&event,)).count() as u32
    }

    #[cfg(feature = "second")]
    fn held(event: String) -> Vec<Ticket> {
        HOLDS.by(&BY_EVENT, event).map(|(id, hold)| Ticket { id, until_ms: hold.until_ms }).collect()
    }
}

impl events::Guest for Seats {
    fn timer(name: String, data: Vec<u8>) {
        if let Some(hold) = HOLD_ENDS.due(&name, &data).and_then(|id| HOLDS.take(id)) {
            let event = Event::of(&hold.event);
            EVENTS.put(&hold.event, &Event { held: event.held - hold.seats, ..event });
        }
    }

    fn session_ended(_session: u64, _deleted: Vec<Vec<u8>>) {}
}

/// The index would be filled without this. It is here so that tests of upgrades run a migration.
#[cfg(feature = "second")]
impl exports::zraft::service::migration::Guest for Seats {
    fn migrate(_argument: Vec<u8>, progress: Option<Vec<u8>>) -> Result<Option<Vec<u8>>, String> {
        Ok(HOLDS.rewrite(progress, 1000))
    }
}
