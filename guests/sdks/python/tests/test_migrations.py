"""The order of an upgrade's steps, and what it refuses."""

from collections.abc import Callable

import pytest

from zraft_service import DeclarationError, Error, Index, OldRow, Service, Table
from zraft_service.testing import Cluster, UpgradeRefused

FIRST = Service()
EUROS = Table[int, int](FIRST, "prices")
COPIES = Table[int, int](FIRST, "copies")


def build(*names: str | None) -> Service:
    """Returns a service that has cents, and these migrations. One without a name copies."""
    service = Service()
    euros = Table[int, int](service, "prices", former=True)
    cents = Table[int, int](service, "prices", version=2, convert=lambda old: old.read(int) * 100)
    by_cents = Index[int, int, int](cents, "prices.cents", on="$row")
    copies = Table[int, int](service, "copies")

    def copy(_argument: bytes, _progress: bytes | None) -> bytes | None:
        copies.insert(0, euros.get(0, 0))
        return None

    def double(mistake: bytes, _progress: bytes | None) -> bytes | None:
        copies.put(0, copies.get(0, 0) * 2)
        if mistake == b"index":
            by_cents.find(300)
        if mistake == b"failure":
            raise Error("no way")
        return b"more" if mistake == b"loop" else None

    for name in names:
        if name is None:
            service.migration(copy)
        else:
            service.migration(name)(copy if name == "copy" else double)
    return service


def with_euros() -> Cluster:
    cluster = Cluster(FIRST)
    with cluster.transaction():
        EUROS.put(0, 3)
    return cluster


def test_named_migrations_run_once_in_order_and_before_conversions() -> None:
    cluster = with_euros()
    for mistake, reason in [(b"failure", "no way"), (b"loop", "no progress"), (b"index", "before its table")]:
        with pytest.raises(UpgradeRefused, match=reason):
            cluster.upgrade(build("copy", "double"), mistake)
    for more, copied in [((), 6), ((), 6), (("again",), 12)]:
        cluster.upgrade(build("copy", "double", *more))
        with cluster.transaction():
            assert COPIES.get(0) == copied


def test_a_migration_without_a_name_runs_after_conversions() -> None:
    with pytest.raises(UpgradeRefused, match="has version 2"):
        with_euros().upgrade(build(None))


def test_a_migration_that_has_run_keeps_its_place() -> None:
    for service in (build(), build("double", "copy")):
        with pytest.raises(UpgradeRefused, match="'copy' has run"):
            Cluster(build("copy")).upgrade(service)


@pytest.mark.parametrize("names", [(None, "copy"), ("copy", None), (None, None), ("copy", "copy"), ("a\0",)])
def test_each_of_several_migrations_needs_a_name_of_its_own(names: tuple[str | None, ...]) -> None:
    with pytest.raises(DeclarationError, match="name"):
        build(*names)


def converted(convert: Callable[[OldRow], int | None]) -> list[int | None]:
    """Returns what the prices 0 and 3 become in a table of optional rows."""
    cluster, second = Cluster(FIRST), Service()
    prices = Table[int, int | None](second, "prices", version=2, convert=convert)
    with cluster.transaction():
        EUROS.put(0, 0)
        EUROS.put(1, 3)
    cluster.upgrade(second)
    with cluster.transaction():
        return list(prices.values())


def test_a_converter_without_a_return_cancels_the_upgrade() -> None:
    def forgetful(old: OldRow) -> None:
        price = old.read(int)
        if price:
            price *= 100

    with pytest.raises(UpgradeRefused, match="never returns a row"):
        converted(forgetful)


def test_a_converter_can_clear_rows() -> None:
    assert converted(lambda old: old.read(int) or None) == [None, 3]
    assert converted(lambda old: 1 if old.read(int) else None) == [None, 1]
    assert converted(lambda _: None) == [None, None]
