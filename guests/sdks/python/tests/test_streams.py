"""Streams of events, and the changes of tables."""

import json
from collections.abc import Callable
from dataclasses import dataclass

import pytest
import seats

from zraft_service import (
    ADMINS,
    ANYBODY,
    U32,
    USERS,
    ComputedIndex,
    DeclarationError,
    Error,
    InvalidValue,
    Service,
    Session,
    Stream,
    Table,
    Until,
    claim,
)
from zraft_service._description import describe
from zraft_service.testing import Aborted, Cluster, Deleted, Forbidden, ReadOnly, UpgradeRefused, Written


@dataclass
class Trade:
    symbol: str
    lots: U32


service = Service()
TRADES = Stream[Trade](service, "trades", readers=claim("role", "broker"))
TEXTS = Stream[str](service, "texts", readers=ANYBODY)
NOTES = Table[str, str](service, "notes", changes=USERS)
BY_LENGTH = ComputedIndex[int, str, str](NOTES, "notes.length", lambda _, note: [len(note)])
PLAIN = Table[str, str](service, "plain")


@service.command(USERS, raises=Error)
def trade(symbol: str, lots: U32) -> None:
    TRADES.emit(Trade(symbol, lots))
    NOTES.put(symbol, "traded")
    if lots == 0:
        raise Error("no lots")


@service.query(USERS)
def peek() -> None:
    TEXTS.emit("peeked")


def test_the_description_has_only_the_streams_that_are_declared() -> None:
    description = json.loads(describe(service._schema))
    record = {"record": [{"name": "symbol", "type": "string"}, {"name": "lots", "type": "u32"}]}
    assert description["streams"] == [
        {"name": "trades", "data": record, "readers": {"claim": {"name": "role", "values": ["broker"]}}},
        {"name": "texts", "data": "string", "readers": "anybody"},
    ]
    assert [table.get("changes", "absent") for table in description["tables"]] == ["users", "absent"]
    assert "streams" not in describe(seats.service._schema)


def test_a_call_that_fails_leaves_no_events_and_no_changes() -> None:
    cluster = Cluster(service)
    ann = cluster.user("ann", {"role": "broker"})
    ann.call(trade, "b", 1)
    with pytest.raises(Error):
        ann.call(trade, "c", 0)
    ann.call(trade, "a", 2)
    assert ann.events(TRADES) == [Trade("b", 1), Trade("a", 2)]
    assert ann.changes(NOTES) == [Written("b", "traded"), Written("a", "traded")]


def test_the_rules_of_readers_hold() -> None:
    cluster = Cluster(service)
    assert (cluster.admin().events(TRADES), cluster.anonymous().events(TEXTS)) == ([], [])
    with pytest.raises(Forbidden, match="may not read 'trades'"):
        cluster.user("ann", {"role": "clerk"}).events(TRADES)
    with pytest.raises(Forbidden, match="may not read 'notes'"):
        cluster.anonymous().changes(NOTES)
    with pytest.raises(ValueError, match="no table with `changes`"):
        cluster.admin().changes(PLAIN)
    with pytest.raises(ValueError, match="no stream of the cluster's service"):
        Cluster(seats.service).admin().events(TRADES)


def test_queries_and_migrations_cannot_emit() -> None:
    cluster = Cluster(service)
    with pytest.raises(ReadOnly):
        cluster.admin().call(peek)

    second = Service()
    texts = Stream[str](second, "texts", readers=ANYBODY)

    @second.migration
    def announce(_argument: bytes, _progress: bytes | None) -> None:
        texts.emit("upgraded")

    with pytest.raises(UpgradeRefused, match="a migration cannot emit"):
        cluster.upgrade(second)


def test_an_event_must_have_its_type() -> None:
    with pytest.raises(InvalidValue, match="the stream 'trades', at lots"), Cluster(service).transaction():
        TRADES.emit(Trade("a", -1))


def test_events_are_limited() -> None:
    cluster = Cluster(service)

    def emit(*sizes: int) -> None:
        with cluster.transaction():
            for size in sizes:
                # The tag and the length take six bytes.
                TEXTS.emit("a" * (size - 6))

    mib = 1 << 20
    with pytest.raises(Aborted, match="has 1048577 bytes"):
        emit(mib + 1)
    with pytest.raises(Aborted, match="emits more than 4 MiB"):
        emit(mib, mib, mib, mib - 63)
    emit(mib, mib, mib, mib - 64)
    assert len(cluster.admin().events(TEXTS)) == 4


def test_a_call_has_one_change_for_each_row_in_the_order_of_the_keys() -> None:
    cluster = Cluster(service)
    with cluster.transaction():
        NOTES.put("b", "first")
        NOTES.put("a", "first")
        NOTES.put("b", "second")
        NOTES.remove("missing")
        PLAIN.put("a", "unseen")
    with cluster.transaction():
        NOTES.clear()
    assert cluster.admin().changes(NOTES) == [Written("a", "first"), Written("b", "second"), Deleted("a"), Deleted("b")]


def test_the_end_of_a_lifetime_is_a_change() -> None:
    cluster = Cluster(service)
    until, session = Until(cluster.now_ms + 5), Session(cluster.open_session())
    with cluster.transaction():
        NOTES.put_for("a", "", session)
        NOTES.put_for("b", "", until)
    cluster.wait_ms(5)
    cluster.end_session(session.id)
    expected = [Written("a", "", session), Written("b", "", until), Deleted("b"), Deleted("a")]
    assert cluster.admin().changes(NOTES) == expected


def test_too_many_changes_at_once_restart_the_stream() -> None:
    cluster = Cluster(service)
    cluster.admin().call(trade, "before", 1)
    for keys, count in (("abcdefgh", 9), ("abcdefghi", 0)):
        with cluster.transaction():
            for key in keys:
                NOTES.put(key, "a" * 1_000_000)
        assert len(cluster.admin().changes(NOTES)) == count
    cluster.admin().call(trade, "after", 1)
    assert cluster.admin().changes(NOTES) == [Written("after", "traded")]


@pytest.mark.parametrize(("pieces", "count"), [(8, 9), (9, 0), (10, 0)])
def test_the_pieces_of_a_migration_count_together(pieces: int, count: int) -> None:
    second = Service()
    notes = Table[str, str](second, "notes", changes=ADMINS)

    @second.migration
    def migrate(_argument: bytes, progress: bytes | None) -> bytes | None:
        done = (progress or b"") + b"."
        notes.put(done.decode(), "a" * 1_000_000)
        return done if len(done) < pieces else None

    cluster = Cluster(service)
    cluster.admin().call(trade, "a", 1)
    cluster.upgrade(second)
    assert len(cluster.admin().changes(notes)) == count


@pytest.mark.parametrize("difference", [None, "version", "type"])
def test_a_migration_continues_the_changes_unless_the_table_differs(difference: str | None) -> None:
    second = Service()
    trades = Stream[Trade](second, "trades", readers=ADMINS)
    notes: Table[str, str] | Table[str, str | None]
    if difference == "version":
        notes = Table[str, str](second, "notes", version=2, convert=lambda old: old.read(str), changes=ADMINS)
    elif difference == "type":
        notes = Table[str, str | None](second, "notes", changes=ADMINS)
    else:
        notes = Table[str, str](second, "notes", changes=ADMINS)

    @second.migration
    def migrate(_argument: bytes, _progress: bytes | None) -> None:
        notes.put("b", "migrated")

    cluster = Cluster(service)
    cluster.admin().call(trade, "a", 1)
    cluster.upgrade(second)
    assert cluster.admin().events(trades) == [Trade("a", 1)]
    expected = [] if difference else [Written("a", "traded"), Written("b", "migrated")]
    assert cluster.admin().changes(notes) == expected  # type: ignore[misc]


@pytest.mark.parametrize(
    ("declare", "message"),
    [
        (lambda it: Stream(it, "s", readers=USERS), r"write `Stream\[Event\]"),
        (lambda it: Stream[int](it, "-s", readers=USERS), "cannot name a stream"),
        (lambda it: Stream[int](it, "s" * 65, readers=USERS), "cannot name a stream"),
        (lambda it: Stream[int](it, "s", readers="users"), "say who may read"),  # type: ignore[arg-type]
        (lambda it: Stream[int](it, "stream", readers=USERS), "two streams are named"),
        (lambda it: Stream[int](it, "table", readers=USERS), "a table has the same name"),
        (lambda it: Table[int, int](it, "stream"), "a stream has the same name"),
        (lambda it: Table[int, int](it, "my table", changes=USERS), "cannot name a stream"),
        (lambda it: Table[int, int](it, "t", changes=True), "write `changes=USERS`"),  # type: ignore[arg-type]
        (lambda it: Table[int, int](it, "t", former=True, changes=USERS), "a former table has no stream"),
        (lambda it: [Stream[int](it, f"s{n}", readers=USERS) for n in range(63)], "'s62'.*at most 64 streams"),
    ],
)
def test_a_wrong_declaration_is_refused(declare: Callable[[Service], object], message: str) -> None:
    declared = Service()
    Stream[int](declared, "stream", readers=USERS)
    Table[int, int](declared, "table", changes=USERS)
    with pytest.raises(DeclarationError, match=message):
        declare(declared)
