"""Encodes the headers and the body of an HTTP message."""

from collections.abc import Iterable, Mapping
from json import dumps
from string import ascii_letters, digits
from typing import TypeAlias, TypeVar, cast

from ._codecs.check import checked
from ._types.model import Scalar
from .errors import InvalidValue

V = TypeVar("V")

HeaderFields: TypeAlias = Mapping[str, str] | Iterable[tuple[str, str]]
FormFields: TypeAlias = Mapping[str, str | int] | Iterable[tuple[str, str | int]]

# `urllib.parse` could encode forms, but every component would then contain it.
_ESCAPES = {byte: f"%{byte:02X}" for byte in range(256) if chr(byte) not in f"{ascii_letters}{digits}-._~"}
_ESCAPES[ord(" ")] = "+"

_header_name = checked(Scalar.STRING, "the name of a header")
_header_value = checked(Scalar.STRING, "the value of a header")
_text = checked(Scalar.STRING, "`body`")
_form_text = checked(Scalar.STRING, "a field of `form`")


def content(
    headers: HeaderFields, body: str | bytes | None, json: object, form: FormFields | None
) -> tuple[list[tuple[str, str]], bytes]:
    """Returns the headers and the body. It adds the `Content-Type` of the body, unless the headers have one."""
    if sum(it is not None for it in (body, json, form)) > 1:
        raise InvalidValue("a message has one body: pass only one of `body`, `json` and `form`")
    fields = [(_header_name(name), _header_value(value)) for name, value in _pairs(headers, "`headers`")]

    if json is not None:
        content_type, data = "application/json", _json(json)
    elif form is not None:
        content_type, data = "application/x-www-form-urlencoded", _form(form)
    elif isinstance(body, str):
        content_type, data = "text/plain; charset=utf-8", _text(body).encode()
    elif isinstance(body, bytes | bytearray | memoryview):
        content_type, data = "application/octet-stream", bytes(body)
    elif body is None:
        return fields, b""
    else:
        raise InvalidValue(f"`body` takes a str or bytes: pass a {type(body).__name__} as `json` or `form`")

    if all(name.lower() != "content-type" for name, _ in fields):
        fields.append(("content-type", content_type))
    return fields, data


def _pairs(fields: Mapping[str, V] | Iterable[tuple[str, V]], what: str) -> list[tuple[str, V]]:
    pairs = list(fields.items() if isinstance(fields, Mapping) else fields)
    if not all(isinstance(pair, tuple) and len(pair) == 2 for pair in pairs):
        raise InvalidValue(f"{what} takes a dict, or a list of pairs of name and value")
    return pairs


def _json(value: object) -> bytes:
    try:
        return dumps(value, separators=(",", ":"), allow_nan=False).encode()
    except (TypeError, ValueError) as error:
        raise InvalidValue(f"`json` takes dicts, lists, strings, finite numbers, booleans and None: {error}") from None


def _form(fields: FormFields) -> bytes:
    return "&".join(f"{_escaped(name)}={_escaped(value)}" for name, value in _pairs(fields, "`form`")).encode()


def _escaped(value: str | int) -> str:
    """Refuses a bool, because providers differ in how they spell it."""
    text = str(value) if type(value) is int else _form_text(cast(str, value))
    return text.encode().decode("latin-1").translate(_ESCAPES)
