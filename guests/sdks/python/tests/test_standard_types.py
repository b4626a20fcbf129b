"""`datetime`, `date`, `Decimal` and `UUID` in rows and keys."""

import decimal
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from typing import Annotated, Any
from uuid import UUID

import pytest

from zraft_service import USERS, Duplicate, Index, InvalidValue, OldRow, Places, Service, Table
from zraft_service._codecs import KeyCodec, ValueCodec
from zraft_service._description import describe_type
from zraft_service._types.resolve import resolve
from zraft_service._types.standard import CLASSES
from zraft_service.testing import Cluster

Money = Annotated[Decimal, Places(2)]

EAST = timezone(timedelta(hours=5, minutes=30))
NOON = datetime(2026, 3, 1, 12, tzinfo=timezone.utc)
ID = "123e4567-e89b-42d3-a456-426614174000"


def rows(annotation: object) -> ValueCodec:
    return ValueCodec(resolve(annotation), "it")


def keys(annotation: object) -> KeyCodec:
    return KeyCodec(resolve(annotation), "it", b"")


@pytest.mark.parametrize(
    ("annotation", "value", "text"),
    [
        (datetime, NOON.astimezone(EAST), "2026-03-01T12:00:00.000000Z"),
        (datetime, datetime.min.replace(tzinfo=timezone.utc), "0001-01-01T00:00:00.000000Z"),
        (date, date(987, 3, 1), "0987-03-01"),
        (UUID, UUID(ID), ID),
        (Decimal, Decimal("-1.50"), "-1.50"),
        (Decimal, Decimal("1E-9"), "0.000000001"),
        (Decimal, 0, "0"),
    ],
)
def test_other_languages_see_a_string(annotation: object, value: object, text: str) -> None:
    assert describe_type(resolve(annotation)) == "string"
    assert rows(annotation).encode(value) == rows(str).encode(text)
    assert rows(annotation).decode(rows(str).encode(text)) == value


@pytest.mark.parametrize(
    "text", ["2026-03-01T12:00:00Z", "2026-03-01t17:30:00.000000000+05:30", "2026-03-01 11:00:00-01"]
)
def test_a_client_can_spell_a_time_in_many_ways_but_the_store_in_one(text: str) -> None:
    assert repr(CLASSES[datetime].decode(text)) == repr(NOON)
    with pytest.raises(InvalidValue, match=r"write .* as '2026-03-01T12:00:00.000000Z'"):
        rows(datetime).decode(rows(str).encode(text))
    with pytest.raises(InvalidValue, match=r"write .* as '2026-03-01T12:00:00.000000Z'"):
        keys(datetime).decode(keys(str).encode(text), 0)


@pytest.mark.parametrize(
    ("annotation", "values"),
    [
        (datetime, [NOON.replace(year=999), NOON.replace(hour=13, tzinfo=EAST), NOON, NOON.replace(microsecond=1)]),
        (date, [date.min, date(999, 12, 31), date(2026, 2, 1), date.max]),
        (UUID, [UUID(int=number) for number in (9, 10, 16, 1 << 127)]),
        (Money, [Decimal(text) for text in ("-10", "-9.99", "-0.01", "0", "0.1", "9", "10", "9" * 36 + ".99")]),
    ],
)
def test_keys_sort_as_their_values(annotation: object, values: list[Any]) -> None:
    codec = keys(annotation)
    with decimal.localcontext(decimal.Context(prec=2)):
        assert [codec.decode(key, 0) for key in sorted(map(codec.encode, reversed(values)))] == values


@pytest.mark.parametrize(
    ("annotation", "value", "message"),
    [
        (datetime, datetime(2026, 3, 1), "with a time zone"),
        (datetime, datetime.min.replace(tzinfo=EAST), "years 1 to 9999"),
        (date, NOON, "without a time"),
        (UUID, ID, "expected a UUID"),
        (Decimal, Decimal("NaN"), "finite"),
        (Decimal, 0.1, "finite Decimal, got 0.1"),
        (Decimal, Decimal("1e1000"), "at most 1000 digits"),
        (set[Decimal], {Decimal("Infinity")}, "finite"),
        (Money, Decimal("0.125"), "quantize"),
        (Money, Decimal("1e36"), "36 digits before the point"),
    ],
)
def test_what_cannot_be_exact_is_refused(annotation: object, value: object, message: str) -> None:
    with pytest.raises(InvalidValue, match=message):
        rows(annotation).encode(value)


@pytest.mark.parametrize(
    ("annotation", "texts"),
    [
        (datetime, ["2026-03-01T12:00:00", "2026-02-30T12:00:00Z", "2026-03-01T12:00:00.0000001Z", "2026-03-01"]),
        (date, ["20260301", "2026-13-01", ""]),
        (UUID, [ID[1:], ID.replace("-", "")]),
        (Decimal, ["NaN", "1,5", "1_000", " 1", "٣", "1e9999"]),
    ],
)
def test_an_import_of_other_strings_is_refused(annotation: object, texts: list[str]) -> None:
    for text in texts:
        with pytest.raises(InvalidValue, match=f"cannot be read: expected .*, got '{text}'"):
            rows(annotation).decode(rows(str).encode(text))


def test_other_places_do_not_read_a_row_as_another_amount() -> None:
    stored = rows(Money).encode(Decimal("12.5"))
    assert str(rows(Money).decode(stored)) == "12.50"
    with pytest.raises(InvalidValue, match="'times_1e3' is missing"):
        rows(Annotated[Decimal, Places(3)]).decode(stored)


def test_equal_values_are_duplicates() -> None:
    service = Service()
    bids = Table[int, tuple[datetime, Money]](service, "bids")
    Index[tuple[datetime, Money], int, tuple[datetime, Money]](bids, "exact", on="$row", unique=True)
    with Cluster(service).transaction():
        bids.put(1, (NOON, Decimal("1.5")))
        assert bids.try_put(2, (NOON.astimezone(EAST), Decimal("1.500"))) == Duplicate("exact", 1)


def test_a_call_can_name_datetime_as_a_type() -> None:
    service = Service()

    @service.query(USERS)
    def read(stored: bytes) -> datetime:
        return OldRow("times", b"\1" + stored).read(datetime)

    assert Cluster(service).user("ann").call(read, rows(datetime).encode(NOON)) == NOON
