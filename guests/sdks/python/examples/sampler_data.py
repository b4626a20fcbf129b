"""The sampler's rows and keys of every type, with values at the edges of their encodings."""

import enum
import math
import sys
from dataclasses import dataclass, replace
from typing import Any, Literal

from zraft_service import F32, S8, S16, S32, S64, S128, U8, U16, U32, U64, U128, Char, Service, Table


class State(enum.Enum):
    OPEN = enum.auto()
    FULLY_SETTLED = enum.auto()


@dataclass
class Size:
    width_mm: U16
    height_mm: U16


@dataclass
class Part:
    part_name: str
    finish: Literal["matte", "high-gloss"]
    outer_size: Size


@dataclass
class SinglePoint:
    pass


@dataclass
class Circle:
    value: U32


@dataclass
class LineSegment:
    value: tuple[U8, U8]


@dataclass
class RoundedBox:
    width_mm: U16
    height_mm: U16


Shape = SinglePoint | Circle | LineSegment | RoundedBox


@dataclass
class Sample:
    is_set: bool
    unsigned: tuple[U8, U16, U32, U64, U128]
    signed: tuple[S8, S16, S32, S64, S128]
    wide_numbers: list[S128]
    singles: list[F32]
    doubles: list[float]
    letters: list[Char]
    texts: list[str]
    blobs: list[bytes]
    short_lists: list[list[U16]]
    nothing: None
    maybe_count: U32 | None
    by_name: dict[str, bool]
    by_number: dict[S32, str]
    parts: list[Part]
    shapes: list[Shape]


@dataclass
class Seat:
    row_number: S16
    is_aisle: bool


service = Service("test:sampler", claims=["team"])
SAMPLES = Table[str, Sample](service, "samples")
EVENTS = Table[U32, str](service, "events")
STRING_KEYS = Table[str, None](service, "keys.string")

KEYS: dict[str, tuple[Table[Any, None], list[Any]]] = {
    "u8": (Table[U8, None](service, "keys.u8"), [0, 127, 128, 255]),
    "u64": (Table[U64, None](service, "keys.u64"), [0, 255, 256, 2**53 + 1, 2**64 - 1]),
    "u128": (Table[U128, None](service, "keys.u128"), [0, 2**64, 2**128 - 1]),
    "s32": (Table[S32, None](service, "keys.s32"), [-(2**31), -1, 0, 1, 2**31 - 1]),
    "s64": (Table[S64, None](service, "keys.s64"), [-(2**63), -1, 0, 2**63 - 1]),
    "s128": (Table[S128, None](service, "keys.s128"), [-(2**127), -1, 0, 2**127 - 1]),
    "bool": (Table[bool, None](service, "keys.bool"), [False, True]),
    "char": (Table[Char, None](service, "keys.char"), ["\0", "a", "\uffff", "😀"]),
    "string": (STRING_KEYS, ["", "\0", "\0\0", "a", "a\0", "a\0b", "a\1", "ab", "é", "\uffff", "😀"]),
    "bytes": (Table[bytes, None](service, "keys.bytes"), [b"", b"\0", b"\0\0", b"\0\xff", b"\1", b"\xff", b"\xff\0"]),
    "unit": (Table[None, None](service, "keys.unit"), [None]),
    "option": (Table[U16 | None, None](service, "keys.option"), [None, 0, 256, 65_535]),
    "tuple": (
        Table[tuple[str, S8], None](service, "keys.tuple"),
        [("", 127), ("a", -128), ("a", -1), ("a", 0), ("a\0", -128)],
    ),
    "record": (Table[Seat, None](service, "keys.record"), [Seat(-300, True), Seat(1, False), Seat(1, True)]),
    "enum": (Table[State, None](service, "keys.enum"), list(State)),
}
"""A table for each type of key, and its sample keys in ascending order."""


def samples() -> dict[str, Sample]:
    zeros = (0, 0, 0, 0, 0)
    empty = Sample(False, zeros, zeros, [], [], [], [], [], [], [], None, None, {}, {}, [], [])
    return {
        "empty": empty,
        "integers": replace(
            empty,
            is_set=True,
            unsigned=(2**8 - 1, 2**16 - 1, 2**32 - 1, 2**64 - 1, 2**128 - 1),
            signed=(2**7 - 1, 2**15 - 1, 2**31 - 1, 2**63 - 1, 2**127 - 1),
            wide_numbers=[0, 127, 128, 255, 256, 65_535, 65_536, 2**32 - 1, 2**32, 2**64 - 1, 2**64],
            maybe_count=0,
        ),
        "negatives": replace(
            empty,
            signed=(-(2**7), -(2**15), -(2**31), -(2**63), -(2**127)),
            wide_numbers=[-1, -(2**53) - 1, -(2**63), -(2**63) - 1],
        ),
        "floats": replace(
            empty,
            singles=[0.0, -0.0, 1.0, -1.5, 16_777_216.0, math.inf],
            doubles=[0.0, -0.0, 1.0, 0.1, 5e-324, sys.float_info.max, math.inf, -math.inf],
        ),
        "strings": replace(
            empty,
            letters=["\0", "a", "é", "\uffff", "😀", "\U0010ffff"],
            texts=["", "a\0b", "grüße", "😀", "\ufeffa", "x" * 128],
        ),
        "packing": replace(
            empty,
            unsigned=(1, 2, 3, 4, 255),
            signed=(1, 2, 3, 128, -1),
            wide_numbers=[0, 200],
            blobs=[b"", b"\0\x7f", b"\x80", b"\0\xff", padded(127, 1), padded(128, 1), padded(128, 2)],
            short_lists=[[], [1, 127], [1, 128], [255, 255], [255, 256]],
        ),
        "long-packing": replace(empty, blobs=[padded(256, 2), padded(256, 3)]),
        "nested": replace(
            empty,
            by_name={"": True, "is_set": False, "\uffff": True, "😀": False},
            by_number={-1: "minus", 2: "two", 10: "ten", 200: "many"},
            parts=[
                Part("lid", "high-gloss", Size(200, 300)),
                Part("base", "matte", Size(1, 300)),
                Part("", "high-gloss", Size(0, 300)),
            ],
            shapes=[
                SinglePoint(),
                Circle(7),
                LineSegment((1, 2)),
                LineSegment((1, 200)),
                RoundedBox(3, 4),
                SinglePoint(),
            ],
        ),
    }


def padded(length: int, high: int) -> bytes:
    """Returns `length` bytes, of which the first `high` are 255 and the others 1."""
    return (b"\xff" * high).ljust(length, b"\1")
