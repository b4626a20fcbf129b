"""Encoders for the most common keys and rows, which take far less fuel than the general ones.

In a component, each call of a Python function costs about 1,000 units, and writes to a few pages that the rollback
must copy. So these make as few calls as they can. Each leaves any unusual or wrong value to the general encoder.
"""

import struct
from collections.abc import Callable
from typing import Any, TypeAlias

from .._types import model
from .._types.model import Scalar, Type
from . import tags
from .writer import integer_bytes, new_name

Encode: TypeAlias = Callable[[Any], bytes]

_UNSIGNED_FORMATS = {8: "B", 16: "H", 32: "I", 64: "Q"}


def key_encoder(ty: Type, prefix: bytes, general: Encode) -> Encode:
    """Has shortcuts for strings and unsigned integers."""
    if ty is Scalar.STRING:
        start = prefix.decode()

        def encode_string(key: Any) -> bytes:
            if type(key) is str and key.isascii() and "\0" not in key:
                return f"{start}{key}\0\0".encode()
            return general(key)

        return encode_string
    if isinstance(ty, model.Integer) and not ty.is_signed and ty.bits in _UNSIGNED_FORMATS:
        pack, highest = struct.Struct(f">{len(prefix)}s{_UNSIGNED_FORMATS[ty.bits]}").pack, ty.highest
        return lambda key: pack(prefix, key) if type(key) is int and 0 <= key <= highest else general(key)
    return general


def value_encoder(ty: Type, header: bytes, general: Encode) -> Encode:
    """Has shortcuts for integers, and for records of strings, integers and booleans."""
    if isinstance(ty, model.Integer):
        lowest, highest = ty.lowest, ty.highest
        return lambda it: header + integer_bytes(it) if type(it) is int and lowest <= it <= highest else general(it)
    if isinstance(ty, model.Record) and ty.fields and all(_is_plain(field.type) for field in ty.fields):
        return _record_encoder(ty, header, general)
    return general


def _is_plain(ty: Type) -> bool:
    return isinstance(ty, model.Integer) or ty in (Scalar.STRING, Scalar.BOOL)


def _record_encoder(ty: model.Record, header: bytes, general: Encode) -> Encode:
    """Generates a function, as `dataclass` does. Each name occurs once in such a row, so the names are constants."""
    template = _escaped(header + bytes([tags.MAP]))
    guards, arguments = ["type(row) is cls"], []
    for position, field in enumerate(ty.fields):
        guard, form, argument = _field_code(field, f"v{position}")
        template += _escaped(new_name(field.stored_name)) + form
        guards.append(guard)
        arguments.append(argument)
    template += bytes([tags.END])
    source = f"lambda row: {template!r} % ({', '.join(arguments)},) if {' and '.join(guards)} else general(row)"
    encode: Encode = eval(source, {"cls": ty.cls, "general": general, "integer": integer_bytes})
    return encode


def _field_code(field: model.Field, value: str) -> tuple[str, bytes, str]:
    """Returns the condition for the shortcut, the field's part of the template, and the arguments for that part."""
    ty, its_type = field.type, f"type({value} := row.{field.attribute})"
    if isinstance(ty, model.Integer):
        return f"{its_type} is int and {ty.lowest} <= {value} <= {ty.highest}", b"%b", f"integer({value})"
    if ty is Scalar.BOOL:
        return f"{its_type} is bool", b"%c", f"{tags.FALSE} + {value}"
    form = bytes([tags.STRING]) + b"%b%b"
    return f"{its_type} is str and {value}.isascii()", form, f"integer(len({value})), {value}.encode()"


def _escaped(constant: bytes) -> bytes:
    return constant.replace(b"%", b"%%")
