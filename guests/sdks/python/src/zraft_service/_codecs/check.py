"""Checks values against their types, and says where they differ."""

import collections.abc
import reprlib
import struct
from collections.abc import Callable, Iterable, Sequence
from typing import Any, TypeAlias, TypeVar

from .._types import model
from .._types.model import Integer, Scalar
from ..errors import InvalidValue

Check: TypeAlias = Callable[[Any], Any]
"""Returns the value, in its plain form if it has several, or raises `Mismatch`."""

T = TypeVar("T")

_FLOAT32 = struct.Struct("<f")

_WHOLE_VALUES = reprlib.Repr()
_WHOLE_VALUES.maxstring = _WHOLE_VALUES.maxother = 100


class Mismatch(Exception):
    """A value does not have its type. The path grows while the exception leaves the values around it."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self._path = ""

    @classmethod
    def expected(cls, expected: str, value: object) -> "Mismatch":
        return cls(f"expected {expected}, got {reprlib.repr(value)}")

    def inside(self, part: str | int) -> None:
        """Records that the value is this field, or the item at this position."""
        self._path = (f".{part}" if isinstance(part, str) else f"[{part}]") + self._path

    def of(self, what: str) -> InvalidValue:
        place = f", at {self._path.removeprefix('.')}" if self._path else ""
        return InvalidValue(f"{what}{place}: {self}")


def checker(ty: Scalar | Integer) -> Check:
    """Returns the check of a type without parts."""
    if isinstance(ty, Scalar):
        return _SCALARS[ty]
    lowest, highest = ty.lowest, ty.highest

    def check(value: Any) -> int:
        if isinstance(value, int) and type(value) is not bool and lowest <= value <= highest:
            return value
        raise Mismatch.expected(f"an int from {lowest} to {highest} ({ty.name.upper()})", value)

    return check


def checked(ty: Scalar | Integer, what: str) -> Callable[[T], T]:
    """Like `checker`, for a value that stands alone."""
    check: Callable[[T], T] = checker(ty)

    def check_alone(value: T) -> T:
        try:
            return check(value)
        except Mismatch as mismatch:
            raise mismatch.of(what) from None

    return check_alone


def converting(convert: Callable[[Any], Any]) -> Check:
    """Returns a function of `model.Converted` as one that raises `Mismatch`."""

    def check(value: object) -> object:
        try:
            return convert(value)
        except ValueError as error:
            raise Mismatch(f"expected {error}, got {_WHOLE_VALUES.repr(value)}") from None

    return check


def stored_decoder(ty: model.Converted) -> Check:
    """Accepts only our own spelling. An import stores a string as it is, and an index would misplace any other."""
    decode = converting(ty.decode)

    def decode_exactly(text: str) -> object:
        value = decode(text)
        if (spelling := ty.encode(value)) != text:
            raise Mismatch(f"write {text!r} as {spelling!r}")
        return value

    return decode_exactly if ty.keeps_order and ty.base is Scalar.STRING else decode


def _unit(value: object) -> None:
    if value is not None:
        raise Mismatch.expected("None", value)


def _bool(value: object) -> bool:
    if isinstance(value, bool):
        return value
    raise Mismatch.expected("a bool", value)


def _f64(value: object) -> float:
    if not isinstance(value, float | int) or isinstance(value, bool):
        raise Mismatch.expected("a float", value)
    try:
        return float(value)
    except OverflowError:
        raise Mismatch.expected("a float", value) from None


def _f32(value: object) -> float:
    try:
        return float(_FLOAT32.unpack(_FLOAT32.pack(_f64(value)))[0])
    except OverflowError:
        raise Mismatch.expected("a float within the range of F32", value) from None


def check_string(value: object) -> str:
    """Checks that a value is a string that UTF-8 can encode."""
    if not isinstance(value, str):
        raise Mismatch.expected("a str", value)
    if not value.isascii():
        try:
            value.encode()
        except UnicodeEncodeError:
            raise Mismatch.expected("a str without lone surrogates", value) from None
    return value


def _char(value: object) -> str:
    text = check_string(value)
    if len(text) != 1:
        raise Mismatch.expected("one character", value)
    return text


def check_bytes(value: object) -> bytes:
    """Checks that a value is like bytes, and returns it as bytes."""
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    raise Mismatch.expected("bytes", value)


_SCALARS: dict[Scalar, Check] = {
    Scalar.UNIT: _unit,
    Scalar.BOOL: _bool,
    Scalar.F32: _f32,
    Scalar.F64: _f64,
    Scalar.CHAR: _char,
    Scalar.STRING: check_string,
    Scalar.BYTES: check_bytes,
}


def check_items(ty: model.List, value: object) -> Iterable[Any]:
    """Checks the container of a list, but not its items."""
    is_set = ty.container in (set, frozenset)
    if isinstance(value, collections.abc.Set if is_set else (list, tuple, Sequence)) and not isinstance(value, str):
        return value
    raise Mismatch.expected(f"a {ty.container.__name__}", value)


def check_tuple(value: object, length: int) -> tuple[Any, ...]:
    """Checks the length of a tuple, but not its items."""
    if isinstance(value, tuple) and len(value) == length:
        return value
    raise Mismatch.expected(f"a tuple of {length}", value)


def check_map(value: object) -> collections.abc.Mapping[Any, Any]:
    """Checks the container of a map, but not its entries."""
    if isinstance(value, dict | collections.abc.Mapping):
        return value
    raise Mismatch.expected("a dict", value)


def member_finder(ty: model.Enumeration, results: Iterable[T]) -> Callable[[Any], T]:
    """Returns a function that checks a member of an enumeration, and returns the result at its position."""
    found = {member.value: result for member, result in zip(ty.members, results, strict=True)}
    cls = ty.source if isinstance(ty.source, type) else str
    expected = f"one of {', '.join(map(repr, found))}" if cls is str else f"a member of {cls.__name__}"

    def find(value: Any) -> T:
        if isinstance(value, cls) and value in found:
            return found[value]
        raise Mismatch.expected(expected, value)

    return find


def case_finder(ty: model.Variant, results: Iterable[T]) -> Callable[[Any], T]:
    """Returns a function that checks the class of a variant's value, and returns the result at its position."""
    found = {case.cls: result for case, result in zip(ty.cases, results, strict=True)}

    def find(value: Any) -> T:
        if type(value) in found:
            return found[type(value)]
        raise Mismatch.expected(" | ".join(cls.__name__ for cls in found), value)

    return find


def check_flags(ty: model.Flags, value: object) -> list[int]:
    """Returns the positions of the flags that are set."""
    if not isinstance(value, ty.cls):
        raise Mismatch.expected(ty.cls.__name__, value)
    return [position for position, member in enumerate(ty.members) if member.value in value]
