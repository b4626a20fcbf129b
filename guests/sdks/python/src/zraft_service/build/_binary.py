"""Reads and edits the sections of a component's binary."""

from collections.abc import Iterator

_PREAMBLE_BYTES = 8
_CUSTOM, _CORE_MODULE, _INSTANCES, _EXPORTS = 0, 1, 5, 11
_DATA = 11
"""A section of a core module."""

_SETUP_EXPORT = b"\x01\x00\x07exports\x05"
"""The start of a section with one export: the instance `exports`."""

_EMPTY_INSTANCE = b"\x01\x01\x00"

_AT_CONSTANT_ADDRESS = b"\x00\x41"
"""The start of an active data segment whose address is an `i32.const`."""


def without_setup(component: bytes) -> bytes:
    """Removes the function `init`, with which componentize-py has imported the service. Clients could call it.

    An export also takes a number among the instances, so an empty instance takes its place.
    """
    edited = bytearray(component[:_PREAMBLE_BYTES])
    for kind, content in _sections(memoryview(component)):
        is_setup = kind == _EXPORTS and bytes(content).startswith(_SETUP_EXPORT)
        edited += _section(_INSTANCES, _EMPTY_INSTANCE) if is_setup else _section(kind, bytes(content))
    return bytes(edited)


def custom_section(name: bytes, content: bytes) -> bytes:
    """Returns a section that can be appended to a component."""
    return _section(_CUSTOM, _with_length(name) + content)


def data_segments(component: bytearray) -> Iterator[tuple[int, memoryview]]:
    """Yields the parts of the initial memory, each with its address. Writing to them changes the component."""
    modules = (content for kind, content in _sections(memoryview(component)) if kind == _CORE_MODULE)
    for data in (content for module in modules for kind, content in _sections(module) if kind == _DATA):
        _, at = _read_number(data, 0)
        while data[at : at + len(_AT_CONSTANT_ADDRESS)] == _AT_CONSTANT_ADDRESS:
            address, at = _read_number(data, at + len(_AT_CONSTANT_ADDRESS))
            # The instruction `end` follows the address.
            length, at = _read_number(data, at + 1)
            yield address, data[at : at + length]
            at += length


def _sections(binary: memoryview) -> Iterator[tuple[int, memoryview]]:
    at = _PREAMBLE_BYTES
    while at < len(binary):
        length, start = _read_number(binary, at + 1)
        yield binary[at], binary[start : start + length]
        at = start + length


def _read_number(data: memoryview, at: int) -> tuple[int, int]:
    """Returns a natural number in WebAssembly's encoding, LEB128, and where it ends."""
    number = shift = 0
    while data[at] >= 0x80:
        number |= (data[at] & 0x7F) << shift
        at, shift = at + 1, shift + 7
    return number | data[at] << shift, at + 1


def _section(kind: int, content: bytes) -> bytes:
    return bytes([kind]) + _with_length(content)


def _with_length(data: bytes) -> bytes:
    length, encoded = len(data), bytearray()
    while length >= 0x80:
        encoded.append(length & 0x7F | 0x80)
        length >>= 7
    return bytes([*encoded, length]) + data
