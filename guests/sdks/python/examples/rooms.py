"""Books rooms. It starts a payment at a provider, learns of its success by a webhook, and then mails a confirmation.

Clients follow the stream `updates`, and a reporting copy follows the changes of the table `bookings`. The nodes need
the endpoints `payments` and `mail`, and the webhook secret `payments`.
"""

from dataclasses import dataclass
from typing import Literal

from zraft_service import (
    U32,
    U64,
    USERS,
    Delivery,
    Error,
    Outcome,
    Service,
    Stream,
    Table,
    Unknown,
    claim,
    context,
)

PAYMENT_TIMEOUT_MS = 15 * 60_000

Status = Literal["requested", "charging", "in-doubt", "declined", "paid", "confirmed"]


@dataclass
class Booking:
    room: str
    email: str
    status: Status


@dataclass
class Update:
    booking: U64
    status: Status


service = Service("demo:rooms")
BOOKINGS = Table[U64, Booking](service, "bookings", changes=claim("role", "reporting"))
# The booking that holds each room.
TAKEN = Table[str, U64](service, "taken")
UPDATES = Stream[Update](service, "updates", readers=USERS)


def advance(number: U64, booking: Booking, status: Status) -> None:
    booking.status = status
    BOOKINGS.put(number, booking)
    UPDATES.emit(Update(number, status))


@service.request("charge", endpoint="payments", timeout_ms=PAYMENT_TIMEOUT_MS)
def charge(number: U64, outcome: Outcome) -> None:
    booking = BOOKINGS.get(number)
    # The webhook can arrive before the response.
    if booking is None or booking.status != "requested":
        return
    if isinstance(outcome, Unknown):
        # The provider may have taken the money, so the room stays taken.
        advance(number, booking, "in-doubt")
    elif outcome.ok:
        advance(number, booking, "charging")
    else:
        BOOKINGS.remove(number)
        TAKEN.remove(booking.room)
        UPDATES.emit(Update(number, "declined"))


@service.request("confirmation", endpoint="mail")
def confirmation(number: U64, outcome: Outcome) -> None:
    if isinstance(outcome, Unknown) or not outcome.ok:
        context.log("warn", f"the guest of booking {number} may have no confirmation")
    elif booking := BOOKINGS.get(number):
        advance(number, booking, "confirmed")


@service.webhook("payment", secret="payments", headers=["x-event-type"])
def on_payment(delivery: Delivery) -> None:
    if delivery.headers.get("x-event-type") != "charge.succeeded":
        return
    number = int(delivery.json()["booking"])
    booking = BOOKINGS.get(number)
    if booking and booking.status not in ("paid", "confirmed"):
        advance(number, booking, "paid")
        confirmation.send(number, "POST", "/messages", json={"to": booking.email, "text": f"{booking.room} is yours."})


@service.command(USERS, raises=Error)
def book(room: str, email: str, cents: U32) -> U64:
    """Takes a room and starts its payment. Returns the number of the booking."""
    if room in TAKEN:
        raise Error("the room is taken")
    number = context.next_id()
    TAKEN.put(room, number)
    advance(number, Booking(room, email, "requested"), "requested")
    charge.send(number, "POST", "/charges", form={"booking": number, "amount": cents})
    return number


@service.query(USERS)
def status(number: U64) -> Status | None:
    """Returns how far a booking is, unless it was declined."""
    booking = BOOKINGS.get(number)
    return booking.status if booking else None
