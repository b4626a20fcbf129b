"""Writes and reads keys, whose bytes sort as their values do."""

from collections.abc import Callable, Iterable, Sequence
from functools import cache, reduce
from typing import Any, TypeAlias

from .._limits import MAX_KEY_CASES
from .._types import model
from .._types.model import Scalar, Type
from ..errors import DeclarationError
from . import check
from .check import Mismatch, check_bytes, check_string

WriteKey: TypeAlias = Callable[[Any], bytes]

ReadKey: TypeAlias = Callable[[bytes, int], tuple[Any, int]]
"""Takes bytes and a position in them. Returns the key there, and where it ends."""

FindEnd: TypeAlias = Callable[[bytes, int], int]

_TERMINATOR = b"\0\0"
_ESCAPED_ZERO = b"\0\xff"


@cache
def key_writer(ty: Type) -> WriteKey:
    """Returns a function that encodes a key of this type, or raises `Mismatch`."""
    match ty:
        case Scalar.STRING:
            return lambda key: check_string(key).encode().replace(b"\0", _ESCAPED_ZERO) + _TERMINATOR
        case Scalar.BYTES:
            return lambda key: check_bytes(key).replace(b"\0", _ESCAPED_ZERO) + _TERMINATOR
        case Scalar.UNIT:
            return lambda key: check.checker(Scalar.UNIT)(key) or b""
        case Scalar.BOOL:
            return lambda key: bytes([check.checker(Scalar.BOOL)(key)])
        case Scalar.CHAR:
            return lambda key: ord(check.checker(Scalar.CHAR)(key)).to_bytes(4, "big")
        case model.Integer():
            check_integer, lowest, size = check.checker(ty), ty.lowest, ty.bits // 8
            return lambda key: int.to_bytes(check_integer(key) - lowest, size, "big")
        case model.Option():
            write_inner = key_writer(ty.inner)
            return lambda key: b"\0" if key is None else b"\1" + write_inner(key)
        case model.Tuple():
            parts = list(enumerate(map(key_writer, ty.items)))
            return lambda key: _join(parts, check.check_tuple(key, len(parts)))
        case model.Record():
            return _record_writer(ty)
        case model.Enumeration() if len(ty.members) <= MAX_KEY_CASES:
            return check.member_finder(ty, [bytes([position]) for position in range(len(ty.members))])
        case model.Converted(keeps_order=False):
            raise DeclarationError(
                "a plain Decimal cannot be a key, because it is stored as a string, and '10' sorts before '9': give it "
                "fixed places, as in `Annotated[Decimal, Places(2)]`"
            )
        case model.Converted():
            encode, write_base = check.converting(ty.encode), key_writer(ty.base)
            return lambda key: write_base(encode(key))
    raise DeclarationError(
        "a key cannot have this type: use int, bool, str, bytes, datetime, date, UUID, a Decimal with Places, an Enum, "
        "a Literal, or tuples, dataclasses and optional values of these"
    )


def _record_writer(ty: model.Record) -> WriteKey:
    parts = [(field.attribute, key_writer(field.type)) for field in ty.fields]

    def write(key: object) -> bytes:
        if not isinstance(key, ty.cls):
            raise Mismatch.expected(ty.cls.__name__, key)
        return _join(parts, [getattr(key, attribute) for attribute, _ in parts])

    return write


def _join(parts: Sequence[tuple[str | int, WriteKey]], values: Sequence[object]) -> bytes:
    encoded = b""
    for (part, write), value in zip(parts, values, strict=True):
        try:
            encoded += write(value)
        except Mismatch as mismatch:
            mismatch.inside(part)
            raise
    return encoded


def encode_prefix(ty: Type, values: Sequence[object]) -> bytes:
    """Encodes the first parts of a tuple, or the start of a string or of bytes."""
    if (ty is Scalar.STRING or ty is Scalar.BYTES) and len(values) == 1:
        return key_writer(ty)(values[0]).removesuffix(_TERMINATOR)
    types = ty.items if isinstance(ty, model.Tuple) else ()
    if not 0 < len(values) <= len(types):
        raise Mismatch.expected("the first parts of a key that is a tuple, or the start of a str or of bytes", values)
    return _join(list(enumerate(map(key_writer, types[: len(values)]))), values)


def sorter(ty: Type) -> Callable[[Iterable[Any]], list[Any]]:
    """Returns a function that orders the items of a set or the keys of a dict, as Rust's B-trees do."""
    if isinstance(ty, model.Converted) and not ty.keeps_order:
        encode = check.converting(ty.encode)
        return lambda items: sorted(items, key=lambda item: ty.decode(encode(item)))
    try:
        write = key_writer(ty)
    except DeclarationError:
        return list
    return lambda items: sorted(items, key=write)


def key_reader(ty: Type) -> ReadKey:
    """Returns a function that decodes a key of a type that `key_writer` accepts."""
    match ty:
        case Scalar.STRING:
            return _read_string
        case Scalar.BYTES:
            return _read_bytes
        case Scalar.UNIT:
            return lambda _data, at: (None, at)
        case Scalar.BOOL:
            return lambda data, at: ((False, True)[data[at]], at + 1)
        case Scalar.CHAR:
            return lambda data, at: (data[at : at + 4].decode("utf-32-be"), at + 4)
        case model.Integer():
            # Binding the method once saves fuel in each call.
            lowest, size, from_bytes = ty.lowest, ty.bits // 8, int.from_bytes
            return lambda data, at: (from_bytes(data[at : at + size], "big") + lowest, at + size)
        case model.Option():
            read_inner = key_reader(ty.inner)
            return lambda data, at: read_inner(data, at + 1) if data[at] else (None, at + 1)
        case model.Tuple():
            return _parts_reader(ty.items)
        case model.Record():
            attributes, restore = [field.attribute for field in ty.fields], ty.restorer()
            read_parts = _parts_reader([field.type for field in ty.fields])
            return _then(read_parts, lambda parts: restore(**dict(zip(attributes, parts, strict=True))))
        case model.Enumeration():
            return lambda data, at: (ty.members[data[at]].value, at + 1)
        case model.Converted():
            return _then(key_reader(ty.base), check.stored_decoder(ty))
    raise AssertionError(f"{ty} is no type of keys")


def end_finder(ty: Type) -> FindEnd:
    """Returns a function that finds the end of the key at a position, with less fuel than reading it takes."""
    match ty:
        case Scalar.STRING | Scalar.BYTES:
            terminator_size = len(_TERMINATOR)
            return lambda data, at: data.index(_TERMINATOR, at) + terminator_size
        case model.Integer():
            size = ty.bits // 8
            return lambda _data, at: at + size
        case model.Option():
            end_of_inner = end_finder(ty.inner)
            return lambda data, at: end_of_inner(data, at + 1) if data[at] else at + 1
        case model.Tuple(items=(_, *_)):
            return reduce(_in_sequence, map(end_finder, ty.items))
        case model.Converted():
            return end_finder(ty.base)
    read = key_reader(ty)
    return lambda data, at: read(data, at)[1]


def _in_sequence(first: FindEnd, second: FindEnd) -> FindEnd:
    return lambda data, at: second(data, first(data, at))


def _read_bytes(data: bytes, at: int) -> tuple[bytes, int]:
    end = data.index(_TERMINATOR, at)
    return data[at:end].replace(_ESCAPED_ZERO, b"\0"), end + len(_TERMINATOR)


def _read_string(data: bytes, at: int) -> tuple[str, int]:
    end = data.index(_TERMINATOR, at)
    return data[at:end].replace(_ESCAPED_ZERO, b"\0").decode(), end + len(_TERMINATOR)


def _parts_reader(types: Sequence[Type]) -> ReadKey:
    readers = [key_reader(ty) for ty in types]

    def read(data: bytes, at: int) -> tuple[object, int]:
        parts = []
        for read_part in readers:
            part, at = read_part(data, at)
            parts.append(part)
        return tuple(parts), at

    return read


def _then(read: ReadKey, convert: Callable[[Any], object]) -> ReadKey:
    def read_and_convert(data: bytes, at: int) -> tuple[object, int]:
        value, end = read(data, at)
        return convert(value), end

    return read_and_convert
