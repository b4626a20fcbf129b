"""Accounts with their bookings: the service for benchmarks, as in `tests/guests/ledger`."""

from dataclasses import dataclass
from itertools import islice

from zraft_service import U32, U64, USERS, Error, Service, Table, context

LOWEST, HIGHEST = -(2**63), 2**63 - 1


@dataclass
class Booking:
    account: str
    amount: int


service = Service("test:ledger")
BALANCES = Table[str, int](service, "balances")
BOOKINGS = Table[U64, Booking](service, "bookings")


@service.command(USERS, raises=Error)
def book(account: str, amount: int) -> int:
    """Reads one row, updates it and inserts another. Returns the balance."""
    balance = BALANCES.get(account, 0) + amount
    if not LOWEST <= balance <= HIGHEST:
        raise Error("the balance is too large")
    BALANCES.put(account, balance)
    BOOKINGS.put(context.index(), Booking(account, amount))
    return balance


@service.query(USERS)
def balance(account: str) -> int:
    """Reads one row."""
    return BALANCES.get(account, 0)


@service.query(USERS)
def turnover(count: U32) -> int:
    """Reads the first bookings, up to `count`, and returns their sum."""
    total = 0
    # In a component, `islice` counts with 31 bits.
    for booking in islice(BOOKINGS.values(), min(count, 2**31 - 1)):
        total = max(LOWEST, min(total + booking.amount, HIGHEST))
    return total
