"""Keeps a loop over a scan right while its own call writes.

The host returns a scan in pages, each from the state at that time. So a loop would meet the rows again that it has
moved ahead, and would see stale rows within a page. Instead, each write first reports its key to the unfinished
iterations, which note whether the row has stayed in its place so far.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import TypeAlias, TypeVar

from . import _host
from ._host import Range
from ._source import Source

T = TypeVar("T")

ReadItem: TypeAlias = Callable[[bytes, bytes], tuple[T, int] | None]
"""Returns the item for a key and a value, with its stored size, or None to skip them."""

unfinished: list["Iteration"] = []
"""CPython closes a generator as soon as nothing refers to it, so an abandoned loop leaves at once.

The garbage collector can do that during a loop over this list. So the list is replaced, and never changed.
"""


@dataclass(frozen=True)
class Layout:
    """Relates the entries of an index on fields to the rows in the store. All other entries are keys of the store."""

    table_prefix: bytes
    row_of: Callable[[bytes], bytes]
    """Returns the store key of an entry's row."""
    entry_of: Callable[[bytes, bytes], bytes]
    """Returns the entry for a store key and its value."""


def before_write(store_key: bytes) -> None:
    """Precedes each change of a key. Callers check `unfinished` first, which saves the fuel of this call."""
    for iteration in unfinished:
        # Most loops write the row that they have just got.
        if store_key != iteration.position:
            iteration.note(store_key)


def delete_range(keys: Range) -> None:
    """Deletes a range of the store."""
    for iteration in unfinished:
        iteration.is_outdated = True
    _host.current.delete_range(keys)


class Iteration:
    """Visits the entries that have existed ever since a scan began, with their current values."""

    position = b""
    """The last entry that was visited."""
    is_outdated = False
    """Whether any row might have been deleted without a note."""
    _last_row: bytes | None = None
    """The store key of the last entry. It is computed only once there are notes."""

    def __init__(self, source: Source, layout: Layout | None, reverse: bool) -> None:
        self._source = source
        self._layout = layout
        self._reverse = reverse
        self._kept: dict[bytes, bytes | None] = {}
        """For each written store key, the entry that it has kept so far, if any. The limit on writes bounds it."""

    def items(self, read: ReadItem[T]) -> Iterator[T]:
        global unfinished
        kept, layout = self._kept, self._layout
        unfinished = [*unfinished, self]
        try:
            for entry, value in self._source.entries(reverse=self._reverse):
                if kept or self.is_outdated:
                    store_key = self._last_row = layout.row_of(entry) if layout else entry
                    if store_key in kept or self.is_outdated:
                        if kept.get(store_key, entry) != entry:
                            continue
                        current = _host.current.get(store_key)
                        if current is None or (layout and layout.entry_of(store_key, current) != entry):
                            continue
                        value = current
                self.position = entry
                if found := read(entry, value):
                    yield found[0]
        finally:
            unfinished = [it for it in unfinished if it is not self]

    def note(self, store_key: bytes) -> None:
        layout = self._layout
        if layout is None:
            if (store_key < self.position) != self._reverse or store_key not in self._source:
                return
        elif store_key == (self._last_row or layout.row_of(self.position)):
            # The scan has passed the only entry of this row, wherever that moves.
            self._kept[store_key] = None
            return
        elif not store_key.startswith(layout.table_prefix):
            return

        value = _host.current.get(store_key)
        if value is None:
            self._kept[store_key] = None
            return
        entry = layout.entry_of(store_key, value) if layout else store_key
        if self._kept.setdefault(store_key, entry) != entry:
            self._kept[store_key] = None
