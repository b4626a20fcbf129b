"""Named sums."""

from zraft_service import ANYBODY, USERS, Error, Service, Table

service = Service()
SUMS = Table[str, int](service, "sums")


@service.command(USERS, raises=Error)
def add(name: str, number: int) -> int:
    """Adds to a sum, and returns it."""
    total = SUMS.get(name, 0) + number
    if not -(2**63) <= total < 2**63:
        raise Error("the sum is too large")
    SUMS.put(name, total)
    return total


@service.query(ANYBODY)
def sum(name: str) -> int:
    """Returns a sum."""
    return SUMS.get(name, 0)
