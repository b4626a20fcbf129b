"""Keeps a loop over a scan right while its own call writes.

The host returns a scan in pages, each from the state at that time. So a loop would meet the rows again that it has
moved ahead, and would see stale rows within a page. Instead, each write first reports its row to the unfinished
iterations. They note the entries that the row has until then, and from then on ignore the host's entries for it.
"""

from bisect import insort
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import TypeAlias, TypeVar

from . import _host
from ._host import Range
from ._source import Source

T = TypeVar("T")

ReadItem: TypeAlias = Callable[[bytes, bytes], tuple[T, int] | None]
"""Returns the item for a key and a value, with its stored size, or None to skip them."""

unfinished: dict["Iteration", None] = {}
"""An ordered set. CPython closes a generator as soon as nothing refers to it, so an abandoned loop leaves at once."""


@dataclass(frozen=True)
class Layout:
    """Relates the entries of a scan to the rows in the store."""

    table_prefix: bytes
    row_of: Callable[[bytes], bytes] = lambda entry: entry
    """Returns the store key of an entry's row."""
    entries_of: Callable[[bytes, bytes], list[bytes]] = lambda store_key, _value: [store_key]
    has_one_entry: bool = True


def before_write(*store_keys: bytes) -> None:
    """Precedes each change of keys. Callers check `unfinished` first, which saves the fuel of this call."""
    for iteration in list(unfinished):
        for store_key in store_keys:
            iteration.note(store_key)


def delete_range(keys: Range) -> None:
    """Deletes a range of the store."""
    for iteration in list(unfinished):
        iteration.note_range(keys)
    _host.current.delete_range(keys)


class Iteration:
    """Visits the entries that a scan had at its start, unless their rows have left it since."""

    def __init__(self, source: Source, layout: Layout, reverse: bool) -> None:
        self._source = source
        self._layout = layout
        self._reverse = reverse
        self._position = b""
        """The last entry that was visited."""
        self._changed: set[bytes] = set()
        """The store keys that the call has written. Its limit on writes bounds them."""
        self._due: list[bytes] = []
        """The original entries of those rows that are still to be visited, in ascending order."""

    def items(self, read: ReadItem[T]) -> Iterator[T]:
        unfinished[self] = None
        try:
            for entry, value in self._source.entries(reverse=self._reverse):
                if self._changed:
                    yield from self._changed_items(read, entry)
                    if self._layout.row_of(entry) in self._changed:
                        continue
                self._position = entry
                if found := read(entry, value):
                    yield found[0]
            if self._due:
                yield from self._changed_items(read, None)
        finally:
            unfinished.pop(self, None)

    def note(self, store_key: bytes) -> None:
        layout = self._layout
        if store_key in self._changed or not store_key.startswith(layout.table_prefix):
            return
        self._changed.add(store_key)

        # Most loops write the row that they are visiting, which then needs no decoding.
        if layout.has_one_entry and layout.row_of(self._position) == store_key:
            return
        if (value := _host.current.get(store_key)) is not None:
            for entry in layout.entries_of(store_key, value):
                if entry in self._source and self._precedes(self._position, entry):
                    insort(self._due, entry)

    def note_range(self, keys: Range) -> None:
        rows = Source.of_prefix(self._layout.table_prefix)
        start, end = keys
        rows = Source(rows.prefix, max(rows.start, start), rows.end)
        for store_key, _ in (rows if end is None else rows.before(end)).entries():
            self.note(store_key)

    def _changed_items(self, read: ReadItem[T], last: bytes | None) -> Iterator[T]:
        """Yields the changed rows as they are now, up to and including the entry `last`."""
        first = -1 if self._reverse else 0
        while self._due and (last is None or not self._precedes(last, self._due[first])):
            entry = self._position = self._due.pop(first)
            store_key = self._layout.row_of(entry)
            value = _host.current.get(store_key)
            if value is None or not any(it in self._source for it in self._layout.entries_of(store_key, value)):
                continue
            if found := read(entry, value):
                yield found[0]

    def _precedes(self, entry: bytes, other: bytes) -> bool:
        return entry > other if self._reverse else entry < other
