"""Commands that the service's own code calls."""

from collections.abc import Callable
from contextlib import suppress

import pytest

from zraft_service import USERS, Error, Service, Stream, Table, Until, context
from zraft_service.testing import Cluster

pytestmark = pytest.mark.filterwarnings("error")

service = Service()
BILLS = Table[int, int](service, "bills")
BILLED = Stream[int](service, "billed", readers=USERS)


@service.timer("renewal")
def renewal(_id: str, step: str) -> None:
    ignore(step)


STEPS: dict[str, Callable[[], object]] = {
    "put": lambda: BILLS.put(1, 900),
    "remove": lambda: BILLS.remove(0),
    "emit": lambda: BILLED.emit(1),
    "timer": lambda: renewal.set("next", context.now_ms() + 1000, "get"),
    "get": lambda: BILLS.get(1),
    "expired": lambda: BILLS.put_for(1, 900, Until(1)),
}


@service.command(USERS, raises=Error)
def bill(step: str) -> None:
    STEPS[step]()
    raise Error("no seat is free")


@service.command(USERS, raises=Error)
def forward(step: str) -> None:
    bill(step=step)


@service.command(USERS)
def ignore(step: str) -> None:
    BILLS.put(0, 0)
    with suppress(Error):
        forward(step)


@pytest.mark.parametrize("step", ["put", "remove", "emit", "timer"])
def test_a_call_that_commits_the_writes_of_a_failed_command_warns(step: str) -> None:
    with pytest.warns(RuntimeWarning, match="commits what the command 'bill' wrote"):
        Cluster(service).admin().call(ignore, step)


def test_a_timer_warns_and_keeps_the_writes() -> None:
    cluster = Cluster(service)
    with cluster.transaction():
        renewal.set("first", context.now_ms() + 1, "put")
    with pytest.warns(RuntimeWarning, match="'bill'"):
        cluster.wait_ms(1)
    with cluster.transaction():
        assert BILLS.get(1) == 900


def test_a_failure_that_leaves_nothing_behind_gets_no_warning() -> None:
    admin = Cluster(service).admin()
    with pytest.raises(Error):
        admin.call(forward, "put")
    admin.call(ignore, "get")
    admin.call(ignore, "expired")


def test_services_can_share_a_command() -> None:
    def one() -> int:
        return 1

    first, second = Service(), Service()
    shared = first.command(USERS)(second.command(USERS)(one))
    for admin in (Cluster(first).admin(), Cluster(second).admin()):
        assert admin.call(shared) == admin.call(one) == 1
