"""Leaves the interpreter in the state from which calls are cheapest.

A call pays for its instructions, and for every page of memory that it writes, because a node copies those back
afterwards. A call that grows the memory loses its instance altogether.
"""

import gc
import random
from dataclasses import dataclass
from typing import cast

from .. import _host, context
from ..annotations import U64
from ..service import Service
from ..table import Table

_WARM_UP_ROUNDS = 64

_ALLOCATIONS_PER_COLLECTION = 100_000
"""Only a long call collects garbage. The rollback frees that of all others."""

_HEADROOM_BYTES = 4 << 20
"""What a call can allocate without growing the memory. A node keeps no instance that has written more."""

_FILLER_SIZES = (4096, 1024, 256, 64, 2)
_MAX_FILLERS = 200_000

_fillers: list[bytes | None] = []


@dataclass
class _Row:
    text: str
    number: int


class _Memory:
    """Enough of a host for `warm_up`."""

    def __init__(self) -> None:
        self._values: dict[bytes, bytes] = {}

    def get(self, key: bytes) -> bytes | None:
        return self._values.get(key)

    def put(self, key: bytes, value: bytes) -> None:
        self._values[key] = value

    def index(self) -> int:
        return len(self._values)


def warm_up() -> None:
    """Runs the SDK's common paths until the interpreter has specialised their bytecode, which all tables share.

    The author's functions are not run, because they could change the variables of their modules.
    """
    service = Service()
    numbers, rows = Table[str, int](service, "numbers"), Table[U64, _Row](service, "rows")
    with _host.using(cast(_host.Host, _Memory())):
        for number in range(_WARM_UP_ROUNDS):
            numbers.put("key", numbers.get("key", 0) + number**2)
            rows.put(context.index(), rows.get(context.index(), _Row("text", number)))
            random.seed()


def compact() -> None:
    """Makes the allocations of a call lie next to each other, in memory that already exists."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(_ALLOCATIONS_PER_COLLECTION)
    _fill_holes()
    bytearray(_HEADROOM_BYTES)


def _fill_holes() -> None:
    """Takes the free blocks that the import has left all over the heap. The allocator would prefer them."""
    _fillers.extend([None] * _MAX_FILLERS)
    count = 0
    for size in _FILLER_SIZES:
        top = id(bytes(_HEADROOM_BYTES))
        while count < _MAX_FILLERS:
            filler = _fillers[count] = bytes(size)
            count += 1
            if id(filler) >= top:
                break
