"""Writes values as rows, with exactly the bytes that the Rust SDK writes."""

import struct
from collections.abc import Callable, Iterable
from functools import cache
from typing import Any, TypeAlias

from .._types import model
from .._types.model import Scalar, Type
from . import check, tags
from .check import Mismatch, check_string
from .keys import sorter

Names: TypeAlias = dict[bytes, int]
"""The positions of the names that a row has so far, by their encoding."""

Write: TypeAlias = Callable[[Any, bytearray, Names], None]

_BYTE_FORMS = tuple(bytes([tags.SMALL + byte] if byte < tags.SMALL else [tags.U8, byte]) for byte in range(256))
_pack_u16, _pack_u32, _pack_u64 = (struct.Struct(f"<B{code}").pack for code in "HIQ")
_BELOW_SMALL = bytes(range(tags.SMALL))
_SET_HIGH_BIT = bytes(byte | tags.SMALL for byte in range(256))


@cache
def writer(ty: Type) -> Write:
    """Returns a function that appends a value of this type to a row, or raises `Mismatch`."""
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
            return _option(writer(ty.inner))
        case model.List():
            return _list(ty)
        case model.Tuple():
            return _tuple(ty)
        case model.Map():
            return _map(ty)
        case model.Record():
            return _record(ty)
        case model.Enumeration():
            find = check.member_finder(ty, [new_name(member.stored_name) for member in ty.members])
            return lambda value, out, names: _name(find(value), out, names)
        case model.Flags():
            return _flags(ty)
        case model.Variant():
            return _variant(ty)
        case model.Converted():
            encode, write_base = check.converting(ty.encode), writer(ty.base)
            return lambda value, out, names: write_base(encode(value), out, names)
        case model.Recursion():
            return lambda value, out, names: writer(ty.target)(value, out, names)


def integer_bytes(number: int) -> bytes:
    """Returns the shortest form of an integer."""
    if number < 0:
        tag = tags.S64 if number >= -(1 << 63) else tags.S128
        return bytes([tag]) + number.to_bytes(tags.WIDTHS[tag], "little", signed=True)
    if number < 1 << 8:
        return _BYTE_FORMS[number]
    if number < 1 << 16:
        return _pack_u16(tags.U16, number)
    if number < 1 << 32:
        return _pack_u32(tags.U32, number)
    if number < 1 << 64:
        return _pack_u64(tags.U64, number)
    return bytes([tags.U128]) + number.to_bytes(tags.WIDTHS[tags.U128], "little")


def _integer(ty: model.Integer) -> Write:
    check_integer = check.checker(ty)
    return lambda value, out, _names: out.extend(integer_bytes(check_integer(value)))


def _fixed(ty: Scalar) -> Write:
    encoders: dict[Scalar, Callable[[Any], bytes]] = {
        Scalar.UNIT: lambda _: bytes([tags.UNIT]),
        Scalar.BOOL: lambda value: bytes([tags.TRUE if value else tags.FALSE]),
        Scalar.F32: lambda value: struct.pack("<Bf", tags.F32, value),
        Scalar.F64: lambda value: struct.pack("<Bd", tags.F64, value),
        Scalar.CHAR: lambda value: struct.pack("<BI", tags.CHAR, ord(value)),
    }
    encode, check_value = encoders[ty], check.checker(ty)
    return lambda value, out, _names: out.extend(encode(check_value(value)))


def _string(value: object, out: bytearray, _names: Names) -> None:
    data = check_string(value).encode()
    out.append(tags.STRING)
    out += integer_bytes(len(data))
    out += data


def _bytes(value: object, out: bytearray, _names: Names) -> None:
    _small_numbers(check.check_bytes(value), out)


def _small_numbers(numbers: bytes, out: bytearray) -> None:
    """Writes a list of integers below 256, packed only if that is shorter."""
    header = bytes([tags.PACKED]) + integer_bytes(len(numbers))
    # A list has a tag and an end, and a number from 128 on takes two bytes in it.
    large = numbers.translate(None, _BELOW_SMALL)
    if len(header) < 2 + len(large):
        out += header
        out += numbers
        return
    out.append(tags.LIST)
    start = 0
    for number in large:
        end = numbers.index(number, start)
        out += numbers[start:end].translate(_SET_HIGH_BIT)
        out += integer_bytes(number)
        start = end + 1
    out += numbers[start:].translate(_SET_HIGH_BIT)
    out.append(tags.END)


def _option(write_inner: Write) -> Write:
    def write(value: object, out: bytearray, names: Names) -> None:
        if value is None:
            out.append(tags.NONE)
        else:
            out.append(tags.SOME)
            write_inner(value, out, names)

    return write


def _items(items: Iterable[tuple[Write, object]], out: bytearray, names: Names) -> None:
    out.append(tags.LIST)
    for position, (write, item) in enumerate(items):
        try:
            write(item, out, names)
        except Mismatch as mismatch:
            mismatch.inside(position)
            raise
    out.append(tags.END)


def _repack(numbers: Iterable[int], out: bytearray, start: int) -> None:
    """Replaces the list of integers at `start` if they are all below 256."""
    try:
        packed = bytes(iter(numbers))
    except ValueError:
        return
    del out[start:]
    _small_numbers(packed, out)


def _list(ty: model.List) -> Write:
    write_item, has_integers = writer(ty.item), isinstance(ty.item, model.Integer)
    sort = sorter(ty.item) if ty.container in (set, frozenset) else None

    def write(value: object, out: bytearray, names: Names) -> None:
        items, start = check.check_items(ty, value), len(out)
        if sort:
            items = sort(items)
        _items([(write_item, item) for item in items], out, names)
        if has_integers:
            _repack(items, out, start)

    return write


def _tuple(ty: model.Tuple) -> Write:
    writers = [writer(item) for item in ty.items]
    has_integers = all(isinstance(item, model.Integer) for item in ty.items)

    def write(value: object, out: bytearray, names: Names) -> None:
        items, start = check.check_tuple(value, len(writers)), len(out)
        _items(zip(writers, items, strict=True), out, names)
        if has_integers:
            _repack(items, out, start)

    return write


def _map(ty: model.Map) -> Write:
    write_key, write_value, sort = writer(ty.key), writer(ty.value), sorter(ty.key)

    def write(value: object, out: bytearray, names: Names) -> None:
        entries = check.check_map(value)
        out.append(tags.MAP)
        for key in sort(entries):
            try:
                write_key(key, out, names)
                write_value(entries[key], out, names)
            except Mismatch as mismatch:
                mismatch.inside(str(key))
                raise
        out.append(tags.END)

    return write


def new_name(name: str) -> bytes:
    """Returns the form that a name has the first time in a row."""
    return bytes([tags.NEW_NAME]) + integer_bytes(len(name.encode())) + name.encode()


def _name(form: bytes, out: bytearray, names: Names) -> None:
    if form in names:
        out.append(tags.NAME)
        out += integer_bytes(names[form])
    else:
        names[form] = len(names)
        out += form


def _record(ty: model.Record) -> Write:
    cls = ty.cls
    fields = tuple((field.attribute, new_name(field.stored_name), writer(field.type)) for field in ty.fields)

    def write(value: object, out: bytearray, names: Names) -> None:
        if not isinstance(value, cls):
            raise Mismatch.expected(cls.__name__, value)
        out.append(tags.MAP)
        for attribute, name, write_field in fields:
            _name(name, out, names)
            try:
                write_field(getattr(value, attribute), out, names)
            except Mismatch as mismatch:
                mismatch.inside(attribute)
                raise
        out.append(tags.END)

    return write


def _flags(ty: model.Flags) -> Write:
    flags = [new_name(member.stored_name) for member in ty.members]

    def write(value: object, out: bytearray, names: Names) -> None:
        _items([(_name, flags[position]) for position in check.check_flags(ty, value)], out, names)

    return write


def _variant(ty: model.Variant) -> Write:
    cases = [(case, new_name(case.stored_name), writer(case.payload) if case.payload else None) for case in ty.cases]
    find = check.case_finder(ty, cases)

    def write(value: object, out: bytearray, names: Names) -> None:
        case, name, write_payload = find(value)
        if write_payload is None:
            _name(name, out, names)
            return
        out.append(tags.MAP)
        _name(name, out, names)
        try:
            write_payload(case.payload_of(value), out, names)
        except Mismatch as mismatch:
            mismatch.inside(case.cls.__name__)
            raise
        out.append(tags.END)

    return write
