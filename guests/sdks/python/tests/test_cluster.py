"""What the test cluster does beyond the sampler's vectors."""

import random
import secrets
import time
import uuid
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime

import ledger
import pytest
import seats
import unruly

from zraft_service import (
    F32,
    HOST,
    U32,
    USERS,
    ComputedIndex,
    Error,
    Index,
    InvalidValue,
    KeyExists,
    Service,
    Table,
    Until,
    context,
    store,
)
from zraft_service._description import convert, describe
from zraft_service.testing import Aborted, Cluster, Forbidden, ReadOnly, UpgradeRefused


def test_held_seats_are_free_again_after_a_while() -> None:
    cluster = Cluster(seats.service)
    ann = cluster.user("ann")
    ticket = ann.call(seats.hold, "pycon", seats=2)
    ann.call(seats.confirm, ann.call(seats.hold, "pycon", 5).id)
    assert ticket.until_ms == cluster.now_ms + 30_000
    cluster.wait_ms(29_999)
    assert ann.call(seats.free, "pycon") == 93
    cluster.wait_ms(1)
    assert (ann.call(seats.free, "pycon"), ann.call(seats.sold, "pycon")) == (95, 5)
    with pytest.raises(Error, match="not held"):
        ann.call(seats.confirm, ticket.id)


def test_the_ledger_sums_its_bookings() -> None:
    ann = Cluster(ledger.service).user("ann")
    assert [ann.call(ledger.book, "a", amount) for amount in (5, -7, 100)] == [5, -2, 98]
    assert (ann.call(ledger.balance, "a"), ann.call(ledger.turnover, 2)) == (98, -2)


def test_a_wrong_argument_is_named() -> None:
    with pytest.raises(InvalidValue, match=r"the argument 'seats' of the function 'hold': .*\(U32\), got -1"):
        Cluster(seats.service).user("ann").call(seats.hold, "pycon", -1)


def test_clocks_and_random_numbers_follow_the_cluster() -> None:
    def draws() -> list[list[str]]:
        cluster = Cluster(unruly.service, now_ms=1_000)
        first = cluster.user("ann").call(unruly.draw)
        cluster.wait_ms(500)
        return [first, cluster.user("ann").call(unruly.draw)]

    generator = random.getstate()
    first, second = draws()
    assert [first, second] == draws()
    assert all(one != other for one, other in zip(first, second, strict=True))
    assert second[3:] == ["1500", "1970-01-01 00:00:01.500000"]
    assert random.getstate() == generator
    assert time.time() > 1e9
    assert vars(unruly)["datetime"] is datetime
    assert uuid.uuid4() != uuid.uuid4()


def test_a_query_does_not_draw_the_numbers_of_another_call() -> None:
    service = Service()

    @service.command(USERS)
    def invite() -> str:
        return secrets.token_hex(16)

    @service.query(USERS)
    def draft() -> str:
        return secrets.token_hex(16)

    ann = Cluster(service).user("ann")
    assert len({ann.call(function) for function in (invite, draft, draft, invite)}) == 4


def test_timers_that_are_due_together_share_only_their_index() -> None:
    service = Service()
    messages = Table[int, tuple[int, float]](service, "messages")

    @service.timer("remind")
    def remind(_id: str, _data: None) -> None:
        messages.insert(context.next_id(), (context.index(), random.random()))

    cluster = Cluster(service)
    with cluster.transaction():
        for _ in range(20):
            remind.set(context.next_id(), cluster.now_ms + 5, None)
    cluster.wait_ms(5)
    with cluster.transaction():
        assert [len(set(column)) for column in zip(*messages.values(), strict=True)] == [1, 20]
        with pytest.raises(KeyExists, match="'messages' already has"):
            messages.insert(min(messages.keys()), (0, 0.0))


def test_a_variable_does_not_survive_a_call() -> None:
    ann = Cluster(unruly.service).user("ann")
    assert [ann.call(unruly.count), ann.call(unruly.count)] == [1, 1]


def test_an_exception_aborts_the_call() -> None:
    with pytest.raises(Aborted, match="ZeroDivisionError") as abortion:
        Cluster(unruly.service).user("ann").call(unruly.crash)
    assert isinstance(abortion.value.__cause__, ZeroDivisionError)


def test_a_node_refuses_what_python_would_allow() -> None:
    service = Service()
    blobs = Table[int, bytes](service, "blobs")

    @service.query(USERS)
    def hide_a_write() -> None:
        with suppress(BaseException):
            blobs.put(1, b"")

    @service.command(USERS)
    def write(count: int, size: int) -> U32:
        for key in range(count):
            blobs.put(key, bytes(size))
        return count - 1

    @service.command(HOST)
    def internal() -> None: ...

    cluster = Cluster(service)
    admin = cluster.admin()
    with pytest.raises(ReadOnly):
        admin.call(hide_a_write)
    with pytest.raises(Forbidden):
        admin.call(internal)
    for count, size, reason in [(17, 1_000_000, "16 MiB"), (1, 1 << 20, "table 'blobs'"), (0, 0, "the result")]:
        with pytest.raises(Aborted, match=reason):
            admin.call(write, count, size)
    with pytest.raises(Aborted, match="in no table"), cluster.transaction():
        store.put(b"key", b"")
    with pytest.raises(Aborted, match="does not name the claim"), cluster.transaction():
        context.claim("role")
    with cluster.transaction():
        assert not blobs.items()
    with pytest.raises(RuntimeError, match="only during a call"):
        blobs.get(1)


def test_scans_cross_the_pages_of_the_host() -> None:
    service = Service()
    numbers = Table[int, int](service, "numbers")
    negated = Index[int, int, int](numbers, "negated", on="$row")
    with Cluster(service).transaction():
        for key in range(200):
            numbers.put(key, -key)
        assert list(numbers.keys()) == list(reversed(negated.items().only_keys())) == list(range(200))
        assert dict(numbers.range(197, include_start=False)) == {198: -198, 199: -199}
        assert negated.range(end=-100, include_end=True).count() == 100
        numbers.clear()
        assert not negated.items()


def test_raw_keys_and_timers() -> None:
    service = Service(raw=True)

    @service.on_raw_timer
    def due(name: str, data: bytes) -> None:
        store.put(name.encode(), data + context.config())

    cluster = Cluster(service, config=b"!")
    with cluster.transaction():
        store.put(b"a", b"1")
        assert store.set_lifetime(b"a", Until(cluster.now_ms + 20))
        store.set_timer("ab", cluster.now_ms + 10, b"2")
    cluster.wait_ms(10)
    with cluster.transaction():
        assert store.scan().page(store.scan().page(None, 1).next, 1).items == [(b"ab", b"2!")]
    cluster.wait_ms(10)
    with cluster.transaction():
        assert dict(store.scan()) == {b"ab": b"2!"}


def with_names(*names: str) -> tuple[Cluster, Table[int, str]]:
    service = Service()
    table = Table[int, str](service, "names")
    cluster = Cluster(service)
    with cluster.transaction():
        for key, name in enumerate(names):
            table.put(key, name)
    return cluster, table


def test_an_upgrade_fills_new_indexes() -> None:
    cluster, _ = with_names("Ann", "Bob")
    service = Service()
    names = Table[int, str](service, "names")
    exact = Index[str, int, str](names, "exact", on="$row", unique=True)
    lower = ComputedIndex[str, int, str](names, "lower", lambda _, name: [name.lower()])
    cluster.upgrade(service)
    with cluster.transaction():
        assert exact.find("Bob") == lower.find("bob") == (1, "Bob")


def test_a_refused_upgrade_changes_nothing() -> None:
    cluster, names = with_names("Ann", "Ann")
    without_table, other_type, unique, cancelled = (Service() for _ in range(4))
    Table[int, int](other_type, "names")
    Index[str, int, str](Table[int, str](unique, "names"), "exact", on="$row", unique=True)
    former = Table[int, str](cancelled, "names", former=True)

    @cancelled.migration
    def migrate(argument: bytes, progress: bytes | None) -> bytes | None:
        if progress:
            raise Error(argument.decode())
        former.clear()
        return b"more"

    reasons = {without_table: "still has rows", other_type: "found a str", unique: "unique index", cancelled: "no way"}
    for service, reason in reasons.items():
        with pytest.raises(UpgradeRefused, match=reason):
            cluster.upgrade(service, b"no way")
        with cluster.transaction():
            assert list(names.values()) == ["Ann", "Ann"]


def test_a_failing_timer_fails_the_test_and_runs_after_an_upgrade() -> None:
    broken, fixed = Service(), Service()
    done = Table[str, int](fixed, "done")

    @broken.timer("job")
    def fail(_id: str, _data: int) -> None:
        raise NotImplementedError

    @fixed.timer("job")
    def work(id: str, data: int) -> None:
        done.put(id, data)

    cluster = Cluster(broken)
    with cluster.transaction():
        fail.set(7, cluster.now_ms + 5, 42)
    with pytest.raises(Aborted, match="NotImplementedError"):
        cluster.wait_ms(5)
    assert cluster.failing_timers() == ["job/7"]
    cluster.upgrade(fixed)
    cluster.wait_ms(0)
    with cluster.transaction():
        assert done.get("7") == 42


def test_rows_are_read_and_indexed_as_they_were_stored() -> None:
    @dataclass
    class Price:
        share: F32
        cents: int
        created: int = field(default_factory=lambda: int(time.time()))

        def __post_init__(self) -> None:
            self.cents += 10

    service = Service()
    prices = Table[str, Price](service, "prices")
    percent = ComputedIndex[int, str, Price](prices, "prices.percent", lambda _, price: [int(price.share * 100)])
    assert "default" not in describe(service._schema)
    with Cluster(service).transaction():
        prices.put("tea", Price(0.7, 0))
        assert [price.cents for _, price in percent.matching(69)] == [10]


def test_an_import_has_keys_and_timers_read() -> None:
    service = Service()
    Table[str, int](service, "names")

    @service.timer("retry")
    def retry(id: str, data: str) -> None: ...

    schema = service._schema
    assert convert(schema, "\0zraft:keys\0names", [b"a\0\0"]) == []
    with pytest.raises(InvalidValue):
        convert(schema, "\0zraft:keys\0names", [b"\xff\0\0"])

    data = schema.timers["retry"].data.encode("text")
    assert convert(schema, "\0zraft:timers\0retry", [data]) == []
    with pytest.raises(InvalidValue):
        convert(schema, "\0zraft:timers\0retry", [data[:-1]])
