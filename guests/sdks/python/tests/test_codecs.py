"""What the sampler's vectors do not cover: wrong values, older rows, and types that Rust lacks."""

from __future__ import annotations

import enum
import re
from dataclasses import dataclass, field
from typing import Literal, NewType
from uuid import uuid4

import pytest

from zraft_service import F32, U8, U16, U64, Char, InvalidValue, context, stored_as
from zraft_service._codecs import KeyCodec, ValueCodec
from zraft_service._description import describe_type
from zraft_service._types.resolve import resolve


@dataclass
class Line:
    text: str
    count: U8
    is_gift: bool = False


@dataclass
class Order:
    lines: list[Line]


@dataclass
class Tree:
    children: list[Tree]


class Rights(enum.Flag):
    READ = 1
    WRITE_ALL = 4


@stored_as(DONE="finished")
class Phase(enum.Enum):
    IN_PROGRESS = "p"
    DONE = "d"


@stored_as("Coins", amount="100%")
@dataclass
class Cash:
    amount: int


@dataclass
class Card:
    value: str


@dataclass
class Defaults:
    note: str | None = None
    tags: list[str] = field(default_factory=list)
    token: str = field(default_factory=lambda: uuid4().hex)
    created_ms: U64 = field(default_factory=context.now_ms)


def codec(annotation: object) -> ValueCodec:
    return ValueCodec(resolve(annotation), "it")


@pytest.mark.parametrize(
    ("annotation", "value", "encoded"),
    [
        (set[str], {"b", "a"}, b"\x12\x10\x81a\x10\x81b\0"),
        (
            dict[Phase, bool],
            {Phase.DONE: True, Phase.IN_PROGRESS: False},
            b"\x13\x14\x8aInProgress\4\x14\x88finished\5\0",
        ),
        (tuple[U8, ...], (1, 200), b"\x16\x82\1\xc8"),
        (bytes, b"a" * 200 + b"\xff\0", b"\x12" + b"\xe1" * 200 + b"\6\xff\x80\0"),
        (Rights, Rights.READ | Rights.WRITE_ALL, b"\x12\x14\x84Read\x14\x88WriteAll\0"),
        (Cash | Card, Cash(1), b"\x13\x14\x85Coins\x13\x14\x84100%\x81\0\0"),
        (Cash, Cash(-1), b"\x13\x14\x84100%\x0b" + b"\xff" * 8 + b"\0"),
        (Tree, Tree([Tree([])]), b"\x13\x14\x88children\x12\x13\x15\x80\x12\0\0\0\0"),
        (NewType("Id", int), 300, b"\7\x2c\1"),
    ],
)
def test_values_have_these_bytes(annotation: object, value: object, encoded: bytes) -> None:
    assert codec(annotation).encode(value) == encoded
    assert codec(annotation).decode(encoded) == value
    for end in range(len(encoded)):
        with pytest.raises(InvalidValue):
            codec(annotation).decode(encoded[:end])


@pytest.mark.parametrize("text", ["", "a", "a\0b", "%b", "é", "x" * 128, "x" * 70_000], ids=len)
@pytest.mark.parametrize("count", [0, 127, 128, 255])
def test_shortcuts_write_what_the_general_encoders_write(text: str, count: int) -> None:
    rows = ValueCodec(resolve(Line), "it", header=b"%")
    assert rows.encode(Line(text, count, count > 0)) == rows._encode(Line(text, count, count > 0))
    for annotation, key in [(str, text), (U8, count), (U64, count << 56)]:
        keys = KeyCodec(resolve(annotation), "it", "é\0".encode())
        assert keys.encode(key) == keys._encode(key)


@pytest.mark.parametrize(
    ("annotation", "value", "message"),
    [
        (Line, Line("tea", 256), "it, at count: expected an int from 0 to 255 (U8), got 256"),
        (Line, Line("tea", True), "it, at count: expected an int from 0 to 255 (U8), got True"),
        (
            Order,
            Order([Line("", 1), Line("\ud800", 1)]),
            "it, at lines[1].text: expected a str without lone surrogates",
        ),
        (Order, {"lines": []}, "it: expected Order, got {'lines': []}"),
        (int, "5", "(S64), got '5'"),
        (int, 2**63, "(S64), got 9223372036854775808"),
        (list[str], "abc", "expected a list, got 'abc'"),
        (tuple[int, int], (1,), "expected a tuple of 2"),
        (dict[str, int], {1: 1}, "expected a str, got 1"),
        (F32, 1e300, "within the range of F32"),
        (Char, "ab", "one character"),
        (Literal["a", "b"], "c", "expected one of 'a', 'b', got 'c'"),
        (Phase, "p", "expected a member of Phase"),
        (Cash | Card, None, "expected Cash | Card, got None"),
    ],
)
def test_a_wrong_value_is_named(annotation: object, value: object, message: str) -> None:
    with pytest.raises(InvalidValue, match=re.escape(message)):
        codec(annotation).encode(value)


def test_rows_of_earlier_types_are_read() -> None:
    removed_field = b"\x14\x84gone\x13\x14\x84text\x12\3\x0e" + bytes(8) + b"\0\0"
    assert codec(Line).decode(b"\x13" + removed_field + b"\x15\x81\x10\x81a\x10\x85count\x82\0") == Line("a", 2)
    assert codec(U64 | None).decode(codec(U8).encode(200)) == 200
    assert codec(float).decode(codec(F32).encode(1.5)) == 1.5
    assert codec(tuple[U16, int | None]).decode(b"\x16\x82\1\xc8") == (1, 200)
    assert codec(bytes).decode(b"\x11\x82\0\xff") == codec(bytes).decode(b"\x12\6\0\6\xff\0") == b"\0\xff"
    with pytest.raises(InvalidValue, match="the field 'count' is missing"):
        codec(Line).decode(b"\x13\x14\x84text\x10\x80\0")
    with pytest.raises(InvalidValue, match="U8"):
        codec(U8).decode(codec(U16).encode(256))


def test_only_constants_are_described_as_defaults() -> None:
    assert describe_type(resolve(Defaults)) == {
        "record": [
            {"name": "note", "type": {"option": "string"}},
            {"name": "tags", "type": {"list": "string"}, "default": "1200"},
            {"name": "token", "type": "string"},
            {"name": "created_ms", "type": "u64"},
        ]
    }


def test_a_recursion_is_described_as_any() -> None:
    assert describe_type(resolve(Tree)) == {"record": [{"name": "children", "type": {"list": "any"}}]}
