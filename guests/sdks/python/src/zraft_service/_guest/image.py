"""Leaves the interpreter in the state from which calls are cheapest.

A call pays for its instructions, and for every page of memory that it writes, because a node copies those back
afterwards. A call that grows the memory loses its instance altogether.
"""

import gc
import random
from dataclasses import dataclass
from importlib import import_module
from types import CodeType

from .. import _host, context
from ..annotations import U64
from ..service import Service
from ..table import Table
from .node import Node

_WARM_UP_ROUNDS = 64

_ALLOCATIONS_PER_COLLECTION = 100_000
"""Only a long call collects garbage. The rollback frees that of all others."""

_HEADROOM_BYTES = 4 << 20
"""What a call can allocate without growing the memory. A node keeps no instance that has written more."""

_FILLER_SIZES = (4096, 1024, 256, 64, 2)
_MAX_FILLERS = 200_000

_pinned: dict[int, object] = {}
_fillers: list[bytes | None] = []


@dataclass
class _Row:
    text: str
    number: int


def warm_up(node: Node) -> None:
    """Runs the SDK's common paths until the interpreter has specialised their bytecode, which all tables share.

    The author's functions are not run, because they could change the variables of their modules.
    """
    values: dict[bytes, bytes] = {}

    def call_import(_number: int, arguments: list[bytes]) -> object:
        """There is no node yet. `next_id`, `get` and `put` differ in their numbers of arguments."""
        if len(arguments) == 2:
            values[arguments[0]] = arguments[1]
        return values.get(arguments[0]) if arguments else len(values)

    service, runtime = Service(), vars(import_module("componentize_py_runtime"))
    numbers, rows = Table[str, int](service, "numbers"), Table[U64, _Row](service, "rows")
    real, runtime["call_import"] = runtime["call_import"], call_import
    with _host.using(node):
        for number in range(_WARM_UP_ROUNDS):
            numbers.put("key", numbers.get("key", 0) + number**2)
            key = context.next_id()
            rows.insert(key, _Row("text", number))
            rows.get(key)
            random.seed()
    runtime["call_import"] = real


def pin_objects(path: str) -> None:
    """Keeps all objects alive, and writes their addresses to a file, so that the build can make them immortal."""
    gc.collect()
    found = gc.get_objects()
    while found:
        new = {id(it): it for it in found if id(it) not in _pinned and it is not _pinned}
        _pinned.update(new)
        # The collector does not look into code.
        found = [*gc.get_referents(*new.values()), *(it.co_consts for it in new.values() if type(it) is CodeType)]
    with open(path, "w", encoding="utf-8") as file:
        file.write(str(list(_pinned)))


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
