"""Edits the binary of a component, where componentize-py has no option."""

import struct
from collections.abc import Iterator

_PREAMBLE_BYTES = 8
_CUSTOM, _INSTANCES, _EXPORTS = 0, 5, 11

_SETUP_EXPORT = b"\x01\x00\x07exports\x05"
"""The start of a section with one export: the instance `exports`."""

_EMPTY_INSTANCE = b"\x01\x01\x00"

_STACK_TOP = 1 << 20
_STACK_LIMITS = struct.Struct("<III")
"""CPython's top, soft limit and hard limit of the stack in linear memory, which grows down."""

_STACK_MARGIN_BYTES = 8 << 10
_USABLE_STACK_BYTES = 256 << 10


def with_smaller_stack(component: bytes) -> bytes:
    """Makes recursion in C raise `RecursionError` before it overflows a node's native stack of 16 MiB.

    CPython measures only the stack in linear memory, of which a parser such as that of `json` needs very little.
    """

    def limits(soft: int) -> bytes:
        return _STACK_LIMITS.pack(_STACK_TOP, soft, soft - _STACK_MARGIN_BYTES)

    original = limits(2 * _STACK_MARGIN_BYTES)
    if component.count(original) != 1:
        return component
    return component.replace(original, limits(_STACK_TOP - _USABLE_STACK_BYTES))


def without_setup(component: bytes) -> bytes:
    """Removes the function `init`, with which componentize-py has imported the service. Clients could call it.

    An export also takes a number among the instances, so an empty instance takes its place.
    """
    sections = [
        (_INSTANCES, _EMPTY_INSTANCE) if kind == _EXPORTS and content.startswith(_SETUP_EXPORT) else (kind, content)
        for kind, content in _sections(component)
    ]
    return component[:_PREAMBLE_BYTES] + b"".join(bytes([kind]) + _with_length(content) for kind, content in sections)


def custom_section(name: bytes, content: bytes) -> bytes:
    """Returns a section that can be appended to a component."""
    return bytes([_CUSTOM]) + _with_length(_with_length(name) + content)


def _sections(component: bytes) -> Iterator[tuple[int, bytes]]:
    at = _PREAMBLE_BYTES
    while at < len(component):
        length, start = _read_length(component, at + 1)
        yield component[at], component[start : start + length]
        at = start + length


def _read_length(data: bytes, at: int) -> tuple[int, int]:
    """Returns a number in WebAssembly's encoding, LEB128, and where it ends."""
    length = shift = 0
    while data[at] >= 0x80:
        length |= (data[at] & 0x7F) << shift
        at, shift = at + 1, shift + 7
    return length | data[at] << shift, at + 1


def _with_length(data: bytes) -> bytes:
    length, encoded = len(data), bytearray()
    while length >= 0x80:
        encoded.append(length & 0x7F | 0x80)
        length >>= 7
    return bytes([*encoded, length]) + data
