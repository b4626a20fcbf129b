"""Changes two things in the saved memory of the interpreter, for which CPython has only functions in C.

Both depend on the layout of CPython 3.14 for 32 bits, which the pinned version of componentize-py contains. Where the
memory does not look as expected, it is left alone: the service is then slower, or names deep recursion less well.
"""

import struct
from bisect import bisect_right
from collections.abc import Iterable

from ._binary import data_segments

_REFERENCE_COUNT = struct.Struct("<I")
"""The first field of every object."""

_IMMORTAL = 5 << 28
_MAX_PLAUSIBLE_REFERENCES = 1 << 20

_STACK_LIMITS = struct.Struct("<III")
"""The top, the soft limit and the hard limit of the stack in linear memory, which grows down."""

_STACK_TOP = 1 << 20
_STACK_MARGIN_BYTES = 8 << 10
_USABLE_STACK_BYTES = 256 << 10


def make_immortal(component: bytearray, addresses: Iterable[int]) -> None:
    """Stops the counting of references to these objects (PEP 683).

    Otherwise a call writes to the page of every function and constant that it uses, and the rollback must copy it.
    """
    segments = sorted(data_segments(component), key=lambda segment: segment[0])
    starts = [start for start, _ in segments]
    for address in addresses:
        start, data = segments[bisect_right(starts, address) - 1]
        offset = address - start
        is_saved = 0 <= offset <= len(data) - _REFERENCE_COUNT.size
        if is_saved and 0 < _REFERENCE_COUNT.unpack_from(data, offset)[0] < _MAX_PLAUSIBLE_REFERENCES:
            _REFERENCE_COUNT.pack_into(data, offset, _IMMORTAL)


def limit_stack(component: bytearray) -> None:
    """Makes recursion in C raise `RecursionError` before it overflows a node's native stack of 16 MiB.

    CPython measures only the stack in linear memory, of which a parser such as that of `json` needs very little.
    """

    def limits(soft: int) -> bytes:
        return _STACK_LIMITS.pack(_STACK_TOP, soft, soft - _STACK_MARGIN_BYTES)

    original = limits(2 * _STACK_MARGIN_BYTES)
    if component.count(original) == 1:
        at = component.index(original)
        component[at : at + len(original)] = limits(_STACK_TOP - _USABLE_STACK_BYTES)
