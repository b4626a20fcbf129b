"""Sells seats for events, holding them for a limited time first, as `guests/bundled/seats` does.

A timer ends each hold and releases its seats. Presence needs no cleanup, because its rows expire with their session.
"""

from dataclasses import dataclass

from zraft_service import ANYBODY, U32, U64, USERS, Error, Service, Session, Table, context

HOLD_MS = 30_000
DEFAULT_CAPACITY = 100


@dataclass
class Event:
    capacity: U32
    held: U32
    sold: U32

    @property
    def free(self) -> int:
        return self.capacity - self.held - self.sold


@dataclass
class Hold:
    event: str
    seats: U32
    until_ms: U64


@dataclass
class Ticket:
    id: U64
    until_ms: U64


service = Service("demo:seats")
EVENTS = Table[str, Event](service, "events")
HOLDS = Table[U64, Hold](service, "holds")
# The sessions that are viewing each event.
PRESENT = Table[tuple[str, U64], None](service, "present")


def event_named(name: str) -> Event:
    return EVENTS.get(name, Event(capacity=DEFAULT_CAPACITY, held=0, sold=0))


@service.timer("hold")
def end_hold(_id: str, ticket: U64) -> None:
    if held := HOLDS.take(ticket):
        counts = event_named(held.event)
        counts.held -= held.seats
        EVENTS.put(held.event, counts)


@service.command(USERS, raises=Error)
def hold(event: str, seats: U32) -> Ticket:
    """Holds seats of an event for 30 seconds."""
    counts = event_named(event)
    if not 0 < seats <= counts.free:
        raise Error(f"{counts.free} seats are free")
    counts.held += seats
    EVENTS.put(event, counts)
    ticket = Ticket(context.next_id(), context.now_ms() + HOLD_MS)
    HOLDS.insert(ticket.id, Hold(event, seats, ticket.until_ms))
    end_hold.set(ticket.id, ticket.until_ms, ticket.id)
    return ticket


@service.command(USERS, raises=Error)
def confirm(id: U64) -> None:
    """Sells the seats that a ticket holds."""
    held = HOLDS.take(id)
    if held is None or context.now_ms() >= held.until_ms:
        raise Error("these seats are not held, or not any more")
    end_hold.cancel(id)
    counts = event_named(held.event)
    counts.held -= held.seats
    counts.sold += held.seats
    EVENTS.put(held.event, counts)


@service.query(ANYBODY)
def free(event: str) -> U32:
    """Returns the number of seats that are neither held nor sold."""
    return event_named(event).free


@service.query(ANYBODY)
def sold(event: str) -> U32:
    """Returns the number of seats sold."""
    return event_named(event).sold


@service.command(USERS, raises=Error)
def set_capacity(event: str, seats: U32) -> None:
    """Sets the number of seats of an event. The default is 100."""
    counts = event_named(event)
    if seats < counts.held + counts.sold:
        raise Error(f"{counts.held + counts.sold} seats are held or sold")
    counts.capacity = seats
    EVENTS.put(event, counts)


@service.command(USERS, raises=Error, ephemeral=True)
def here(event: str) -> None:
    """Marks the caller as viewing an event until its session ends."""
    session = context.session()
    if session is None:
        raise Error("only clients with a session can be present")
    if not PRESENT.put_for((event, session), None, Session(session)):
        raise Error("the session has ended")


@service.query(ANYBODY)
def present(event: str) -> U32:
    """Returns the number of clients that are viewing an event."""
    return PRESENT.prefix(event).count()
