"""Represents `datetime`, `date`, `UUID` and `Decimal` by types that every SDK and client has.

The functions that encode and decode raise `ValueError` with what they have expected.
"""

# ruff: noqa: TRY004

import re
from contextlib import suppress
from dataclasses import dataclass, make_dataclass
from datetime import date, datetime, timezone
from decimal import Decimal
from functools import cache
from typing import Any
from uuid import UUID

from .._limits import MAX_DECIMAL_DIGITS
from ..errors import DeclarationError
from .model import Converted, Field, Integer, Record, Scalar

# The parsers of the standard library accept other forms in each version of Python.
_DATE = re.compile(r"\d{4}-\d\d-\d\d", re.ASCII)
_DATETIME = re.compile(
    rf"({_DATE.pattern})[Tt ]((?:[01]\d|2[0-3]):\d\d:\d\d)(?:\.(\d{{1,6}})0*)?(?:[Zz]|([+-]\d\d)(?::([0-5]\d))?)",
    re.ASCII,
)
_UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.ASCII | re.IGNORECASE)
_DECIMAL = re.compile(r"[+-]?(\d+(\.\d*)?|\.\d+)([eE][+-]?\d{1,4})?", re.ASCII)

_SCALED = Integer(128, is_signed=True)
_SCALED_DIGITS = 38
"""The decimal digits that always fit into `_SCALED`."""


@dataclass(frozen=True)
class Places:
    """Gives a decimal a fixed number of places, so that it can be a key: `Annotated[Decimal, Places(2)]`."""

    count: int

    def __post_init__(self) -> None:
        if type(self.count) is not int or not 0 <= self.count <= _SCALED_DIGITS:
            raise DeclarationError(f"a Decimal cannot have {self.count!r} places: use 0 to {_SCALED_DIGITS}")


def _encode_datetime(value: object) -> str:
    """In UTC and with all digits, so that equal times have equal strings, which sort as the times do."""
    if not isinstance(value, datetime) or value.utcoffset() is None:
        raise ValueError("a datetime with a time zone, such as datetime.now(timezone.utc)")
    try:
        in_utc = value.astimezone(timezone.utc)
    except OverflowError:
        raise ValueError("a datetime within the years 1 to 9999 in UTC") from None
    return in_utc.isoformat(timespec="microseconds").removesuffix("+00:00") + "Z"


def _decode_datetime(text: str) -> datetime:
    if parts := _DATETIME.fullmatch(text):
        day, time, fraction, hours, minutes = parts.groups("")
        with suppress(ValueError, OverflowError):
            parsed = datetime.fromisoformat(f"{day}T{time}.{fraction:0<6}{hours or '+00'}:{minutes or '00'}")
            return parsed.astimezone(timezone.utc)
    raise ValueError("a time with an offset and at most microseconds, such as '2026-03-01T09:30:00Z'")


def _encode_date(value: object) -> str:
    if not isinstance(value, date) or isinstance(value, datetime):
        raise ValueError("a date without a time")
    return value.isoformat()


def _decode_date(text: str) -> date:
    if _DATE.fullmatch(text):
        with suppress(ValueError):
            return date.fromisoformat(text)
    raise ValueError("a date such as '2026-03-01'")


def _encode_uuid(value: object) -> str:
    if not isinstance(value, UUID):
        raise ValueError("a UUID")
    return str(value)


def _decode_uuid(text: str) -> UUID:
    if not _UUID.fullmatch(text):
        raise ValueError("a UUID such as '123e4567-e89b-42d3-a456-426614174000'")
    return UUID(text)


def _checked_decimal(value: object) -> Decimal:
    """Takes an int too, because that is the sum of no decimals."""
    number = Decimal(value) if type(value) is int else value
    if not isinstance(number, Decimal) or not number.is_finite():
        raise ValueError("a finite Decimal")
    if number.adjusted() >= MAX_DECIMAL_DIGITS or int(number.as_tuple().exponent) < -MAX_DECIMAL_DIGITS:
        raise ValueError(f"a Decimal with at most {MAX_DECIMAL_DIGITS} digits on each side of the point")
    return number


def _encode_decimal(value: object) -> str:
    return format(_checked_decimal(value), "f")


def _decode_decimal(text: str) -> Decimal:
    if not _DECIMAL.fullmatch(text):
        raise ValueError("a decimal number such as '12.50'")
    return _checked_decimal(Decimal(text))


CLASSES: dict[type, Converted] = {
    datetime: Converted(Scalar.STRING, _encode_datetime, _decode_datetime),
    date: Converted(Scalar.STRING, _encode_date, _decode_date),
    UUID: Converted(Scalar.STRING, _encode_uuid, _decode_uuid),
    Decimal: Converted(Scalar.STRING, _encode_decimal, _decode_decimal, keeps_order=False),
}


@cache
def fixed_decimal(places: int) -> Converted:
    """Stores 12.50 as `{"times_1e2": 1250}`, and passes it as a string.

    A bare integer would change its meaning in silence if an upgrade changed the places. Nothing here does arithmetic on
    decimals, which would round to the precision of the current context.
    """
    name = f"times_1e{places}"
    scaled_class = make_dataclass("Scaled", [name])
    expected = f"a Decimal with at most {_SCALED_DIGITS - places} digits before the point and {places} after it"

    def encode(value: object) -> object:
        numerator, denominator = _checked_decimal(value).as_integer_ratio()
        scaled, remainder = divmod(numerator * 10**places, denominator)
        if abs(scaled) >= 10**_SCALED_DIGITS:
            raise ValueError(expected)
        if remainder:
            raise ValueError(f"{expected} (round it with `quantize`)")
        return scaled_class(scaled)

    def decode(stored: Any) -> Decimal:
        scaled = getattr(stored, name)
        if abs(scaled) >= 10**_SCALED_DIGITS:
            raise ValueError(expected)
        return Decimal(f"{scaled}e-{places}")

    as_text = Converted(
        Scalar.STRING,
        lambda value: format(decode(encode(value)), "f"),
        lambda text: decode(encode(_decode_decimal(text))),
    )
    return Converted(Record(scaled_class, (Field(name, name, _SCALED, None),)), encode, decode, for_clients=as_text)
