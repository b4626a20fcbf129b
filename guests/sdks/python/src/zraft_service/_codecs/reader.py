"""Reads values from rows, in every form that a writer or an earlier version of the type can have given them."""

import re
import struct
from collections.abc import Callable
from functools import cache, reduce
from operator import or_
from typing import Any, TypeAlias, TypeVar

from .._types import model
from .._types.model import Scalar, Type
from . import check, tags
from .check import Mismatch

Read: TypeAlias = Callable[[bytes, int, list[str]], tuple[Any, int]]
"""Takes a row, a position in it and the row's names so far. Returns the value there, and where it ends."""

DAMAGE = (IndexError, ValueError, struct.error)
"""What a reader raises for bytes that are no value at all."""

T = TypeVar("T")

_CONSTANTS = {tags.UNIT: None, tags.FALSE: False, tags.TRUE: True}
_SCALAR_TAGS = {
    Scalar.UNIT: (tags.UNIT,),
    Scalar.BOOL: (tags.FALSE, tags.TRUE),
    Scalar.F32: (tags.F32,),
    Scalar.F64: (tags.F32, tags.F64),
    Scalar.CHAR: (tags.CHAR,),
}
_KINDS = {
    **dict.fromkeys((tags.UNIT, tags.NONE), "None"),
    **dict.fromkeys((tags.FALSE, tags.TRUE), "a bool"),
    **dict.fromkeys((*range(tags.U8, tags.S128 + 1), *range(tags.SMALL, 256)), "an int"),
    **dict.fromkeys((tags.F32, tags.F64), "a float"),
    **dict.fromkeys((tags.STRING, tags.NEW_NAME, tags.NAME), "a str"),
    **dict.fromkeys((tags.LIST, tags.PACKED), "a list"),
    tags.END: "no more items",
    tags.SOME: "an optional value",
    tags.CHAR: "a character",
    tags.BYTES: "bytes",
    tags.MAP: "a record or a dict",
}
_LAYOUTS = {
    tag: struct.Struct(f"<x{code}")
    for tag, code in {tags.U8: "B", tags.U16: "H", tags.U32: "I", tags.U64: "Q", tags.S64: "q"}.items()
}
_SMALL_NUMBERS = re.compile(b"[\x80-\xff]+")
_CLEAR_HIGH_BIT = bytes(byte % tags.SMALL for byte in range(256))


@cache
def reader(ty: Type) -> Read:
    """Returns a function that reads a value of this type, or raises `Mismatch` or one of `DAMAGE`."""
    match ty:
        case Scalar.STRING:
            return _string
        case Scalar.BYTES:
            return _bytes
        case Scalar():
            return _fixed(ty)
        case model.Integer():
            return _integer(ty)
        case model.Option():
            return _option(reader(ty.inner))
        case model.List():
            return _list(reader(ty.item), ty.container)
        case model.Tuple():
            return _tuple([reader(item) for item in ty.items])
        case model.Map():
            return _map(reader(ty.key), reader(ty.value))
        case model.Record():
            return _record(ty)
        case model.Enumeration():
            return _member(ty.members)
        case model.Flags():
            return _list(_member(ty.members), lambda flags: reduce(or_, flags, ty.cls(0)))
        case model.Variant():
            return _variant(ty)
        case model.Converted():
            return _converted(reader(ty.base), check.stored_decoder(ty))
        case model.Recursion():
            return lambda data, at, names: reader(ty.target)(data, at, names)


def _unexpected(expected: str, tag: int) -> Mismatch:
    return Mismatch(f"expected {expected}, found {_KINDS.get(tag, f'the unknown tag {tag}')}")


def _number(data: bytes, at: int) -> tuple[int, int]:
    tag = data[at]
    if tag >= tags.SMALL:
        return tag - tags.SMALL, at + 1
    if layout := _LAYOUTS.get(tag):
        return layout.unpack_from(data, at)[0], at + layout.size
    if tag not in (tags.U128, tags.S128):
        raise _unexpected("an int", tag)
    end = at + 1 + tags.WIDTHS[tag]
    return int.from_bytes(data[at + 1 : end], "little", signed=tag == tags.S128), end


def _with_length(data: bytes, at: int) -> tuple[bytes, int]:
    length, start = _number(data, at)
    end = start + length
    if not start <= end <= len(data):
        raise Mismatch("it ends early")
    return data[start:end], end


def _integer(ty: model.Integer) -> Read:
    check_integer, lowest, highest = check.checker(ty), ty.lowest, ty.highest

    def read(data: bytes, at: int, _names: list[str]) -> tuple[int, int]:
        if data[at] >= tags.SMALL:
            return data[at] - tags.SMALL, at + 1
        number, end = _number(data, at)
        return number if lowest <= number <= highest else check_integer(number), end

    return read


def _fixed(ty: Scalar) -> Read:
    expected = _SCALAR_TAGS[ty]

    def read(data: bytes, at: int, _names: list[str]) -> tuple[object, int]:
        tag = data[at]
        if tag not in expected:
            raise _unexpected(_KINDS[expected[0]], tag)
        if tag in _CONSTANTS:
            return _CONSTANTS[tag], at + 1
        end = at + 1 + tags.WIDTHS[tag]
        if tag == tags.CHAR:
            return data[at + 1 : end].decode("utf-32-le"), end
        return struct.unpack_from("<f" if tag == tags.F32 else "<d", data, at + 1)[0], end

    return read


def _string(data: bytes, at: int, names: list[str]) -> tuple[str, int]:
    """Also reads names."""
    tag = data[at]
    if tag == tags.NAME:
        position, end = _number(data, at + 1)
        return names[position], end
    if tag != tags.STRING and tag != tags.NEW_NAME:
        raise _unexpected("a str", tag)
    # Most strings have a length of one byte, which saves two calls.
    start = at + 2
    end = start + data[at + 1] - tags.SMALL
    if start <= end <= len(data):
        encoded = data[start:end]
    else:
        encoded, end = _with_length(data, at + 1)
    text = encoded.decode()
    if tag == tags.NEW_NAME:
        names.append(text)
    return text, end


def _bytes(data: bytes, at: int, names: list[str]) -> tuple[bytes, int]:
    if data[at] in (tags.BYTES, tags.PACKED):
        return _with_length(data, at + 1)
    if data[at] != tags.LIST:
        raise _unexpected("bytes", data[at])
    # Bytes that are mostly ASCII are not packed, and can be long. So each run of small numbers is read at once.
    numbers, at = bytearray(), at + 1
    while data[at] != tags.END:
        if run := _SMALL_NUMBERS.match(data, at):
            numbers += run[0].translate(_CLEAR_HIGH_BIT)
            at = run.end()
        else:
            number, at = reader(model.UINT8)(data, at, names)
            numbers.append(number)
    return bytes(numbers), at + 1


def _converted(read_base: Read, decode: check.Check) -> Read:
    def read(data: bytes, at: int, names: list[str]) -> tuple[object, int]:
        base, end = read_base(data, at, names)
        return decode(base), end

    return read


def _option(read_inner: Read) -> Read:
    def read(data: bytes, at: int, names: list[str]) -> tuple[object, int]:
        if data[at] == tags.NONE:
            return None, at + 1
        # Without the tag, the value was not optional when it was written.
        return read_inner(data, at + 1 if data[at] == tags.SOME else at, names)

    return read


def _items(reader_at: Callable[[int], Read], data: bytes, at: int, names: list[str]) -> tuple[list[Any], int]:
    items: list[Any] = []
    if data[at] not in (tags.LIST, tags.PACKED):
        raise _unexpected("a list", data[at])
    try:
        if data[at] == tags.PACKED:
            numbers, end = _with_length(data, at + 1)
            for number in numbers:
                items.append(reader_at(len(items))(bytes((tags.U8, number)), 0, names)[0])
            return items, end
        at += 1
        while data[at] != tags.END:
            item, at = reader_at(len(items))(data, at, names)
            items.append(item)
    except Mismatch as mismatch:
        mismatch.inside(len(items))
        raise
    return items, at + 1


def _list(read_item: Read, container: Callable[[list[Any]], object]) -> Read:
    def read(data: bytes, at: int, names: list[str]) -> tuple[Any, int]:
        items, end = _items(lambda _: read_item, data, at, names)
        return container(items), end

    return read


def _tuple(readers: list[Read]) -> Read:
    def reader_at(position: int) -> Read:
        return readers[position] if position < len(readers) else _skip

    def read(data: bytes, at: int, names: list[str]) -> tuple[object, int]:
        items, end = _items(reader_at, data, at, names)
        if len(items) != len(readers):
            raise Mismatch(f"expected a tuple of {len(readers)}, found {len(items)} items")
        return tuple(items), end

    return read


def _map(read_key: Read, read_value: Read) -> Read:
    def read(data: bytes, at: int, names: list[str]) -> tuple[object, int]:
        if data[at] != tags.MAP:
            raise _unexpected("a dict", data[at])
        entries, at = {}, at + 1
        while data[at] != tags.END:
            key, at = read_key(data, at, names)
            entries[key], at = read_value(data, at, names)
        return entries, at + 1

    return read


def _record(ty: model.Record) -> Read:
    cls, restore = ty.cls, ty.restorer()
    fields = {field.stored_name: (field.attribute, reader(field.type)) for field in ty.fields}

    def read(data: bytes, at: int, names: list[str]) -> tuple[object, int]:
        if data[at] != tags.MAP:
            raise _unexpected(cls.__name__, data[at])
        values, at = {}, at + 1
        while data[at] != tags.END:
            name, at = _string(data, at, names)
            if name not in fields:
                _, at = _skip(data, at, names)
                continue
            attribute, read_field = fields[name]
            try:
                values[attribute], at = read_field(data, at, names)
            except Mismatch as mismatch:
                mismatch.inside(attribute)
                raise
        if len(values) < len(fields):
            _add_defaults(ty, values)
        return restore(**values), at + 1

    return read


def _add_defaults(ty: model.Record, values: dict[str, object]) -> None:
    for field in ty.fields:
        if field.attribute not in values:
            if field.default is None:
                raise Mismatch(f"the field '{field.stored_name}' is missing")
            values[field.attribute] = field.default()


def _named(choices: dict[str, T], data: bytes, at: int, names: list[str]) -> tuple[T, int]:
    name, end = _string(data, at, names)
    if name not in choices:
        raise Mismatch(f"expected one of {', '.join(choices)}, found '{name}'")
    return choices[name], end


def _member(members: tuple[model.Member, ...]) -> Read:
    values = {member.stored_name: member.value for member in members}
    return lambda data, at, names: _named(values, data, at, names)


def _variant(ty: model.Variant) -> Read:
    cases = {case.stored_name: (case, reader(case.payload) if case.payload else None) for case in ty.cases}

    def read(data: bytes, at: int, names: list[str]) -> tuple[object, int]:
        has_payload = data[at] == tags.MAP
        (case, read_payload), at = _named(cases, data, at + has_payload, names)
        if has_payload != (read_payload is not None):
            raise Mismatch(f"the case '{case.stored_name}' is stored {'with' if has_payload else 'without'} a value")
        if read_payload is None:
            return case.cls(), at
        payload, at = read_payload(data, at, names)
        if data[at] != tags.END:
            raise _unexpected("a single case", data[at])
        return case.instance_with(payload), at + 1

    return read


def _skip(data: bytes, at: int, names: list[str]) -> tuple[None, int]:
    """Passes a value of any type, and learns its names."""
    tag = data[at]
    if tag == tags.END or tag not in _KINDS:
        raise _unexpected("a value", tag)
    if tag in (tags.STRING, tags.NEW_NAME, tags.NAME):
        return None, _string(data, at, names)[1]
    if tag in (tags.BYTES, tags.PACKED):
        return None, _with_length(data, at + 1)[1]
    if tag == tags.SOME:
        return _skip(data, at + 1, names)
    if tag in (tags.LIST, tags.MAP):
        at += 1
        while data[at] != tags.END:
            _, at = _skip(data, at, names)
    return None, at + 1 + tags.WIDTHS.get(tag, 0)
